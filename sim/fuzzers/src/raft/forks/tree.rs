//! The tree of all entries that any leader has created, in which each history is a path.

use detcd_raft::{Index, Term};

/// The identity of an entry, and thereby of the log that ends with it. Unlike an index and a term,
/// it is never reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct EntryId(pub(super) u32);

impl EntryId {
    /// The end of an empty log.
    pub(super) const EMPTY: EntryId = EntryId(0);
    /// The snapshot that the initial members start with, which all histories share.
    pub(super) const BOOTSTRAP: EntryId = EntryId(1);
}

struct Node {
    parent: EntryId,
    index: Index,
    /// The lowest term in which a member has committed the entry.
    committed_in: Option<Term>,
}

pub(super) struct Tree {
    nodes: Vec<Node>,
}

impl Tree {
    pub(super) fn new() -> Tree {
        let initial = |index| Node { parent: EntryId::EMPTY, index, committed_in: Some(0) };
        Tree { nodes: vec![initial(0), initial(1)] }
    }

    /// Creates an entry after `parent`.
    pub(super) fn append(&mut self, parent: EntryId) -> EntryId {
        self.nodes.push(Node { parent, index: self.index(parent) + 1, committed_in: None });
        EntryId(self.nodes.len() as u32 - 1)
    }

    /// Records that the log up to `last` was committed in `term`.
    pub(super) fn commit(&mut self, mut last: EntryId, term: Term) {
        while self.committed_in(last).is_none_or(|earlier| earlier > term) {
            let node = &mut self.nodes[last.0 as usize];
            node.committed_in = Some(term);
            last = node.parent;
        }
    }

    pub(super) fn index(&self, entry: EntryId) -> Index {
        self.node(entry).index
    }

    pub(super) fn parent(&self, entry: EntryId) -> EntryId {
        self.node(entry).parent
    }

    pub(super) fn committed_in(&self, entry: EntryId) -> Option<Term> {
        self.node(entry).committed_in
    }

    /// The entry at `index` in the log that ends with `last`, or `last` if that log is shorter.
    pub(super) fn at(&self, mut last: EntryId, index: Index) -> EntryId {
        while self.index(last) > index {
            last = self.parent(last);
        }
        last
    }

    /// Whether the log that ends with `last` contains `entry`.
    pub(super) fn contains(&self, last: EntryId, entry: EntryId) -> bool {
        self.at(last, self.index(entry)) == entry
    }

    /// Whether neither log is a prefix of the other.
    pub(super) fn are_forked(&self, one: EntryId, other: EntryId) -> bool {
        !self.contains(one, other) && !self.contains(other, one)
    }

    /// The last entry of a log that any member has committed.
    pub(super) fn last_committed(&self, mut last: EntryId) -> EntryId {
        while self.committed_in(last).is_none() {
            last = self.parent(last);
        }
        last
    }

    /// The first entry of the log that ends with `last` which the log `other` lacks.
    pub(super) fn first_missing(&self, mut last: EntryId, mut other: EntryId) -> Option<EntryId> {
        let mut missing = None;
        loop {
            other = self.at(other, self.index(last));
            if other == last {
                return missing;
            }
            missing = Some(last);
            last = self.parent(last);
        }
    }

    fn node(&self, entry: EntryId) -> &Node {
        &self.nodes[entry.0 as usize]
    }
}
