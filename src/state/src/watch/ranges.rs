//! Finds the watchers of a key, with a map for single keys and an interval tree for ranges.

mod invariants;

use crate::mix::mix;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The slot of a watcher in its hub.
pub(crate) type Slot = u32;
/// The watchers of one key range.
pub(crate) type Slots = BTreeSet<Slot>;
/// Receives the start, the end and the watchers of a range.
type Found<'a> = &'a mut dyn FnMut(&[u8], &End, &Slots);

/// The end of a key range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    /// The range contains only its first key.
    Single,
    /// The range ends before this key.
    Before(Bytes),
    /// The range has no end.
    Open,
}

impl End {
    /// Whether the range from `start` to this end includes `key`, which is not below `start`.
    pub(crate) fn includes(&self, start: &[u8], key: &[u8]) -> bool {
        match self {
            End::Single => start == key,
            End::Before(end) => key < end.as_ref(),
            End::Open => true,
        }
    }
}

/// The keys that a watcher watches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyRange {
    pub(crate) start: Bytes,
    pub(crate) end: End,
}

impl KeyRange {
    /// Interprets `key` and `range_end` as etcd's watch does. An empty key means the lowest
    /// possible key. An empty end means a single key, and a single zero byte means no upper bound.
    /// Returns `None` if the range is empty.
    ///
    /// The authorization check in `Owner::of` must interpret the two fields in the same way.
    pub(crate) fn of_request(key: &Bytes, range_end: &Bytes) -> Option<KeyRange> {
        // Copy the keys, because a slice would keep the whole request buffer alive.
        let start = Bytes::copy_from_slice(if key.is_empty() { &[0] } else { key });
        let end = match range_end.as_ref() {
            [] => End::Single,
            [0] => End::Open,
            _ => End::Before(Bytes::copy_from_slice(range_end)),
        };
        if matches!(&end, End::Before(end) if *end <= start) {
            return None;
        }
        Some(KeyRange { start, end })
    }

    /// The total length of the keys that bound the range.
    pub(crate) fn bytes(&self) -> usize {
        self.start.len() + if let End::Before(end) = &self.end { end.len() } else { 0 }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && self.end.includes(&self.start, key)
    }
}

/// An index of watchers by key range. Watchers on the same range share an entry, so a lookup is
/// logarithmic in the number of distinct ranges and linear in the number of matching watchers.
#[derive(Default)]
pub(crate) struct RangeIndex {
    exact: BTreeMap<Bytes, Slots>,
    tree: IntervalTree,
}

impl RangeIndex {
    pub(crate) fn insert(&mut self, range: &KeyRange, slot: Slot) {
        match &range.end {
            End::Single => {
                self.exact.entry(range.start.clone()).or_default().insert(slot);
            }
            End::Before(_) | End::Open => self.tree.insert(range, slot),
        }
    }

    /// Removes a watcher. It must have been inserted with exactly this range.
    pub(crate) fn remove(&mut self, range: &KeyRange, slot: Slot) {
        match &range.end {
            End::Single => {
                let slots = self.exact.get_mut(&range.start).expect("the key is watched");
                remove_slot(slots, slot);
                if slots.is_empty() {
                    self.exact.remove(&range.start);
                }
            }
            End::Before(_) | End::Open => self.tree.remove(range, slot),
        }
    }

    /// The number of entries that `for_each` visits.
    pub(crate) fn len(&self) -> usize {
        self.exact.len() + self.tree.nodes.len()
    }

    /// Calls `found` with every watched range.
    pub(crate) fn for_each(&self, found: Found) {
        for (key, slots) in &self.exact {
            found(key, &End::Single, slots);
        }
        for Node { range, slots, .. } in &self.tree.nodes {
            // A free node has no watchers.
            if !slots.is_empty() {
                found(&range.start, &range.end, slots);
            }
        }
    }

    /// Calls `found` with each range that contains `key` but not `previous_key`, which must not be
    /// greater. A caller that passes ascending keys therefore gets each range only once.
    pub(crate) fn for_key(&self, key: &[u8], previous_key: Option<&[u8]>, found: Found) {
        if previous_key == Some(key) {
            return;
        }
        if let Some(slots) = self.exact.get(key) {
            found(key, &End::Single, slots);
        }
        self.tree.find_containing(self.tree.root, key, previous_key, found);
    }
}

fn remove_slot(slots: &mut Slots, slot: Slot) {
    assert!(slots.remove(&slot), "watcher {slot} is not in its group");
}

type NodeId = u32;
const NIL: NodeId = NodeId::MAX;

struct Node {
    range: KeyRange,
    slots: Slots,
    /// The highest end in this subtree. A search uses it to skip subtrees.
    max_end: End,
    priority: u64,
    left: NodeId,
    right: NodeId,
}

