//! The removal of compacted records from memory, and the readers that hold it back.
//!
//! The task `compaction/compactor` owns the removal. Other tasks wake it, wait for it, or
//! hold it back while they read the state as it was at one moment.

use detcd_env::Signal;
use std::sync::Arc;
use tokio::sync::Notify;

/// The progress of the removal, and the pins that hold it back.
pub struct Removal {
    due: Notify,
    /// The compaction revision up to which the records are removed.
    done: Signal<i64>,
    /// How many tasks hold the removal back.
    pins: Signal<usize>,
}

impl Removal {
    pub(crate) fn new(done: i64) -> Arc<Removal> {
        Arc::new(Removal { due: Notify::new(), done: Signal::new(done), pins: Signal::new(0) })
    }

    /// Wakes the task that removes records.
    pub(crate) fn wake(&self) {
        self.due.notify_one();
    }

    /// Completes when there may be records to remove.
    pub(crate) async fn woken(&self) {
        self.due.notified().await;
    }

    /// Records that everything is removed that was compacted at `revision`.
    pub(crate) fn done(&self, revision: i64) {
        self.done.set(revision);
    }

    /// Whether everything is removed that was compacted at `revision`.
    pub(crate) fn is_done(&self, revision: i64) -> bool {
        self.done.get() >= revision
    }

    /// Completes when everything is removed that was compacted at `revision`.
    pub(crate) async fn wait_done(&self, revision: i64) {
        self.done.wait_for(|done| *done >= revision).await;
    }

    /// Stops the removal until the pin is dropped. The caller must hold the state lock, so that
    /// the pin is set at the moment that it reads.
    pub(crate) fn pin(self: &Arc<Self>) -> RemovalPin {
        self.pins.update(|pins| *pins += 1);
        RemovalPin(self.clone())
    }

    /// The number of readers that hold the removal back.
    pub fn pins(&self) -> usize {
        self.pins.get()
    }

    /// Completes when nobody holds the removal back.
    pub(crate) async fn unpinned(&self) {
        self.pins.wait_for(|pins| *pins == 0).await;
    }
}

/// Holds the removal of compacted records back.
pub(crate) struct RemovalPin(Arc<Removal>);

impl Drop for RemovalPin {
    fn drop(&mut self) {
        self.0.pins.update(|pins| *pins -= 1);
    }
}
