//! A follower misses most of the entries that members retain, and the leader dies as it returns.
//! The next leader must catch it up from the log, which `invariants/catch_up.rs` checks.
//!
//! Random faults rarely leave a follower this far behind, because their clients write little.

use super::operations::{healthy_voters, put};
use bytes::Bytes;
use detcd_proto::Error;
use sim_check::guarantee::Guarantee;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::{call, limit, wait_for_leader};
use std::time::Duration;

/// The most bytes that the follower misses, which limits the CPU time of the check.
const MISSED_BYTES_MAX: u64 = 5 << 20;
const PUTS_MAX: u64 = 20;
const VALUE_BYTES_MAX: u64 = 256 << 10;

/// Runs the check, if all voters have been healed.
pub(crate) async fn check(cluster: &Cluster) {
    let Some((leader, followers)) = healthy_voters(cluster).await else { return };
    let absent = followers[0];
    let event_log = cluster.event_log();

    // The write makes sure that the follower is up to date when it stops.
    if put(cluster, absent, Bytes::new()).await.is_err() {
        return;
    }
    cluster.kill_and_hold(absent, /* power_cut */ false);
    let written = fill_window(cluster, leader, &followers[1..]).await;

    // Swap the leader for the absent follower, which can serve a put only once it has caught up.
    cluster.kill_and_hold(leader, /* power_cut */ false);
    cluster.release(absent);
    match (written, put(cluster, absent, Bytes::new()).await) {
        (Ok(()), Ok(())) => event_log.reach("new leader caught up a follower"),
        (Ok(()), Err(error)) => {
            let text = format!("m{absent} is not serving after a leader change: {error}");
            event_log.fail(Guarantee::Liveness, text);
        }
        (Err(error), _) => event_log.line(format_args!("the window was not filled: {error}")),
    }

    cluster.release(leader);
    wait_for_leader(cluster, &cluster.endpoints()).await;
}

/// Writes up to three quarters of the retained entries and bytes, and then makes the `followers`
/// take a checkpoint, after which they drop older entries.
async fn fill_window(cluster: &Cluster, leader: usize, followers: &[usize]) -> Result<(), Error> {
    let options = &cluster.plan().options;
    let puts = (options.checkpoints.keep_entries * 3 / 4).clamp(1, PUTS_MAX);
    let bytes = (options.checkpoints.keep_bytes * 3 / 4).min(MISSED_BYTES_MAX);
    let value = Bytes::from(vec![b'v'; (bytes / puts).min(VALUE_BYTES_MAX) as usize]);
    for _ in 0..puts {
        put(cluster, leader, value.clone()).await?;
    }

    let index = cluster.event_log().lock().members[leader].applied;
    let timeout = Duration::from_nanos(limit(options));
    for follower in followers {
        call(cluster, *follower, |server| async move {
            let checkpointed = server.internals.checkpoints.wait_for(index);
            tokio::time::timeout(timeout, checkpointed).await.map_err(|_| Error::Timeout)
        })
        .await?;
    }

    // The log is trimmed only after the checkpoint's old files are deleted.
    tokio::time::sleep(Duration::from_millis(options.election_ms)).await;
    Ok(())
}
