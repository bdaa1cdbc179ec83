//! The Linux platform: Linux-specific system calls, `/proc` and cgroups.

mod cgroup;
mod usage;

use super::{Platform, Usage};
use rustix::fs::{FallocateFlags, IFlags};
use rustix::io::{Errno, ReadWriteFlags};
use socket2::SockRef;
use std::ffi::c_int;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::SocketAddr;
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
            // If this fails, writes merely fail sooner on a full disk.
            drop(overwrite_in_place(file));
            // btrfs may store a smaller file as an inline extent, which cannot be overwritten on a
            // full disk.
            len = len.max(4096);
        }

        // Allocate only the new part, because XFS requires free space for the entire given range.
        let begin = file.metadata()?.len();
        if begin >= len {
            return Ok(());
        }
        loop {
            match rustix::fs::fallocate(file, FallocateFlags::empty(), begin, len - begin) {
                Err(Errno::INTR) => {}
                // The file system does not support preallocation. Setting the length still helps,
                // because later fsyncs then do not have to persist a new file size.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => return file.set_len(len),
                result => return Ok(result?),
            }
        }
    }

    fn reopen_direct(&self, file: &File, options: &mut OpenOptions) -> io::Result<File> {
        options.custom_flags(libc::O_DIRECT).open(format!("/proc/self/fd/{}", file.as_raw_fd()))
    }

    fn read_cached(&self, file: &File, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        // preadv2 interprets the offset -1 as the file's current position.
        if i64::try_from(offset).is_err() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "offset too large"));
        }

        let wanted = buf.len();
        let parts = &mut [IoSliceMut::new(buf)];
        match rustix::io::preadv2(file, parts, offset, ReadWriteFlags::NOWAIT) {
            Ok(read) if read == wanted => Ok(()),
            // A short read means that the rest is not in the page cache, or that we hit EOF.
            Ok(_) | Err(Errno::INTR) => Err(io::ErrorKind::WouldBlock.into()),
            // Some file systems do not support the flag, for example tmpfs and overlayfs.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => {
                Err(io::ErrorKind::Unsupported.into())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn prefetch(&self, file: &File, range: Range<u64>) {
        // This is only a hint, and the read that follows reports any real error.
        let length = NonZeroU64::new(range.end - range.start);
        let _hinted = rustix::fs::fadvise(file, range.start, length, rustix::fs::Advice::WillNeed);
    }

    /// Requests a write lease, which the kernel grants only if the file is not open elsewhere.
    #[expect(unsafe_code, reason = "rustix lacks file leases")]
    fn is_open_exclusively(&self, file: &File) -> bool {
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
        if is_on(dir, BTRFS)
            && let Err(error) = rustix::fs::syncfs(dir)
        {
            tracing::debug!(%error, "cannot sync the file system");
        }
    }

    fn has_root_reserve(&self, dir: &File) -> bool {
        // On ext4, root can use the blocks that are free but not available. Other file systems do
        // not allow this: btrfs, for example, reserves them for metadata.
        is_on(dir, EXT4)
    }

    fn set_write_timeout(&self, socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
        // The kernel accepts a 31-bit millisecond value.
        let longest = Duration::from_millis(i32::MAX as u64);
        SockRef::from(&socket).set_tcp_user_timeout(Some(timeout.min(longest)))
    }

    fn limit_unsent(&self, socket: BorrowedFd<'_>, bytes: usize) {
        let bytes = bytes.min(i32::MAX as usize) as u32;
        drop(SockRef::from(&socket).set_tcp_notsent_lowat(bytes));
    }

    fn memory_limit_bytes(&self) -> Option<usize> {
        cgroup::memory_bytes(|path| fs::read_to_string(path).ok())
    }

    fn use_small_pages(&self) {
        if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
            tracing::debug!(%error, "cannot disable transparent huge pages");
        }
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

    fn abstract_socket(&self, name: &[u8]) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(name)
    }

    fn journal_socket(&self) -> io::Result<&'static Path> {
        Ok(Path::new("/run/systemd/journal/socket"))
    }
}

/// Whether `file` is on a file system of the type `magic`.
fn is_on(file: &File, magic: u32) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|stat| stat.f_type as u32 == magic)
}

/// Turns off btrfs's copy-on-write for an empty file (`chattr +C`). Otherwise each write needs new
/// space, even in a preallocated file.
fn overwrite_in_place(file: &File) -> io::Result<()> {
    let flags = rustix::fs::ioctl_getflags(file)?;
    Ok(rustix::fs::ioctl_setflags(file, flags | IFlags::NOCOW)?)
}
