//! Measures the CPU time of this process. Time in which it was stopped or waited for other
//! processes does not count, so results are the same on a busy machine and on an idle one.

use std::fs;
use std::time::Duration;

/// The unit of the times in `/proc/self/stat` (`USER_HZ` is 100).
const TICK: Duration = Duration::from_millis(10);

/// The CPU time that this process has used so far, over all its threads.
pub(super) fn of_process() -> Duration {
    read("/proc/self/stat")
}

/// The CPU time that this thread has used so far.
pub(super) fn of_thread() -> Duration {
    read("/proc/thread-self/stat")
}

fn read(path: &str) -> Duration {
    let stat = fs::read_to_string(path).unwrap_or_default();
    ticks(&stat).map_or(Duration::ZERO, |ticks| TICK * ticks)
}

/// Adds up `utime` and `stime`, the fields 14 and 15 of a `stat` file; see proc(5).
fn ticks(stat: &str) -> Option<u32> {
    // Field 2 is the name in parentheses. It may contain spaces, so count from its end.
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(11);

    let user: u32 = fields.next()?.parse().ok()?;
    let kernel: u32 = fields.next()?.parse().ok()?;
    Some(user + kernel)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_sums_user_and_system_time() {
        let stat = "7 (a) b) S 1 2 3 4 5 6 7 8 9 10 41 59 0 0 20 0";
        assert_eq!(ticks(stat), Some(100));
        assert_eq!(ticks("7 (a"), None);
    }
}
