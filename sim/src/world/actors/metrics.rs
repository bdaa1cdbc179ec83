//! The metrics of a calm member count what a client does, and show its role. At rest, its
//! gauges are back at zero, and every call that it has begun is counted as handled.

use crate::api::requests;
use crate::checker::Guarantee;
use crate::time::Nanos;
use crate::timer;
use crate::world::actors::scraper::PAGE_TIMEOUT;
use crate::world::caller::Caller;
use crate::world::harness::addresses::client_address;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::http;
use std::collections::BTreeMap;

/// The least growth of metrics over two puts, a linearizable range and a delete of one key.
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
/// The same for what a member does only with others, or need not have finished.
const GROWTH_IN_CLUSTER: &[(&str, f64)] = &[
    ("etcd_disk_wal_fsync_duration_seconds_count", 1.0),
    ("etcd_disk_wal_write_bytes_total", 16.0),
    ("etcd_network_peer_sent_bytes_total", 16.0),
    ("etcd_network_peer_received_bytes_total", 16.0),
];

/// The gauges that are 0 while no client asks for anything.
const IDLE_GAUGES: &[&str] = &[
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_pending_events_total",
];

/// Checks some member of a cluster at rest.
pub(crate) async fn check(mut caller: Caller) {
    let member = caller.some_member();
    let began = caller.event_log().now();
    if !caller.event_log().condition().is_calm(member) {
        return;
    }

    let checked = check_member(&mut caller, member).await;
    let is_calm =
        caller.event_log().lock_ledger().ledger.conditions.is_calm(member, began..Nanos::MAX);
    if let Err(text) = checked
        && is_calm
    {
        caller.event_log().fail(Guarantee::Observable, format!("m{member} fails {text}"));
    }
}

async fn check_member(caller: &mut Caller, member: usize) -> Result<(), String> {
    let before = Scrape::of(member).await?;
    before.check_idle()?;

    // The model judges why one is refused.
    let outcomes = [
        caller.put(member, "counted").await,
        caller.ask(member, requests::get("counted")).await,
        caller.put(member, "counted").await,
        caller.ask(member, requests::delete("counted")).await,
    ];
    if outcomes.iter().any(Result::is_err) {
        return Ok(());
    }
    Scrape::of(member).await?.check(&before, &caller.cluster, member)?;

    super::scraper::read(&caller.cluster, member, &mut caller.rng, true).await;
    caller.event_log().judge(Guarantee::Observable);
    Ok(())
}

/// The values of a page by their names, summed over their labels.
struct Scrape(BTreeMap<String, f64>);

impl Scrape {
    async fn of(member: usize) -> Result<Scrape, String> {
        let wire = http::http1(client_address(member));
        let page = timer::timeout(PAGE_TIMEOUT, http::get(&wire, "/metrics")).await;
        let page = page.ok().and_then(Result::ok).ok_or("to serve /metrics")?;
        let mut values = BTreeMap::new();
        for line in String::from_utf8_lossy(page.body()).lines().filter(|l| !l.starts_with('#')) {
            let name = line.split(['{', ' ']).next().unwrap_or_default();
            let value = line.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok());
            *values.entry(name.to_string()).or_default() += value.ok_or(format!("at {line}"))?;
        }
        Ok(Scrape(values))
    }

    fn get(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or_default()
    }

    fn check_idle(&self) -> Result<(), String> {
        if let Some(name) = IDLE_GAUGES.iter().find(|name| self.0.get(**name) != Some(&0.0)) {
            return Err(format!("to show 0 for {name}"));
        }
        let open = self.get("grpc_server_started_total") - self.get("grpc_server_handled_total");
        if open != 0.0 {
            return Err(format!("to count {open} calls as handled"));
        }
        Ok(())
    }

    /// Compares with a scrape from before the requests that [`GROWTH`] names.
    fn check(&self, before: &Scrape, cluster: &Cluster, member: usize) -> Result<(), String> {
        let event_log = cluster.event_log().lock();
        let in_cluster = if event_log.voters().len() > 1 { GROWTH_IN_CLUSTER } else { &[] };
        for (name, least) in GROWTH.iter().chain(in_cluster) {
            let growth = self.get(name) - before.get(name);
            if growth < *least {
                return Err(format!("to count: {name} grew by {growth}, not by {least}"));
            }
        }
        let is_leader = event_log.members[member].leader == Some(member);
        let gauges = [("has_leader", true), ("is_leader", is_leader), ("is_learner", false)];
        for (name, holds) in gauges {
            if self.0.get(&format!("etcd_server_{name}")) != Some(&f64::from(holds)) {
                return Err(format!("to show that {name} is {holds}"));
            }
        }
        Ok(())
    }
}
