//! The revisions of each key, oldest first.
//!
//! As in etcd, a key has generations: a generation begins with a put on an absent key and ends with
//! a tombstone. They need no structure of their own: in the list of a key's revisions, each
//! tombstone ends a generation, and the next revision begins a new one.
//!
//! ```text
//! put at 2, put at 4, delete at 5, put at 8:    2  4  5t | 8
//! at revision 1: nothing    3: 2    4: 4    5, 6, 7: nothing    8 and later: 8
//! ```

mod invariants;

use crate::mvcc::owned::owned;
use bytes::Bytes;
use detcd_env::Threshold;
use std::collections::{BTreeSet, VecDeque};

/// The index of a key in `Keys`. IDs may be reused once a key's last record has been removed.
pub(super) type KeyId = u32;

/// One revision of a key, in 16 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct KeyRevision {
    pub(super) main: i64,
    pub(super) sub: u32,
    pub(super) tombstone: bool,
}

/// A key's revisions other than the newest. A single older revision is stored inline, because most
/// keys are written only once or twice between compactions.
#[derive(Debug)]
enum OlderRevisions {
    One(KeyRevision),
    #[expect(clippy::box_collection, reason = "without the box, `One` takes twice the memory")]
    Many(Box<VecDeque<KeyRevision>>),
}

/// Keys up to this length are copied into responses and events. Longer ones are shared.
pub(super) const SHORT_KEY_BYTES: Threshold = Threshold::new("key-index/short-key-bytes", 256, 2);

/// A key's bytes. Short keys are stored without a reference count to save memory. Long keys are
/// reference-counted, so that readers can share them instead of copying them.
#[derive(Debug)]
enum Key {
    Short(Box<[u8]>),
    Long(Box<Bytes>),
}

/// A key and its revisions.
///
/// Invariants: `older` ascends and ends before `newest`; `Many` holds at least two.
#[derive(Debug)]
pub(super) struct KeyEntry {
    key: Key,
    newest: KeyRevision,
    older: Option<Box<OlderRevisions>>,
}

const _: () = assert!(size_of::<KeyEntry>() == 40);

impl KeyEntry {
    pub(super) fn newest(&self) -> KeyRevision {
        self.newest
    }

    /// The newest revision of the key that is not after the transaction `main`.
    pub(super) fn at(&self, main: i64) -> Option<KeyRevision> {
        self.newest_where(|revision| revision.main <= main)
    }

    /// The revision before the one at (main, sub).
    pub(super) fn before(&self, main: i64, sub: u32) -> Option<KeyRevision> {
        self.newest_where(|revision| (revision.main, revision.sub) < (main, sub))
    }

    /// The newest revision that satisfies `is_early_enough`. For the binary search,
    /// `is_early_enough` must be true up to some revision and false after it.
    fn newest_where(&self, is_early_enough: impl Fn(&KeyRevision) -> bool) -> Option<KeyRevision> {
        if is_early_enough(&self.newest) {
            return Some(self.newest);
        }
        match self.older.as_deref() {
            None => None,
            Some(OlderRevisions::One(revision)) => Some(*revision).filter(is_early_enough),
            Some(OlderRevisions::Many(older)) => {
                let after = older.partition_point(is_early_enough);
                after.checked_sub(1).map(|index| older[index])
            }
        }
    }

    /// The number of revisions.
    pub(super) fn revision_count(&self) -> usize {
        match self.older.as_deref() {
            None => 1,
            Some(OlderRevisions::One(_)) => 2,
            Some(OlderRevisions::Many(older)) => {
                assert!(older.len() >= 2, "`Many` has only {older:?}");
                1 + older.len()
            }
        }
    }

    /// Adds a revision, which must be later than all others.
    pub(super) fn push(&mut self, revision: KeyRevision) {
        let newest = self.newest;
        assert!(
            (newest.main, newest.sub) < (revision.main, revision.sub),
            "revision {revision:?} of a key is not after {newest:?}"
        );
        self.newest = revision;
        match self.older.as_deref_mut() {
            None => self.older = Some(Box::new(OlderRevisions::One(newest))),
            Some(OlderRevisions::One(first)) => {
                self.older = Some(Box::new(OlderRevisions::Many(Box::new(VecDeque::from([
                    *first, newest,
                ])))));
            }
            Some(OlderRevisions::Many(older)) => older.push_back(newest),
        }
    }

    pub(super) fn oldest(&self) -> KeyRevision {
        match self.older.as_deref() {
            None => self.newest,
            Some(OlderRevisions::One(revision)) => *revision,
            Some(OlderRevisions::Many(older)) => {
                *older.front().expect("`Many` has at least two items")
            }
        }
    }

    /// Removes the oldest revision. Returns false if it is the only one.
    pub(super) fn pop_oldest(&mut self) -> bool {
        match self.older.as_deref_mut() {
            None => return false,
            Some(OlderRevisions::One(_)) => self.older = None,
            Some(OlderRevisions::Many(older)) => {
                older.pop_front();
                if older.len() == 1 {
                    self.older = Some(Box::new(OlderRevisions::One(older[0])));
                } else if older.capacity() > 64 && older.len() * 4 < older.capacity() {
                    // A large list is less than a quarter full, so free its spare memory.
                    older.shrink_to_fit();
                }
            }
        }
        true
    }

    /// Frees the entry's heap memory. The entry itself stays in its chunk until the ID is reused.
    fn clear(&mut self) {
        self.key = Key::Short(Box::default());
        self.older = None;
    }
}

