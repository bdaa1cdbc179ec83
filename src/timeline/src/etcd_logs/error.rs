//! Errors from reading etcd logs.

use std::io;
use std::path::PathBuf;

/// An error reading etcd logs, with an operator-facing message.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// Reading or decompressing a file failed, or its lines are damaged.
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    /// The file is in the named format, which may hold a log.
    #[error("{0}: the {1} format is not read; unpack the file, or convert it to plain text")]
    Opaque(PathBuf, &'static str),
    /// The directory is nested too deeply.
    #[error("{0}: only {1} levels of directories are searched; pass this one separately")]
    TooDeep(PathBuf, usize),
    /// The search ended in this directory.
    #[error("{0}: the search ended after {1} files; pass only the directories with etcd's logs")]
    TooManyFiles(PathBuf, usize),
    /// The log was written with `--log-format console`.
    #[error("{0}: this log is in console format; only etcd's JSON format (the default) is read")]
    Console(PathBuf),
    /// The log was written by capnslog, the default logger before etcd 3.5.
    #[error(
        "{0}: this log is in the text format of etcd 3.4 and earlier; only JSON (`--logger zap`) \
         is read"
    )]
    Capnslog(PathBuf),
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
    /// The logs exceed a limit on memory or time.
    #[error(
        "{path}: the logs contain more than {limit} {what}; save a shorter period, for example \
         with `journalctl --since --until`"
    )]
    TooLarge {
        /// The file in which the limit was reached.
        path: PathBuf,
        /// The limit.
        limit: u64,
        /// What is limited.
        what: &'static str,
    },
}
