//! `StoppedMember`: a member's locked data directory and its recoverable contents.

use crate::detcdutl::read_only_disk::ReadOnlyDisk;
use crate::detcdutl::wal_dir::{WalDirError, WalDirFlag};
use detcd_env::RealDisk;
use detcd_storage::{DataDir, Salvage, StorageError, VoteFiles};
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
    pub(crate) async fn open(
        root: &Path,
        flag: &WalDirFlag,
        access: Access,
    ) -> Result<StoppedMember, OpenError> {
        if !root.join("member/runs").try_exists().unwrap_or(true) {
            return Err(OpenError::NoMember(root.to_path_buf()));
        }

        let wal_dir = flag.locate(root).await?;
        let dir = match access {
            Access::Read | Access::Convert => {
                DataDir::open_to_read_with_wal(Arc::new(ReadOnlyDisk::default()), root, wal_dir)
                    .await?
            }
            Access::Write => {
                // A requested directory is recorded along with this spelling of `root`.
                let requested = flag.wal_dir.is_some().then_some(wal_dir.as_path());
                DataDir::open_with_wal(Arc::new(RealDisk::blocking()), root, requested).await?
            }
        };
        let dir = if matches!(access, Access::Convert) { dir.accept_followed() } else { dir };
        let votes = VoteFiles::open(dir.disk().clone(), &dir.vote_dir()).await?;
        match Salvage::read(&dir, &votes).await? {
            Some(found) => Ok(StoppedMember { dir, votes, found }),
            None => Err(OpenError::NoOwner(root.to_path_buf())),
        }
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
    #[error("{0}")]
    WalDir(#[from] WalDirError),
    #[error("{0}{note}", note = missing_wal_note(.0))]
    Storage(#[from] StorageError),
}

fn set_aside_note(root: &Path) -> &'static str {
    if root.join("set-aside").exists() { "; its previous data is under set-aside/" } else { "" }
}

fn missing_wal_note(error: &StorageError) -> &'static str {
    if matches!(error, StorageError::WalGone { .. }) {
        ". If that disk has failed, rename member/wal.location to continue without the WAL"
    } else {
        ""
    }
}
