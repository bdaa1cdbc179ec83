//! Tasks that end with their owner.

use tokio::task::JoinHandle;

/// A task that is aborted when this value is dropped.
pub(crate) struct Owned(pub(crate) JoinHandle<()>);

impl Drop for Owned {
    fn drop(&mut self) {
        self.0.abort();
    }
}
