//! `KeyTable`: finds the id of a key while a store is restored, before its index is built.
//!
//! An index lookup incurs many CPU cache misses in a large store, whereas a hash lookup incurs one.
//!
//! The table has a fixed size and a bounded probe length, so even adversarial collisions cannot
//! make a restore quadratic. The caller must store keys that do not fit elsewhere.

use crate::mvcc::digest::Digest;
use crate::mvcc::key_index::{KeyId, Keys};
use detcd_env::Threshold;

/// The maximum number of slots probed per lookup.
const PROBES_MAX: Threshold = Threshold::new("key-table/probes-max", 32, 1);

/// Packs a key's nonzero hash into the high 32 bits and its ID into the low 32 bits.
type Slot = u64;
const EMPTY: Slot = 0;
/// The slot of a removed key. It matches no hash and is never reused, so searches continue past it.
const REMOVED: Slot = 1;

/// A hash table with linear probing. The default has no slots.
#[derive(Default)]
pub(super) struct KeyTable {
    slots: Vec<Slot>,
}

/// The result of a search.
pub(super) enum Search {
    Found {
        id: KeyId,
        position: usize,
    },
    /// The key is new. It cannot be stored outside the table, because any earlier lookup would also
    /// have found a free slot.
    Vacant(Vacancy),
    /// The key is not in the table, and there is no space for it.
    Full,
}

/// A free slot in which a new key can be inserted.
pub(super) struct Vacancy {
    position: usize,
    hash: u32,
}

impl KeyTable {
    /// Creates a table that fits nearly all of `count` keys, using 12 bytes per key.
    pub(super) fn with_capacity(count: usize) -> KeyTable {
        KeyTable { slots: vec![EMPTY; count + count / 2] }
    }

    pub(super) fn has_slots(&self) -> bool {
        !self.slots.is_empty()
    }

    pub(super) fn search(&self, keys: &Keys, key: &[u8]) -> Search {
        if !self.has_slots() {
            return Search::Full;
        }

        let mut digest = Digest::new();
        digest.bytes(key);
        let digest = digest.finish();
        let first = (digest % self.slots.len() as u64) as usize;
        // The low bit is set so that the hash is never 0, as it is in `EMPTY` and `REMOVED`.
        let hash = (digest >> u32::BITS) as u32 | 1;

        // The search does not wrap around, so it tries fewer slots at the end of the table.
        for (position, &slot) in self.slots.iter().enumerate().skip(first).take(PROBES_MAX.get()) {
            if slot == EMPTY {
                return Search::Vacant(Vacancy { position, hash });
            }
            let id = slot as KeyId;
            if (slot >> KeyId::BITS) as u32 == hash && keys.key(id) == key {
                return Search::Found { id, position };
            }
        }
        Search::Full
    }

    /// Adds the key `id` at the place that `search` has just returned.
    pub(super) fn insert(&mut self, vacancy: Vacancy, id: KeyId) {
        self.slots[vacancy.position] = Slot::from(vacancy.hash) << KeyId::BITS | Slot::from(id);
    }

    /// Removes the key at a position that `search` has returned.
    pub(super) fn remove(&mut self, position: usize) {
        self.slots[position] = REMOVED;
    }
}