/// A treap of half-open ranges.
///
/// Invariants:
/// - the nodes are ordered by (start, end) from left to right, and no range occurs twice;
/// - a node's priority is at least that of its children. Priorities are a hashed counter, so that
///   the shape of the tree depends only on the operations;
/// - `max_end` is the highest end in the subtree; an open end is the highest of all;
/// - every node has at least one watcher.
struct IntervalTree {
    nodes: Vec<Node>,
    free: Vec<NodeId>,
    root: NodeId,
    counter: u64,
}

impl Default for IntervalTree {
    fn default() -> IntervalTree {
        IntervalTree { nodes: Vec::new(), free: Vec::new(), root: NIL, counter: 0 }
    }
}

impl IntervalTree {
    fn insert(&mut self, range: &KeyRange, slot: Slot) {
        self.root = self.insert_at(self.root, range, slot);
        self.debug_assert_invariants();
    }

    /// Inserts a watcher into the subtree rooted at `at`, and returns the new root.
    fn insert_at(&mut self, at: NodeId, range: &KeyRange, slot: Slot) -> NodeId {
        if at == NIL {
            return self.new_node(range, slot);
        }
        match range.cmp(&self.node(at).range) {
            std::cmp::Ordering::Equal => {
                self.node_mut(at).slots.insert(slot);
                return at;
            }
            std::cmp::Ordering::Less => {
                let child = self.insert_at(self.node(at).left, range, slot);
                self.node_mut(at).left = child;
                if self.node(child).priority > self.node(at).priority {
                    return self.rotate_right(at);
                }
            }
            std::cmp::Ordering::Greater => {
                let child = self.insert_at(self.node(at).right, range, slot);
                self.node_mut(at).right = child;
                if self.node(child).priority > self.node(at).priority {
                    return self.rotate_left(at);
                }
            }
        }
        self.update_max_end(at);
        at
    }

    fn remove(&mut self, range: &KeyRange, slot: Slot) {
        self.root = self.remove_at(self.root, range, slot);
        self.debug_assert_invariants();
    }

    /// Removes a watcher from the subtree rooted at `at`, and returns the new root.
    fn remove_at(&mut self, at: NodeId, range: &KeyRange, slot: Slot) -> NodeId {
        assert!(at != NIL, "the range {range:?} is not watched");
        match range.cmp(&self.node(at).range) {
            std::cmp::Ordering::Equal => {
                remove_slot(&mut self.node_mut(at).slots, slot);
                if !self.node(at).slots.is_empty() {
                    return at;
                }
                let Node { left, right, .. } = *self.node(at);
                self.free.push(at);
                return self.join(left, right);
            }
            std::cmp::Ordering::Less => {
                let child = self.remove_at(self.node(at).left, range, slot);
                self.node_mut(at).left = child;
            }
            std::cmp::Ordering::Greater => {
                let child = self.remove_at(self.node(at).right, range, slot);
                self.node_mut(at).right = child;
            }
        }
        self.update_max_end(at);
        at
    }

    /// Joins two trees. Every range in `left` must sort before every range in `right`.
    fn join(&mut self, left: NodeId, right: NodeId) -> NodeId {
        if left == NIL {
            return right;
        }
        if right == NIL {
            return left;
        }
        let top = if self.node(left).priority > self.node(right).priority {
            let joined = self.join(self.node(left).right, right);
            self.node_mut(left).right = joined;
            left
        } else {
            let joined = self.join(left, self.node(right).left);
            self.node_mut(right).left = joined;
            right
        };
        self.update_max_end(top);
        top
    }

    /// Makes the left child of `at` the root of this subtree, and returns it.
    fn rotate_right(&mut self, at: NodeId) -> NodeId {
        let top = self.node(at).left;
        self.node_mut(at).left = self.node(top).right;
        self.node_mut(top).right = at;
        self.update_max_end(at);
        self.update_max_end(top);
        top
    }

    /// Makes the right child of `at` the root of this subtree, and returns it.
    fn rotate_left(&mut self, at: NodeId) -> NodeId {
        let top = self.node(at).right;
        self.node_mut(at).right = self.node(top).left;
        self.node_mut(top).left = at;
        self.update_max_end(at);
        self.update_max_end(top);
        top
    }

    /// Recomputes a node's `max_end` from its own range and its children.
    fn update_max_end(&mut self, at: NodeId) {
        let node = self.node(at);
        let mut max_end = &node.range.end;
        for child in [node.left, node.right] {
            if child != NIL {
                max_end = max_end.max(&self.node(child).max_end);
            }
        }
        self.node_mut(at).max_end = max_end.clone();
    }

