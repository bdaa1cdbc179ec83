//! Repeatedly reads the WAL at a limited rate, so that corruption is repaired while the affected
//! entries are still in memory.

use super::log_writer::{LogJob, VoteCheck};
use crate::consensus::{Event, RaftStatus};
use crate::context::Context;
use crate::pacing::CheckpointSchedule;
use detcd_env::{Disk, Threshold, recorder};
use detcd_storage::{Extent, StorageError, read_with_retry};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Bytes per read.
const READ_BYTES: Threshold = Threshold::new("log-scrub/read-bytes", 256 << 10, 4096);

/// The task that scrubs the log.
pub(crate) struct LogScrubber {
    pub(crate) context: Arc<Context>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
    pub(crate) inbox: mpsc::Sender<Event>,
    /// A weak sender, so that the scrubber does not keep the log writer running at shutdown.
    pub(crate) log: mpsc::WeakUnboundedSender<LogJob>,
}

impl LogScrubber {
    /// Runs until the server stops.
    pub(crate) async fn run(self) {
        let options = self.checkpoints.options;
        if options.scrub_bytes_per_second == 0 {
            return;
        }
        loop {
            // Sleep first, because startup has just read the whole log.
            self.context.clock.sleep(options.scrub_interval).await;
            let Some((extents, vote_check)) = self.extents().await else { return };

            if let Some(damaged) = vote_check.await
                && let Some(log) = self.log.upgrade()
            {
                let _stopping = log.send(LogJob::RepairVote(damaged));
            }

            for extent in extents {
                let Err(error) = self.verify(&extent).await else { continue };
                // The segment may have been released meanwhile.
                let Some((current, _)) = self.extents().await else { return };
                if error.is_corruption() && current.iter().any(|kept| kept.path == extent.path) {
                    // The repair rewrites the whole WAL, so the other segments need no check.
                    self.repair(&error).await;
                    break;
                }
            }
        }
    }

    /// Asks the log writer for the length and checksum of each segment, and for a check of the vote
    /// files. Returns `None` if the server is stopping.
    async fn extents(&self) -> Option<(Vec<Extent>, VoteCheck)> {
        let (reply, extents) = oneshot::channel();
        self.log.upgrade()?.send(LogJob::Scrub(reply)).ok()?;
        let extents = extents.await.ok();

        debug_assert!(
            extents.is_some() || self.log.upgrade().is_none_or(|log| log.is_closed()),
            "the log writer is running, but dropped a scrub job"
        );
        extents
    }

    /// Reads one segment at the configured rate and verifies its checksum.
    async fn verify(&self, extent: &Extent) -> Result<(), StorageError> {
        let path = &extent.path;
        let rate = self.checkpoints.options.scrub_bytes_per_second;
        let file = self
            .disk
            .open_to_read(path)
            .await
            .map_err(|error| StorageError::from_read(path, 0, error))?;

        let mut crc = 0;
        for offset in (0..extent.bytes).step_by(READ_BYTES.get()) {
            let length = (extent.bytes - offset).min(READ_BYTES.get() as u64);
            match read_with_retry(|| file.read_uncached(offset, length as usize)).await {
                Ok(bytes) => crc = crc32c::crc32c_append(crc, &bytes),
                Err(error) => return Err(StorageError::from_read(path, offset, error)),
            }
            self.context.metrics.scrub_bytes_total.inc_by(length);
            self.context.clock.sleep(Duration::from_secs_f64(length as f64 / rate as f64)).await;
        }

        if crc != extent.crc {
            return Err(StorageError::corrupt(
                path,
                0,
                "its contents differ from what was written",
            ));
        }
        Ok(())
    }

    /// Asks the consensus task to write a new log from the entries in memory.
    async fn repair(&self, error: &StorageError) {
        tracing::error!(error = error.summary(), "WAL scrub detected corruption");
        self.context.metrics.scrub_corruptions_total.inc();
        self.context.recorder.record(&recorder::Event::ScrubFoundCorruption);

        // Request a checkpoint first, so that fewer entries need to be rewritten.
        tokio::select! {
            biased;
            () = self.checkpoints.wait_for(self.status.view().applied) => {}
            // A quarantined member takes no checkpoints.
            () = self.context.clock.sleep(self.checkpoints.options.scrub_interval) => {}
        }

        // If the consensus task has exited, the server is shutting down.
        let _stopping = self.inbox.send(Event::RewriteLog).await;
    }
}
