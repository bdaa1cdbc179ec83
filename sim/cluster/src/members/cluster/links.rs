//! Cuts and restores the network links of a cluster.

use super::Cluster;
use crate::network::sockets;
use crate::owned::Undo;
use madsim::task::NodeId;
use sim_check::causes::Cause;
use sim_plan::fault::Direction;
use std::collections::BTreeMap;

/// A directed link: the sending node, and the receiving node.
pub type Link = (NodeId, NodeId);

/// The number of faults that cut each link.
pub(super) type Cuts = BTreeMap<Link, i32>;

impl Cluster {
    /// The links for these `(from, to)` pairs of members. Pairs with an unknown member are skipped.
    pub fn member_links(&self, pairs: &[(usize, usize)]) -> Vec<Link> {
        let members = &self.inner.members;
        pairs
            .iter()
            .filter(|(from, to)| *from < members.len() && *to < members.len())
            .map(|(from, to)| (members[*from].machine.node, members[*to].machine.node))
            .collect()
    }

    /// The links between a member and all others, in one direction or both.
    pub fn links_around(&self, member: usize, direction: Direction) -> Vec<Link> {
        let mut pairs = Vec::new();
        for other in (0..self.slot_count()).filter(|other| *other != member) {
            if direction != Direction::In {
                pairs.push((member, other));
            }
            if direction != Direction::Out {
                pairs.push((other, member));
            }
        }
        self.member_links(&pairs)
    }

    /// The links between a member and all clients, both ways.
    pub fn client_links(&self, member: usize) -> Vec<Link> {
        let clients = self.client_nodes().into_iter();
        clients.flat_map(|client| self.links_to_client(member, client)).collect()
    }

    /// The links between a member and the node of one client, both ways.
    pub fn links_to_client(&self, member: usize, client: NodeId) -> [Link; 2] {
        let node = self.inner.members[member].machine.node;
        [(client, node), (node, client)]
    }

    /// Cuts links. A link stays cut until every fault that has cut it is undone.
    pub fn cut(&self, links: Vec<Link>) -> Undo {
        for &(from, to) in &links {
            if self.count_cut((from, to), 1) == 1 {
                self.clog(from, to);
            }
        }

        self.undo(move |cluster| {
            for (from, to) in links {
                if cluster.count_cut((from, to), -1) == 0 {
                    cluster.unclog(from, to);
                }
            }
        })
    }

    /// Changes the number of faults that cut a link, and returns the new number.
    fn count_cut(&self, link: Link, change: i32) -> i32 {
        let mut cuts = self.inner.cuts.lock();
        let count = cuts.entry(link).or_default();
        *count += change;
        *count
    }

    /// Drops the connection attempts of a member, until the guard is dropped.
    pub fn block_dialing(&self, member: usize) -> Undo {
        sockets::block_dialing(self.inner.members[member].machine.node)
    }

    /// Blocks a link. If it connects two members, the cut is recorded in the ledger of causes.
    fn clog(&self, from: NodeId, to: NodeId) {
        self.inner.net.clog_link(from, to);
        if let Some(sender) = self.member_on(from)
            && let Some(receiver) = self.member_on(to)
        {
            self.event_log().begin(Cause::CutFrom(receiver), 1 << sender);
        }
    }

    fn unclog(&self, from: NodeId, to: NodeId) {
        self.inner.net.unclog_link(from, to);
        if let Some(sender) = self.member_on(from)
            && let Some(receiver) = self.member_on(to)
        {
            self.event_log().end(Cause::CutFrom(receiver), 1 << sender);
        }
    }

    /// The member that runs on a node; `None` for the node of a client.
    fn member_on(&self, node: NodeId) -> Option<usize> {
        self.inner.members.iter().position(|member| member.machine.node == node)
    }
}
