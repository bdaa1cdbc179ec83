//! Finds the recording files at the paths that a user passes, and reports what it leaves out.

use super::error::ReadError;
use super::skipped::{SkipReason, Skipped};
use detcd_env::Disk;
use std::io;
use std::path::{Component, Path, PathBuf};

/// The entries that identify a data directory, which lacks `member` after `set-aside move`.
const DATA_DIR_ENTRIES: [&str; 3] = ["lock", "member", "set-aside"];

/// The result of searching one path.
#[derive(Default)]
struct Found {
    files: Vec<PathBuf>,
    skipped: Vec<Skipped>,
}

/// Returns the recording files at `paths`, in order. Any other directory entry that could hold a
/// recording is passed to `on_skipped`.
pub(super) async fn find(
    disk: &dyn Disk,
    paths: &[PathBuf],
    on_skipped: &mut dyn FnMut(Skipped),
) -> Result<Vec<PathBuf>, ReadError> {
    let mut files = Vec::new();
    for path in paths {
        let with_path = |error| ReadError::Io { path: path.clone(), error };
        let Some(mut found) = in_directory(disk, path).await.map_err(with_path)? else {
            files.push(path.clone());
            continue;
        };
        if found.files.is_empty() {
            found = in_subdirectories(disk, path).await.map_err(with_path)?;
        }

        // The error below already covers the subdirectories that hold no recording.
        if found.files.is_empty() {
            found.skipped.retain(|skipped| !matches!(skipped.reason, SkipReason::NoRecording));
        }
        for skipped in found.skipped {
            if !paths.iter().any(|given| is_same_path(given, &skipped.path)) {
                on_skipped(skipped);
            }
        }

        if found.files.is_empty() {
            return Err(ReadError::NotFound(path.clone()));
        }
        files.extend(found.files);
    }
    Ok(files)
}

/// Searches a flight directory or a data directory. Returns `None` if `path` is not a directory.
async fn in_directory(disk: &dyn Disk, path: &Path) -> io::Result<Option<Found>> {
    let mut names = match disk.list(path).await {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(None),
        Err(error) => return Err(error),
    };

    let mut found = Found::default();
    let mut dir = path.to_path_buf();
    if names.iter().any(|name| name == "flight") {
        // In a data directory, only a name such as `flight.old` suggests a user's copy.
        let is_data_dir = names.iter().any(|name| DATA_DIR_ENTRIES.contains(&name.as_str()));
        for name in names.iter().filter(|name| *name != "flight") {
            if !is_data_dir || name.contains("flight") || name.contains(".jsonl") {
                found.leave_out(dir.join(name), SkipReason::NotSelected);
            }
        }

        dir.push("flight");
        names = disk.list(&dir).await?;
    }

    for name in names {
        if name.ends_with(".jsonl") {
            found.files.push(dir.join(name));
        } else {
            found.leave_out(dir.join(name), SkipReason::NotSelected);
        }
    }
    Ok(Some(found))
}

/// Searches the subdirectories of `dir`, such as the data directories that `local-cluster` creates.
async fn in_subdirectories(disk: &dyn Disk, dir: &Path) -> io::Result<Found> {
    let mut all = Found::default();
    let mut logs = Vec::new();
    for name in disk.list(dir).await? {
        let path = dir.join(&name);
        match in_directory(disk, &path).await {
            Ok(Some(found)) if found.files.is_empty() => {
                all.leave_out(path, SkipReason::NoRecording);
            }
            Ok(Some(found)) => {
                all.files.extend(found.files);
                all.skipped.extend(found.skipped);
            }
            Ok(None) if name == "lock" => {}
            Ok(None) if name.ends_with(".log") => logs.push(path),
            Ok(None) => all.leave_out(path, SkipReason::NotSelected),
            Err(error) => all.leave_out(path, SkipReason::Unreadable(error)),
        }
    }

    // The members' logs are often kept next to their data directories, so such a file is worth a
    // warning only if there is no recording.
    if all.files.is_empty() {
        for path in logs {
            all.leave_out(path, SkipReason::NotSelected);
        }
    }
    Ok(all)
}

impl Found {
    fn leave_out(&mut self, path: PathBuf, reason: SkipReason) {
        self.skipped.push(Skipped { path, reason });
    }
}

/// Whether two paths are equal, apart from a leading `./`.
fn is_same_path(one: &Path, other: &Path) -> bool {
    let is_named = |component: &Component| *component != Component::CurDir;
    one.components().filter(is_named).eq(other.components().filter(is_named))
}
