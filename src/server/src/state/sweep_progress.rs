//! Coordinates the removal of compacted records from memory with readers that still need them.
//!
//! The `compaction/compactor` task performs the removal. Other tasks wake it, wait for it, or block
//! it while they read a consistent view of the state.

use detcd_env::Signal;
use std::sync::Arc;
use tokio::sync::Notify;

/// The progress of the sweep that removes compacted records, and the pins that block it.
pub struct SweepProgress {
    due: Notify,
    /// The compaction revision up to which the records are removed.
    done: Signal<i64>,
    /// The number of pins blocking removal.
    pins: Signal<usize>,
}

impl SweepProgress {
    pub(crate) fn new(done: i64) -> Arc<SweepProgress> {
        Arc::new(SweepProgress {
            due: Notify::new(),
            done: Signal::new(done),
            pins: Signal::new(0),
        })
    }

    /// Wakes the task that removes records.
    pub(crate) fn wake(&self) {
        self.due.notify_one();
    }

    /// Completes when there may be records to remove.
    pub(crate) async fn notified(&self) {
        self.due.notified().await;
    }

    /// Records that removal is complete for the compaction at `revision`.
    pub(crate) fn mark_done(&self, revision: i64) {
        self.done.set(revision);
    }

    /// Whether removal is complete for the compaction at `revision`.
    pub(crate) fn is_done(&self, revision: i64) -> bool {
        self.done.get() >= revision
    }

    /// Waits until removal is complete for the compaction at `revision`.
    pub(crate) async fn wait_done(&self, revision: i64) {
        self.done.wait_for(|done| *done >= revision).await;
    }

    /// Blocks removal until the pin is dropped. The caller must hold the state lock, so that
    /// pinning is atomic with its read.
    pub(crate) fn pin(self: &Arc<Self>) -> SweepPin {
        self.pins.update(|pins| *pins += 1);
        SweepPin(self.clone())
    }

    /// The number of readers blocking removal.
    pub fn pins(&self) -> usize {
        self.pins.get()
    }

    /// Waits until there are no pins.
    pub(crate) async fn unpinned(&self) {
        self.pins.wait_for(|pins| *pins == 0).await;
    }
}

/// Blocks the removal of compacted records until dropped.
pub(crate) struct SweepPin(Arc<SweepProgress>);

impl Drop for SweepPin {
    fn drop(&mut self) {
        self.0.pins.update(|pins| *pins -= 1);
    }
}
