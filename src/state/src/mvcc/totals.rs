//! `Totals`: the size and the hash of a store's records, maintained incrementally.

use crate::mvcc::digest::Digest;
use crate::mvcc::sums::{GarbageTotals, Sum};

/// The total size and hash of the uncompacted records, from which the quota usage and the state
/// hash are derived.
///
/// Neither depends on how far the sweep has come. Each write notes which record it supersedes, so a
/// compaction updates both without visiting any record.
#[derive(Default)]
pub(super) struct Totals {
    /// All records ever written, including removed ones.
    added: Sum,
    /// All compacted records, whether or not they are still in memory.
    garbage: Sum,
    /// What `garbage` would be after a compaction at each later revision.
    future_garbage: GarbageTotals,
    /// While a transaction is in progress, the value of `live` before its first change.
    live_before_write: Option<Sum>,
    /// The result of the last recheck: the difference between the hash of the records in memory and
    /// the hash that they should have.
    pub(super) corruption: u64,
}

impl Totals {
    /// The uncompacted records, without the changes of a transaction that is in progress.
    pub(super) fn live(&self) -> Sum {
        if let Some(live_before_write) = self.live_before_write {
            return live_before_write;
        }
        let mut live = self.added;
        live.sub(self.garbage);
        live
    }

    /// The state hash of a store with these records and revisions.
    pub(super) fn state_hash(&self, revision: i64, compacted: i64) -> u64 {
        let mut digest = Digest::new();
        digest.word(self.live().hash.wrapping_add(self.corruption));
        digest.word(revision as u64);
        digest.word(compacted as u64);
        digest.finish()
    }

    /// The size of the tombstones at the compact revision, which the next compaction discards.
    pub(super) fn retained_tombstone_bytes(&self) -> u64 {
        self.future_garbage.retained().bytes
    }

    /// The memory that the totals use, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.future_garbage.bytes()
    }

    /// Hides the following changes from `live` until `finish_write`.
    pub(super) fn begin_write(&mut self) {
        self.live_before_write = Some(self.live());
    }

    pub(super) fn finish_write(&mut self) {
        self.live_before_write = None;
    }

    /// Adds a put.
    pub(super) fn add_put(&mut self, sum: Sum) {
        self.added.add(sum);
    }

    /// Takes back a put that was added but never counted as garbage.
    pub(super) fn remove_put(&mut self, sum: Sum) {
        self.added.sub(sum);
    }

    /// Adds a tombstone of revision `main`, which is garbage for compactions later than `main`.
    pub(super) fn add_tombstone(&mut self, main: i64, sum: Sum) {
        self.added.add(sum);
        self.count_garbage(main, sum);
        self.future_garbage.at(main).retained.add(sum);
    }

    /// Counts a put as garbage for compactions at `main` or later.
    pub(super) fn count_garbage(&mut self, main: i64, sum: Sum) {
        self.future_garbage.at(main).sum.add(sum);
    }

    /// Counts a tombstone of revision `main` as garbage for a compaction exactly at `main` too.
    pub(super) fn count_overwritten_tombstone(&mut self, main: i64, sum: Sum) {
        self.future_garbage.at(main).retained.sub(sum);
    }

    /// Subtracts the records that a compaction at `revision` discards.
    pub(super) fn compact(&mut self, revision: i64) {
        self.garbage = self.future_garbage.compact(revision);
    }
}
