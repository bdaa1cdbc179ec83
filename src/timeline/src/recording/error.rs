//! Errors from reading flight recordings.

use detcd_env::flight::line::FORMAT;
use std::io;
use std::path::PathBuf;

/// An error reading flight recordings, with an operator-facing message.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A file can't be read, or a directory can't be listed.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// Neither this directory nor its subdirectories hold a recording.
    #[error(
        "{0} contains no flight recording (*.jsonl); a member writes one to DATA_DIR/flight, \
         unless --flight-recorder-bytes is 0"
    )]
    NotFound(PathBuf),
    /// This file was not written by the flight recorder.
    #[error("{0}: not a flight recording: the first line is not a \"segment\" header")]
    NotARecording(PathBuf),
    /// A file was written in the format of a later version of detcd.
    #[error("{path}: format {format} is newer than {FORMAT}, the newest that this version reads")]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// The format version that the file states.
        format: u32,
    },
    /// This file and the earlier ones are too large together.
    #[error("{path}: the recordings exceed the limit of {} MiB: pass fewer files", .limit >> 20)]
    TooLarge {
        /// The file.
        path: PathBuf,
        /// The limit in bytes.
        limit: u64,
    },
    /// Every file is empty, or has a torn first line.
    #[error("the recordings are empty")]
    Empty,
}
