//! The disk interface: files, directory entries, and the calls that make them durable.
//!
//! The contract is that of a POSIX file system on a device with atomic sector writes:
//!
//! - A write goes to the page cache. It survives a process crash, but is durable only after
//!   [`File::sync`]. Until then, any subset of its 512-byte sectors may survive a power failure.
//! - A created, renamed or removed directory entry is durable only after [`Disk::sync_dir`] on its
//!   directory. A rename replaces its target atomically.
//! - A failed fsync leaves the disk contents unknown and must never be retried. The kernel may have
//!   marked the lost pages clean, in which case the retry would succeed.
//!
//! A member's tasks share one thread, so blocking on the disk would stall everything, including
//! heartbeats and health probes. Any call can block: on a frozen file system, even creating or
//! closing a file does. Every method therefore returns a future, except [`File::try_read_at`] and
//! [`Disk::remove_later`], which never block. Neither does dropping a file or a lock.
//!
//! An operation may still take effect after its future is dropped. However, directory operations
//! run in the order they were started, so an abandoned removal never deletes a newer file with the
//! same name. Only [`Disk::remove_large`] may be reordered.

use bytes::Bytes;
use futures::future::BoxFuture;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The unit that a device writes atomically.
pub const SECTOR_BYTES: u64 = 512;

/// An asynchronous disk operation, which must be awaited.
pub type DiskFuture<'a, T> = BoxFuture<'a, io::Result<T>>;

/// The file system operations that the server uses.
pub trait Disk: Send + Sync {
    /// Creates an empty file; fails if the name exists.
    fn create<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>>;

    /// Opens a file for reading and writing; fails if it does not exist.
    fn open<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>>;

    /// Opens a file read-only, so it need not be writable.
    fn open_to_read<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        self.open(path)
    }

    /// Renames a file, and replaces the target if it exists.
    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()>;

    /// Creates a hard link; fails if the new name exists, or the file system has no hard links.
    fn hard_link<'a>(&'a self, _from: &'a Path, _to: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async move { Err(io::ErrorKind::Unsupported.into()) })
    }

    /// Removes a file. It remains readable through existing handles.
    fn remove<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()>;

    /// Removes a temporary file in the background, ignoring errors. For use in destructors, which
    /// cannot await.
    fn remove_later(&self, path: &Path);

    /// Removes a file that may be large, without stalling other I/O. Its space may become free only
    /// a few seconds later.
    fn remove_large<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        self.remove(path)
    }

    /// Completes once the space used by previously removed files is reported as free.
    fn await_freed<'a>(&'a self, _dir: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// The names of all files and directories in a directory, sorted.
    fn list<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Vec<String>>;

    /// Creates a directory and its parents, unless they exist.
    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, ()>;

    /// Whether a file or a directory with this name exists.
    fn exists<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, bool>;

    /// The length of a file in bytes; fails if it does not exist.
    fn file_len<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, u64> {
        Box::pin(async move { self.open_to_read(path).await?.len().await })
    }

    /// Makes the entries of a directory durable.
    fn sync_dir(&self, dir: &Path) -> DiskFuture<'_, ()>;

    /// Takes an exclusive lock on a file, creating it if needed. The lock is released when the
    /// guard is dropped or the process exits. Returns `WouldBlock` if the file is already locked.
    fn lock<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>>;

    /// Like `lock`, for a directory itself. Unlike a lock file, this lock cannot be deleted, but
    /// it is not supported everywhere, and NFS does not share it between machines. Use both.
    ///
    /// The only error is `WouldBlock`. If the directory can't be locked, the guard does nothing.
    fn lock_directory<'a>(&'a self, _dir: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        Box::pin(async { Ok(Box::new(()) as _) })
    }

    /// The number of bytes that can still be written in this directory; `u64::MAX` if the file
    /// system has no size.
    fn free_bytes<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, u64>;

    /// The space reserved for root that this process may be able to use beyond `free_bytes`.
    fn privileged_bytes(&self, _dir: &Path) -> BoxFuture<'_, u64> {
        Box::pin(async { 0 })
    }

    /// Whether two directories are known to be on different file systems.
    fn are_on_different_volumes(&self, _one: &Path, _other: &Path) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

/// An open file.
#[allow(clippy::len_without_is_empty, reason = "no caller needs it")]
pub trait File: Send + Sync {
    /// The length in bytes.
    fn len(&self) -> DiskFuture<'_, u64>;

    /// Whether `path` is known to no longer refer to this file, because it was deleted, moved or
    /// replaced. Writes to the file would still succeed, but would be missing after a restart.
    fn is_detached_from(&self, _path: &Path) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    /// Like `read`, but fills `buf`.
    fn read_at<'a>(&'a self, offset: u64, buf: &'a mut [u8]) -> DiskFuture<'a, ()> {
        Box::pin(async move {
            let bytes = self.read(offset, buf.len()).await?;
            buf.copy_from_slice(&bytes);
            Ok(())
        })
    }

    /// Like `read_at`, but never waits for the device.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the data is not immediately available, or the underlying I/O error.
    /// `buf` may then be partially filled.
    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Reads `length` bytes at `offset`. Fails with `UnexpectedEof` if the file is too short.
    fn read(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes>;

    /// Like `read`, but for whole-file scans. Where supported, it avoids filling the page cache and
    /// evicting data that clients need.
    fn read_uncached(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        self.read(offset, length)
    }

    /// Like `read`, but for data whose surroundings are likely to be needed too. Where supported,
    /// a read that has to wait for the device also brings them into the page cache.
    fn read_around(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        self.read(offset, length)
    }

    /// Like `write`, with a copy of `data`.
    fn write_at(&self, offset: u64, data: &[u8]) -> DiskFuture<'_, ()> {
        self.write(offset, Bytes::copy_from_slice(data))
    }

    /// Writes to the page cache, and extends the file if needed.
    fn write(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()>;

    /// Extends a shorter file to `len` with zeros and preallocates the space. On a copy-on-write
    /// file system, later writes can still run out of space. On btrfs, an empty file is extended to
    /// at least 4 KiB.
    fn allocate(&self, len: u64) -> DiskFuture<'_, ()>;

    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> DiskFuture<'_, ()>;

    /// Makes the contents and the length durable.
    fn sync(&self) -> DiskFuture<'_, ()>;

    /// Combines `write` and `sync`, which is cheaper than calling them separately. Intended for the
    /// WAL: the file must contain only zeros from `offset` onward, and nothing else may write to it
    /// between calls.
    fn write_and_sync(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()>;
}
