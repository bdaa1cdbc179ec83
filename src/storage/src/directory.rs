//! Creates directories durably, and removes files from them.

use crate::error::{IoContext, StorageError, is_bad_inode, is_full, is_gone};

use detcd_env::Disk;
use std::io;
use std::path::{Path, PathBuf};

/// The suffix of a file that is not complete yet.
pub(crate) const TEMPORARY: &str = ".tmp";

/// Creates `dir` and its parents. When this returns, a power cut can't remove them.
///
/// Existing parents are synced too, because the process that created them may have died before it
/// did so.
pub(crate) async fn make_durable(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    disk.create_dir_all(dir).await.context(dir, "making")?;
    for above in dir.ancestors().skip(1) {
        // The parent of a relative path is the working directory.
        let above = if above.as_os_str().is_empty() { Path::new(".") } else { above };
        match disk.sync_dir(above).await {
            Ok(()) => {}
            // A process that may not read a directory can't sync it, and can't have created
            // anything in it.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // The same holds for a file system that has no sync, such as a root of squashfs. If
            // `dir` is on one, the sync of its first file fails.
            Err(error) if has_no_sync(&error) => {}
            Err(error) => return Err(StorageError::io(above, "syncing", error)),
        }
    }
    Ok(())
}

/// Removes a file that has no data of its own, such as a hint file, unless it is gone already. A
/// file system that is too full even for that keeps the file, and a later cleanup finds it again.
pub async fn remove_unneeded(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    match disk.remove_long(path).await {
        Err(error) if !is_gone(&error) && !is_full(&error) => {
            Err(StorageError::io(path, "removing", error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Locks a data directory, or the directory of a log, until the result is dropped.
pub(crate) async fn lock(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Box<dyn Send + Sync>, StorageError> {
    let path = usable_path(disk, dir, "lock").await;
    disk.lock(&path).await.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StorageError::Locked { path: dir.to_path_buf() },
        _ => StorageError::io(&path, "locking", error),
    })
}

/// The path for a lock file or temporary file `name` in `dir`. If that name has a corrupt inode, it
/// can't be used until `fsck` has run, so underscores are put before it.
pub(crate) async fn usable_path(disk: &dyn Disk, dir: &Path, name: &str) -> PathBuf {
    for prefix in ["", "_", "__", "___"] {
        let path = dir.join(format!("{prefix}{name}"));
        let has_bad_inode = disk.exists(&path).await.is_err_and(|error| is_bad_inode(&error));
        if !has_bad_inode {
            return path;
        }
    }
    dir.join(name)
}

/// The path of the file `name` while it is being written.
pub(crate) async fn temporary_path(disk: &dyn Disk, dir: &Path, name: &str) -> PathBuf {
    usable_path(disk, dir, &format!("{name}{TEMPORARY}")).await
}

fn has_no_sync(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, Unsupported};
    matches!(error.kind(), InvalidInput | Unsupported)
}

/// The suffix of the files that a salvage has replaced.
pub(crate) const DAMAGED: &str = ".damaged";

/// Whether the repair of a log has set files aside in this directory.
pub async fn has_damaged(disk: &dyn Disk, dir: &Path) -> bool {
    disk.list(dir).await.is_ok_and(|names| names.iter().any(|name| name.ends_with(DAMAGED)))
}
