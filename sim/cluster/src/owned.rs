//! Tasks and faults that end with their owner.

use tokio::task::JoinHandle;

/// A task that is aborted when this value is dropped.
pub struct AbortOnDrop(pub JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Ends a fault when it is dropped, even if the task that holds it is aborted.
#[must_use = "dropping it ends the fault"]
pub struct Undo(Option<Box<dyn FnOnce() + Send>>);

impl Undo {
    pub fn new(undo: impl FnOnce() + Send + 'static) -> Undo {
        Undo(Some(Box::new(undo)))
    }

    /// Ends both faults together, this one first.
    pub fn and(self, other: Undo) -> Undo {
        Undo::new(move || drop((self, other)))
    }

    /// Leaves the fault in place for the rest of the run. This does not apply to faults that were
    /// joined with [`and`](Self::and).
    pub fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for Undo {
    fn drop(&mut self) {
        // After the run has ended there is nothing to undo.
        let is_running = madsim::runtime::Handle::try_current().is_ok();
        if is_running
            && !std::thread::panicking()
            && let Some(undo) = self.0.take()
        {
            undo();
        }
    }
}
