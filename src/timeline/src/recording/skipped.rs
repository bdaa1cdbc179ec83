//! The parts of the input that a timeline leaves out.

use crate::timeline::pluralize;
use detcd_env::escape::printable;
use std::fmt;
use std::io;
use std::path::PathBuf;

/// A file, a directory or some lines that could not be read. Its message is safe for a terminal.
#[derive(Debug)]
pub struct Skipped {
    /// The file or directory.
    pub path: PathBuf,
    /// What was skipped, and why.
    pub reason: SkipReason,
}

/// Why input was skipped.
#[derive(Debug, thiserror::Error)]
pub enum SkipReason {
    /// The file is empty, or its header is torn or damaged.
    #[error("skipped, because its first line is not a complete and valid \"segment\" header")]
    Torn,
    /// The entry's name or location is not that of a recording.
    #[error("skipped; if it holds a recording, pass it as a separate argument")]
    NotSelected,
    /// The subdirectory holds no recording, although its siblings do.
    #[error("skipped, because it contains neither *.jsonl nor flight/*.jsonl")]
    NoRecording,
    /// The subdirectory can't be listed.
    #[error("skipped: {0}")]
    Unreadable(io::Error),
    /// The other files are etcd logs, but this one is not.
    #[error("skipped, because it has no JSON log lines of etcd")]
    NotALog,
    /// No line of this etcd log identifies its writer.
    #[error(
        "skipped, because no line states the member's ID; save a longer period, or join the file \
         with that member's other logs"
    )]
    NoMemberId,
    /// Some lines are torn, damaged, or of an unknown kind.
    #[error(transparent)]
    Lines(UnreadLines),
}

/// The lines of one file that were left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("skipped {}, the first at line {first}", pluralize(*.count, "unreadable line"))]
pub struct UnreadLines {
    /// The number of lines.
    pub count: u64,
    /// The number of the first one, starting at 1.
    pub first: usize,
}

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", printable(&self.path.to_string_lossy()), self.reason)
    }
}