/// The number of keys in each allocation of `Keys`.
const CHUNK_KEYS: Threshold = Threshold::new("key-index/piece-keys", 1024, 2);

/// The entries of `CHUNK_KEYS` consecutive ids. A chunk without keys holds no memory.
#[derive(Default, Debug)]
struct Chunk {
    entries: Vec<KeyEntry>,
    /// The ids of the entries whose keys were removed.
    free: Vec<KeyId>,
}

/// All keys that have a record, by id. The table grows in fixed-size chunks, so that no
/// write has to wait while a large table is reallocated.
#[derive(Default, Debug)]
pub(super) struct Keys {
    chunks: Vec<Chunk>,
    /// The chunks that have free entries. New keys go into the first of them, so that later chunks
    /// can become empty and be freed.
    non_full_chunks: BTreeSet<usize>,
    len: usize,
    name_bytes: usize,
}

impl Keys {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The sum of the lengths of all keys.
    pub(super) fn name_bytes(&self) -> usize {
        self.name_bytes
    }

    /// Adds a key with its first revision, and returns its id. Ids of removed keys are reused.
    pub(super) fn add(&mut self, key: &[u8], newest: KeyRevision) -> KeyId {
        self.len += 1;
        self.name_bytes += key.len();

        let key = if key.len() <= SHORT_KEY_BYTES.get() {
            Key::Short(key.into())
        } else {
            Key::Long(Box::new(owned(key)))
        };
        let entry = KeyEntry { key, newest, older: None };

        if self.non_full_chunks.is_empty() {
            self.non_full_chunks.insert(self.chunks.len());
            self.chunks.push(Chunk::default());
        }
        let number = *self.non_full_chunks.first().expect("a piece has space");
        let Chunk { entries, free } = &mut self.chunks[number];

        let id = if let Some(id) = free.pop() {
            entries[id as usize % CHUNK_KEYS.get()] = entry;
            id
        } else {
            let id = number * CHUNK_KEYS.get() + entries.len();
            entries.reserve_exact(CHUNK_KEYS.get() - entries.len());
            entries.push(entry);
            KeyId::try_from(id).expect("key count fits in u32")
        };

        if free.is_empty() && entries.len() == CHUNK_KEYS.get() {
            self.non_full_chunks.remove(&number);
        }
        id
    }

    /// Removes a key and frees its ID for reuse. A chunk is freed with its last key.
    pub(super) fn remove(&mut self, id: KeyId) {
        self.len -= 1;
        self.name_bytes -= self.key(id).len();
        self.entry_mut(id).clear();

        let number = id as usize / CHUNK_KEYS.get();
        let chunk = &mut self.chunks[number];
        if chunk.free.is_empty() {
            self.non_full_chunks.insert(number);
        }
        chunk.free.push(id);
        if chunk.free.len() == chunk.entries.len() {
            *chunk = Chunk::default();
        }
    }

    /// The ids of all keys, in ascending order.
    pub(super) fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.chunks.iter().enumerate().flat_map(|(number, chunk)| {
            let free = BTreeSet::from_iter(&chunk.free);
            let first = (number * CHUNK_KEYS.get()) as KeyId;
            (first..).take(chunk.entries.len()).filter(move |id| !free.contains(id))
        })
    }

    pub(super) fn entry(&self, id: KeyId) -> &KeyEntry {
        &self.chunks[id as usize / CHUNK_KEYS.get()].entries[id as usize % CHUNK_KEYS.get()]
    }

    pub(super) fn entry_mut(&mut self, id: KeyId) -> &mut KeyEntry {
        &mut self.chunks[id as usize / CHUNK_KEYS.get()].entries[id as usize % CHUNK_KEYS.get()]
    }

    pub(super) fn key(&self, id: KeyId) -> &[u8] {
        match &self.entry(id).key {
            Key::Short(key) => key,
            Key::Long(key) => key,
        }
    }

    /// Returns the key as owned bytes, which remain valid after the state lock is released.
    pub(super) fn bytes(&self, id: KeyId) -> Bytes {
        match &self.entry(id).key {
            Key::Short(key) => owned(key),
            Key::Long(key) => Bytes::clone(key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_keys_are_copied_for_their_readers() {
        let mut keys = Keys::default();
        for (length, is_shared) in
            [(SHORT_KEY_BYTES.get(), false), (SHORT_KEY_BYTES.get() + 1, true)]
        {
            let key = vec![7; length];
            let id = keys.add(&key, KeyRevision { main: 2, sub: 0, tombstone: false });
            assert_eq!((keys.key(id), &*keys.bytes(id)), (&*key, &*key));
            assert_eq!(keys.bytes(id).as_ptr() == keys.key(id).as_ptr(), is_shared);
        }
    }

    #[test]
    fn removing_a_burst_of_keys_frees_their_entries() {
        let revision = KeyRevision { main: 2, sub: 0, tombstone: false };
        let mut keys = Keys::default();
        let burst: Vec<_> =
            (0..10 * CHUNK_KEYS.get()).map(|_| keys.add(b"old", revision)).collect();
        burst[1..].iter().for_each(|id| keys.remove(*id));
        let new = keys.add(b"new", revision);

        // Only the first chunk still holds memory, and the new key went into it.
        let capacity: usize = keys.chunks.iter().map(|chunk| chunk.entries.capacity()).sum();
        assert_eq!(capacity, CHUNK_KEYS.get());
        assert!(keys.ids().eq([burst[0], new]));
    }
}
