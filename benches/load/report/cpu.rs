//! Attributes CPU usage to the servers, the load generator and other processes.

use anyhow::{Context, Result, ensure};
use harness::usage;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A snapshot of cumulative CPU times.
pub(crate) struct CpuTimes {
    at: Instant,
    machine_seconds: f64,
    server_seconds: f64,
    generator_seconds: f64,
}

/// The average number of busy cores between two snapshots.
pub(crate) struct Cores {
    pub(crate) elapsed: Duration,
    pub(crate) servers: f64,
    pub(crate) generator: f64,
    /// CPU used by other processes, which indicates interference.
    pub(crate) others: f64,
}

impl CpuTimes {
    pub(crate) fn read(server_pids: &[u32]) -> CpuTimes {
        CpuTimes {
            at: Instant::now(),
            machine_seconds: usage::machine_busy_seconds(),
            server_seconds: usage::cpu_seconds(server_pids),
            generator_seconds: usage::own_cpu_seconds(),
        }
    }

    /// The same servers must have run all the time.
    pub(crate) fn since(&self, before: &CpuTimes) -> Cores {
        let elapsed = self.at - before.at;
        let seconds = elapsed.as_secs_f64();

        let machine = (self.machine_seconds - before.machine_seconds) / seconds;
        let servers = (self.server_seconds - before.server_seconds) / seconds;
        let generator = (self.generator_seconds - before.generator_seconds) / seconds;
        Cores { elapsed, servers, generator, others: (machine - servers - generator).max(0.0) }
    }
}

/// Waits for `duration`, and returns the CPU time that the processes have used meanwhile.
///
/// [`CpuTimes`] counts in ticks of 10 ms, which is too coarse for an idle process. This counts
/// nanoseconds, but misses a thread that ends before the wait does.
pub(crate) async fn exact_cpu_time(pids: &[u32], duration: Duration) -> Result<Duration> {
    let before = thread_times_ns(pids)?;
    tokio::time::sleep(duration).await;

    let mut used_ns = 0;
    for (thread, time_ns) in thread_times_ns(pids)? {
        used_ns += time_ns - before.get(&thread).unwrap_or(&0);
    }
    ensure!(used_ns > 0, "this kernel reports no CPU time in /proc/PID/task/*/schedstat");
    Ok(Duration::from_nanos(used_ns))
}

/// The time that each thread of the processes has run, by its path in `/proc`.
fn thread_times_ns(pids: &[u32]) -> Result<BTreeMap<PathBuf, u64>> {
    let mut times_ns = BTreeMap::new();
    for thread in usage::threads(pids) {
        // The thread may have ended just now.
        let Ok(text) = fs::read_to_string(thread.join("schedstat")) else { continue };
        let (time_ns, _) = text.split_once(' ').context("a schedstat file has only one field")?;
        times_ns.insert(thread, time_ns.parse()?);
    }
    Ok(times_ns)
}
