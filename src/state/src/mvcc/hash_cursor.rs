//! HashKV state: in-progress hash computations and the hashes saved for recent compactions.

use crate::mvcc::pins::Pin;
use std::collections::VecDeque;

/// How many compactions etcd keeps a hash for.
const KEPT_HASHES: usize = 10;

/// A hash in progress, for one revision and one compact revision.
#[derive(Debug)]
pub struct HashCursor {
    pub(super) revision: i64,
    /// Pins the compact revision, which retains all records that existed when hashing started.
    pub(super) compacted: Pin,
    /// The (main, sub) revision of the next record to hash.
    pub(super) next: (i64, u32),
    /// The hash so far, for the usual case that some key is live at `revision`.
    pub(super) crc: u32,
    /// An alternative running hash, used if no key is live at `revision`, in which case etcd skips
    /// no records. Set to `None` once a live key is found.
    pub(super) crc_without_live: Option<u32>,
}

/// The result of HashKV.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // The fields of etcd's `HashKVResponse`.
pub struct HashResult {
    pub hash: u32,
    pub compact_revision: i64,
    pub hash_revision: i64,
}

/// The hashes for recent compactions. As in etcd, each is computed at the compaction's revision
/// before any records are removed. They are not persisted across restarts.
#[derive(Default, Debug)]
pub(super) struct CompactionHashes {
    kept: VecDeque<HashResult>,
    /// The hash in progress for the last compaction. The sweep waits for it.
    pub(super) pending: Option<HashCursor>,
}

impl CompactionHashes {
    pub(super) fn at(&self, revision: i64) -> Option<HashResult> {
        self.kept.iter().find(|kept| kept.hash_revision == revision).copied()
    }

    pub(super) fn insert(&mut self, result: HashResult) {
        self.kept.push_back(result);
        if self.kept.len() > KEPT_HASHES {
            self.kept.pop_front();
        }
    }
}
