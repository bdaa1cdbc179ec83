//! Deletes released WAL segments in a separate task. A deletion takes on the order of ten
//! milliseconds and should not delay writes.

use crate::lifecycle::{Lifecycle, StopReason};
use crate::space::Space;
use detcd_env::Disk;
use detcd_raft::Index;
use detcd_storage::{DetachedSegments, Salvage, StorageError};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

type RemoveSegments = BoxFuture<'static, Result<(), StorageError>>;

/// Owns the task that deletes segments. The task is aborted on drop, so that it never deletes the
/// files of a member restarted in the same directory.
pub(crate) struct LogRemover {
    queue: mpsc::UnboundedSender<RemoveSegments>,
    task: JoinHandle<()>,
    space: Arc<Space>,
}

impl LogRemover {
    pub(crate) fn start(lifecycle: Arc<Lifecycle>, space: Arc<Space>) -> LogRemover {
        let (queue, mut removals) = mpsc::unbounded_channel::<RemoveSegments>();
        let task = tokio::spawn(async move {
            while let Some(removal) = removals.recv().await {
                if let Err(error) = removal.await {
                    lifecycle.stop(StopReason::Disk(error.to_string()));
                    return;
                }
            }
        });
        LogRemover { queue, task, space }
    }

    /// Queues segments to be deleted. Once they are gone, `up_to` is published as
    /// `Space::log_released`, for tasks that wait for the space.
    pub(crate) fn remove(&self, up_to: Option<Index>, segments: DetachedSegments) {
        let space = self.space.clone();
        let removal = async move {
            segments.remove().await?;
            if let Some(index) = up_to {
                space.log_released.set(index);
            }
            Ok(())
        };
        // If the task has failed, the server is stopping.
        let _stopping = self.queue.send(removal.boxed());
    }

    /// Queues the deletion of corrupt files that startup recovery left in `dirs`.
    pub(crate) fn remove_damaged(&self, disk: Arc<dyn Disk>, dirs: Vec<PathBuf>) {
        let removal = async move {
            if let Err(error) = Salvage::remove_damaged(&*disk, &dirs).await {
                tracing::warn!(%error, "failed to remove damaged files; will retry on restart");
            }
            Ok(())
        };
        let _stopping = self.queue.send(removal.boxed());
    }
}

impl Drop for LogRemover {
    fn drop(&mut self) {
        self.task.abort();
    }
}
