//! Decides when garbage on disk is worth reclaiming. Performs no I/O.

use detcd_env::Threshold;
use detcd_raft::Index;
use detcd_storage::checkpoint::CleanedUp;
use std::sync::atomic::{AtomicBool, Ordering};

/// The minimum garbage that justifies extra checkpoints. These release the log early, after which
/// it can no longer restore a corrupt newest data file.
const GARBAGE_BYTES_MIN: Threshold = Threshold::new("reclaim/garbage-bytes-min", 4 << 20, 256);

/// How urgent it is to reclaim disk space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pressure {
    /// Checkpoints are frequent, and free the garbage anyway.
    Busy,
    /// There is enough disk space, and no checkpoint has been due recently.
    Quiet,
    /// Disk space is low.
    Short,
}

/// Tracks reclaimable disk space.
pub(super) struct ReclaimPolicy {
    /// The total size of the data files that only the older checkpoint references.
    pub(super) superseded_bytes: u64,
    /// The log may be released up to this index.
    pub(super) releasable: Index,
    /// The garbage that the last attempt could not free.
    pub(super) unreclaimed_bytes: u64,
    last_pressure: Pressure,
    /// Whether there may be orphaned data files, which no manifest references.
    pub(super) has_leftovers: AtomicBool,
}

impl ReclaimPolicy {
    pub(super) fn new() -> ReclaimPolicy {
        ReclaimPolicy {
            superseded_bytes: 0,
            releasable: 0,
            unreclaimed_bytes: 0,
            last_pressure: Pressure::Quiet,
            has_leftovers: AtomicBool::new(true),
        }
    }

    /// Whether to reclaim `garbage_bytes` now. Remembers `pressure` for the next call.
    pub(super) fn is_due(&mut self, pressure: Pressure, garbage_bytes: u64) -> bool {
        let was_short = std::mem::replace(&mut self.last_pressure, pressure) == Pressure::Short;
        let untried_bytes = garbage_bytes.saturating_sub(self.unreclaimed_bytes);
        let worthwhile_bytes = GARBAGE_BYTES_MIN.get() as u64;

        match pressure {
            Pressure::Busy => false,
            // Disk space has become available, so a rewrite that previously did not fit may now
            // succeed.
            Pressure::Quiet if was_short => garbage_bytes >= worthwhile_bytes,
            Pressure::Quiet => untried_bytes >= worthwhile_bytes,
            Pressure::Short if was_short => untried_bytes > 0,
            // Even without garbage, a checkpoint releases the log.
            Pressure::Short => true,
        }
    }

    /// Records the result of the cleanup after a checkpoint. `is_sending` means that a checkpoint
    /// is being sent to a peer, so its files were retained and must be removed later.
    pub(super) fn record_cleanup(&mut self, cleaned: &CleanedUp, is_sending: bool) {
        self.superseded_bytes = cleaned.superseded_bytes;
        self.releasable = cleaned.releasable;
        self.unreclaimed_bytes = 0;
        self.has_leftovers = AtomicBool::new(is_sending);
    }

    /// Records that a job may leave an orphaned data file behind.
    pub(super) fn expect_leftovers(&self) {
        self.has_leftovers.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GARBAGE_BYTES: u64 = 8 << 20;

    #[test]
    fn without_disk_pressure_reclaim_needs_an_idle_store_and_enough_garbage() {
        let mut reclaim_policy = ReclaimPolicy::new();
        assert!(!reclaim_policy.is_due(Pressure::Busy, GARBAGE_BYTES));
        assert!(!reclaim_policy.is_due(Pressure::Quiet, 1000));
        assert!(reclaim_policy.is_due(Pressure::Quiet, GARBAGE_BYTES));
    }

    #[test]
    fn failed_reclaim_is_retried_only_after_conditions_change() {
        let mut reclaim_policy = ReclaimPolicy::new();
        assert!(reclaim_policy.is_due(Pressure::Short, 0), "the disk has just become full");

        reclaim_policy.unreclaimed_bytes = GARBAGE_BYTES;
        assert!(!reclaim_policy.is_due(Pressure::Short, GARBAGE_BYTES));
        assert!(reclaim_policy.is_due(Pressure::Short, GARBAGE_BYTES + 1), "there is new garbage");
        assert!(reclaim_policy.is_due(Pressure::Quiet, GARBAGE_BYTES), "there is space again");
        assert!(!reclaim_policy.is_due(Pressure::Quiet, GARBAGE_BYTES));
    }
}
