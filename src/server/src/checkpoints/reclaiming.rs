//! What `reclaim` remembers between two looks at the disk.

use detcd_raft::Index;
use detcd_storage::checkpoint::CleanedUp;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// What is known of the garbage on the disk.
#[derive(Default)]
pub(super) struct Reclaiming {
    /// The length of the data files that only the older checkpoint names.
    pub(super) superseded_bytes: u64,
    /// The log may be released up to this index.
    pub(super) releasable: Index,
    /// The log was released up to this index without a checkpoint, so a snapshot must reach it.
    pub(super) index_min: Index,
    /// The garbage that the last attempt could not free.
    pub(super) left_bytes: u64,
    /// A snapshot or a repair did not fit.
    pub(super) lacks_space: bool,
    /// The snapshots that did not fit, since space became short.
    pub(super) refusals: u32,
    /// A snapshot was just installed, so none waits for space.
    pub(super) has_installed: bool,
    /// The free space when the last transfer began, and the length of its data files.
    pub(super) free_bytes: AtomicU64,
    pub(super) snapshot_bytes: AtomicU64,
    /// Space was short at the last look.
    pub(super) was_short: bool,
    /// There may be data files that no manifest names.
    pub(super) has_leftovers: AtomicBool,
}

impl Reclaiming {
    pub(super) fn new(is_damaged: bool) -> Reclaiming {
        // Without a state, the files stay for an operator until another member sends one.
        let has_leftovers = AtomicBool::new(!is_damaged);
        Reclaiming { has_leftovers, ..Reclaiming::default() }
    }

    /// Notes a cleanup. It has spared the files of transfers to other members, if there are any.
    pub(super) fn cleaned(&mut self, cleaned: &CleanedUp, is_sending: bool) {
        (self.superseded_bytes, self.releasable) = (cleaned.superseded_bytes, cleaned.releasable);
        (self.left_bytes, self.has_leftovers) = (0, AtomicBool::new(is_sending));
    }

    /// Notes that a job may leave a data file that no manifest names.
    pub(super) fn expect_leftovers(&self) {
        self.has_leftovers.store(true, Ordering::Relaxed);
    }
}
