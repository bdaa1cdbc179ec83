//! Writes the hint files of new files, and removes those of data files that are gone. No checkpoint
//! waits for this, and a failure only makes the next start slower.

use crate::data_files::hint_file;
use crate::data_files::table::DataFileTable;
use crate::member::{Checkpointing, State};
use crate::space::Space;
use detcd_env::{Clock, Disk, Pace};
use detcd_storage::StorageError;
use detcd_storage::data_file::{self, DataFileMeta};
use std::sync::Arc;

/// The task that writes hint files.
pub(crate) struct HintWriter {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) state: Arc<State>,
    pub(crate) space: Arc<Space>,
    pub(crate) checkpoints: Arc<Checkpointing>,
    pub(crate) files: Arc<DataFileTable>,
}

impl HintWriter {
    /// Runs until the server stops.
    pub(crate) async fn run(self) {
        loop {
            let manifests = self.checkpoints.manifests.get();
            if let Err(error) = self.update().await {
                tracing::warn!(%error, "cannot write a hint file; the next start will take longer");
            }
            tokio::select! {
                biased;
                _ = self.checkpoints.manifests.wait_for(|now| *now != manifests) => {}
                // A hint file may have been lost, or the disk may have space again.
                () = self.clock.sleep(self.checkpoints.options.scrub_interval) => {}
            }
        }
    }

    async fn update(&self) -> Result<(), StorageError> {
        let (disk, dir) = (&self.disk, &*self.checkpoints.checkpoint_dir);
        let failed = |error| StorageError::io(dir, "managing the hint files in", error);
        // Without a state, the hint files stay: they tell a salvage which keys are lost.
        if self.state.read().is_lost() {
            return Ok(());
        }
        hint_file::remove_others(&**disk, dir, &self.files.ids(), true).await?;
        let present = hint_file::list(&**disk, dir).map_err(failed)?;
        let files = self.files.metas();
        let mut pace = Pace::new(self.clock.clone());
        let least = self.checkpoints.options.hint_file_bytes;
        let is_worth_it = |file: &&DataFileMeta| file.bytes >= file.records * least;
        for meta in files.iter().filter(|file| !present.contains(&file.id)).filter(is_worth_it) {
            // A data file that is missing was rewritten meanwhile.
            let Some(file) = self.files.get(meta.id) else { continue };
            if !self.files.corruption.is_corrupt(meta.id) && !self.space.is_disk_full() {
                match hint_file::write(disk, dir, &file, &mut pace).await {
                    Err(StorageError::Corrupt { path, .. })
                        if path.ends_with(data_file::file_name(meta.id)) =>
                    {
                        self.files.corruption.report(meta.id);
                    }
                    written => written?,
                }
            }
        }
        Ok(())
    }
}
