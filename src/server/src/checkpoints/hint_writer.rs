//! Writes the outlines of new runs, and removes those of runs that are gone. No checkpoint waits
//! for this, and a failure only makes the next start slower.

use crate::data_files::hint_file;
use crate::member::shared::Shared;
use detcd_env::pace::Pace;
use detcd_storage::data_file::DataFileMeta;
use detcd_storage::error::StorageError;
use std::sync::Arc;

/// Runs until the server stops.
pub async fn run(shared: Arc<Shared>) {
    loop {
        let checkpoint = shared.checkpoints.newest();
        if let Err(error) = update(&shared).await {
            tracing::warn!(%error, "cannot write an outline; the next start will take longer");
        }
        shared.checkpoints.after(checkpoint).await;
    }
}

async fn update(shared: &Shared) -> Result<(), StorageError> {
    let (disk, dir) = (&shared.env.disk, &*shared.checkpoints.checkpoint_dir);
    let failed = |error| StorageError::io(dir, "managing the outlines in", error);
    let present = hint_file::list(&**disk, dir).map_err(failed)?;
    let files = shared.files.metas();
    for id in present.difference(&files.iter().map(|file| file.id).collect()) {
        hint_file::remove(&**disk, dir, *id).await.map_err(failed)?;
    }
    let mut pace = Pace::new(shared.env.clock.clone());
    let least = shared.checkpoints.options.hint_file_bytes;
    let is_worth_it = |file: &&DataFileMeta| file.bytes >= file.records * least;
    for meta in files.iter().filter(|file| !present.contains(&file.id)).filter(is_worth_it) {
        // A run that is missing was rewritten meanwhile.
        let Some(file) = shared.files.get(meta.id) else { continue };
        if !shared.files.corruption.is_corrupt(meta.id) && !shared.space.is_disk_full() {
            hint_file::write(disk, dir, &file, &mut pace).await?;
        }
    }
    Ok(())
}
