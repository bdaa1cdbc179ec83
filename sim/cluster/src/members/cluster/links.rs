//! Cuts and restores the network links of a cluster.

use super::Cluster;
use crate::network::sockets::{self, Undo};
use madsim::task::NodeId;
use sim_check::causes::Cause;
use sim_plan::fault::Direction;
use std::collections::BTreeMap;

/// A directed link: the sending node, and the receiving node.
type Link = (NodeId, NodeId);

/// All links that were ever cut, by the [`sort_key`]s of their two nodes.
pub(super) type Cuts = BTreeMap<(u64, u64), Cut>;

/// A directed link, and the number of faults that cut it now.
pub(super) struct Cut {
    from: NodeId,
    to: NodeId,
    faults: u32,
}

impl Cluster {
    /// The links for these `(from, to)` pairs of members. Pairs with an unknown member are skipped.
    pub fn member_links(&self, pairs: &[(usize, usize)]) -> Vec<Link> {
        let members = &self.inner.members;
        pairs
            .iter()
            .filter(|(from, to)| *from < members.len() && *to < members.len())
            .map(|(from, to)| (members[*from].node, members[*to].node))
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
        let node = self.inner.members[member].node;
        [(client, node), (node, client)]
    }

    /// Cuts links. A link stays cut until each `cut` of it is matched by a `reconnect`.
    pub fn cut(&self, links: &[Link]) {
        let mut cuts = self.inner.cuts.lock();
        for &(from, to) in links {
            let cut = cut_of(&mut cuts, from, to);
            cut.faults += 1;
            if cut.faults == 1 {
                self.clog(from, to);
            }
        }
    }

    /// Undoes one `cut` of each link.
    pub fn reconnect(&self, links: &[Link]) {
        let mut cuts = self.inner.cuts.lock();
        for &(from, to) in links {
            let cut = cut_of(&mut cuts, from, to);
            cut.faults = cut.faults.saturating_sub(1);
            if cut.faults == 0 {
                self.unclog(from, to);
            }
        }
    }

    /// Drops the connection attempts of a member, until the guard is dropped.
    pub fn block_dialing(&self, member: usize) -> Undo {
        sockets::block_dialing(self.inner.members[member].node)
    }

    /// Restores every link among `members` and the clients, whatever cut it.
    pub fn heal_links(&self, members: &[usize]) {
        let mut healed = self.client_nodes();
        healed.extend(members.iter().map(|member| self.inner.members[*member].node));

        let mut cuts = self.inner.cuts.lock();
        for cut in cuts.values_mut() {
            if healed.contains(&cut.from) && healed.contains(&cut.to) {
                cut.faults = 0;
                self.unclog(cut.from, cut.to);
            }
        }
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
        self.inner.members.iter().position(|member| member.node == node)
    }
}

/// The entry of a link, which is created if it is missing.
fn cut_of(cuts: &mut Cuts, from: NodeId, to: NodeId) -> &mut Cut {
    cuts.entry((sort_key(from), sort_key(to))).or_insert(Cut { from, to, faults: 0 })
}

/// The number inside a node ID, which madsim shows only as text.
fn sort_key(node: NodeId) -> u64 {
    node.to_string().parse().expect("a node's id is a number")
}
