//! Errors from reading etcd logs.

use std::io;
use std::path::PathBuf;

/// An error reading etcd logs, with an operator-facing message.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// Reading failed in the middle of a log.
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    /// The log was written with `--log-format console`.
    #[error("{0}: this log is in console format; only etcd's JSON format (the default) is read")]
    Console(PathBuf),
    /// The log was written by detcd.
    #[error(
        "{0}: this is a log of detcd, not of etcd; pass the member's flight recording \
         (DATA_DIR/flight) instead"
    )]
    Detcd(PathBuf),
    /// The input has both a log and a recording.
    #[error(
        "{log} is an etcd log, but {recording} holds a detcd flight recording; pass only one kind"
    )]
    Mixed {
        /// One of the logs.
        log: PathBuf,
        /// One of the recordings.
        recording: PathBuf,
    },
    /// A file interleaves the logs of several members, and does not label its lines.
    #[error(
        "{0}: the lines of several members are mixed and cannot be told apart; save one file per \
         member, or use `kubectl logs --prefix`"
    )]
    Interleaved(PathBuf),
    /// These logs state different cluster IDs. They may be the same file.
    #[error(
        "the logs are from different clusters, or from before and after a restore: {0} has \
         cluster ID {1:x}, and {2} has {3:x}"
    )]
    SeveralClusters(PathBuf, u64, PathBuf, u64),
    /// The logs exceed a limit on what is kept in memory.
    #[error(
        "{path}: the logs contain more than {limit} {what}; save a shorter period, for example \
         with `journalctl --since --until`"
    )]
    TooLarge {
        /// The file in which the limit was reached.
        path: PathBuf,
        /// The limit.
        limit: usize,
        /// What is limited.
        what: &'static str,
    },
}
