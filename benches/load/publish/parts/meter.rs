//! Collects CPU time, memory usage and latency percentiles for one measurement.

use crate::publish::results::{Figures, Metric};
use crate::report::{CpuTimes, Sample, millis};
use anyhow::Result;
use harness::{Cluster, usage};
use std::pin::pin;
use std::time::Duration;

/// The kernel keeps no peak of anonymous memory, so it is sampled this often.
const SAMPLE_PERIOD: Duration = Duration::from_millis(100);

/// Runs the work, and returns its result, its duration and the processes' resource usage.
pub(super) async fn during<T>(
    cluster: &Cluster,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, Figures)> {
    let pids = cluster.pids();
    usage::reset_peak_rss(&pids);
    let before = CpuTimes::read(&pids);

    let mut work = pin!(work);
    let mut anonymous_mib = 0.0_f64;
    let outcome = loop {
        anonymous_mib = anonymous_mib.max(usage::anonymous_mib(&pids));
        if let Ok(outcome) = tokio::time::timeout(SAMPLE_PERIOD, &mut work).await {
            break outcome?;
        }
    };

    let cores = CpuTimes::read(&pids).since(&before);
    let figures = Figures::from([
        (Metric::Time, millis(cores.elapsed)),
        (Metric::ServerCores, cores.servers),
        (Metric::GeneratorCores, cores.generator),
        (Metric::OtherCores, cores.others),
        (Metric::AnonymousMemory, anonymous_mib),
        (Metric::PeakRss, usage::peak_rss_mib(&pids)),
    ]);
    Ok((outcome, figures))
}

/// Adds the rate, cost and latency of the calls to the figures that [`during`] has returned.
pub(super) fn add_calls(figures: &mut Figures, calls: &Sample) {
    let rate = calls.count() as f64 / figures[&Metric::Time] * 1000.0;
    figures.insert(Metric::Rate, rate);
    figures.insert(Metric::CpuPerCall, figures[&Metric::ServerCores] / rate * 1e6);
    figures.extend(percentiles(calls));
}

/// The median and the 99th percentile.
pub(super) fn percentiles(calls: &Sample) -> Figures {
    let latency = calls.percentiles();
    Figures::from([(Metric::P50, latency.p50_ms), (Metric::P99, latency.p99_ms)])
}
