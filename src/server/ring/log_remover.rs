//! Deletes released log segments in a separate task. Deleting a segment takes up to half a
//! second, and no write should wait for that.

use crate::server::member::shared::{Shared, StopReason};
use crate::storage::wal::Detached;
use futures::future::try_join_all;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// Deletions that have queued up are done at the same time, so that they keep up with the writes.
const AT_ONCE_MAX: usize = 16;

/// The task that deletes segments. It ends when this is dropped, so that it never deletes files of
/// a member that has restarted in the same directory.
pub struct LogRemover {
    queue: mpsc::UnboundedSender<Detached>,
    task: JoinHandle<()>,
}

impl LogRemover {
    pub fn start(shared: Arc<Shared>) -> LogRemover {
        let (queue, mut detached) = mpsc::unbounded_channel::<Detached>();
        let task = tokio::spawn(async move {
            while let Some(first) = detached.recv().await {
                let waiting = std::iter::from_fn(|| detached.try_recv().ok());
                let all = std::iter::once(first).chain(waiting).take(AT_ONCE_MAX);
                if let Err(error) = try_join_all(all.map(Detached::remove)).await {
                    shared.stop(StopReason::Disk(error.to_string()));
                    return;
                }
            }
        });
        LogRemover { queue, task }
    }

    /// Queues segments to be deleted.
    pub fn remove(&self, segments: Detached) {
        // If the task has failed, the server is stopping.
        let _stopping = self.queue.send(segments);
    }
}

impl Drop for LogRemover {
    fn drop(&mut self) {
        self.task.abort();
    }
}