    /// Calls `found` with each range in the subtree `at` that contains `key` and starts after
    /// `previous_key`.
    fn find_containing(&self, at: NodeId, key: &[u8], previous_key: Option<&[u8]>, found: Found) {
        if at == NIL {
            return;
        }
        let node = self.node(at);
        // Skip a subtree whose ranges all end before the key.
        if matches!(&node.max_end, End::Before(end) if end.as_ref() <= key) {
            return;
        }

        // If this range begins too early, so do all ranges to its left.
        let start = node.range.start.as_ref();
        if Some(start) > previous_key {
            self.find_containing(node.left, key, previous_key, found);
            if node.range.contains(key) {
                found(start, &node.range.end, &node.slots);
            }
        }

        // If this range begins after the key, so do all ranges to its right.
        if start <= key {
            self.find_containing(node.right, key, previous_key, found);
        }
    }

    fn new_node(&mut self, range: &KeyRange, slot: Slot) -> NodeId {
        self.counter += 1;
        let node = Node {
            range: range.clone(),
            slots: Slots::from([slot]),
            max_end: range.end.clone(),
            priority: mix(self.counter),
            left: NIL,
            right: NIL,
        };
        if let Some(at) = self.free.pop() {
            *self.node_mut(at) = node;
            return at;
        }
        self.nodes.push(node);
        NodeId::try_from(self.nodes.len() - 1).expect("fewer than 2^32 ranges")
    }

    fn node(&self, at: NodeId) -> &Node {
        &self.nodes[at as usize]
    }

    fn node_mut(&mut self, at: NodeId) -> &mut Node {
        &mut self.nodes[at as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn range(key: &'static str, end: &'static str) -> Option<KeyRange> {
        KeyRange::of_request(&Bytes::from(key), &Bytes::from(end))
    }

    #[test]
    fn key_and_range_end_follow_etcd_semantics() {
        assert_eq!(range("b", "a"), None);
        assert_eq!(range("b", "b"), None);
        assert!(range("", "a").is_some(), "an empty key is the first of all");
        assert!(range("b", "").unwrap().contains(b"b"));
        assert!(!range("b", "").unwrap().contains(b"b\0"));
        assert!(range("b", "\0").unwrap().contains(b"zz"));
        assert!(!range("b", "\0").unwrap().contains(b"a"));
        assert!(range("", "\0").unwrap().contains(b"\0"));
        assert!(!range("b", "c").unwrap().contains(b"c"));
    }

    impl IntervalTree {
        /// Checks the treap invariants of a subtree, and returns its height and its highest end.
        fn check(&self, at: NodeId) -> (usize, End) {
            let node = self.node(at);
            assert!(!node.slots.is_empty());
            let mut height = 1;
            let mut max = node.range.end.clone();
            for child in [node.left, node.right] {
                if child != NIL {
                    assert!(self.node(child).priority <= node.priority);
                    let (below, end) = self.check(child);
                    (height, max) = (height.max(below + 1), max.max(end));
                }
            }
            assert_eq!(max, node.max_end);
            (height, max)
        }
    }

    #[test]
    fn interval_tree_stays_balanced_with_many_prefixes() {
        let mut tree = IntervalTree::default();
        for n in 0..10_000u32 {
            let key = Bytes::from(format!("/registry/{n:05}/"));
            let end = Bytes::from(format!("/registry/{n:05}0"));
            tree.insert(&KeyRange::of_request(&key, &end).unwrap(), n);
        }

        let (height, _) = tree.check(tree.root);
        assert!(height < 50, "height {height}");
        let mut hits = Vec::new();
        tree.find_containing(tree.root, b"/registry/04711/x", None, &mut |_, _, slots| {
            hits.extend(slots.iter().copied())
        });
        assert_eq!(hits, vec![4711]);
    }

    fn small_key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(0..3u8, 0..3).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn index_matches_linear_scan(
            steps in prop::collection::vec((small_key(), small_key(), 0..4usize), 1..60)
        ) {
            let mut index = RangeIndex::default();
            let mut model: Vec<(KeyRange, Slot)> = Vec::new();
            for (n, (key, end, kind)) in steps.into_iter().enumerate() {
                // A quarter of the steps remove an arbitrary watcher. The others add one.
                if kind == 0 && !model.is_empty() {
                    let (range, slot) = model.swap_remove(n * 7 % model.len());
                    index.remove(&range, slot);
                } else if let Some(range) = KeyRange::of_request(&key, &end) {
                    index.insert(&range, n as Slot);
                    model.push((range, n as Slot));
                }
                if index.tree.root != NIL {
                    index.tree.check(index.tree.root);
                }
                let mut hits = Vec::new();
                index.for_key(&key, None, &mut |_, _, slots| hits.extend(slots.iter().copied()));
                hits.sort_unstable();
                let mut expected: Vec<Slot> = model.iter()
                    .filter(|(range, _)| range.contains(&key)).map(|&(_, slot)| slot).collect();
                expected.sort_unstable();
                prop_assert_eq!(hits, expected);
            }
        }
    }
}
