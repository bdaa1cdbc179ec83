//! The tree of all committed entries, in which each history is a path from the root.

use crate::history::{Entry, History};
use sim_machine::time::Nanos;
use std::sync::Arc;

/// Identifies an entry, and thereby the log that ends with it. The default is the empty log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeId(usize);

#[derive(Default)]
pub(super) struct Node {
    parent: NodeId,
    children: Vec<NodeId>,
    pub(super) index: u64,
    checksum: u32,
    pub(super) entry: Entry,
    /// The state hash after the entry, once a member has reported it.
    pub(super) state_hash: Option<u64>,
    /// For the beginning of a restored log: the end of the log that produced the backup.
    backup: Option<NodeId>,
}

pub(super) struct Tree {
    nodes: Vec<Node>,
}

impl Default for Tree {
    fn default() -> Tree {
        Tree { nodes: vec![Node::default()] }
    }
}

impl Tree {
    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0]
    }

    pub(super) fn node_mut(&mut self, id: NodeId) -> &mut Node {
        &mut self.nodes[id.0]
    }

    /// The entry after `parent` with this term and checksum, which is added if it is new.
    pub(super) fn commit(&mut self, parent: NodeId, term: u64, checksum: u32, at: Nanos) -> NodeId {
        let entry = Entry { term, at, ..Entry::default() };
        let index = self.node(parent).index + 1;
        self.child(Node { parent, index, checksum, entry, ..Node::default() })
    }

    /// The beginning, at `index`, of all logs that were restored from the state after `backup`.
    pub(super) fn restore(&mut self, backup: NodeId, index: u64) -> NodeId {
        self.child(Node { index, backup: Some(backup), ..Node::default() })
    }

    fn child(&mut self, new: Node) -> NodeId {
        let identity = |node: &Node| (node.entry.term, node.checksum, node.backup);
        let mut siblings = self.node(new.parent).children.iter().copied();
        if let Some(known) = siblings.find(|id| identity(self.node(*id)) == identity(&new)) {
            return known;
        }

        let id = NodeId(self.nodes.len());
        self.node_mut(new.parent).children.push(id);
        self.nodes.push(new);
        id
    }

    /// Whether another entry was committed in the place of this one.
    pub(super) fn has_sibling(&self, id: NodeId) -> bool {
        self.node(self.node(id).parent).children.len() > 1
    }

    /// The last entry up to `index` in the log that ends with `last`.
    pub(super) fn at(&self, mut last: NodeId, index: u64) -> NodeId {
        while self.node(last).index > index {
            last = self.node(last).parent;
        }
        last
    }

    /// Whether the log that ends with `last` contains `entry`.
    pub(super) fn contains(&self, last: NodeId, entry: NodeId) -> bool {
        self.at(last, self.node(entry).index) == entry
    }

    /// The longer of two logs, or `None` if neither is a prefix of the other.
    pub(super) fn longer(&self, one: NodeId, other: NodeId) -> Option<NodeId> {
        if self.contains(one, other) {
            Some(one)
        } else {
            self.contains(other, one).then_some(other)
        }
    }

    /// All entries, oldest first.
    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.nodes.len()).map(NodeId)
    }

    /// The last entry of each branch.
    pub(super) fn leaves(&self) -> impl Iterator<Item = NodeId> {
        self.ids().filter(|id| self.node(*id).children.is_empty())
    }

    /// The highest revision that any branch had reached before `time`.
    pub(super) fn revision_before(&self, time: Nanos) -> i64 {
        let earlier = self.nodes.iter().filter(|node| node.entry.at < time);
        earlier.filter_map(|node| node.entry.revision).max().unwrap_or(0)
    }

    /// A history with only the log that ends with `last`.
    pub(super) fn log(&self, mut last: NodeId) -> History {
        let mut history = History::default();
        while last != NodeId::default() {
            let node = self.node(last);
            history.entries.insert(node.index, node.entry.clone());
            history.restored_from = node.backup.map(|backup| Arc::new(self.log(backup)));
            last = node.parent;
        }
        history
    }
}
