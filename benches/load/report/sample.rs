//! The latencies and errors that clients have seen, and their summary.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};
use tonic::Status;

/// Request outcomes. Use `collect` to merge the samples of several clients.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    latencies_us: Vec<u32>,
    /// Error counts by message.
    errors: BTreeMap<String, u64>,
}

impl Sample {
    /// Records a request that just completed, measuring its latency from `begin`.
    pub(crate) fn add(&mut self, begin: Instant, outcome: Result<(), Status>) {
        match outcome {
            Ok(()) => self.add_latency(begin.elapsed()),
            Err(status) => self.add_error(&status),
        }
    }

    pub(crate) fn add_latency(&mut self, latency: Duration) {
        self.latencies_us.push(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
    }

    pub(crate) fn add_error(&mut self, status: &Status) {
        let text = format!("{:?}: {}", status.code(), status.message());
        *self.errors.entry(text).or_default() += 1;
    }

    /// The number of latencies.
    pub(crate) fn count(&self) -> u64 {
        self.latencies_us.len() as u64
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    pub(crate) fn percentiles(&self) -> Percentiles {
        let mut sorted_us = self.latencies_us.clone();
        sorted_us.sort_unstable();
        Percentiles {
            p50_ms: percentile_ms(&sorted_us, 0.5),
            p99_ms: percentile_ms(&sorted_us, 0.99),
            max_ms: percentile_ms(&sorted_us, 1.0),
        }
    }

    /// Summarizes the requests made within `elapsed`.
    pub(crate) fn summarize(self, elapsed: Duration) -> Summary {
        Summary { count: self.count(), elapsed, latency: self.percentiles(), errors: self.errors }
    }
}

impl FromIterator<Sample> for Sample {
    fn from_iter<I: IntoIterator<Item = Sample>>(samples: I) -> Sample {
        let mut all = Sample::default();
        for sample in samples {
            all.latencies_us.extend(sample.latencies_us);
            for (text, count) in sample.errors {
                *all.errors.entry(text).or_default() += count;
            }
        }
        all
    }
}

/// Latency percentiles, which are NaN if no request succeeded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Percentiles {
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// The calls of one measurement.
#[derive(Debug)]
pub(crate) struct Summary {
    /// The number of successful calls.
    pub(crate) count: u64,
    pub(crate) elapsed: Duration,
    pub(crate) latency: Percentiles,
    /// Error counts by message.
    pub(crate) errors: BTreeMap<String, u64>,
}

impl Summary {
    /// Successful requests per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.count as f64 / self.elapsed.as_secs_f64()
    }

    pub(crate) fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Percentiles { p50_ms, p99_ms, max_ms } = self.latency;
        write!(f, "{:.0} per second", self.per_second())?;
        write!(f, ", p50 {p50_ms:.2}, p99 {p99_ms:.2}, max {max_ms:.1} ms")?;

        for (text, count) in &self.errors {
            write!(f, "\n  {count} times {text}")?;
        }
        Ok(())
    }
}

/// The latency at quantile `share`, which must be above 0 and at most 1.
fn percentile_ms(sorted_us: &[u32], share: f64) -> f64 {
    if sorted_us.is_empty() {
        return f64::NAN;
    }

    let rank = (sorted_us.len() as f64 * share).ceil() as usize;
    f64::from(sorted_us[rank - 1]) / 1000.0
}
