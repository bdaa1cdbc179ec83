//! The Linux platform: Linux-specific system calls, `/proc` and cgroups.

mod cgroup;
mod usage;

use super::{Platform, Usage};
use std::ffi::c_int;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// File system magic numbers, from statfs(2). ext2 and ext3 share ext4's number.
const BTRFS: u32 = 0x9123_683e;
const EXT4: u32 = 0xef53;

/// The `fcntl` command that sets a file's notification signal. Missing from the `libc` crate.
const F_SETSIG: c_int = 10;

pub(super) struct Linux;

impl Platform for Linux {
    fn allocate(&self, file: &File, mut len: u64) -> io::Result<()> {
        if len > 0 && is_on(file, BTRFS) && file.metadata()?.len() == 0 {
            overwrite_in_place(file);
            // btrfs may store a smaller file as an inline extent, which cannot be overwritten on a
            // full disk.
            len = len.max(4096);
        }
        let length = libc::off_t::try_from(len)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "file too long"))?;

        // Allocate only the new part, because XFS requires free space for the entire given range.
        let begin = file.metadata()?.len().min(len) as libc::off_t;
        if begin == length {
            return Ok(());
        }
        loop {
            // SAFETY: the descriptor is open as long as `file` lives.
            let code = unsafe { libc::fallocate(file.as_raw_fd(), 0, begin, length - begin) };
            if code == 0 {
                return Ok(());
            }
            let error = io::Error::last_os_error();
            match error.raw_os_error() {
                Some(libc::EINTR) => {}
                // The file system does not support preallocation. Setting the length still helps,
                // because later fsyncs then do not have to persist a new file size.
                Some(libc::EOPNOTSUPP) | Some(libc::ENOSYS) => return file.set_len(len),
                _ => return Err(error),
            }
        }
    }

    fn reopen_direct(&self, file: &File, options: &mut OpenOptions) -> io::Result<File> {
        options.custom_flags(libc::O_DIRECT).open(format!("/proc/self/fd/{}", file.as_raw_fd()))
    }

    fn read_cached(&self, file: &File, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let at = libc::off_t::try_from(offset)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "offset too large"))?;
        let part = libc::iovec { iov_base: buf.as_mut_ptr().cast(), iov_len: buf.len() };
        let fd = file.as_raw_fd();
        // SAFETY: the descriptor is open as long as `file` lives, and `part` points to `buf`.
        let read = unsafe { libc::preadv2(fd, &part, 1, at, libc::RWF_NOWAIT) };
        if let Ok(read) = usize::try_from(read) {
            // A short read means that the rest is not in the page cache, or that we hit EOF.
            return if read == buf.len() { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) };
        }

        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::EINTR) => Err(io::ErrorKind::WouldBlock.into()),
            // Some file systems do not support the flag, for example tmpfs and overlayfs.
            Some(libc::EOPNOTSUPP | libc::ENOSYS | libc::EINVAL) => {
                Err(io::ErrorKind::Unsupported.into())
            }
            _ => Err(error),
        }
    }

    /// Requests a write lease, which the kernel grants only if the file is not open elsewhere.
    fn is_open_only_here(&self, file: &File) -> bool {
        // The kernel sends a signal if the file is opened during the lease. SIGURG is harmless.
        // SAFETY: the descriptor is open, and these commands take only integer arguments.
        unsafe {
            libc::fcntl(file.as_raw_fd(), F_SETSIG, libc::SIGURG) == 0
                && libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_WRLCK) == 0
                && libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_UNLCK) == 0
        }
    }

    fn commit_removals(&self, dir: &File) {
        // btrfs counts space as free only after its next transaction, in up to 30 seconds.
        if is_on(dir, BTRFS) {
            // SAFETY: the descriptor is open.
            unsafe { libc::syncfs(dir.as_raw_fd()) };
        }
    }

    fn has_root_reserve(&self, dir: &File) -> bool {
        // On ext4, root can use the blocks that are free but not available. Other file systems do
        // not allow this: btrfs, for example, reserves them for metadata.
        is_on(dir, EXT4)
    }

    fn set_write_timeout(&self, socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
        // The kernel accepts a 31-bit millisecond value.
        let timeout_ms = c_int::try_from(timeout.as_millis()).unwrap_or(c_int::MAX);
        set_tcp_option(socket, libc::TCP_USER_TIMEOUT, timeout_ms)
    }

    fn limit_unsent(&self, socket: BorrowedFd<'_>, bytes: usize) {
        let bytes = c_int::try_from(bytes).unwrap_or(c_int::MAX);
        drop(set_tcp_option(socket, libc::TCP_NOTSENT_LOWAT, bytes));
    }

    fn memory_limit_bytes(&self) -> Option<usize> {
        cgroup::memory_bytes(|path| fs::read_to_string(path).ok())
    }

    fn use_small_pages(&self) {
        let disable: libc::c_ulong = 1;
        let unused: libc::c_ulong = 0;
        // SAFETY: no pointers are passed, so the call cannot access our memory. If the kernel
        // rejects it, nothing changes.
        unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, disable, unused, unused, unused) };
    }

    fn descriptors_max(&self, hard_limit: u64) -> u64 {
        hard_limit
    }

    fn ignored_signals(&self) -> Vec<c_int> {
        (libc::SIGRTMIN()..=libc::SIGRTMAX()).chain([libc::SIGPWR]).collect()
    }

    fn usage(&self) -> Usage {
        usage::read()
    }

    fn own_program(&self) -> io::Result<PathBuf> {
        Ok(PathBuf::from("/proc/self/exe"))
    }

    fn process_dir(&self, pid: &str) -> io::Result<PathBuf> {
        Ok(Path::new("/proc").join(pid))
    }

    fn journal_socket(&self) -> io::Result<&'static Path> {
        Ok(Path::new("/run/systemd/journal/socket"))
    }
}

/// Whether `file` is on a file system of the type `magic`.
fn is_on(file: &File, magic: u32) -> bool {
    let mut stat = std::mem::MaybeUninit::<libc::statfs>::uninit();
    // SAFETY: the descriptor is open, and `stat` is read only after fstatfs has filled it.
    unsafe {
        libc::fstatfs(file.as_raw_fd(), stat.as_mut_ptr()) == 0
            && stat.assume_init().f_type as u32 == magic
    }
}

/// Turns off btrfs's copy-on-write for an empty file (`chattr +C`). Otherwise each write needs new
/// space, even in a preallocated file. Errors are ignored: writes then fail sooner on a full disk.
fn overwrite_in_place(file: &File) {
    const FS_NOCOW_FL: c_int = 0x0080_0000;
    let mut flags: c_int = 0;
    // SAFETY: the descriptor is open, and both commands take the address of an int.
    unsafe {
        if libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &mut flags) == 0 {
            flags |= FS_NOCOW_FL;
            libc::ioctl(file.as_raw_fd(), libc::FS_IOC_SETFLAGS, &flags);
        }
    }
}

/// Sets an integer-valued tcp(7) option.
fn set_tcp_option(socket: BorrowedFd<'_>, option: c_int, value: c_int) -> io::Result<()> {
    let pointer = (&raw const value).cast();
    let length = size_of::<c_int>() as libc::socklen_t;
    // SAFETY: the descriptor is open, and the pointer is valid for the given length.
    let code =
        unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, option, pointer, length) };
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
