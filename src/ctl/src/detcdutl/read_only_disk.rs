//! `ReadOnlyDisk`: a wrapper around the real disk for read-only commands.
//!
//! It also works on a file system that the kernel has made read-only after an error.

use detcd_env::{Disk, DiskFuture, File, RealDisk};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

/// Opens files read-only and rejects all modifications.
pub(crate) struct ReadOnlyDisk(RealDisk);

impl Default for ReadOnlyDisk {
    fn default() -> ReadOnlyDisk {
        ReadOnlyDisk(RealDisk::blocking())
    }
}

impl Disk for ReadOnlyDisk {
    fn open<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        self.0.open_to_read(path)
    }

    /// Treats a missing directory as empty, since a member would create it at startup.
    fn list<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Vec<String>> {
        Box::pin(async move {
            if self.0.exists(dir).await? { self.0.list(dir).await } else { Ok(Vec::new()) }
        })
    }

    fn exists<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, bool> {
        self.0.exists(path)
    }

    /// Locks a file without creating it. If it is missing, only `lock_directory` has an effect.
    fn lock<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        Box::pin(async move {
            if !self.0.exists(path).await? {
                return Ok(Box::new(()) as _);
            }

            let file = fs::File::open(path)?;
            file.try_lock_shared()?;
            Ok(Box::new(file) as _)
        })
    }

    /// Takes a shared lock, so that several read-only commands can run concurrently.
    fn lock_directory<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        Box::pin(async move {
            let Ok(file) = fs::File::open(dir) else { return Ok(Box::new(()) as _) };
            if matches!(file.try_lock_shared(), Err(fs::TryLockError::WouldBlock)) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            Ok(Box::new(file) as _)
        })
    }

    fn free_bytes<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, u64> {
        self.0.free_bytes(dir)
    }

    fn create<'a>(&'a self, _path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        Box::pin(async move { reject() })
    }

    fn rename<'a>(&'a self, _from: &'a Path, _to: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async move { reject() })
    }

    fn remove<'a>(&'a self, _path: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async move { reject() })
    }

    fn remove_later(&self, _path: &Path) {}

    fn create_dir_all<'a>(&'a self, _dir: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async move { reject() })
    }

    fn sync_dir(&self, _dir: &Path) -> DiskFuture<'_, ()> {
        Box::pin(async { reject() })
    }
}

fn reject<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}
