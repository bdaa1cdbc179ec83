//! The errors of reading and restoring a backup. Each message includes its cause.

use crate::bbolt::BboltError;
use crate::error::StorageError;
use detcd_state::apply::buckets::BucketError;
use std::io;
use std::path::{Path, PathBuf};

/// Why a backup can't be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages explain the variants.
pub enum BackupError {
    #[error("cannot read {path}: {error}")]
    Open { path: PathBuf, error: io::Error },
    /// The path is that of etcd's database, `member/snap/db`, in a data directory of detcd.
    #[error(
        "cannot read {path}: {error}; detcd has no such file. `detcdutl salvage --backup` makes a \
         backup of its data. Before you use --force-new-cluster, see docs/runbooks/disaster.md"
    )]
    NoEtcdDatabase { path: PathBuf, error: io::Error },
    #[error("{path}: {defect}")]
    Invalid { path: PathBuf, defect: Box<BackupDefect> },
    /// The requested revision is compacted or in the future.
    #[error("revision {revision}: {error}")]
    Revision { revision: i64, error: detcd_proto::Error },
}

impl BackupError {
    pub(crate) fn invalid(path: &Path, defect: impl Into<BackupDefect>) -> BackupError {
        BackupError::Invalid { path: path.to_path_buf(), defect: Box::new(defect.into()) }
    }
}

/// What is wrong with the contents of a backup.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages explain the variants.
pub enum BackupDefect {
    #[error(transparent)]
    Database(#[from] BboltError),
    #[error(transparent)]
    Item(#[from] BucketError),
    #[error(transparent)]
    Member(#[from] serde_json::Error),
    #[error(
        "it has no checksum at its end; a file that was copied from a data directory is taken with \
         --skip-hash-check"
    )]
    NoChecksum,
    #[error(
        "its checksum (SHA-256) does not match: the file was corrupted or changed since it was \
         saved; take another backup"
    )]
    ChecksumMismatch,
    #[error("it has no bucket \"key\"")]
    NoKeyBucket,
    #[error("revision {main}.{sub} stands there twice")]
    DuplicateRevision { main: i64, sub: i64 },
}

/// Why a backup can't be restored.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages explain the variants.
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("{0}")]
    Storage(StorageError),
    #[error("cannot look into {dir}: {error}")]
    ListDir { dir: PathBuf, error: io::Error },
    #[error("{flag} {:?} not empty or could not be read", .dir.display())]
    NotEmpty { flag: &'static str, dir: PathBuf },
    #[error("couldn't find local name \"{0}\" in the initial cluster configuration")]
    UnknownName(String),
    #[error(
        "--initial-cluster has {name}={} but missing from --initial-advertise-peer-urls={}",
        .listed.join(","),
        .advertised.join(",")
    )]
    UrlMismatch { name: String, listed: Vec<String>, advertised: Vec<String> },
    #[error("--bump-revision: the revision would exceed its range")]
    RevisionOverflow,
}

impl From<StorageError> for RestoreError {
    fn from(error: StorageError) -> RestoreError {
        RestoreError::Storage(error)
    }
}
