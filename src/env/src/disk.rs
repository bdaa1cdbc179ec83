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
//! Calls that only use the page cache are plain functions. Calls that wait for the device return
//! futures, and all code that depends on durability awaits them.
//!
//! The tasks of a member share one thread. If a read waits for the device there, everything stops,
//! heartbeats too. So a running server reads with [`File::read`], or with [`File::read_at_now`]
//! where it can't await. [`File::read_at`] is for tools, and for the start, when there are no
//! clients yet.

use bytes::Bytes;
use futures::future::BoxFuture;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The unit that a device writes either completely or not at all.
pub const SECTOR_BYTES: u64 = 512;

/// A file system, or the part of it that a server uses.
pub trait Disk: Send + Sync {
    /// Creates an empty file; fails if the name exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens a file for reading and writing; fails if it does not exist.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens a file only for reading, so it need not be writable.
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path)
    }

    /// Renames a file, and replaces the target if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a hard link; fails if the new name exists, or the file system has no hard links.
    fn hard_link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a file. It stays readable where it is still open.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a file that may be large, without stalling other I/O. Its space may become free only
    /// a few seconds later.
    fn remove_long<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { self.remove(path) })
    }

    /// Completes once the space of the files that were removed so far counts as free.
    fn await_freed<'a>(&'a self, _dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// The names of all files and directories in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates a directory and its parents, unless they exist.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Whether a file or a directory with this name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Makes the entries of a directory durable.
    fn sync_dir(&self, dir: &Path) -> BoxFuture<'_, io::Result<()>>;

    /// Locks a file exclusively, and creates it if needed. The lock ends with the guard, or with
    /// the process. Returns `WouldBlock` if the file is already locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;

    /// The number of bytes that can still be written in this directory; `u64::MAX` if the file
    /// system has no size.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// The bytes beyond `free_bytes` that this process may be able to write, because the file
    /// system keeps them for root.
    fn privileged_bytes(&self, _dir: &Path) -> u64 {
        0
    }

    /// Whether two directories are known to be on different file systems.
    fn are_apart(&self, _one: &Path, _other: &Path) -> bool {
        false
    }
}

/// An open file.
pub trait File: Send + Sync {
    /// The length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the length is 0.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills `buf`, starting at `offset`; `UnexpectedEof` if the file is too short. If the data is
    /// not in the page cache, the calling thread waits for the device.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Like `read_at`, but returns `WouldBlock` instead of waiting for the device. `buf` may then
    /// be partly filled.
    fn read_at_now(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Reads `length` bytes from `offset` on. Other tasks run while it waits for the device.
    fn read(&self, offset: u64, length: usize) -> BoxFuture<'_, io::Result<Bytes>>;

    /// Like `read`, for work that passes through a whole file. If the system allows it, the read
    /// adds nothing to the page cache, where it would displace the data that clients ask for.
    fn read_once(&self, offset: u64, length: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        self.read(offset, length)
    }

    /// Writes to the page cache, and extends the file if needed. If the device lags far behind, the
    /// kernel makes the calling thread wait.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Like `write_at`, for large writes. Other tasks run meanwhile.
    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, io::Result<()>>;

    /// Extends a shorter file to `len` with zeros, and reserves the space for them. Where the file
    /// system copies on write, a write there may still find the disk full. On btrfs, an empty file
    /// gets at least 4 KiB.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Shortens the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes the contents and the length durable.
    fn sync(&self) -> BoxFuture<'_, io::Result<()>>;

    /// Does `write_at` and `sync` in one step, which costs less than two. It is for a log: the file
    /// must have only zeros from `offset` on, and nothing else may write it between two such calls.
    fn write_and_sync(&self, offset: u64, data: Bytes) -> BoxFuture<'_, io::Result<()>>;
}
