//! Bulk-loads the index of a restored store by sorting the keys and filling nodes bottom-up.

use super::Index;
use crate::mvcc::branch::{Branch, NodeId};
use crate::mvcc::key_index::{KeyId, Keys};
use crate::mvcc::leaf::{Leaf, head, shared_prefix};
use detcd_env::Threshold;

/// Entries per new node. Nodes are left partly empty so that the next writes do not all cause
/// splits.
const NODE_ENTRIES: Threshold = Threshold::new("build/node-entries", 56, 2);
/// Rounds of sorting by head before the remaining ties are compared by full key.
const HEAD_ROUNDS: Threshold = Threshold::new("build/head-rounds", 4, 1);

/// A key that is being sorted. Packed, because there is one for each key of the store.
#[derive(Clone, Copy)]
#[repr(C, packed(4))]
struct SortEntry {
    head: u64,
    id: KeyId,
}

/// A node that has no parent yet.
struct Subtree {
    node: NodeId,
    first_key: KeyId,
}

impl Index {
    /// The index of all `keys`.
    pub(in crate::mvcc) fn build(keys: &Keys) -> Index {
        if keys.len() == 0 {
            return Index::default();
        }

        let mut entries = Vec::with_capacity(keys.len());
        entries.extend(keys.ids().map(|id| SortEntry { head: 0, id }));
        sort(keys, &mut entries, HEAD_ROUNDS.get());

        let mut index = Index { leaves: Vec::new(), ..Index::default() };
        let mut level: Vec<Subtree> =
            entries.chunks(NODE_ENTRIES.get()).map(|chunk| index.build_leaf(keys, chunk)).collect();
        while level.len() > 1 {
            level = level
                .chunks(NODE_ENTRIES.get())
                .map(|chunk| index.build_branch(keys, chunk))
                .collect();
            index.height += 1;
        }
        index.root = level[0].node;
        index
    }

    fn build_leaf(&mut self, keys: &Keys, entries: &[SortEntry]) -> Subtree {
        let leaf = Leaf::from_sorted(keys, entries.iter().map(|entry| entry.id));
        Subtree { node: self.add_leaf(leaf), first_key: entries[0].id }
    }

    /// Adds a branch over `children`, which are at the present height of the index.
    fn build_branch(&mut self, keys: &Keys, children: &[Subtree]) -> Subtree {
        let separators = children[1..].iter().map(|child| keys.bytes(child.first_key)).collect();
        let nodes = children.iter().map(|child| child.node).collect();
        let live = children.iter().map(|child| self.live_below(child.node, self.height)).collect();
        let branch = Branch::from_children(separators, nodes, live);
        Subtree { node: self.add_branch(branch), first_key: children[0].first_key }
    }
}

/// Sorts entries by key. Reading a key usually misses the CPU cache, so each round extracts the
/// heads and sorts by those, leaving ties to the next round.
fn sort(keys: &Keys, entries: &mut [SortEntry], rounds_left: usize) {
    if entries.len() < 2 {
        return;
    }
    if rounds_left == 0 {
        entries.sort_unstable_by_key(|entry| keys.key(entry.id));
        return;
    }

    let mut prefix = keys.key(entries[0].id);
    for entry in entries.iter() {
        let key = keys.key(entry.id);
        if !key.starts_with(prefix) {
            prefix = &prefix[..shared_prefix(prefix, key)];
        }
    }
    for entry in entries.iter_mut() {
        entry.head = head(keys.key(entry.id), prefix.len());
    }

    entries.sort_unstable_by_key(|entry| entry.head);
    for tied in entries.chunk_by_mut(|left, right| left.head == right.head) {
        sort(keys, tied, rounds_left - 1);
    }
}
