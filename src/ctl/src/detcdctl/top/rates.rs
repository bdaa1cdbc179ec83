//! What a member has done between two samples of its metrics.

use crate::detcdctl::metrics::{Histogram, Metrics};
use std::time::Instant;

/// The counters of one member at one moment.
pub(super) struct Counters {
    at: Instant,
    /// A new value means that the member has restarted, and counts from zero.
    start_time: f64,
    writes: f64,
    reads: f64,
    calls: f64,
    cpu_seconds: f64,
    requests: Histogram,
    syncs: Histogram,
    trips: Histogram,
}

/// Rates are per second. Latencies are 99th percentiles in seconds, rounded up to a bucket of the
/// histogram; `None` means that nothing was measured.
#[derive(Clone, Copy, Default)]
pub(super) struct Rates {
    pub(super) writes: f64,
    pub(super) reads: f64,
    pub(super) calls: f64,
    pub(super) cores: f64,
    pub(super) request: Option<f64>,
    pub(super) sync: Option<f64>,
    pub(super) trip: Option<f64>,
}

impl Counters {
    pub(super) fn of(metrics: &Metrics, at: Instant) -> Counters {
        let value = |name| metrics.value(name).unwrap_or(0.0);
        Counters {
            at,
            start_time: value("process_start_time_seconds"),
            writes: value("etcd_mvcc_put_total") + value("etcd_mvcc_delete_total"),
            reads: value("etcd_mvcc_range_total"),
            calls: value("grpc_server_handled_total"),
            cpu_seconds: value("process_cpu_seconds_total"),
            requests: metrics.histogram("etcd_server_request_duration_seconds"),
            syncs: metrics.histogram("etcd_disk_wal_fsync_duration_seconds"),
            trips: metrics.histogram("etcd_network_peer_round_trip_time_seconds"),
        }
    }

    /// `None` if the member has restarted in between.
    pub(super) fn since(&self, earlier: &Counters) -> Option<Rates> {
        let seconds = (self.at - earlier.at).as_secs_f64();
        let rate = |now: f64, before: f64| (now >= before).then(|| (now - before) / seconds);
        let p99 = |now: &Histogram, before| now.since(before).quantile(0.99);
        if seconds == 0.0 || (self.start_time - earlier.start_time).abs() > 1.0 {
            return None;
        }
        Some(Rates {
            writes: rate(self.writes, earlier.writes)?,
            reads: rate(self.reads, earlier.reads)?,
            calls: rate(self.calls, earlier.calls)?,
            cores: rate(self.cpu_seconds, earlier.cpu_seconds)?,
            request: p99(&self.requests, &earlier.requests),
            sync: p99(&self.syncs, &earlier.syncs),
            trip: p99(&self.trips, &earlier.trips),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_restart_gives_no_negative_rate() {
        let begin = Instant::now();
        let after = |seconds, puts| {
            let metrics = Metrics::parse(&format!("etcd_mvcc_put_total {puts}\n"));
            Counters::of(&metrics, begin + Duration::from_secs(seconds))
        };
        assert_eq!(after(2, 30).since(&after(0, 10)).map(|rates| rates.writes), Some(10.0));
        assert!(after(2, 3).since(&after(0, 10)).is_none());
    }
}
