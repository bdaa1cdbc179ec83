//! `Finger`: the position in the index where the last search ended. The next search begins there,
//! and an insertion uses it.
//!
//! Records are restored in the order of their revisions, and keys that were written together are
//! often neighbours. A search that leads outside of the leaf begins again at the root.

use super::Index;
use crate::mvcc::branch::NodeId;
use crate::mvcc::key_index::{KeyId, Keys};
use crate::mvcc::leaf::LEAF_KEYS;

/// Invariants: while `is_set`, `path` leads from the root to `leaf`. While a finger is in use, no
/// key is removed from the index, and keys are added only through the finger.
#[derive(Default, Debug)]
pub(in crate::mvcc) struct Finger {
    is_set: bool,
    /// The branches on the way, each with the position of the child that leads to the leaf.
    path: Vec<(NodeId, usize)>,
    leaf: NodeId,
    /// The leaf is the first of the index, or the last.
    is_first: bool,
    is_last: bool,
}

impl Index {
    /// Looks for `key`. If it is not there, returns the position in the finger's leaf where it
    /// belongs.
    pub(in crate::mvcc) fn find_near(
        &self,
        finger: &mut Finger,
        keys: &Keys,
        key: &[u8],
    ) -> Result<KeyId, usize> {
        if finger.is_set {
            let leaf = self.leaf(finger.leaf);
            match leaf.search(keys, key) {
                Ok(place) => return Ok(leaf.ids()[place]),
                Err(place) => {
                    // A key between two keys of a leaf can't be in another leaf.
                    let is_above = place > 0 || finger.is_first;
                    if is_above && (place < leaf.len() || finger.is_last) {
                        return Err(place);
                    }
                }
            }
        }
        self.descend(finger, key);
        let leaf = self.leaf(finger.leaf);
        leaf.search(keys, key).map(|place| leaf.ids()[place])
    }

    fn descend(&self, finger: &mut Finger, key: &[u8]) {
        finger.path.clear();
        (finger.is_set, finger.is_first, finger.is_last) = (true, true, true);
        let mut node = self.root;
        for _ in 0..self.height {
            let branch = self.branch(node);
            let place = branch.search(key);
            finger.is_first &= place == 0;
            finger.is_last &= place + 1 == branch.len();
            finger.path.push((node, place));
            node = branch.child(place);
        }
        finger.leaf = node;
    }

    /// Adds the key with number `id` at the position that `find_near` has just returned.
    pub(in crate::mvcc) fn insert_near(
        &mut self,
        finger: &mut Finger,
        keys: &Keys,
        place: usize,
        (id, live): (KeyId, bool),
    ) {
        assert!(finger.is_set, "nobody has looked for the key");
        let leaf = &mut self.leaves[finger.leaf as usize];
        if leaf.len() == LEAF_KEYS {
            finger.is_set = false;
            return self.insert(keys, id, live);
        }
        leaf.insert(keys, place, id, live);
        for &(node, place) in &finger.path {
            *self.branches[node as usize].live_mut(place) += u64::from(live);
        }
    }
}
