//! Rejects the data directory of a cluster that has used `--follow`, before modifying it.

use super::start_error::StartError;
use detcd_env::Disk;
use detcd_state::apply::followed;
use detcd_storage::manifest::Manifest;
use detcd_storage::{replay, wal_location};
use futures::future::BoxFuture;
use std::path::Path;

/// Checks the data directory at `root` without modifying or locking it.
///
/// Unreadable files are ignored. Recovery handles those, and neither loads nor applies anything
/// that this function would reject.
///
/// # Errors
/// Returns `StartError::Followed` if the cluster has used `--follow`.
pub fn check_never_followed<'a>(
    disk: &'a dyn Disk,
    root: &'a Path,
) -> BoxFuture<'a, Result<(), StartError>> {
    Box::pin(async move {
        let mut checkpoint_index = 0;
        if let Some(manifest) = newest_manifest(disk, &root.join("member/runs")).await {
            followed::check_sections(&manifest.sections)?;

            // `--follow` could only be enabled on an empty store, which is at revision 1.
            if manifest.revision > 1 {
                return Ok(());
            }
            checkpoint_index = manifest.applied_index;
        }

        if let Ok(wal_dir) = wal_location::find(disk, &root.join("member")).await
            && let Ok(log) = replay(disk, &wal_dir, checkpoint_index).await
        {
            log.entries.iter().try_for_each(followed::check_entry)?;
        }
        Ok(())
    })
}

async fn newest_manifest(disk: &dyn Disk, dir: &Path) -> Option<Manifest> {
    for sequence in Manifest::sequences(disk, dir).await.ok()? {
        if let Ok(manifest) = Manifest::load(disk, dir, sequence).await {
            return Some(manifest);
        }
    }
    None
}
