//! Monitors members during fuzzing: leader, term, state hash, `/version` latency and crash cause.

use crate::support::grpc::connect_lazy;
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb as pb;
use harness::Cluster;
use harness::http::{Connection, Request};
use pb::maintenance_client::MaintenanceClient;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The time between two checks of one member.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A member that does not respond within this time is considered hung.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The status that all members report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClusterStatus {
    pub(super) members: Vec<u64>,
    pub(super) leader: u64,
    term: u64,
}

/// The hash of all versions between two revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StateHash {
    hash: u32,
    revision: i64,
    compact_revision: i64,
}

/// Asks each member for the leader and the term. Fails if they differ.
pub(super) async fn cluster_status(urls: &[String]) -> Result<ClusterStatus> {
    let mut cluster = ClusterStatus::default();
    for url in urls {
        let mut client = MaintenanceClient::new(connect_lazy(url));
        let call = client.status(pb::StatusRequest::default());
        let status = tokio::time::timeout(RESPONSE_TIMEOUT, call)
            .await
            .with_context(|| format!("{url} does not respond"))?
            .with_context(|| url.clone())?
            .into_inner();
        cluster.members.push(status.header.map_or(0, |header| header.member_id));

        if cluster.leader != 0 {
            let agrees = status.leader == cluster.leader && status.raft_term == cluster.term;
            ensure!(agrees, "members disagree: {cluster:?} and {status:?}");
        }
        cluster.leader = status.leader;
        cluster.term = status.raft_term;
    }
    Ok(cluster)
}

/// Waits until all members have the same hash over all their data.
pub(super) async fn wait_for_same_hash(urls: &[String]) -> Result<StateHash> {
    let begin = Instant::now();
    loop {
        let mut hashes = Vec::new();
        for url in urls {
            hashes.push(state_hash(url).await.with_context(|| url.clone())?);
        }
        if hashes.iter().all(|hash| *hash == hashes[0]) {
            return Ok(hashes[0]);
        }

        // Leases may still be expiring, and members apply that at different times.
        ensure!(begin.elapsed() <= RESPONSE_TIMEOUT, "the members differ: {hashes:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn state_hash(url: &str) -> Result<StateHash> {
    let mut client = MaintenanceClient::new(connect_lazy(url));
    let response = client.hash_kv(pb::HashKvRequest::default()).await?.into_inner();
    Ok(StateHash {
        hash: response.hash,
        revision: response.hash_revision,
        compact_revision: response.compact_revision,
    })
}

/// Requests `/version` from all members until `stop` is set. Returns the sorted response times.
pub(super) async fn probe_version(urls: &[String], stop: &AtomicBool) -> Vec<Duration> {
    let mut connections: Vec<Option<Connection>> = urls.iter().map(|_| None).collect();
    let mut times = Vec::new();

    while !stop.load(Ordering::Relaxed) {
        for (url, connection) in urls.iter().zip(&mut connections) {
            let begin = Instant::now();
            let response = timeout(RESPONSE_TIMEOUT, request_version(url, connection.take())).await;
            *connection = response.ok().and_then(Result::ok);
            times.push(begin.elapsed());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    times.sort_unstable();
    times
}

/// Requests `/version`, connecting first if needed. Returns the connection for the next request.
async fn request_version(url: &str, connection: Option<Connection>) -> io::Result<Connection> {
    let mut connection = match connection {
        Some(connection) => connection,
        None => Connection::open(url).await?,
    };
    connection.send(&Request::get(url, "/version")).await?;
    connection.read_body().await?;
    Ok(connection)
}

/// Returns an exited member's panic message, falling back to its last log line.
pub(super) fn cause_of_exit(cluster: &Cluster, index: usize) -> String {
    let log = cluster.log(index).unwrap_or_default();
    let panic: Vec<&str> = log.lines().skip_while(|line| !line.contains("panic")).take(3).collect();

    if panic.is_empty() {
        return log.lines().last().unwrap_or_default().to_string();
    }
    panic.join(" ")
}
