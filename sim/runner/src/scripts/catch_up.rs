//! A follower misses most of the entries that members retain, and the leader dies as it returns.
//! The next leader must catch it up from the log, which `snapshot_offers.rs` checks.
//!
//! Random faults rarely leave a follower this far behind, because their clients write little.

use super::{election_limit, election_timeout, healthy_voters, put};
use sim_check::guarantee::Guarantee;
use sim_cluster::members::waiting::wait_for_leader;
use sim_scenario::internals::Assertions;
use sim_scenario::{Cluster, Member, sleep, timeout};

/// The most bytes that the follower misses, which limits the CPU time of the check.
const MISSED_BYTES_MAX: u64 = 5 << 20;
const PUTS_MAX: u64 = 20;
const VALUE_BYTES_MAX: u64 = 256 << 10;

/// Runs the check, if all voters have been healed.
pub(super) async fn check(cluster: &Cluster) {
    let Some((leader, followers)) = healthy_voters(cluster).await else { return };
    let absent = followers[0];
    let sim = cluster.internals();

    // The write makes sure that the follower is up to date when it stops.
    if put(cluster, absent, b"").await.is_err() {
        return;
    }
    cluster.crash(absent);
    let is_filled = fill_window(cluster, leader, &followers[1..]).await.is_some();

    // Swap the leader for the absent follower, which can serve a put only once it has caught up.
    cluster.crash(leader);
    cluster.restart(absent);
    match put(cluster, absent, b"").await {
        _ if !is_filled => cluster.note("the window was not filled"),
        Ok(()) => sim.event_log().reach("new leader caught up a follower"),
        Err(error) => {
            let text = format!("m{absent} is not serving after a leader change: {error}");
            sim.event_log().fail(Guarantee::Liveness, text);
        }
    }

    cluster.restart(leader);
    wait_for_leader(sim, &sim.endpoints()).await;
}

/// Writes up to three quarters of the retained entries and bytes, and then makes the `followers`
/// take a checkpoint, after which they drop older entries. Returns `None` if a step fails.
async fn fill_window(cluster: &Cluster, leader: Member, followers: &[Member]) -> Option<()> {
    let sim = cluster.internals();
    let window = sim.plan().options.checkpoints;
    let puts = (window.keep_entries * 3 / 4).clamp(1, PUTS_MAX);
    let bytes = (window.keep_bytes * 3 / 4).min(MISSED_BYTES_MAX);
    let value = vec![b'v'; (bytes / puts).min(VALUE_BYTES_MAX) as usize];
    for _ in 0..puts {
        put(cluster, leader, &value).await.ok()?;
    }

    let index = sim.event_log().view().members[leader].applied;
    for follower in followers {
        let checkpointed = sim.spawn_in_process(*follower, |server| async move {
            server.internals.checkpoints.wait_for(index).await;
        })?;
        timeout(election_limit(cluster), checkpointed).await??;
    }

    // The log is trimmed only after the checkpoint's old files are deleted.
    sleep(election_timeout(cluster)).await;
    Some(())
}
