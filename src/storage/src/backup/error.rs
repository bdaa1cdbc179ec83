//! Errors from reading and restoring a backup. Each message includes its cause.

use crate::backup::bbolt::BboltError;
use crate::error::StorageError;
use detcd_state::apply::buckets::BucketError;
use std::io;
use std::path::{Path, PathBuf};

/// Why a backup can't be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file can't be opened.
    #[error("cannot read {path}: {error}")]
    Open {
        /// The path that was given for the backup.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The path refers to etcd's database file, `member/snap/db`, inside a detcd data directory.
    #[error(
        "cannot read {path}: {error}; detcd has no such file. `detcdutl salvage --backup` makes a \
         backup of its data. Before you use --force-new-cluster, see docs/runbooks/disaster.md"
    )]
    NoEtcdDatabase {
        /// The path that was given for the backup.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The file was opened, but is not a usable backup.
    #[error("{path}: {defect}")]
    Invalid {
        /// The path that was given for the backup.
        path: PathBuf,
        /// The problem with its contents.
        defect: Box<BackupDefect>,
    },
    /// The requested revision is compacted or in the future.
    #[error("revision {revision}: {error}")]
    Revision {
        /// The requested revision.
        revision: i64,
        /// `Compacted` or `FutureRevision`.
        error: detcd_proto::Error,
    },
}

impl BackupError {
    pub(crate) fn invalid(path: &Path, defect: impl Into<BackupDefect>) -> BackupError {
        BackupError::Invalid { path: path.to_path_buf(), defect: Box::new(defect.into()) }
    }
}

/// What is wrong with the contents of a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupDefect {
    /// The pages of the file are not a readable bbolt database.
    #[error(transparent)]
    Database(#[from] BboltError),
    /// A record, a lease or another item of a bucket is invalid.
    #[error(transparent)]
    Item(#[from] BucketError),
    /// The JSON that describes a member can't be parsed.
    #[error(transparent)]
    Member(#[from] serde_json::Error),
    /// The file lacks the SHA-256 that `snapshot save` appends to the database.
    #[error(
        "file has no checksum trailer; use --skip-hash-check if it was copied from a data directory"
    )]
    NoChecksum,
    /// The trailing SHA-256 does not match the file's contents.
    #[error(
        "SHA-256 checksum does not match: the file was corrupted or changed since it was saved; \
         use a different backup"
    )]
    ChecksumMismatch,
    /// The database has no `key` bucket, so it is not an etcd database.
    #[error("missing bucket \"key\"")]
    NoKeyBucket,
    /// Two records are stored under the same revision.
    #[error("revision {main}.{sub} occurs twice")]
    DuplicateRevision {
        /// The revision that the record is stored under.
        main: i64,
        /// The position of the record within that revision.
        sub: i64,
    },
}

/// Why a backup can't be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup can't be read, or is invalid.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The new data directory can't be written.
    #[error("{0}")]
    Storage(StorageError),
    /// A target directory could not be listed to check that it is empty.
    #[error("cannot inspect {dir}: {error}")]
    ListDir {
        /// The data or WAL directory.
        dir: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// A target directory is not empty. A restore never overwrites existing files.
    #[error("{flag} {:?} not empty or could not be read", .dir.display())]
    NotEmpty {
        /// The flag that names the directory.
        flag: &'static str,
        /// The data or WAL directory.
        dir: PathBuf,
    },
    /// This `--name` is not listed in `--initial-cluster`.
    #[error("couldn't find local name \"{0}\" in the initial cluster configuration")]
    UnknownName(String),
    /// The member's advertised peer URLs differ from those listed in `--initial-cluster`.
    #[error(
        "--initial-cluster has {name}={} but missing from --initial-advertise-peer-urls={}",
        .listed.join(","),
        .advertised.join(",")
    )]
    UrlMismatch {
        /// The member's name.
        name: String,
        /// Its URLs in `--initial-cluster`.
        listed: Vec<String>,
        /// Its `--initial-advertise-peer-urls`.
        advertised: Vec<String>,
    },
    /// The backup's revision plus `--bump-revision` is too large for a revision.
    #[error(
        "the backup's revision, plus any --bump-revision, leaves too few revisions for new writes"
    )]
    RevisionOverflow,
}

impl From<StorageError> for RestoreError {
    fn from(error: StorageError) -> RestoreError {
        RestoreError::Storage(error)
    }
}
