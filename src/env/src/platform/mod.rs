//! Abstracts over the differences between Linux and other Unix systems, such as macOS.
//!
//! All other production code uses only portable APIs, as enforced by `tests/tidy/style.rs`, and
//! goes through the [`Platform`] returned by [`current`] for the rest. There is a Linux
//! implementation and a portable fallback. Setting `DETCD_PORTABLE=1` selects the fallback on Linux
//! so that it can be tested there.
//!
//! Durability does not depend on the platform, because all code uses the standard library's
//! `sync_data` or `sync_all`. On macOS both call `fcntl(F_FULLFSYNC)`, which also flushes the
//! drive's cache. A plain `fsync` does not, so never call it directly.

#[cfg(target_os = "linux")]
mod linux;
mod portable;
#[cfg(test)]
mod tests;

use std::ffi::{CStr, c_int};
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

/// The errno values that indicate corrupt file system metadata.
pub const BAD_METADATA_ERRORS: &[c_int] = &[
    libc::EBADMSG,
    #[cfg(target_os = "linux")]
    libc::EUCLEAN,
];

/// Operating system services that have no portable API.
///
/// A method fails with [`io::ErrorKind::Unsupported`] if the platform lacks the service.
pub trait Platform: Send + Sync {
    /// Extends a shorter file to at least `length` bytes of zeros, and reserves their space.
    ///
    /// # Errors
    /// Returns the underlying I/O error, for example if the disk is full.
    fn allocate(&self, file: &File, length: u64) -> io::Result<()>;

    /// Opens `file` a second time, for reads or writes that bypass the page cache.
    ///
    /// # Errors
    /// Fails if direct I/O is unsupported or the file cannot be reopened.
    fn reopen_direct(&self, file: &File, options: &mut OpenOptions) -> io::Result<File>;

    /// Fills `buf` from the page cache.
    ///
    /// # Errors
    /// Returns `WouldBlock` if not all bytes are cached, `Unsupported` if the platform or file
    /// system lacks non-blocking reads, or the underlying I/O error.
    fn read_cached(&self, file: &File, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Starts reading a byte range into the page cache. May block. The fallback is a no-op.
    fn prefetch(&self, file: &File, range: Range<u64>);

    /// Returns `true` only if `file` is definitely not open anywhere else.
    fn is_open_exclusively(&self, file: &File) -> bool;

    /// Makes the file system containing `dir` report removed files' space as free. May block.
    fn commit_removals(&self, dir: &File);

    /// Whether root can use the reserved blocks of the file system containing `dir`.
    fn has_root_reserve(&self, dir: &File) -> bool;

    /// Makes a TCP connection fail if sent data stays unacknowledged for `timeout`. The fallback is
    /// a no-op, leaving the system's longer default.
    ///
    /// # Errors
    /// Fails if the socket option cannot be set.
    fn set_write_timeout(&self, socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()>;

    /// Blocks writes to a TCP socket while it has `bytes` of unsent data. This is a no-op in the
    /// fallback and in sandboxes that lack the option, leaving the socket buffer size as the limit.
    fn limit_unsent(&self, socket: BorrowedFd<'_>, bytes: usize);

    /// The process's memory limit in bytes, if known.
    fn memory_limit_bytes(&self) -> Option<usize>;

    /// Disables transparent huge pages for this process. With them, the first access to a page
    /// stalls the thread while the kernel zeroes 2 MiB, and a small member uses a third more
    /// memory.
    fn use_small_pages(&self);

    /// The highest file descriptor limit to request, given the process's hard limit.
    fn descriptors_max(&self, hard_limit: u64) -> u64;

    /// The platform-specific signals that a member ignores.
    fn ignored_signals(&self) -> Vec<c_int>;

    /// Returns the process's current resource usage. May block.
    fn usage(&self) -> Usage;

    /// Returns a path for re-executing this program. On Linux it refers to the running version even
    /// after an upgrade has replaced the executable.
    ///
    /// # Errors
    /// Fails if the executable's path cannot be determined.
    fn own_program(&self) -> io::Result<PathBuf>;

    /// The directory with another process's `cmdline`, `environ` and `cwd`; see proc(5).
    ///
    /// # Errors
    /// The portable fallback returns `Unsupported`.
    fn process_dir(&self, pid: &str) -> io::Result<PathBuf>;

    /// The path of the systemd journal socket.
    ///
    /// # Errors
    /// The portable fallback returns `Unsupported`.
    fn journal_socket(&self) -> io::Result<&'static Path>;

    /// The address of a Unix socket in Linux's abstract namespace.
    ///
    /// # Errors
    /// Fails if the name is too long. The portable fallback returns `Unsupported`.
    fn abstract_socket(&self, name: &[u8]) -> io::Result<SocketAddr>;
}

/// The process's resource usage. Values that the system does not report are `None` or 0.
#[derive(Debug)]
pub struct Usage {
    /// Total user and system CPU time across all threads.
    pub cpu_seconds: Option<f64>,
    /// The process start time, as a Unix timestamp.
    pub started_at_seconds: Option<f64>,
    /// The resident set size (RSS).
    pub resident_bytes: u64,
    /// The size of the address space.
    pub virtual_bytes: u64,
    /// The number of open files and sockets.
    pub descriptors: u64,
    /// The file descriptor limit.
    pub descriptors_max: u64,
}

/// Whether this process uses the portable fallback.
pub fn is_portable() -> bool {
    let is_forced = std::env::var_os("DETCD_PORTABLE").is_some_and(|value| value == "1");
    is_forced || !cfg!(target_os = "linux")
}

/// Returns the process's platform, which is selected on first use.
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

/// Returns the index of the network interface with this name, or 0 if there is none.
#[expect(unsafe_code, reason = "rustix has this call only for Linux")]
pub(crate) fn interface_index(name: &CStr) -> u32 {
    // SAFETY: the name is NUL-terminated.
    unsafe { libc::if_nametoindex(name.as_ptr()) }
}
