//! Waits for cluster conditions, with a timeout.

use super::cluster::Cluster;
use sim_machine::time::{MILLISECOND, Nanos};
use sim_plan::options::Options;
use std::time::Duration;

/// Waits until these members follow one leader, but no longer than [`limit`].
pub async fn wait_for_leader(cluster: &Cluster, members: &[usize]) {
    let options = &cluster.plan().options;
    let until = cluster.event_log().now() + limit(options);
    let interval = Duration::from_millis((options.heartbeat_ms / 2).max(5));
    wait_until(cluster, until, interval, || agreed_leader(cluster, members)).await;
}

/// Whether all these members are up and follow the same running leader, in its term.
pub fn agreed_leader(cluster: &Cluster, members: &[usize]) -> bool {
    let view = cluster.event_log().view();
    let Some(leader) = view.members[members[0]].leader else { return false };
    let leading = &view.members[leader];
    leading.up
        && leading.is_leader
        && members.iter().all(|member| {
            let member = &view.members[*member];
            member.up && member.leader == Some(leader) && member.term == leading.term
        })
}

/// The time limit for an election, plus one second for starting, connecting, and reading a full
/// log.
pub fn limit(options: &Options) -> Nanos {
    (options.election_ms * 10 + 1_000) * MILLISECOND
}

/// Polls `done` every `interval`, and returns the time at which it was true. Returns `None` if
/// `until` passes first, or a guarantee is violated.
pub async fn wait_until(
    cluster: &Cluster,
    until: Nanos,
    interval: Duration,
    done: impl Fn() -> bool,
) -> Option<Nanos> {
    loop {
        let now = cluster.event_log().now();
        if done() {
            return Some(now);
        }
        if now > until || cluster.event_log().has_violation() {
            return None;
        }
        tokio::time::sleep(interval).await;
    }
}
