//! Memory estimates for the store and for requests, in bytes.
//!
//! Members sweep independently, so their estimates differ. They may influence what a member
//! proposes, but never how an entry is applied.

use crate::mvcc::change::Change;
use crate::mvcc::key_index::SHORT_KEY_BYTES;
use crate::mvcc::revision::KeyRange;
use crate::mvcc::store::Store;
use detcd_proto::etcdserverpb::DeleteRangeRequest;
use detcd_proto::mvccpb::KeyValue;
use std::ops::AddAssign;

/// Per-key overhead: the entry, the index slot and one version.
const KEY_BYTES: usize = 168;
/// The overhead of each additional version.
const VERSION_BYTES: usize = 112;
/// The size of a `KeyValue` in a response, apart from its key and its value.
const ENCODING_BYTES: usize = 32;

/// The size of a response, or of a part of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseSize {
    /// The number of keys in it.
    pub keys: usize,
    /// Its approximate length on the wire.
    pub bytes: usize,
}

impl ResponseSize {
    /// The size of these keys with their values.
    pub fn of(kvs: &[KeyValue]) -> ResponseSize {
        let bytes = kvs.iter().map(|kv| kv.key.len() + kv.value.len() + ENCODING_BYTES).sum();
        ResponseSize { keys: kvs.len(), bytes }
    }
}

impl AddAssign for ResponseSize {
    fn add_assign(&mut self, other: ResponseSize) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

impl Store {
    /// The memory used by all keys and their versions, excluding values. Only compaction frees this
    /// memory.
    pub fn key_memory_bytes(&self) -> usize {
        let keys = self.keys.len();
        let older_versions = self.log.len().saturating_sub(keys);
        // The allocator rounds lengths up.
        let names = self.keys.name_bytes() + self.keys.name_bytes() / 4;
        keys * KEY_BYTES + names + older_versions * VERSION_BYTES + self.totals.memory_bytes()
    }

    /// A lower bound on the memory that the next compaction will free. It counts the keys deleted
    /// exactly at the compact revision, whose tombstones are still retained.
    pub fn retained_tombstone_memory_bytes(&self) -> usize {
        usize::try_from(self.totals.retained_tombstone_bytes()).unwrap_or(usize::MAX)
    }

    /// The memory that applying a deletion would take now: a tombstone and a change for each key.
    pub fn deletion_bytes(&self, request: &DeleteRangeRequest) -> usize {
        let range = KeyRange::new(&request.key, &request.range_end);
        let keys = self.index.live_within(&self.keys, range.bounds());
        let keys = usize::try_from(keys).expect("keys fit into memory");

        // Each `Change` copies its key if the key is short, and shares it otherwise.
        let name_bytes =
            (self.keys.name_bytes() / self.keys.len().max(1)).min(SHORT_KEY_BYTES.get());
        keys * (VERSION_BYTES + size_of::<Change>() + name_bytes)
    }

    /// The size of the present version of a key. The value is not read.
    pub fn size_of_key(&self, key: &[u8]) -> ResponseSize {
        let id = self.index.get(&self.keys, key);
        match id.and_then(|id| self.visible_at(id, self.committed_point())) {
            Some(record) => {
                ResponseSize { keys: 1, bytes: key.len() + record.value.len() + ENCODING_BYTES }
            }
            None => ResponseSize::default(),
        }
    }
}
