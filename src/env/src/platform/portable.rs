//! The fallback for systems other than Linux. It is slower, but equally durable.

use super::{Platform, Usage};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::ffi::c_int;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The write size used when zero-filling a file.
const ZEROS_BYTES: usize = 1 << 20;
/// macOS reports an unlimited hard limit on open files, but its setrlimit(2) guarantees only this
/// many.
const OPEN_MAX: u64 = 10_240;

pub(super) struct Portable {
    /// Approximates the process start time, since a member initializes its platform right away.
    created_at: SystemTime,
}

impl Portable {
    pub(super) fn new() -> Portable {
        Portable { created_at: SystemTime::now() }
    }
}

impl Platform for Portable {
    /// Writes the zeros, because setting the length alone would reserve no space.
    fn allocate(&self, file: &File, length: u64) -> io::Result<()> {
        let old_length = file.metadata()?.len();
        let zeros = vec![0; ZEROS_BYTES];

        for offset in (old_length..length).step_by(ZEROS_BYTES) {
            let count = (length - offset).min(ZEROS_BYTES as u64) as usize;
            if let Err(error) = file.write_all_at(&zeros[..count], offset) {
                // Release the partial allocation, which may have used up the disk's free space.
                file.set_len(old_length)?;
                return Err(error);
            }
        }
        Ok(())
    }

    fn reopen_direct(&self, _: &File, _: &mut OpenOptions) -> io::Result<File> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn read_cached(&self, _: &File, _: u64, _: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn prefetch(&self, _: &File, _: Range<u64>) {}

    fn is_open_exclusively(&self, _: &File) -> bool {
        false
    }

    fn commit_removals(&self, _: &File) {}

    fn has_root_reserve(&self, _: &File) -> bool {
        false
    }

    fn set_write_timeout(&self, _: BorrowedFd<'_>, _: Duration) -> io::Result<()> {
        Ok(())
    }

    fn limit_unsent(&self, _: BorrowedFd<'_>, _: usize) {}

    /// Returns the machine's physical memory.
    fn memory_limit_bytes(&self) -> Option<usize> {
        system_value(libc::_SC_PHYS_PAGES)?.checked_mul(system_value(libc::_SC_PAGESIZE)?)
    }

    fn use_small_pages(&self) {}

    fn descriptors_max(&self, hard_limit: u64) -> u64 {
        hard_limit.min(OPEN_MAX)
    }

    fn ignored_signals(&self) -> Vec<c_int> {
        Vec::new()
    }

    fn usage(&self) -> Usage {
        let started_at = self.created_at.duration_since(UNIX_EPOCH).ok();
        Usage {
            cpu_seconds: Some(cpu_seconds()),
            started_at_seconds: started_at.map(|time| time.as_secs_f64()),
            resident_bytes: resident_bytes(),
            virtual_bytes: 0,
            descriptors: fs::read_dir("/dev/fd").map_or(0, |entries| entries.count() as u64),
            descriptors_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        }
    }

    fn own_program(&self) -> io::Result<PathBuf> {
        std::env::current_exe()
    }

    fn process_dir(&self, _: &str) -> io::Result<PathBuf> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "reading another process needs Linux"))
    }

    fn abstract_socket(&self, _: &[u8]) -> io::Result<SocketAddr> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "an abstract socket needs Linux"))
    }

    fn journal_socket(&self) -> io::Result<&'static Path> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "systemd's journal needs Linux"))
    }
}

/// Returns a sysconf(3) value, if available.
#[expect(unsafe_code, reason = "rustix lacks sysconf")]
fn system_value(name: c_int) -> Option<usize> {
    // SAFETY: `sysconf` takes no pointers and accepts any value for `name`.
    usize::try_from(unsafe { libc::sysconf(name) }).ok()
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "rustix lacks proc_pidinfo")]
fn resident_bytes() -> u64 {
    let size = size_of::<libc::proc_taskinfo>() as c_int;
    // SAFETY: a zeroed struct is valid even if the call fails, and at most `size` bytes are
    // written.
    unsafe {
        let mut task: libc::proc_taskinfo = std::mem::zeroed();
        libc::proc_pidinfo(libc::getpid(), libc::PROC_PIDTASKINFO, 0, (&raw mut task).cast(), size);
        task.pti_resident_size
    }
}

/// Returns 0, because only peak RSS is portably available and would be mistaken for current usage.
#[cfg(not(target_os = "macos"))]
fn resident_bytes() -> u64 {
    0
}
