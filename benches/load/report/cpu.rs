//! Attributes CPU usage to the servers, the load generator and other processes.

use harness::usage;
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
