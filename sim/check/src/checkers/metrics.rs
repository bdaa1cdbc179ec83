//! Checks the metrics of an undisturbed member. They must count a client's requests and show the
//! member's role. While it is idle, its watch gauges must be zero, and every started call must be
//! counted as handled.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::observation::Observation;
use crate::view::View;
use detcd_metrics_page::MetricsPage;
use sim_machine::time::Nanos;

/// The minimum by which each metric must grow during two puts, a linearizable range and a delete of
/// one key.
const GROWTH: &[(&str, f64)] = &[
    ("etcd_mvcc_put_total", 2.0),
    ("etcd_mvcc_range_total", 1.0),
    ("etcd_mvcc_delete_total", 1.0),
    ("etcd_debugging_mvcc_current_revision", 3.0),
    ("etcd_debugging_mvcc_total_put_size_in_bytes", 16.0),
    ("etcd_server_proposals_committed_total", 3.0),
    ("etcd_server_proposals_applied_total", 3.0),
    ("etcd_server_request_duration_seconds_count", 4.0),
    ("etcd_server_client_requests_total", 4.0),
    ("etcd_network_client_grpc_received_bytes_total", 16.0),
    ("etcd_network_client_grpc_sent_bytes_total", 16.0),
    ("grpc_server_started_total", 4.0),
    ("grpc_server_handled_total", 4.0),
    ("grpc_server_msg_received_total", 4.0),
    ("grpc_server_msg_sent_total", 4.0),
];
/// Like [`GROWTH`], for metrics that are checked only if there are several voters.
const GROWTH_IN_CLUSTER: &[(&str, f64)] = &[
    ("etcd_disk_wal_fsync_duration_seconds_count", 1.0),
    ("etcd_disk_wal_write_bytes_total", 16.0),
    ("etcd_network_peer_sent_bytes_total", 16.0),
    ("etcd_network_peer_received_bytes_total", 16.0),
];

/// Gauges that must be 0 while there are no client requests.
const IDLE_GAUGES: &[&str] = &[
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_pending_events_total",
];

/// What is wrong with a member's metrics. Each text continues the phrase "m0 fails".
#[derive(Debug, thiserror::Error)]
enum MetricsError {
    #[error("to serve /metrics: {0}")]
    NotServed(String),
    #[error("to export its metrics: {0}")]
    Page(#[from] detcd_metrics_page::Error),
    #[error("to show 0 for {name}")]
    NotIdle { name: &'static str },
    #[error("to count {count} calls as handled")]
    OpenCalls { count: f64 },
    #[error("to count: {name} grew by {growth}, not by {growth_min}")]
    TooLittleGrowth { name: &'static str, growth: f64, growth_min: f64 },
    #[error("to show that {name} is {expected}")]
    WrongRole { name: &'static str, expected: bool },
}

#[derive(Default)]
pub(super) struct Metrics;

impl Checker for Metrics {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        let (member, since, checked) = match *observation {
            Observation::IdleMetrics { member, since, page } => {
                let page = page.map_err(|error| MetricsError::NotServed(error.to_string()));
                (member, since, page.and_then(check_idle))
            }
            Observation::MetricsGrew { member, since, before, after } => {
                run.coverage.mark_exercised(Guarantee::Observable);
                (member, since, check_growth(before, after, run.view, member))
            }
            _ => return Ok(()),
        };

        match checked {
            Err(error) if run.view.conditions().is_fault_free(member, since..Nanos::MAX) => {
                run.fail(Guarantee::Observable, format!("m{member} fails {error}"))
            }
            _ => Ok(()),
        }
    }
}

/// Checks that the watch gauges are 0, and that every started call is counted as handled.
fn check_idle(page: &MetricsPage) -> Result<(), MetricsError> {
    for name in IDLE_GAUGES {
        if page.value(name)? != 0.0 {
            return Err(MetricsError::NotIdle { name });
        }
    }

    let count =
        page.value("grpc_server_started_total")? - page.value("grpc_server_handled_total")?;
    if count != 0.0 {
        return Err(MetricsError::OpenCalls { count });
    }
    Ok(())
}

/// Checks that the metrics have grown by at least [`GROWTH`], and show the member's role.
fn check_growth(
    before: &MetricsPage,
    after: &MetricsPage,
    view: &View,
    member: usize,
) -> Result<(), MetricsError> {
    let in_cluster = if view.voters().len() > 1 { GROWTH_IN_CLUSTER } else { &[] };
    for &(name, growth_min) in GROWTH.iter().chain(in_cluster) {
        let growth = after.increase(before, name)?;
        if growth < growth_min {
            return Err(MetricsError::TooLittleGrowth { name, growth, growth_min });
        }
    }

    let is_leader = view.members[member].leader == Some(member);
    let gauges = [("has_leader", true), ("is_leader", is_leader), ("is_learner", false)];
    for (name, expected) in gauges {
        if after.value(&format!("etcd_server_{name}"))? != f64::from(expected) {
            return Err(MetricsError::WrongRole { name, expected });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causes::Cause;
    use crate::checkers::fixture::Fixture;

    /// The page of a follower, on which all counters have this value.
    fn page(count: u64) -> MetricsPage {
        let mut text = String::from("etcd_server_has_leader 1\netcd_server_is_leader 0\n");
        text += "etcd_server_is_learner 0\n";
        text.extend(IDLE_GAUGES.iter().map(|name| format!("{name} 0\n")));
        text.extend(
            GROWTH.iter().chain(GROWTH_IN_CLUSTER).map(|(name, _)| format!("{name} {count}\n")),
        );
        MetricsPage::parse_lossy(&text)
    }

    #[test]
    fn counters_must_grow_and_gauges_must_show_the_role() {
        let mut cluster = Fixture::healthy();
        let since = cluster.now();
        let pages = [page(0), page(3), page(20)];
        let grew =
            |member, after| Observation::MetricsGrew { member, since, before: &pages[0], after };

        cluster.accepts(grew(1, &pages[2]));
        cluster.rejects(Guarantee::Observable, grew(1, &pages[1]));
        cluster.rejects(Guarantee::Observable, grew(0, &pages[2]));
    }

    #[test]
    fn only_a_fault_explains_a_missing_page() {
        let mut cluster = Fixture::healthy();
        let since = cluster.now();
        let missing = || Observation::IdleMetrics { member: 1, since, page: Err("timeout") };

        cluster.accepts(Observation::IdleMetrics { member: 1, since, page: Ok(&page(3)) });
        cluster.rejects(Guarantee::Observable, missing());
        cluster.begin(Cause::Paused, 1);
        cluster.accepts(missing());
    }
}
