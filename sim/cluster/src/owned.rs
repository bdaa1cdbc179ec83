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
pub struct Undo(Vec<Box<dyn FnOnce() + Send>>);

impl Undo {
    pub fn new(undo: impl FnOnce() + Send + 'static) -> Undo {
        Undo(vec![Box::new(undo)])
    }

    /// Ends both faults together, this one first.
    pub fn and(mut self, mut other: Undo) -> Undo {
        self.0.append(&mut other.0);
        self
    }

    /// Leaves the fault in place for the rest of the run. A guard that the closure owns is still
    /// dropped.
    pub fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for Undo {
    fn drop(&mut self) {
        // After the run has ended there is nothing to undo.
        let is_running = madsim::runtime::Handle::try_current().is_ok();
        if is_running && !std::thread::panicking() {
            for undo in self.0.drain(..) {
                undo();
            }
        }
    }
}
