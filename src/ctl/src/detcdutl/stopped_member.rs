//! `StoppedMember`: the locked data directory of a member, and what is left in it.

use crate::detcdutl::read_only_disk::ReadOnlyDisk;
use detcd_env::RealDisk;
use detcd_storage::{DataDir, Salvage, StorageError, VoteFiles};
use std::fmt;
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
    Write,
}

impl StoppedMember {
    /// Reads and verifies all files in `root`.
    pub(crate) async fn open(root: &Path, access: Access) -> Result<StoppedMember, OpenError> {
        if !root.join("member/runs").try_exists().unwrap_or(true) {
            return Err(OpenError::NoMember(root.to_path_buf()));
        }

        let dir = match access {
            Access::Read => DataDir::open_to_read(Arc::new(ReadOnlyDisk::default()), root)?,
            Access::Write => DataDir::open(Arc::new(RealDisk::default()), root).await?,
        };
        let votes = VoteFiles::open(dir.disk().clone(), &dir.beside_wal()).await?;
        match Salvage::read(&dir, &votes).await? {
            Some(found) => Ok(StoppedMember { dir, votes, found }),
            None => Err(OpenError::NoOwner(root.to_path_buf())),
        }
    }
}

/// Why a directory can't be examined.
#[derive(Debug)]
pub(crate) enum OpenError {
    NoMember(PathBuf),
    NoOwner(PathBuf),
    Storage(StorageError),
}

impl fmt::Display for OpenError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::NoMember(root) => {
                write!(out, "{} is not the data directory of a member of detcd", root.display())?;
                if root.join("set-aside").exists() {
                    out.write_str("; its former data is in the directories below set-aside/")?;
                }
                Ok(())
            }
            OpenError::NoOwner(root) => write!(
                out,
                "{} has no readable file, or files of several members; use another member, or \
                 restore a backup",
                root.display()
            ),
            OpenError::Storage(error @ StorageError::WalGone { .. }) => write!(
                out,
                "{error}. If that disk is dead, rename member/wal.location to go on without the log"
            ),
            OpenError::Storage(error) => error.fmt(out),
        }
    }
}

impl From<StorageError> for OpenError {
    fn from(error: StorageError) -> OpenError {
        OpenError::Storage(error)
    }
}
