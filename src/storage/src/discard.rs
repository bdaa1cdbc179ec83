//! The one function that deletes segments of the log, manifests and data files.

use crate::directory::{DAMAGED, TEMPORARY};
use crate::error::{StorageError, is_gone};
use detcd_env::Disk;
use std::path::Path;

/// Why a file may be deleted. No reason relies on another member having a copy of its data.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expendable {
    /// It never got its final name, so nothing has relied on it.
    Unfinished,
    /// A file of a restore that was interrupted, so that no member has ever started from it.
    UnfinishedRestore,
    /// A segment whose entries are in a durable checkpoint or a durable newer segment of this
    /// member.
    CoveredLog,
    /// A manifest or data file that no kept checkpoint names. Those checkpoints are this member's
    /// own, are a leader's snapshot for a lagging follower, or came with a repair that began with
    /// `SetAside::save`.
    SupersededCheckpoint,
    /// A file that the repair of a log has replaced, after `SetAside::save`.
    SetAside,
}

/// Deletes a file, unless it is gone already. The caller syncs the directory.
///
/// Precondition: `reason` holds, and all that it relies on is durable on this member's own disk.
///
/// # Errors
/// When the disk fails. A full file system may refuse even a removal, with `NoSpace`.
pub(crate) async fn discard(
    disk: &dyn Disk,
    path: &Path,
    reason: Expendable,
) -> Result<(), StorageError> {
    let suffixes: &[&str] = match reason {
        Expendable::Unfinished => &[TEMPORARY],
        Expendable::UnfinishedRestore => &[".manifest", ".run", TEMPORARY],
        Expendable::CoveredLog => &[".wal"],
        Expendable::SupersededCheckpoint => &[".manifest", ".run"],
        Expendable::SetAside => &[DAMAGED],
    };
    let name = path.to_string_lossy();
    assert!(suffixes.iter().any(|suffix| name.ends_with(suffix)), "{name} is not {reason:?}");

    match disk.remove_long(path).await {
        Err(error) if !is_gone(&error) => Err(StorageError::io(path, "removing", error)),
        Ok(()) | Err(_) => Ok(()),
    }
}
