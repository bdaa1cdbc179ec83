//! Archive errors. Each message includes its cause.

use crate::timestamp::Timestamp;
use detcd_storage::BackupError;
use std::io;
use std::path::PathBuf;

/// The result of an operation on an archive.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an archive can't be written, read or applied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A store operation failed or was rejected.
    #[error("cannot {action}: {error}")]
    Store {
        /// The attempted action, including the file name.
        action: String,
        /// The store's error.
        error: io::Error,
    },
    /// The temporary copy of a snapshot can't be written or read.
    #[error("cannot store a temporary snapshot in {dir} (--scratch-dir): {error}")]
    Scratch {
        /// The scratch directory.
        dir: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The restored snapshot can't be written.
    #[error("cannot write the snapshot: {0}")]
    Output(io::Error),
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] detcd_client::Error),
    /// One of the archiver's endpoints has failed, so it moves to the next.
    #[error("{endpoint}: {error}")]
    Endpoint {
        /// The endpoint, as it was configured.
        endpoint: String,
        /// The client's error.
        error: detcd_client::Error,
    },
    /// A snapshot is invalid, or lacks the revision to be hashed.
    #[error(transparent)]
    Snapshot(#[from] BackupError),
    /// The file with this name does not exist.
    #[error("file {0} is missing from the archive")]
    Missing(String),
    /// The file with this name fails its checksum, or can't be decoded.
    #[error("archive file {0} is corrupt")]
    Corrupt(String),
    /// The file with this name is intact, but in an unknown format.
    #[error("file {0} was written by a newer version: upgrade this program")]
    NewerFormat(String),
    /// The chain of segments is broken.
    #[error("generation {generation} is missing files between revisions {after} and {until}")]
    MissingSegments {
        /// The generation number.
        generation: i64,
        /// The last revision before the missing files.
        after: i64,
        /// The last revision in the missing files.
        until: i64,
    },
    /// The store has no generation.
    #[error("no archive found: check the path, or create one with `archive run`")]
    Empty,
    /// No generation has this number.
    #[error("the archive has no generation {0}")]
    NoGeneration(i64),
    /// The generation with this number has no base that is early enough.
    #[error("generation {0} has no complete base snapshot from which to restore this revision")]
    NoBase(i64),
    /// The revision is before the archive, after it, or in a gap.
    #[error("revision {revision} is not in the archive, which can restore {available}")]
    RevisionOutside {
        /// The requested revision.
        revision: i64,
        /// A human-readable description of what can be restored.
        available: String,
    },
    /// A backup file was taken before the revision existed or after it was compacted.
    #[error("revision {revision} is not in the backup, which contains revisions {first} to {last}")]
    RevisionOutsideBackup {
        /// The requested revision.
        revision: i64,
        /// The oldest revision in the file.
        first: i64,
        /// The revision at which the backup was taken.
        last: i64,
    },
    /// The time is before the archive, after it, or in a gap.
    #[error("{time} is not in the archive, which can restore {available}")]
    TimeOutside {
        /// The requested time.
        time: Timestamp,
        /// A human-readable description of what can be restored.
        available: String,
    },
    /// The revisions around the requested time are archived, but their timestamps are not.
    #[error(
        "no timestamps were recorded between {} (revision {}) and {} (revision {}): choose a \
         revision",
        .before.0, .before.1, .after.0, .after.1
    )]
    TimeUnknown {
        /// The last recorded timestamp before the requested time, and its revision.
        before: (Timestamp, i64),
        /// The first recorded timestamp after the requested time, and its revision.
        after: (Timestamp, i64),
    },
    /// The requested time occurred more than once, at these revisions.
    #[error("the archiver's clock was set back, so this time matches revisions {0:?}: choose one")]
    AmbiguousTime(Vec<i64>),
    /// Several generations match, and their histories may differ.
    #[error("generations {0:?} may contain different histories: choose one with --generation")]
    AmbiguousGeneration(Vec<i64>),
    /// The cluster and the archive both have the revision, but with different keys.
    #[error(
        "revision {revision} differs between the cluster and the archive: pass --generation \
         {generation} to read from the archive, or omit --archive to read from the cluster"
    )]
    AmbiguousRevision {
        /// The requested revision.
        revision: i64,
        /// The generation that contains the revision.
        generation: i64,
    },
    /// The hash of a trial restore differs from the hash that the cluster reported.
    #[error(
        "test restore of revision {revision} has hash {restored}, but the cluster reported \
         {recorded}: the archive or a member is corrupt"
    )]
    HashMismatch {
        /// The revision of the compaction.
        revision: i64,
        /// HashKV of the restored snapshot.
        restored: u32,
        /// HashKV of the cluster.
        recorded: u32,
    },
    /// The endpoints belong to a different cluster than the archive.
    #[error(
        "the archive belongs to cluster {archived:x}, but the endpoint belongs to cluster \
         {found:x}"
    )]
    OtherCluster {
        /// The cluster ID in the archive.
        archived: u64,
        /// The cluster ID in the response.
        found: u64,
    },
    /// Another archiver has started on the same store.
    #[error("stopping because another archiver has taken over this archive")]
    Superseded,
    /// The store overwrote a file that it was asked to create.
    #[error(
        "the S3 server ignores conditional writes (If-None-Match), so two archivers could corrupt \
         the archive: use a server that supports them"
    )]
    NoConditionalWrites,
    /// The cluster no longer has this revision.
    #[error("the cluster has compacted revision {0}")]
    Compacted(i64),
    /// A revision jump has skipped this revision.
    #[error("the cluster skipped revision {0} after a restore or --force-new-cluster")]
    Skipped(i64),
    /// A watch response exceeds `Settings::response_bytes_max`.
    #[error("the next revisions exceed the maximum response size")]
    TooLarge,
    /// The cluster lacks this archived revision, or has different changes up to it.
    #[error(
        "the cluster's history differs from the archive at or before revision {0}, possibly due to \
         a restore or --force-new-cluster"
    )]
    Diverged(i64),
    /// The cluster could not be compared with the archive, because of this error.
    #[error("cannot verify that the cluster continues the archived history: {0}")]
    Unverifiable(Box<Error>),
    /// A watch has skipped or repeated a revision.
    #[error("the watch delivered revision {found} instead of {expected}")]
    OutOfOrder {
        /// The next revision.
        expected: i64,
        /// The revision of the event.
        found: i64,
    },
    /// The member canceled the watch with this reason.
    #[error("the member canceled the watch: {0}")]
    WatchEnded(String),
    /// The named stream has stopped making progress.
    #[error("the {0} has stalled")]
    Stalled(&'static str),
    /// A new base can't be shown to belong to the current generation.
    #[error("discarded the snapshot because it is not contiguous with the archived revisions")]
    UnrelatedSnapshot,
}

impl Error {
    /// Adds the endpoint to a request error.
    pub(crate) fn at(self, endpoint: &str) -> Error {
        let Error::Cluster(error) = self else { return self };
        Error::Endpoint { endpoint: endpoint.to_string(), error }
    }

    /// Whether the store or the scratch directory is out of space.
    pub fn is_full(&self) -> bool {
        let (Error::Store { error, .. } | Error::Scratch { error, .. }) = self else {
            return false;
        };
        matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// Whether archive files are missing or corrupt, in which case retrying will not help.
    pub fn is_corruption(&self) -> bool {
        matches!(
            self,
            Error::Missing(_)
                | Error::Corrupt(_)
                | Error::MissingSegments { .. }
                | Error::HashMismatch { .. }
        )
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Error {
        Error::Cluster(status.into())
    }
}
