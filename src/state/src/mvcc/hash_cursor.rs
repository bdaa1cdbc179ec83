//! The state of HashKV: a hash in progress, and the hashes from before the last compactions.

use crate::mvcc::pins::Pin;
use std::collections::VecDeque;

/// How many compactions etcd keeps a hash for.
const KEPT_HASHES: usize = 10;

/// A hash in progress, for one revision and one compact revision.
#[derive(Debug)]
pub struct HashCursor {
    pub(super) revision: i64,
    /// The compact revision. The pin keeps all records that were there at the start.
    pub(super) compacted: Pin,
    /// The (main, sub) revision of the next record to hash.
    pub(super) next: (i64, u32),
    /// The hash so far, for the usual case that some key is live at `revision`.
    pub(super) crc: u32,
    /// The hash so far, in case no key is live at `revision`: etcd then skips no records. None once
    /// a live key was found.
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

/// Hashes at the revisions of the last compactions, from before each compaction, as etcd keeps
/// them. They are lost when the member stops.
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

    pub(super) fn keep(&mut self, result: HashResult) {
        self.kept.push_back(result);
        if self.kept.len() > KEPT_HASHES {
            self.kept.pop_front();
        }
    }
}
