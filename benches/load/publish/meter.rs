//! Takes the figures of one measurement: CPU time, memory and percentiles.

use super::results::{Figures, Metric};
use crate::stats::{Report, Sample};
use anyhow::Result;
use harness::{Cluster, usage};
use std::pin::pin;
use std::time::{Duration, Instant};

/// The kernel keeps no peak of anonymous memory, so it is sampled this often.
const SAMPLE_PERIOD: Duration = Duration::from_millis(100);

/// Does the work. Returns its outcome, its time, and what the processes have used meanwhile.
pub(super) async fn during<T>(
    cluster: &Cluster,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, Figures)> {
    let pids = cluster.pids();
    usage::reset_peak_rss(&pids);
    let servers_before = usage::cpu_seconds(&pids);
    let generator_before = generator_cpu_seconds();
    let machine_before = usage::machine_busy_seconds();
    let begin = Instant::now();

    let mut work = pin!(work);
    let mut anonymous_mib = 0.0_f64;
    let outcome = loop {
        anonymous_mib = anonymous_mib.max(usage::anonymous_mib(&pids));
        if let Ok(outcome) = tokio::time::timeout(SAMPLE_PERIOD, &mut work).await {
            break outcome?;
        }
    };

    let seconds = begin.elapsed().as_secs_f64();
    let servers = usage::cpu_seconds(&pids) - servers_before;
    let generator = generator_cpu_seconds() - generator_before;
    let others = usage::machine_busy_seconds() - machine_before - servers - generator;
    let figures = Figures::from([
        (Metric::Time, seconds * 1000.0),
        (Metric::ServerCores, servers / seconds),
        (Metric::GeneratorCores, generator / seconds),
        (Metric::OtherCores, others.max(0.0) / seconds),
        (Metric::AnonymousMemory, anonymous_mib),
        (Metric::PeakRss, usage::peak_rss_mib(&pids)),
    ]);
    Ok((outcome, figures))
}

/// Adds the rate, cost and latency of the calls to the figures that [`during`] has returned.
pub(super) fn add_calls(figures: &mut Figures, calls: Sample) {
    let rate = calls.latencies_us.len() as f64 / figures[&Metric::Time] * 1000.0;
    figures.insert(Metric::Rate, rate);
    figures.insert(Metric::CpuPerCall, figures[&Metric::ServerCores] / rate * 1e6);
    figures.extend(percentiles(calls));
}

/// The median and the 99th percentile.
pub(super) fn percentiles(calls: Sample) -> Figures {
    let [p50, _, p99, ..] = Report::new(String::new(), calls, Duration::ZERO).percentiles_ms;
    Figures::from([(Metric::P50, p50), (Metric::P99, p99)])
}

/// etcd's tool is a load generator too, and runs as a child of this process.
fn generator_cpu_seconds() -> f64 {
    usage::own_cpu_seconds() + usage::ended_children_cpu_seconds()
}
