//! Clients that would notice a stale response. While a member may be out of date without knowing
//! it, one client reads there all the time and another one writes elsewhere.

use super::client::Caller;
use super::slow_disk::write_of;
use crate::model::{Range, Request, Span};
use crate::time::Nanos;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::STALE_READ_PROBE_NODES;
use std::time::Duration;

/// Only the first faults of a run have such clients, up to this number.
const FAULTS_MAX: u64 = 20;

/// Sends a reader to `member` and a writer to the others, for as long as the fault lasts.
pub(crate) fn send(cluster: &Cluster, member: usize, for_ms: u64) {
    let number = {
        let mut event_log = cluster.event_log().lock();
        event_log.stale_read_probes += 1;
        event_log.stale_read_probes - 1
    };
    if number >= FAULTS_MAX {
        return;
    }
    // Every call must be answered or given up before the cluster is healed.
    let options = &cluster.plan().options;
    let last = cluster.plan().duration_ms.saturating_sub(options.election_ms) * 1_000_000;
    let until = last.min(cluster.event_log().now() + for_ms * 1_000_000);
    let (reader, writer) =
        (STALE_READ_PROBE_NODES + 2 * number, STALE_READ_PROBE_NODES + 2 * number + 1);
    let task = read(cluster.clone(), reader, member, until);
    drop(cluster.client_node(reader).spawn(task));
    let task = write(cluster.clone(), writer, member, until);
    drop(cluster.client_node(writer).spawn(task));
}

fn caller(cluster: &Cluster, client: u64) -> Caller {
    let timeout = Duration::from_millis(cluster.plan().options.election_ms);
    Caller::new(client, cluster.members(), timeout, cluster.event_log().clone())
}

fn pause(cluster: &Cluster) -> Duration {
    Duration::from_millis(cluster.plan().options.heartbeat_ms)
}

/// Reads again and again without waiting for responses: a late request must not get a response that
/// was meant for an earlier one.
async fn read(cluster: Cluster, client: u64, member: usize, until: Nanos) {
    let caller = caller(&cluster, client);
    while cluster.event_log().now() < until && !cluster.event_log().is_broken() {
        let mut caller = caller.clone();
        let range = Request::Range(Range::of(Span::one("stall")));
        drop(tokio::spawn(async move { caller.ask(member, range).await }));
        tokio::time::sleep(pause(&cluster)).await;
    }
}

async fn write(cluster: Cluster, client: u64, excluded: usize, until: Nanos) {
    let mut caller = caller(&cluster, client);
    let members = cluster.members();
    for attempt in 0.. {
        if cluster.event_log().now() >= until || cluster.event_log().is_broken() {
            return;
        }
        let member = (excluded + 1 + attempt % (members - 1).max(1)) % members;
        caller.ask(member, write_of(client, attempt)).await;
        tokio::time::sleep(pause(&cluster)).await;
    }
}
