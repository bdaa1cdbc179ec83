//! Checks the metrics of an undisturbed member. They must count a client's requests and show the
//! member's role. While it is idle, its watch gauges must be zero, and every started call must be
//! counted as handled.

use crate::caller::Caller;
use crate::clients::scraper::PAGE_TIMEOUT;
use crate::members::cluster::Cluster;
use crate::network::addresses::client_address;
use crate::network::http;
use detcd_metrics_page::MetricsPage;
use sim_check::guarantee::Guarantee;
use sim_check::history::requests;
use sim_machine::time::Nanos;
use sim_machine::timer;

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
    #[error("to serve /metrics")]
    NotServed,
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

/// Checks a random member of an idle cluster. An error counts only if no fault disturbed the
/// member during the check.
pub async fn check(mut caller: Caller) {
    let member = caller.random_member();
    let began = caller.event_log().now();
    if !caller.event_log().condition().is_fault_free(member) {
        return;
    }

    let checked = check_member(&mut caller, member).await;
    let is_fault_free =
        caller.event_log().lock_ledger().ledger.conditions.is_fault_free(member, began..Nanos::MAX);
    if let Err(error) = checked
        && is_fault_free
    {
        caller.event_log().fail(Guarantee::Observable, format!("m{member} fails {error}"));
    }
}

/// Scrapes the member's metrics before and after four requests, and checks the difference. Then
/// checks one of its status pages.
async fn check_member(caller: &mut Caller, member: usize) -> Result<(), MetricsError> {
    let before = Scrape::of(member).await?;
    before.check_idle()?;

    // If one of these fails, the expected growth is unknown. The model checks the failure itself.
    let outcomes = [
        caller.put(member, "counted").await,
        caller.call(member, requests::get("counted")).await,
        caller.put(member, "counted").await,
        caller.call(member, requests::delete("counted")).await,
    ];
    if outcomes.iter().any(Result::is_err) {
        return Ok(());
    }
    Scrape::of(member).await?.check(&before, &caller.cluster, member)?;

    super::scraper::read(&caller.cluster, member, &mut caller.rng, /* must_be_healthy */ true)
        .await;
    caller.event_log().mark_exercised(Guarantee::Observable);
    Ok(())
}

/// One scrape of a member's metrics.
struct Scrape(MetricsPage);

impl Scrape {
    /// Fetches and parses the member's `/metrics` page.
    async fn of(member: usize) -> Result<Scrape, MetricsError> {
        let wire = http::http1(client_address(member));
        let page = timer::timeout(PAGE_TIMEOUT, http::get(&wire, "/metrics")).await;
        let Ok(Ok(page)) = page else { return Err(MetricsError::NotServed) };

        let body = String::from_utf8_lossy(page.body());
        Ok(Scrape(MetricsPage::parse(page.status().as_u16(), &body)?))
    }

    /// Checks that the watch gauges are 0, and that every started call is counted as handled.
    fn check_idle(&self) -> Result<(), MetricsError> {
        for name in IDLE_GAUGES {
            if self.0.value(name)? != 0.0 {
                return Err(MetricsError::NotIdle { name });
            }
        }

        let started = self.0.value("grpc_server_started_total")?;
        let open = started - self.0.value("grpc_server_handled_total")?;
        if open != 0.0 {
            return Err(MetricsError::OpenCalls { count: open });
        }
        Ok(())
    }

    /// Checks that the metrics have grown since `before` by at least [`GROWTH`], and that the
    /// gauges show the member's role.
    fn check(&self, before: &Scrape, cluster: &Cluster, member: usize) -> Result<(), MetricsError> {
        let event_log = cluster.event_log().lock();
        let in_cluster = if event_log.voters().len() > 1 { GROWTH_IN_CLUSTER } else { &[] };
        for (name, growth_min) in GROWTH.iter().chain(in_cluster) {
            let growth = self.0.increase(&before.0, name)?;
            if growth < *growth_min {
                return Err(MetricsError::TooLittleGrowth {
                    name,
                    growth,
                    growth_min: *growth_min,
                });
            }
        }

        let is_leader = event_log.members[member].leader == Some(member);
        let gauges = [("has_leader", true), ("is_leader", is_leader), ("is_learner", false)];
        for (name, expected) in gauges {
            if self.0.value(&format!("etcd_server_{name}"))? != f64::from(expected) {
                return Err(MetricsError::WrongRole { name, expected });
            }
        }
        Ok(())
    }
}
