//! Temporary files for backup downloads, and cleanup of those left by killed processes.
//!
//! Each run writes `detcdctl-<unique>.part` next to its target and holds a lock on
//! `detcdctl-<unique>.lock` while that file exists, so a partial file whose lock is free is stale.
//! The lock uses a separate file because, on SMB, it would block verification from reading the
//! backup.

use crate::backups::target::check_replaceable;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

const PREFIX: &str = "detcdctl-";
/// The file is synced after this many bytes, because dirty pages count toward the memory limit of
/// a container, and the kernel can't drop them.
const SYNC_BYTES: usize = 8 << 20;

/// A temporary file that `publish` renames to its target. It is removed if dropped before then.
pub(crate) struct PartialFile {
    path: PathBuf,
    target: PathBuf,
    file: File,
    unsynced_bytes: usize,
    _lock: LockFile,
}

impl PartialFile {
    /// Creates a partial file for `target`, and removes this user's stale ones from the same
    /// directory. Fails if `target` is something that a snapshot must not replace.
    pub(crate) fn create(target: &Path) -> io::Result<PartialFile> {
        check_replaceable(target).map_err(with_path(target))?;

        let dir = directory_of(target);
        // The process ID alone is not unique among containers.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let path = dir.join(format!("{PREFIX}{}-{}.part", std::process::id(), now.as_nanos()));

        let lock = LockFile::create(path.with_extension("lock")).map_err(with_path(target))?;
        remove_stale(dir, lock.file.metadata()?.uid());

        let file = create_private(&path).map_err(with_path(target))?;
        Ok(PartialFile { path, target: target.to_path_buf(), file, unsynced_bytes: 0, _lock: lock })
    }

    /// The file's temporary path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes).map_err(with_path(&self.target))?;

        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            self.file.sync_data().map_err(with_path(&self.target))?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    /// Changes the target to `target`, in the same directory, unless that name is in use. No other
    /// run can reserve the name until the result is dropped.
    pub(crate) fn reserve(&mut self, target: &Path) -> io::Result<Option<Reservation>> {
        // Some network file systems support neither hard links nor an exclusive rename.
        let name = target.file_name().unwrap_or_default().display();
        let path = target.with_file_name(format!(".{name}.reserved"));
        match create_private(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(None),
            created => drop(created.map_err(with_path(target))?),
        }
        let reservation = Reservation(path);

        match target.symlink_metadata() {
            Ok(_) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.target = target.to_path_buf();
                Ok(Some(reservation))
            }
            Err(error) => Err(with_path(target)(error)),
        }
    }

    /// Syncs the file, and renames it to its target.
    pub(crate) fn publish(self) -> io::Result<()> {
        self.file.sync_all().map_err(with_path(&self.target))?;
        fs::rename(&self.path, &self.target).map_err(with_path(&self.target))?;

        sync_directory(directory_of(&self.target)).map_err(|error| {
            let path = self.target.display();
            let text =
                format!("{path} may not survive a crash: cannot fsync its directory: {error}");
            io::Error::new(error.kind(), text)
        })
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // Ignore the error: after `publish`, the temporary path no longer exists.
        fs::remove_file(&self.path).ok();
    }
}

/// An empty file that reserves a target's name until it is dropped.
pub(crate) struct Reservation(PathBuf);

impl Drop for Reservation {
    fn drop(&mut self) {
        fs::remove_file(&self.0).ok();
    }
}

/// An empty file that is locked until it is dropped, and then removed.
struct LockFile {
    path: PathBuf,
    file: File,
}

impl LockFile {
    fn create(path: PathBuf) -> io::Result<LockFile> {
        let file = create_private(&path)?;
        if file.try_lock().is_err() {
            // The file system does not support locks. An unlocked lock file would make this run
            // look stale.
            fs::remove_file(&path)?;
        }
        Ok(LockFile { path, file })
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        fs::remove_file(&self.path).ok();
    }
}

/// Creates a file that only its owner can read, because a backup holds all of the cluster's data.
fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Makes the entries of `dir` durable, unless the file system has no such operation.
fn sync_directory(dir: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};

    let dir = match File::open(dir) {
        // A write-only directory can't be opened, and therefore can't be synced either.
        Err(error) if error.kind() == PermissionDenied => return Ok(()),
        opened => opened?,
    };
    match dir.sync_all() {
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        synced => synced,
    }
}

fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}

/// Adds the path to an error message.
fn with_path(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Removes stale partial files owned by `owner`. Errors are ignored, so that they can't block a
/// backup.
fn remove_stale(dir: &Path, owner: u32) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for entry in entries.flatten() {
        let path = entry.path();
        if remove_if_stale(&path, owner).unwrap_or(false) {
            eprintln!("removed {}, left over from an interrupted run", path.display());
        }
    }
}

/// Removes `path` if it is an abandoned partial backup owned by `owner`. Returns whether it was
/// removed.
fn remove_if_stale(path: &Path, owner: u32) -> io::Result<bool> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let Some(stem) = name.strip_suffix(".part") else { return Ok(false) };
    if !is_file_of(path, owner) {
        return Ok(false);
    }

    let lock_path = path.with_extension("lock");
    if stem.starts_with(PREFIX) && is_file_of(&lock_path, owner) {
        // NFS locks only files that are open for writing.
        let lock = File::options().write(true).open(&lock_path)?;
        if lock.try_lock().is_err() {
            return Ok(false);
        }
        fs::remove_file(path)?;
        fs::remove_file(&lock_path)?;
        return Ok(true);
    }
    Ok(false)
}

/// Whether `path` is a regular file (not a symlink) owned by `owner`.
fn is_file_of(path: &Path, owner: u32) -> bool {
    path.symlink_metadata().is_ok_and(|metadata| metadata.is_file() && metadata.uid() == owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use harness::scratch_dir;

    #[test]
    fn cleanup_keeps_file_of_running_download() {
        let dir = scratch_dir("partial").unwrap();
        let target = dir.join("a.db");
        let mut first = PartialFile::create(&target).unwrap();
        first.append(b"first").unwrap();

        drop(PartialFile::create(&target).unwrap());
        first.publish().unwrap();

        assert_eq!(fs::read(&target).unwrap(), b"first");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn only_stale_files_of_this_user_are_removed() {
        let dir = scratch_dir("partial").unwrap();
        let stale = ["detcdctl-1-2.part", "detcdctl-1-2.lock"];
        let foreign = ["a.db.part", "a.db.lock", "detcd-mine.part", "detcdctl-0.3.tar.part"];
        for name in stale.iter().chain(&foreign) {
            File::create(dir.join(name)).unwrap();
        }

        let other_user = dir.metadata().unwrap().uid() + 1;
        remove_stale(&dir, other_user);
        assert_eq!(stale.map(|name| dir.join(name).exists()), [true; 2]);

        drop(PartialFile::create(&dir.join("a.db")).unwrap());
        assert_eq!(stale.map(|name| dir.join(name).exists()), [false; 2]);
        assert_eq!(foreign.map(|name| dir.join(name).exists()), [true; 4]);
        fs::remove_dir_all(&dir).unwrap();
    }
}
