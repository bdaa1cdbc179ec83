//! Deletes released log segments in a separate task. Deleting a segment takes some ten
//! milliseconds, and no write should wait for that.

use crate::member::{Lifecycle, StopReason};
use detcd_storage::Detached;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The task that deletes segments. It ends when this is dropped, so that it never deletes files of
/// a member that has restarted in the same directory.
pub(crate) struct LogRemover {
    queue: mpsc::UnboundedSender<Detached>,
    task: JoinHandle<()>,
}

impl LogRemover {
    pub(crate) fn start(lifecycle: Arc<Lifecycle>) -> LogRemover {
        let (queue, mut detached) = mpsc::unbounded_channel::<Detached>();
        let task = tokio::spawn(async move {
            while let Some(segments) = detached.recv().await {
                if let Err(error) = segments.remove().await {
                    lifecycle.stop(StopReason::Disk(error.to_string()));
                    return;
                }
            }
        });
        LogRemover { queue, task }
    }

    /// Queues segments to be deleted.
    pub(crate) fn remove(&self, segments: Detached) {
        // If the task has failed, the server is stopping.
        let _stopping = self.queue.send(segments);
    }
}

impl Drop for LogRemover {
    fn drop(&mut self) {
        self.task.abort();
    }
}
