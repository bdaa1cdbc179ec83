//! Writes the outlines of new runs, and removes those of runs that are gone. No checkpoint waits
//! for this, and a failure only makes the next start slower.

use crate::data_files::outline;
use crate::member::shared::Shared;
use detcd_env::pace::Pace;
use detcd_storage::error::StorageError;
use detcd_storage::run::RunMeta;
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
    let (disk, dir) = (&shared.env.disk, &*shared.checkpoints.run_dir);
    let failed = |error| StorageError::io(dir, "managing the outlines in", error);
    let present = outline::list(&**disk, dir).map_err(failed)?;
    let runs = shared.runs.metas();
    for id in present.difference(&runs.iter().map(|run| run.id).collect()) {
        outline::remove(&**disk, dir, *id).await.map_err(failed)?;
    }
    let mut pace = Pace::new(shared.env.clock.clone());
    let least = shared.checkpoints.options.outlined_bytes;
    let is_worth_it = |run: &&RunMeta| run.bytes >= run.records * least;
    for meta in runs.iter().filter(|run| !present.contains(&run.id)).filter(is_worth_it) {
        // A run that is missing was rewritten meanwhile.
        let Some(run) = shared.runs.get(meta.id) else { continue };
        if !shared.runs.damage.is_damaged(meta.id) && !shared.space.is_disk_full() {
            outline::write(disk, dir, &run, &mut pace).await?;
        }
    }
    Ok(())
}
