//! `StoppedMember`: a member's locked data directory and its recoverable contents.

use crate::detcdutl::read_only_disk::ReadOnlyDisk;
use detcd_env::RealDisk;
use detcd_storage::{DataDir, Salvage, StorageError, VoteFiles, wal_location};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) struct StoppedMember {
    pub(crate) dir: DataDir,
    pub(crate) votes: VoteFiles,
    pub(crate) found: Salvage,
}

/// What a command may do to the directory.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read,
    /// Like `Read`, but also accepts the directory of a cluster that has used `--follow`.
    Convert,
    Write,
}

impl StoppedMember {
    /// Reads and verifies all files in `root`.
    pub(crate) async fn open(root: &Path, access: Access) -> Result<StoppedMember, OpenError> {
        if !root.join("member/runs").try_exists().unwrap_or(true) {
            return Err(OpenError::NoMember(root.to_path_buf()));
        }

        let dir = match access {
            Access::Read | Access::Convert => {
                warn_of_foreign_log(root).await;
                DataDir::open_to_read(Arc::new(ReadOnlyDisk::default()), root).await?
            }
            Access::Write => DataDir::open(Arc::new(RealDisk::blocking()), root).await?,
        };
        let dir = if matches!(access, Access::Convert) { dir.accept_followed() } else { dir };
        let votes = VoteFiles::open(dir.disk().clone(), &dir.vote_dir()).await?;
        match Salvage::read(&dir, &votes).await? {
            Some(found) => Ok(StoppedMember { dir, votes, found }),
            None => Err(OpenError::NoOwner(root.to_path_buf())),
        }
    }
}

/// Warns if `root` may be a copy whose recorded `--wal-dir` still points to the original's WAL.
pub(crate) async fn warn_of_foreign_log(root: &Path) {
    let disk = RealDisk::blocking();
    let member = root.join("member");
    if let Err(StorageError::WalDirNotSpecified { .. }) =
        wal_location::choose(&disk, &member, None).await
        && let Ok(log) = wal_location::find(&disk, &member).await
    {
        eprintln!(
            "Warning: reading the WAL in {}. If {} is a copy, this WAL belongs to the original.",
            log.display(),
            root.display()
        );
    }
}

/// Why a directory can't be examined.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("{0} is not a detcd data directory{note}", note = set_aside_note(.0))]
    NoMember(PathBuf),
    #[error(
        "{0} has no readable files, or has files from several members; use another member, or \
         restore a backup"
    )]
    NoOwner(PathBuf),
    #[error("{0}{note}", note = missing_wal_note(.0))]
    Storage(#[from] StorageError),
}

fn set_aside_note(root: &Path) -> &'static str {
    if root.join("set-aside").exists() { "; its previous data is under set-aside/" } else { "" }
}

fn missing_wal_note(error: &StorageError) -> &'static str {
    if matches!(error, StorageError::WalGone { .. }) {
        ". If that disk has failed, rename member/wal.location to continue without the WAL"
    } else if matches!(error, StorageError::WalDirNotSpecified { .. }) {
        ". Start detcd once with both directories. Even if startup fails, this command will then \
         find the WAL"
    } else {
        ""
    }
}
