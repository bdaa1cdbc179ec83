//! Computes rates from two samples of a member's metrics.

use crate::detcdctl::probe::metrics::{Histogram, Metrics};
use std::time::Instant;

/// The counters of one member at one moment.
pub(crate) struct Counters {
    pub(crate) at: Instant,
    /// Changes when the member restarts, which resets its counters.
    start_time: f64,
    writes: f64,
    reads: f64,
    calls: f64,
    cpu_seconds: f64,
    requests: Histogram,
    syncs: Histogram,
    trips: Histogram,
    commits: Histogram,
    leader_changes: f64,
}

/// Rates are per second. Latencies are 99th percentiles in seconds, rounded up to a bucket of the
/// histogram; `None` means that nothing was measured.
#[derive(Clone, Copy, Default)]
pub(crate) struct Rates {
    pub(crate) writes: f64,
    pub(crate) reads: f64,
    pub(crate) calls: f64,
    pub(crate) cores: f64,
    pub(crate) request: Option<f64>,
    pub(crate) sync: Option<f64>,
    pub(crate) trip: Option<f64>,
    pub(crate) commit: Option<f64>,
    /// The number of leader changes between the two samples. This is not a per-second rate.
    pub(crate) leader_changes: f64,
}

impl Counters {
    pub(crate) fn of(metrics: &Metrics, at: Instant) -> Counters {
        Counters {
            at,
            start_time: metrics.value_or_zero("process_start_time_seconds"),
            writes: metrics.value_or_zero("etcd_mvcc_put_total")
                + metrics.value_or_zero("etcd_mvcc_delete_total"),
            reads: metrics.value_or_zero("etcd_mvcc_range_total"),
            calls: metrics.value_or_zero("grpc_server_handled_total"),
            cpu_seconds: metrics.value_or_zero("process_cpu_seconds_total"),
            requests: metrics.histogram("etcd_server_request_duration_seconds"),
            syncs: metrics.histogram("etcd_disk_wal_fsync_duration_seconds"),
            trips: metrics.histogram("etcd_network_peer_round_trip_time_seconds"),
            commits: metrics.histogram("etcd_disk_backend_commit_duration_seconds"),
            leader_changes: metrics.value_or_zero("etcd_server_leader_changes_seen_total"),
        }
    }

    /// The rates since an earlier sample; `None` if the member has restarted in between.
    pub(crate) fn since(&self, earlier: &Counters) -> Option<Rates> {
        let seconds = (self.at - earlier.at).as_secs_f64();
        if seconds == 0.0 || (self.start_time - earlier.start_time).abs() > 1.0 {
            return None;
        }

        Some(Rates {
            writes: increase(earlier.writes, self.writes)? / seconds,
            reads: increase(earlier.reads, self.reads)? / seconds,
            calls: increase(earlier.calls, self.calls)? / seconds,
            cores: increase(earlier.cpu_seconds, self.cpu_seconds)? / seconds,
            request: self.requests.since(&earlier.requests).quantile(0.99),
            sync: self.syncs.since(&earlier.syncs).quantile(0.99),
            trip: self.trips.since(&earlier.trips).quantile(0.99),
            commit: self.commits.since(&earlier.commits).quantile(0.99),
            leader_changes: increase(earlier.leader_changes, self.leader_changes)?,
        })
    }
}

/// How much a counter has grown; `None` if it was reset.
fn increase(before: f64, now: f64) -> Option<f64> {
    if now >= before { Some(now - before) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn member_restart_does_not_produce_negative_rates() {
        let begin = Instant::now();
        let after = |seconds, puts| {
            let metrics = Metrics::parse(&format!("etcd_mvcc_put_total {puts}\n"));
            Counters::of(&metrics, begin + Duration::from_secs(seconds))
        };
        assert_eq!(after(2, 30).since(&after(0, 10)).map(|rates| rates.writes), Some(10.0));
        assert!(after(2, 3).since(&after(0, 10)).is_none());
    }
}
