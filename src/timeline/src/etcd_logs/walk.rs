//! Finds the files that may be logs in the directories that a user passes.

use super::error::LogError;
use detcd_env::Disk;
use std::path::PathBuf;

/// Deep enough for a copy of `/var/log/pods` per node. This also ends a loop of symbolic links.
const DEPTH_MAX: usize = 8;
/// The maximum number of files and directories.
const ENTRIES_MAX: usize = 100_000;

/// The result of a search.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) files: Vec<PathBuf>,
    /// A data directory of detcd. Its contents are not searched.
    pub(crate) recording: Option<PathBuf>,
    /// The entries that could not be searched.
    pub(crate) unread: Vec<LogError>,
}

/// Returns the `paths` that are not directories, and the nonempty files below the others.
pub(crate) async fn find(disk: &dyn Disk, paths: &[PathBuf]) -> Found {
    let mut found = Found::default();
    let mut pending = Vec::from_iter(paths.iter().rev().map(|path| (path.clone(), 0)));
    let mut entry_count = 0;
    while let Some((path, depth)) = pending.pop() {
        let Ok(names) = disk.list(&path).await else {
            // Opening a pipe may block, so only one that the user names is read. It has no length.
            if depth == 0 || !matches!(disk.file_len(&path).await, Ok(0)) {
                found.files.push(path);
            }
            continue;
        };

        entry_count += names.len();
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        if entry_count > ENTRIES_MAX {
            found.unread.push(LogError::TooManyFiles(path, ENTRIES_MAX));
            break;
        } else if has("flight") {
            found.recording.get_or_insert(path);
        } else if path.ends_with("member") && (has("wal") || has("snap")) {
            // A member's data files are large, and hold no log lines.
        } else if depth == DEPTH_MAX {
            found.unread.push(LogError::TooDeep(path, DEPTH_MAX));
        } else {
            pending.extend(names.iter().rev().map(|name| (path.join(name), depth + 1)));
        }
    }
    found
}
