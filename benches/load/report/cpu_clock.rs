//! Precise CPU times for short measurements. The times in `/proc` advance in steps of 10 ms.

#![expect(unsafe_code, reason = "rustix has no call for the CPU clock of another process")]

/// The CPU time of these processes, including threads that have ended. An exited process counts
/// as 0.
pub(crate) fn seconds(pids: &[u32]) -> f64 {
    pids.iter().filter_map(|pid| process_seconds(*pid)).sum()
}

/// The CPU time of all child processes that have exited and been reaped.
pub(crate) fn children_seconds() -> f64 {
    // SAFETY: `rusage` consists of integers, and the pointer is valid during the call.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage);
        usage
    };
    let times = [usage.ru_utime, usage.ru_stime];
    times.iter().map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6).sum()
}

fn process_seconds(pid: u32) -> Option<f64> {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: Both pointers are valid during the calls.
    let exists = unsafe {
        libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    exists.then(|| time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}
