//! A directory-backed archive store.

use crate::name::Name;
use crate::store::Store;
use bytes::Bytes;
use detcd_env::Disk;
use detcd_env::locks::Mutex;
use detcd_storage::length_in_memory;
use futures::future::BoxFuture;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const LOCK_FILE: &str = "archive.lock";
/// A file has this suffix until it is complete and synced.
const TEMPORARY: &str = ".tmp";
/// The maximum free space to leave for other users of the disk, such as a member.
const RESERVE_BYTES_MAX: u64 = 2 << 30;

/// A [`Store`] in a directory. On a real disk, only the owner can read its files.
pub struct Directory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Held by the one process that may write.
    lock: Option<Mutex<Box<dyn Send + Sync>>>,
    /// Writes that would leave less free space than this are rejected.
    reserve_bytes: u64,
}

impl Directory {
    /// Creates a read-only store, which needs no write permission.
    pub fn read_only(disk: Arc<dyn Disk>, path: &Path) -> Directory {
        Directory { disk, path: path.to_path_buf(), lock: None, reserve_bytes: 0 }
    }

    /// Creates the directory if needed, locks it, and removes the files of interrupted writes.
    ///
    /// # Errors
    ///
    /// Returns `WouldBlock` if another process is writing to the directory, or any I/O error.
    pub async fn writable(disk: Arc<dyn Disk>, path: &Path) -> io::Result<Directory> {
        let lock = Mutex::new(create_and_lock(&*disk, path).await?);

        for name in disk.list(path).await? {
            if name.strip_suffix(TEMPORARY).and_then(Name::parse).is_some() {
                disk.remove(&path.join(name)).await?;
            }
        }

        let reserve_bytes = RESERVE_BYTES_MAX.min(disk.free_bytes(path).await? / 5);
        Ok(Directory { disk, path: path.to_path_buf(), lock: Some(lock), reserve_bytes })
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.lock.is_none() {
            return Err(ErrorKind::ReadOnlyFilesystem.into());
        }
        Ok(())
    }

    /// Recreates the directory and its lock file if they were removed externally.
    async fn recreate_if_removed(&self) -> io::Result<()> {
        if let Some(lock) = &self.lock
            && !self.disk.exists(&self.path).await?
        {
            let renewed = create_and_lock(&*self.disk, &self.path).await?;
            *lock.lock() = renewed;
        }
        Ok(())
    }

    async fn write(&self, temporary: &Path, target: &Path, contents: Bytes) -> io::Result<()> {
        if self.disk.free_bytes(&self.path).await? < self.reserve_bytes + contents.len() as u64 {
            let reserve = self.reserve_bytes;
            let text = format!("No space left on device ({reserve} bytes must remain free)");
            return Err(io::Error::new(ErrorKind::StorageFull, text));
        }

        let file = self.disk.create(temporary).await?;
        file.write(0, contents).await?;
        file.sync().await?;

        self.disk.rename(temporary, target).await?;
        self.disk.sync_dir(&self.path).await
    }
}

impl Store for Directory {
    fn list(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async {
            self.disk.list(&self.path).await.map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", self.path.display()))
            })
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(async move {
            let file = self.disk.open_to_read(&self.path.join(name)).await?;
            let length = length_in_memory(file.len().await?)?;
            file.read(0, length).await
        })
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            // The directory lock keeps other processes from creating the file between this check
            // and the rename. Using a hard link would avoid the need for a lock, but some network
            // file systems do not support them.
            self.check_writable()?;
            let target = self.path.join(name);
            if self.disk.exists(&target).await? {
                return Err(ErrorKind::AlreadyExists.into());
            }

            let temporary = self.path.join(format!("{name}{TEMPORARY}"));
            let written = self.write(&temporary, &target, contents).await;
            if written.is_err() {
                // A failed fsync can't be retried, so the next attempt must write a new file.
                self.disk.remove(&temporary).await.ok();
                self.disk.remove(&target).await.ok();
                self.recreate_if_removed().await?;
            }
            written
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.check_writable()?;
            self.disk.remove(&self.path.join(name)).await
        })
    }
}

async fn create_and_lock(disk: &dyn Disk, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
    if !disk.exists(path).await? {
        disk.create_dir_all(path).await?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        disk.sync_dir(parent.unwrap_or(Path::new("."))).await?;
    }

    let directory = disk.lock_directory(path).await?;
    let file = disk.lock(&path.join(LOCK_FILE)).await?;
    Ok(Box::new([file, directory]))
}
