//! Inner nodes of the index, which track the live key count of each child.

use crate::mvcc::leaf::{compare_to_prefix, head, shared_prefix};
use bytes::Bytes;
use std::cmp::Ordering;

pub(super) const BRANCH_CHILDREN: usize = 64;

/// Identifies a leaf or a branch, depending on the node's height in the tree.
pub(super) type NodeId = u32;

/// An inner node of the B+ tree. The *head* of a key is its first eight bytes after a shared
/// prefix, as an integer that is fast to compare (`leaf::head`).
///
/// Invariants: keys of child i are below `separators[i]`, keys of child i + 1 are not;
/// `heads[i]` is the head of separator i after the `prefix` bytes that all separators share;
/// `live[i]` counts the live keys of child i.
#[derive(Default, Debug)]
pub(super) struct Branch {
    prefix: usize,
    heads: Vec<u64>,
    separators: Vec<Bytes>,
    children: Vec<NodeId>,
    live: Vec<u64>,
}

impl Branch {
    /// Creates a branch with two children, each given with its live key count.
    pub(super) fn new(left: (NodeId, u64), separator: Bytes, right: (NodeId, u64)) -> Branch {
        Branch::from_children(vec![separator], vec![left.0, right.0], vec![left.1, right.1])
    }

    /// A branch over `children`, with the separators between them and their numbers of live keys.
    pub(super) fn from_children(
        separators: Vec<Bytes>,
        children: Vec<NodeId>,
        live: Vec<u64>,
    ) -> Branch {
        let mut branch = Branch { separators, children, live, ..Branch::default() };
        branch.rebuild_heads();
        branch
    }

    pub(super) fn len(&self) -> usize {
        self.children.len()
    }

    pub(super) fn child(&self, slot: usize) -> NodeId {
        self.children[slot]
    }

    pub(super) fn live(&self) -> u64 {
        self.live.iter().sum()
    }

    /// The number of live keys in the first `count` children.
    pub(super) fn live_among(&self, count: usize) -> u64 {
        self.live[..count].iter().sum()
    }

    /// The number of live keys in one child.
    pub(super) fn live_of(&self, slot: usize) -> u64 {
        self.live[slot]
    }

    pub(super) fn live_mut(&mut self, slot: usize) -> &mut u64 {
        &mut self.live[slot]
    }

    /// The position of the child that `key` belongs to: the number of separators not above `key`.
    pub(super) fn search(&self, key: &[u8]) -> usize {
        let Some(first) = self.separators.first() else { return 0 };
        match compare_to_prefix(key, &first[..self.prefix]) {
            Ordering::Less => return 0,
            Ordering::Equal => {}
            Ordering::Greater => return self.separators.len(),
        }

        // Search by the eight bytes after the prefix (the head), and break ties by the full key.
        let key_head = head(key, self.prefix);
        let mut slot = self.heads.partition_point(|&head| head < key_head);
        while self.heads.get(slot) == Some(&key_head) && self.separators[slot] <= key {
            slot += 1;
        }
        slot
    }

    /// Checks the order and the heads of the separators.
    pub(super) fn assert_invariants(&self) {
        assert!(self.separators.is_sorted_by(|left, right| left < right), "{self:?}");

        let heads = self.separators.iter().map(|separator| head(separator, self.prefix));
        assert!(heads.eq(self.heads.iter().copied()), "{self:?}");
    }

    /// Recomputes the shared prefix and the heads after the separators have changed.
    fn rebuild_heads(&mut self) {
        let Some((first, last)) = self.separators.first().zip(self.separators.last()) else {
            self.heads.clear();
            return;
        };
        let prefix = shared_prefix(first, last);
        self.prefix = prefix;
        self.heads = self.separators.iter().map(|separator| head(separator, prefix)).collect();
    }

    /// Inserts a node that was split off from child `slot`. The new node follows that child and
    /// holds the keys at or above `separator`.
    pub(super) fn insert(&mut self, slot: usize, separator: Bytes, node: NodeId, live: u64) {
        self.live[slot] -= live;
        self.separators.insert(slot, separator);
        self.children.insert(slot + 1, node);
        self.live.insert(slot + 1, live);
        self.rebuild_heads();
    }

    /// Removes child `slot`, which has no keys.
    pub(super) fn remove(&mut self, slot: usize) {
        assert_eq!(self.live[slot], 0, "live keys in a node that is removed");
        self.children.remove(slot);
        self.live.remove(slot);
        if !self.separators.is_empty() {
            // Drop the separator before the child, or the one after it for the first child.
            self.separators.remove(slot.saturating_sub(1));
            self.rebuild_heads();
        }
    }

    /// Removes child `slot` + 1, after its keys were moved to child `slot`.
    pub(super) fn remove_merged(&mut self, slot: usize) {
        let live = self.live.remove(slot + 1);
        self.live[slot] += live;
        self.children.remove(slot + 1);
        self.separators.remove(slot);
        self.rebuild_heads();
    }

    pub(super) fn separator(&self, slot: usize) -> &Bytes {
        &self.separators[slot]
    }

    /// Moves the children from `slot` on into a new branch. Returns it with the separator between
    /// the two, which moves to the parent.
    pub(super) fn split(&mut self, slot: usize) -> (Bytes, Branch) {
        let mut right = Branch {
            separators: self.separators.split_off(slot),
            children: self.children.split_off(slot),
            live: self.live.split_off(slot),
            ..Branch::default()
        };
        let separator = self.separators.pop().expect("a branch that splits has many children");
        self.rebuild_heads();
        right.rebuild_heads();
        (separator, right)
    }

    /// Appends the children of the next branch; `separator` is the separator between the two.
    pub(super) fn append(&mut self, separator: Bytes, right: Branch) {
        self.separators.push(separator);
        self.separators.extend(right.separators);
        self.children.extend(right.children);
        self.live.extend(right.live);
        self.rebuild_heads();
    }
}
