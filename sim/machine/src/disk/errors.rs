//! Errors that are aimed at single disk operations, such as the second rename of a manifest.

use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;

/// A group of system calls that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Syscall {
    /// Needs a file descriptor: opens or creates a file, or lists a directory.
    Open,
    /// Creates a file, a hard link or a directory.
    Create,
    Rename,
    Unlink,
    /// A failure is temporary, and the data stays intact.
    Read,
    /// Writes to a file, or changes its length. A failure has no effect.
    Write,
    /// A failure persists only some of the data but marks all of it clean, so a retry succeeds
    /// without writing the rest.
    Fsync,
    /// A failure persists only some of the directory's changes. The others stay visible, and are
    /// persisted by a later fsync or lost in a power cut.
    DirectoryFsync,
}

/// The error that a system call returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Errno {
    /// The device failed. A create, rename or unlink may still have taken effect.
    Eio,
    /// There is no space. With delayed allocation or thin provisioning, an fsync reports this
    /// although the writes succeeded.
    Enospc,
    /// The process has too many open files.
    Emfile,
}

impl From<Errno> for io::Error {
    fn from(errno: Errno) -> io::Error {
        io::Error::from_raw_os_error(match errno {
            Errno::Eio => 5,
            Errno::Emfile => 24,
            Errno::Enospc => 28,
        })
    }
}

/// Selects the calls that fail.
#[derive(Clone, Debug)]
pub struct ErrorRule {
    pub syscall: Syscall,
    pub errno: Errno,
    /// Only calls on a path that contains this string match.
    pub path_part: String,
    /// The matching calls that fail, numbered from 0.
    pub failing: Range<u64>,
}

/// A rule that is in effect.
pub(super) struct ActiveRule {
    pub(super) rule: ErrorRule,
    pub(super) matched_calls: u64,
}
