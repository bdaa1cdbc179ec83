//! A cursor that caches the last search position for the next search or insertion.
//!
//! Records are restored in revision order, and keys written together are often adjacent. A search
//! that falls outside the current leaf restarts at the root.

use super::Index;
use crate::mvcc::branch::NodeId;
use crate::mvcc::key_index::{KeyId, Keys};
use crate::mvcc::leaf::LEAF_KEYS;

/// Invariants: while `is_set`, `path` leads from the root to `leaf`. While a cursor is in use, no
/// key is removed from the index, and keys are added only through the cursor.
#[derive(Default, Debug)]
pub(in crate::mvcc) struct Cursor {
    is_set: bool,
    /// The branches from the root to the leaf, each with the index of the child that was followed.
    path: Vec<(NodeId, usize)>,
    leaf: NodeId,
    /// Whether the current leaf is the first or last leaf in the index, respectively.
    is_first: bool,
    is_last: bool,
}

impl Index {
    /// Looks for `key`. If it is not there, returns the position in the cursor's leaf where it
    /// belongs.
    pub(in crate::mvcc) fn find_near(
        &self,
        cursor: &mut Cursor,
        keys: &Keys,
        key: &[u8],
    ) -> Result<KeyId, usize> {
        if cursor.is_set {
            let leaf = self.leaf(cursor.leaf);
            match leaf.search(keys, key) {
                Ok(slot) => return Ok(leaf.ids()[slot]),
                Err(slot) => {
                    // The key belongs in this leaf unless a neighboring leaf could hold it.
                    let may_be_in_previous = slot == 0 && !cursor.is_first;
                    let may_be_in_next = slot >= leaf.len() && !cursor.is_last;
                    if !may_be_in_previous && !may_be_in_next {
                        return Err(slot);
                    }
                }
            }
        }

        self.descend(cursor, key);
        let leaf = self.leaf(cursor.leaf);
        leaf.search(keys, key).map(|slot| leaf.ids()[slot])
    }

    /// Moves the cursor to the leaf where `key` belongs, starting at the root.
    fn descend(&self, cursor: &mut Cursor, key: &[u8]) {
        cursor.path.clear();
        cursor.is_set = true;
        cursor.is_first = true;
        cursor.is_last = true;

        let mut node = self.root;
        for _ in 0..self.height {
            let branch = self.branch(node);
            let slot = branch.search(key);
            cursor.is_first &= slot == 0;
            cursor.is_last &= slot + 1 == branch.len();
            cursor.path.push((node, slot));
            node = branch.child(slot);
        }
        cursor.leaf = node;
    }

    /// Adds the key `id` at the position that `find_near` has just returned.
    pub(in crate::mvcc) fn insert_near(
        &mut self,
        cursor: &mut Cursor,
        keys: &Keys,
        slot: usize,
        id: KeyId,
        live: bool,
    ) {
        assert!(cursor.is_set, "cursor is not positioned");
        let leaf = self.leaf_mut(cursor.leaf);
        if leaf.len() == LEAF_KEYS {
            // The leaf must be split, which invalidates the cursor's path.
            cursor.is_set = false;
            return self.insert(keys, id, live);
        }

        leaf.insert(keys, slot, id, live);
        for &(node, slot) in &cursor.path {
            *self.branches[node as usize].live_mut(slot) += u64::from(live);
        }
    }
}
