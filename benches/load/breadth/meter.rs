//! Measures the CPU time and memory of one cell on one server.

use crate::report::cpu_clock;
use anyhow::Result;
use harness::usage;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// A server is idle once it uses less than this share of a core for `IDLE_WINDOW`.
const IDLE_CORES: f64 = 0.1;
const IDLE_WINDOW: Duration = Duration::from_millis(10);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(2);
/// etcd commits its database up to 100 ms after it acknowledges a write.
const COMMIT_DELAY: Duration = Duration::from_millis(110);

/// The cost of one operation.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Cost {
    pub(super) cpu_us: f64,
    /// The cell's duration divided by its number of operations, which may run concurrently.
    pub(super) elapsed_us: f64,
    /// The cell's duration.
    pub(super) total_us: f64,
    pub(super) peak_rss_mib: f64,
}

/// The processes whose cost is measured.
pub(super) enum Subject {
    Members(Vec<u32>),
    /// The command-line tools that the cell runs. The cell has to sample their memory itself.
    Tools,
}

pub(super) struct Meter {
    pub(super) subject: Subject,
    /// The CPU time, including the load generator's, after which a cell stops repeating.
    pub(super) budget: Duration,
}

/// The state at the beginning of a measurement.
struct Start {
    at: Instant,
    cpu_seconds: f64,
}

impl Meter {
    /// Repeats a read until the budget is spent. `round` gets its number, and returns how many
    /// operations it has run.
    pub(super) async fn repeat(
        &self,
        mut round: impl AsyncFnMut(u64) -> Result<u64>,
    ) -> Result<Cost> {
        let start = self.start().await;
        let generator = [std::process::id()];
        let limit = start.cpu_seconds + cpu_clock::seconds(&generator) + self.budget.as_secs_f64();

        let mut operations = 0;
        for number in 0.. {
            operations += round(number).await?;
            // A cell that mostly waits, such as etcd's watch catch-up, would take too long.
            if self.cpu_seconds() + cpu_clock::seconds(&generator) >= limit
                || start.at.elapsed() >= 3 * self.budget
            {
                break;
            }
        }
        Ok(self.finish(start, operations, Duration::ZERO).await)
    }

    /// Runs writes once, so that all servers keep the same contents. `work` returns how many
    /// operations it has run.
    pub(super) async fn once(&self, work: impl Future<Output = Result<u64>>) -> Result<Cost> {
        let start = self.start().await;
        let operations = work.await?;
        Ok(self.finish(start, operations, COMMIT_DELAY).await)
    }

    async fn start(&self) -> Start {
        self.wait_until_idle().await;
        usage::reset_peak_rss(self.pids());
        Start { at: Instant::now(), cpu_seconds: self.cpu_seconds() }
    }

    /// Includes the work that continues after the last response, such as garbage collection.
    async fn finish(&self, start: Start, operations: u64, delay: Duration) -> Cost {
        let elapsed = start.at.elapsed();
        tokio::time::sleep(delay).await;
        self.wait_until_idle().await;

        Cost {
            cpu_us: (self.cpu_seconds() - start.cpu_seconds) * 1e6 / operations as f64,
            elapsed_us: elapsed.as_secs_f64() * 1e6 / operations as f64,
            total_us: elapsed.as_secs_f64() * 1e6,
            peak_rss_mib: usage::peak_rss_mib(self.pids()),
        }
    }

    async fn wait_until_idle(&self) {
        let begin = Instant::now();
        while begin.elapsed() < IDLE_WAIT_MAX {
            let before = self.cpu_seconds();
            tokio::time::sleep(IDLE_WINDOW).await;
            if self.cpu_seconds() - before < IDLE_CORES * IDLE_WINDOW.as_secs_f64() {
                break;
            }
        }
    }

    fn cpu_seconds(&self) -> f64 {
        match &self.subject {
            Subject::Members(pids) => cpu_clock::seconds(pids),
            Subject::Tools => cpu_clock::children_seconds(),
        }
    }

    fn pids(&self) -> &[u32] {
        match &self.subject {
            Subject::Members(pids) => pids,
            Subject::Tools => &[],
        }
    }
}
