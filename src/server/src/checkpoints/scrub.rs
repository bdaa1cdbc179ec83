//! The scrub: slowly reads all data files and manifests, again and again, so that corruption is
//! found while other members still have the data.

use crate::data_files::table::DataFileTable;
use crate::member::Checkpointing;
use crate::metrics::Metrics;
use detcd_env::recorder::Recorder;
use detcd_env::{Clock, Disk, recorder};
use detcd_storage::StorageError;
use detcd_storage::data_file::DataFile;
use detcd_storage::manifest::{KEPT, Manifest};
use std::sync::Arc;
use std::time::Duration;

/// The task that scrubs.
pub(crate) struct Scrubber {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) checkpoints: Arc<Checkpointing>,
    pub(crate) files: Arc<DataFileTable>,
}

impl Scrubber {
    /// Reads all data files and manifests in a loop; runs until the server stops.
    pub(crate) async fn run(self) {
        if self.checkpoints.options.scrub_bytes_per_second == 0 {
            return;
        }
        loop {
            let next = self.clock.now() + self.checkpoints.options.scrub_interval;
            for meta in self.files.metas() {
                // A data file that is missing was rewritten meanwhile.
                let Some(file) = self.files.get(meta.id) else { continue };
                if self.files.corruption.is_corrupt(meta.id) {
                    continue;
                }
                if let Err(error) = self.scrub(&file).await {
                    self.found(&error);
                    self.files.corruption.report(meta.id);
                }
            }
            self.scrub_manifests().await;
            self.metrics.scrubs_total.inc();
            self.clock.sleep_until(next).await;
        }
    }

    fn found(&self, error: &StorageError) {
        tracing::error!(%error, "the regular check of the data files has found corruption");
        self.metrics.scrub_damage_total.inc();
        self.recorder.record(&recorder::Event::ScrubFound);
    }

    /// Reads a whole data file, at the configured speed.
    async fn scrub(&self, file: &DataFile) -> Result<(), StorageError> {
        let mut read = file.verify_ends().await?;
        let mut next = 0;
        while next < file.blocks() {
            let (end, bytes) = file.verify_blocks(next).await?;
            self.pause(read + bytes).await;
            (next, read) = (end, 0);
        }
        Ok(())
    }

    /// Waits as long as reading these bytes may take at the configured speed.
    async fn pause(&self, read: u64) {
        self.metrics.scrub_bytes_total.inc_by(read);
        let rate = self.checkpoints.options.scrub_bytes_per_second as f64;
        let pause = Duration::from_secs_f64(read as f64 / rate);
        self.clock.sleep(pause).await;
    }

    /// Checks the manifests. A corrupt one is useless, and the next checkpoint replaces it.
    async fn scrub_manifests(&self) {
        let (disk, dir) = (&*self.disk, &*self.checkpoints.checkpoint_dir);
        // A manifest that is missing was deleted meanwhile.
        for sequence in Manifest::sequences(disk, dir).unwrap_or_default().into_iter().take(KEPT) {
            let loaded = Manifest::load(disk, dir, sequence).await;
            if let Err(error @ StorageError::Corrupt { .. }) = loaded {
                self.found(&error);
                self.files.corruption.report_manifest();
                self.checkpoints.wake();
            }
        }
    }
}
