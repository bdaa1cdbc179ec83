//! What differs between Linux and other Unix systems, such as macOS.
//!
//! All other shipped code uses only what both have; `tests/tidy.rs` checks that. For the rest it
//! asks the [`Platform`] that [`current`] returns. There are two: one for Linux, and a portable
//! fallback. With `DETCD_PORTABLE=1` in its environment, a process uses the fallback on Linux too,
//! so that tests can run it there.
//!
//! Durability does not depend on the platform. Every sync is `sync_data` or `sync_all` of the
//! standard library. On macOS both are `fcntl(F_FULLFSYNC)`, which also flushes the cache of the
//! drive. A plain `fsync` would not, so never call that.

#[cfg(target_os = "linux")]
mod linux;
mod portable;
#[cfg(test)]
mod tests;

use std::ffi::c_int;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

/// The error numbers with which a file system reports that its own metadata is corrupt.
pub const BAD_METADATA_ERRORS: &[c_int] = &[
    libc::EBADMSG,
    #[cfg(target_os = "linux")]
    libc::EUCLEAN,
];

/// The services of an operating system for which there is no portable call.
///
/// A method fails with [`io::ErrorKind::Unsupported`] if the platform lacks the service.
pub trait Platform: Send + Sync {
    /// Extends a shorter file to at least `length` bytes of zeros, and reserves their space.
    fn allocate(&self, file: &File, length: u64) -> io::Result<()>;

    /// Opens `file` a second time, for reads or writes that bypass the page cache.
    fn reopen_direct(&self, file: &File, options: &mut OpenOptions) -> io::Result<File>;

    /// Fills `buf` from the page cache. Fails with `WouldBlock` if that lacks some of the bytes.
    fn read_cached(&self, file: &File, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Whether it is certain that nobody else has `file` open.
    fn is_open_only_here(&self, file: &File) -> bool;

    /// Makes the file system of `dir` count the space of removed files as free. It may block.
    fn commit_removals(&self, dir: &File);

    /// Whether root may use the blocks that the file system of `dir` keeps from other users.
    fn has_root_reserve(&self, dir: &File) -> bool;

    /// Ends a TCP connection when sent data stays unacknowledged for `timeout`. The fallback does
    /// nothing, which leaves the system's own, longer limit.
    fn set_write_timeout(&self, socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()>;

    /// Makes writes to a TCP socket wait while it has `bytes` that are not sent yet. The fallback
    /// does nothing, which leaves the size of the socket buffer as the bound. So does a sandbox
    /// that lacks the option.
    fn limit_unsent(&self, socket: BorrowedFd<'_>, bytes: usize);

    /// How many bytes of memory this process may use, if the system tells.
    fn memory_limit_bytes(&self) -> Option<usize>;

    /// Turns transparent huge pages off for this process. With them, the first use of a page stops
    /// its thread while the kernel clears 2 MiB, and a small member takes a third more memory.
    fn use_small_pages(&self);

    /// The highest limit on open files to ask for, given the hard limit of this process.
    fn descriptors_max(&self, hard_limit: u64) -> u64;

    /// The signals that only this system has, and that a member ignores.
    fn ignored_signals(&self) -> Vec<c_int>;

    /// What this process uses now. It may block.
    fn usage(&self) -> Usage;

    /// A path that starts this program again. On Linux it leads to the same version even after an
    /// upgrade has replaced the program's file.
    fn own_program(&self) -> io::Result<PathBuf>;

    /// The directory with `cmdline`, `environ` and `cwd` of another process; see proc(5).
    fn process_dir(&self, pid: &str) -> io::Result<PathBuf>;

    /// The socket of systemd's journal.
    fn journal_socket(&self) -> io::Result<&'static Path>;
}

/// The resources that this process uses. A figure that the system does not tell is `None` or 0.
#[derive(Debug)]
pub struct Usage {
    /// The CPU time of all threads, in user mode and in the kernel.
    pub cpu_seconds: Option<f64>,
    /// The start of the process, in Unix time.
    pub started_at_seconds: Option<f64>,
    /// The memory that is in RAM.
    pub resident_bytes: u64,
    /// The size of the address space.
    pub virtual_bytes: u64,
    /// The number of open files and sockets.
    pub descriptors: u64,
    /// The limit on that number.
    pub descriptors_max: u64,
}

/// Whether this process uses the portable fallback.
pub fn is_portable() -> bool {
    let is_forced = std::env::var_os("DETCD_PORTABLE").is_some_and(|value| value == "1");
    is_forced || !cfg!(target_os = "linux")
}

/// The platform of this process. The first call chooses it.
pub fn current() -> &'static dyn Platform {
    static CURRENT: OnceLock<Box<dyn Platform>> = OnceLock::new();
    CURRENT.get_or_init(choose).as_ref()
}

fn choose() -> Box<dyn Platform> {
    #[cfg(target_os = "linux")]
    if !is_portable() {
        return Box::new(linux::Linux);
    }
    Box::new(portable::Portable::new())
}

/// The soft and the hard limit on the open files of this process.
pub(crate) fn descriptor_limits() -> io::Result<libc::rlimit> {
    let mut limits = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call fills the structure, which lives as long as the call.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limits) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(limits)
}
