//! Finds the WAL that belongs to a data directory, which may be a copy.
//!
//! A copy still records the original's `--wal-dir`. That WAL may have been truncated or replaced
//! since, so even a read-only command would report the wrong keys and losses.

use detcd_env::RealDisk;
use detcd_storage::{StorageError, Wal, wal_location};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The `--wal-dir` flag of the commands that read a WAL.
#[derive(clap::Args)]
pub(crate) struct WalDirFlag {
    /// The member's dedicated WAL directory. Needed only if the data was copied or moved.
    #[arg(long, value_name = "DIR")]
    pub(crate) wal_dir: Option<PathBuf>,
}

impl WalDirFlag {
    /// Returns the WAL directory of the data directory `root`.
    pub(crate) async fn locate(&self, root: &Path) -> Result<PathBuf, WalDirError> {
        let disk = RealDisk::blocking();
        let member = root.join("member");
        let recorded = wal_location::find(&disk, &member).await;
        let origin = wal_location::origin(&disk, &member).await;
        let is_at_origin = origin.as_ref().is_some_and(|origin| is_same_directory(origin, &member));

        let Some(requested) = &self.wal_dir else {
            let recorded = recorded?;
            if !is_at_origin && recorded != member.join("wal") {
                return Err(WalDirError::NotSpecified(root.to_path_buf()));
            }
            return Ok(recorded);
        };

        // A member's WAL directory keeps its lock file even if all segments are lost.
        if !Wal::exists(&disk, requested).await? && !requested.join("lock").exists() {
            return Err(WalDirError::NoWal(requested.clone()));
        }
        if !is_at_origin
            && let Some(origin) = origin
            && let Ok(in_use) = wal_location::find(&disk, &origin).await
            && is_same_directory(&in_use, requested)
        {
            return Err(WalDirError::OfOriginal { wal_dir: requested.clone(), origin });
        }

        match recorded {
            Ok(recorded) if is_same_directory(&recorded, requested) => Ok(recorded),
            _ => {
                let requested = std::path::absolute(requested)
                    .map_err(|error| StorageError::io(requested, "resolving", error))?;
                Ok(wal_location::choose(&disk, &member, Some(&requested)).await?)
            }
        }
    }
}

/// Compares inodes, because a symbolic link or a bind mount is not a copy.
fn is_same_directory(one: &Path, other: &Path) -> bool {
    let inode = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    inode(one).is_some_and(|one| inode(other) == Some(one))
}

/// Why a data directory's WAL can't be determined.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WalDirError {
    #[error(
        "{0} uses a separate WAL directory and may have been copied or moved; specify its own copy \
         of the WAL with --wal-dir. If there is none, rename member/wal.location to continue \
         without the WAL"
    )]
    NotSpecified(PathBuf),
    #[error("--wal-dir: {0} contains no WAL")]
    NoWal(PathBuf),
    #[error("--wal-dir: {wal_dir} belongs to {origin}; a copy needs its own copy of the WAL")]
    OfOriginal { wal_dir: PathBuf, origin: PathBuf },
    #[error("{0}")]
    Storage(#[from] StorageError),
}
