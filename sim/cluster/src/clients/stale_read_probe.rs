//! Clients that detect stale reads. While a member may be unknowingly stale, one client reads from
//! it continuously and another writes elsewhere.

use crate::caller::Caller;
use crate::members::cluster::Cluster;
use sim_check::history::requests;
use std::time::Duration;

const KEY: &str = "probe";

/// Starts a client that reads at `member` and one that writes at the others, both for `for_ms`.
pub fn send(cluster: &Cluster, member: usize, for_ms: u64) {
    cluster.spawn_client(|caller| read(caller, member, for_ms));
    cluster.spawn_client(|caller| write(caller, member, for_ms));
}

/// Reads repeatedly without waiting for responses: a late request must not get a response that was
/// meant for an earlier one.
async fn read(mut caller: Caller, member: usize, for_ms: u64) {
    let options = caller.cluster.plan().options.clone();
    caller.timeout = Duration::from_millis(options.election_ms);
    caller.end_after(for_ms);

    while caller.pause(1..=2 * options.heartbeat_ms).await {
        caller.share(member).send(member, requests::get(KEY));
    }
}

/// Overwrites the probed key through members other than `excluded`, for `for_ms` milliseconds.
async fn write(mut caller: Caller, excluded: usize, for_ms: u64) {
    let options = caller.cluster.plan().options.clone();
    caller.timeout = Duration::from_millis(options.election_ms);
    caller.end_after(for_ms);

    while caller.pause(1..=2 * options.heartbeat_ms).await {
        let member = caller.other_member(excluded);
        drop(caller.put(member, KEY).await);
    }
}
