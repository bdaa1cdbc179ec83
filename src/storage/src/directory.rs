//! Creates directories durably, and removes files from them.

use crate::error::{IoContext, StorageError, is_bad_inode, is_full, is_gone};

use detcd_env::Disk;
use std::io;
use std::path::{Path, PathBuf};

/// The suffix of a file that is not complete yet.
pub(crate) const TEMPORARY: &str = ".tmp";

/// Creates `dir` and its parents durably.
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
            // The same applies to a file system without fsync support, such as a squashfs root. If
            // `dir` itself is on one, syncing its first file will fail.
            Err(error) if has_no_sync(&error) => {}
            Err(error) => return Err(StorageError::io(above, "syncing", error)),
        }
    }
    Ok(())
}

/// Removes a file that holds no unique data, such as a hint file. If the file system is too full
/// even for that, the file is left for a later cleanup.
///
/// # Errors
///
/// Fails on any I/O error other than a missing file, a corrupt inode or a full disk.
pub async fn remove_unneeded(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    match disk.remove_large(path).await {
        Err(error) if !is_gone(&error) && !is_full(&error) => {
            Err(StorageError::io(path, "removing", error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Locks a data or WAL directory and its `lock` file until the returned guard is dropped. The
/// directory stays locked even if the file is deleted.
///
/// # Errors
///
/// Returns `Locked` if another process holds either lock. Also fails if the file can't be opened.
pub async fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn Send + Sync>, StorageError> {
    let directory = lock_without_file(disk, dir).await?;
    Ok(Box::new([lock_file(disk, dir).await?, directory]))
}

/// Locks only the `lock` file of a data or WAL directory.
///
/// # Errors
///
/// Returns `Locked` if another process holds the lock. Also fails if the file can't be opened.
pub async fn lock_file(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn Send + Sync>, StorageError> {
    let path = usable_path(disk, dir, "lock").await;
    disk.lock(&path).await.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StorageError::Locked { path: dir.to_path_buf() },
        _ => StorageError::io(&path, "locking", error),
    })
}

/// Like `lock`, for a directory that has no lock file.
pub(crate) async fn lock_without_file(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Box<dyn Send + Sync>, StorageError> {
    disk.lock_directory(dir).await.map_err(|_| StorageError::Locked { path: dir.to_path_buf() })
}

/// Returns the path for the lock file or temporary file `name` in `dir`. A name with a corrupt
/// inode is unusable until `fsck` has run, so it is prefixed with underscores.
pub(crate) async fn usable_path(disk: &dyn Disk, dir: &Path, name: &str) -> PathBuf {
    for prefix in ["", "_", "__", "___"] {
        let path = dir.join(format!("{prefix}{name}"));
        let has_bad_inode = disk.exists(&path).await.is_err_and(|error| is_bad_inode(&error));
        if !has_bad_inode {
            return path;
        }
    }
    // Every alternative is unusable too, so let the caller fail on the original name.
    dir.join(name)
}

/// The path of the file `name` while it is being written.
pub(crate) async fn temporary_path(disk: &dyn Disk, dir: &Path, name: &str) -> PathBuf {
    usable_path(disk, dir, &format!("{name}{TEMPORARY}")).await
}

/// Whether an fsync failed because the file system does not support it.
fn has_no_sync(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, Unsupported};
    matches!(error.kind(), InvalidInput | Unsupported)
}

/// The suffix of the files that a salvage has replaced.
pub(crate) const DAMAGED: &str = ".damaged";

/// Durably renames files to `*.damaged`, skipping any with a corrupt inode, which can't be renamed.
pub(crate) async fn mark_damaged(
    disk: &dyn Disk,
    dir: &Path,
    paths: &[PathBuf],
) -> Result<(), StorageError> {
    for path in paths {
        let mut target = path.clone().into_os_string();
        target.push(DAMAGED);
        if let Err(error) = disk.rename(path, Path::new(&target)).await
            && !is_bad_inode(&error)
        {
            return Err(StorageError::io(path, "renaming", error));
        }
    }
    disk.sync_dir(dir).await.context(dir, "syncing")
}

/// Whether a WAL repair has left `*.damaged` files in this directory, or may have because the
/// directory can't be listed.
pub async fn has_damaged(disk: &dyn Disk, dir: &Path) -> bool {
    match disk.list(dir).await {
        Ok(names) => names.iter().any(|name| name.ends_with(DAMAGED)),
        Err(error) => error.raw_os_error() == Some(libc::EIO),
    }
}
