//! The process's file descriptor limit.

use crate::platform;
use std::io;

/// Raises the limit as far as an unprivileged process can, and returns the resulting limit.
///
/// Shells and service managers set a low default for the sake of programs that use `select`. Other
/// programs are expected to raise it.
///
/// # Errors
/// Fails if the current limit cannot be read.
pub fn raise_limit() -> io::Result<u64> {
    let limit = platform::descriptor_limits()?;
    let wanted = platform::current().descriptors_max(limit.rlim_max).max(limit.rlim_cur);

    let highest = libc::rlimit { rlim_cur: wanted, ..limit };
    // SAFETY: the structure is initialized, and the call only reads it.
    let raised = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &highest) } == 0;
    Ok(if raised { highest.rlim_cur } else { limit.rlim_cur })
}

/// Whether opening a file failed because this process or the system has too many open files.
pub fn are_exhausted(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raise_limit_is_idempotent() {
        let limit = raise_limit().unwrap();
        assert!(limit > 0);
        assert_eq!(raise_limit().unwrap(), limit);
    }

    #[test]
    fn emfile_is_not_a_disk_failure() {
        let error = io::Error::from_raw_os_error;
        assert!(are_exhausted(&error(libc::EMFILE)) && are_exhausted(&error(libc::ENFILE)));
        assert!(!are_exhausted(&error(libc::EIO)) && !are_exhausted(&error(libc::ENOSPC)));
    }
}
