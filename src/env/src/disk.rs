//! The disk as a server uses it: files, directory entries, and the calls that make them durable.
//!
//! The contract is that of a POSIX file system on a device that writes sectors whole:
//!
//! - A write goes to the page cache. It survives the death of the process, but it is durable only
//!   after [`File::sync`]. Until then a power failure may keep any subset of its 512-byte sectors.
//! - A new, renamed or removed directory entry is durable only after [`Disk::sync_dir`] of its
//!   directory. A rename replaces its target in one step.
//! - A failed sync leaves the contents of the disk unknown and must never be repeated. The kernel
//!   may have marked the lost pages clean, and then the second call would succeed.
//!
//! The tasks of a member share one thread. If a call waits for the disk there, everything stops,
//! heartbeats and probes too. And any call may wait: on a frozen file system, even one that creates
//! or closes a file. So each method returns a future, except for [`File::read_at_now`] and
//! [`Disk::remove_later`], which never wait. Neither does dropping a file or a lock.
//!
//! An operation may still happen after its future was dropped. But operations on names happen in
//! the order in which they began, so an abandoned removal never hits a newer file of the same name.
//! Only [`Disk::remove_long`] may be overtaken.

use bytes::Bytes;
use futures::future::BoxFuture;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The unit that a device writes either completely or not at all.
pub const SECTOR_BYTES: u64 = 512;

/// An operation on a disk. It must be awaited; other tasks run while it waits.
pub type DiskFuture<'a, T> = BoxFuture<'a, io::Result<T>>;

/// A file system, or the part of it that a server uses.
pub trait Disk: Send + Sync {
    /// Creates an empty file; fails if the name exists.
    fn create<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>>;

    /// Opens a file for reading and writing; fails if it does not exist.
    fn open<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>>;

    /// Opens a file only for reading, so it need not be writable.
    fn open_to_read<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        self.open(path)
    }

    /// Renames a file, and replaces the target if it exists.
    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()>;

    /// Creates a hard link; fails if the new name exists, or the file system has no hard links.
    fn hard_link<'a>(&'a self, _from: &'a Path, _to: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async move { Err(io::ErrorKind::Unsupported.into()) })
    }

    /// Removes a file. It stays readable where it is still open.
    fn remove<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()>;

    /// Begins to remove a temporary file, for a destructor, which can't await. Errors are ignored.
    fn remove_later(&self, path: &Path);

    /// Removes a file that may be large, without stalling other I/O. Its space may become free only
    /// a few seconds later.
    fn remove_long<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        self.remove(path)
    }

    /// Completes once the space of the files that were removed so far counts as free.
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

    /// Locks a file exclusively, and creates it if needed. The lock ends with the guard, or with
    /// the process. Returns `WouldBlock` if the file is already locked.
    fn lock<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>>;

    /// The number of bytes that can still be written in this directory; `u64::MAX` if the file
    /// system has no size.
    fn free_bytes<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, u64>;

    /// The bytes beyond `free_bytes` that this process may be able to write, because the file
    /// system keeps them for root.
    fn privileged_bytes(&self, _dir: &Path) -> BoxFuture<'_, u64> {
        Box::pin(async { 0 })
    }

    /// Whether two directories are known to be on different file systems.
    fn are_apart(&self, _one: &Path, _other: &Path) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

/// An open file.
#[allow(clippy::len_without_is_empty, reason = "no caller needs it")]
pub trait File: Send + Sync {
    /// The length in bytes.
    fn len(&self) -> DiskFuture<'_, u64>;

    /// Like `read`, but fills `buf`.
    fn read_at<'a>(&'a self, offset: u64, buf: &'a mut [u8]) -> DiskFuture<'a, ()> {
        Box::pin(async move {
            let bytes = self.read(offset, buf.len()).await?;
            buf.copy_from_slice(&bytes);
            Ok(())
        })
    }

    /// Like `read_at`, but returns `WouldBlock` instead of waiting for the device. `buf` may then
    /// be partly filled.
    fn read_at_now(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Reads `length` bytes from `offset` on; `UnexpectedEof` if the file is too short.
    fn read(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes>;

    /// Like `read`, for work that passes through a whole file. If the system allows it, the read
    /// adds nothing to the page cache, where it would displace the data that clients ask for.
    fn read_once(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        self.read(offset, length)
    }

    /// Like `write`, with a copy of `data`.
    fn write_at(&self, offset: u64, data: &[u8]) -> DiskFuture<'_, ()> {
        self.write(offset, Bytes::copy_from_slice(data))
    }

    /// Writes to the page cache, and extends the file if needed.
    fn write(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()>;

    /// Extends a shorter file to `len` with zeros, and reserves the space for them. Where the file
    /// system copies on write, a write there may still find the disk full. On btrfs, an empty file
    /// gets at least 4 KiB.
    fn allocate(&self, len: u64) -> DiskFuture<'_, ()>;

    /// Shortens the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> DiskFuture<'_, ()>;

    /// Makes the contents and the length durable.
    fn sync(&self) -> DiskFuture<'_, ()>;

    /// Does `write` and `sync` in one step, which costs less than two. It is for a log: the file
    /// must have only zeros from `offset` on, and nothing else may write it between two such calls.
    fn write_and_sync(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()>;
}
