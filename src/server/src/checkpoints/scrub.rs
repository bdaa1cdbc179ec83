//! The scrub: slowly reads all runs and manifests, again and again, so that damage is found while
//! other members still have the data.

use crate::member::shared::Shared;
use detcd_env::recorder;
use detcd_storage::data_file::DataFile;
use detcd_storage::error::StorageError;
use detcd_storage::manifest::{KEPT, Manifest};
use std::sync::Arc;
use std::time::Duration;

/// Reads all runs and manifests in a loop; runs until the server stops.
pub async fn run(shared: Arc<Shared>) {
    if shared.checkpoints.options.scrub_bytes_per_second == 0 {
        return;
    }
    loop {
        let next = shared.env.clock.now() + shared.checkpoints.options.scrub_interval;
        for meta in shared.files.metas() {
            // A run that is missing was rewritten meanwhile.
            let Some(file) = shared.files.get(meta.id) else { continue };
            if shared.files.corruption.is_corrupt(meta.id) {
                continue;
            }
            if let Err(error) = scrub(&shared, &file).await {
                found(&shared, &error);
                shared.files.corruption.report(meta.id);
            }
        }
        scrub_manifests(&shared).await;
        shared.metrics.scrubs_total.inc();
        shared.env.clock.sleep_until(next).await;
    }
}

fn found(shared: &Shared, error: &StorageError) {
    tracing::error!(%error, "the regular check of the data files has found damage");
    shared.metrics.scrub_damage_total.inc();
    shared.env.recorder.record(&recorder::Event::ScrubFound);
}

/// Reads a whole run, at the configured speed.
async fn scrub(shared: &Shared, file: &DataFile) -> Result<(), StorageError> {
    let mut read = file.verify_ends().await?;
    let mut next = 0;
    while next < file.blocks() {
        let (end, bytes) = file.verify_blocks(next).await?;
        pause(shared, read + bytes).await;
        (next, read) = (end, 0);
    }
    Ok(())
}

/// Waits as long as reading these bytes may take at the configured speed.
async fn pause(shared: &Shared, read: u64) {
    shared.metrics.scrub_bytes_total.inc_by(read);
    let rate = shared.checkpoints.options.scrub_bytes_per_second as f64;
    let pause = Duration::from_secs_f64(read as f64 / rate);
    shared.env.clock.sleep(pause).await;
}

/// Checks the manifests. A damaged one is useless, and the next checkpoint replaces it.
async fn scrub_manifests(shared: &Shared) {
    let (disk, dir) = (&*shared.env.disk, &*shared.checkpoints.checkpoint_dir);
    // A manifest that is missing was deleted meanwhile.
    for sequence in Manifest::sequences(disk, dir).unwrap_or_default().into_iter().take(KEPT) {
        let loaded = Manifest::load(disk, dir, sequence).await;
        if let Err(error @ StorageError::Corrupt { .. }) = loaded {
            found(shared, &error);
            shared.files.corruption.report_manifest();
            shared.checkpoints.wake();
        }
    }
}
