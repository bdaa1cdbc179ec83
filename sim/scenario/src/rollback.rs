//! Rolls back a follower's disk, or zeroes its log tail, after it acknowledged writes as part of a
//! bare quorum. The follower must halt for good, or it could elect a member that lacks those writes
//! once the leader is down. An operator then replaces it.
//!
//! This runs in the healed cluster, because only the leader that got the acknowledgements can tell
//! the follower of its loss. If that leader failed first, Raft could not keep the writes.
//!
//! The other checks after healing are in `sim/runner`. This one also completes a `Fault::Rollback`
//! that a scenario has injected.

use crate::assertions::Assertions;
use crate::cluster::{Cluster, Member};
use crate::processes::DiskCopy;
use crate::time::timeout;
use detcd_env::SECTOR_BYTES;
use sim_check::generator::UNIQUE;
use sim_check::guarantee::Guarantee;
use sim_cluster::members::cluster::Cluster as SimCluster;
use sim_cluster::members::waiting::{agreed_leader, limit, wait_for_leader};
use sim_faults::corruption::wal::segments;
use sim_faults::heal;
use sim_plan::options::Mode;
use std::time::Duration;

const KEY: &str = "rolled-back";
const WRITES: usize = 3;

/// How a follower, given by its slot, has mishandled the loss of acknowledged entries.
#[derive(Debug, thiserror::Error)]
enum RecoveryError {
    #[error("m{0} participates with a log that has lost entries")]
    LossNotNoticed(usize),
    #[error("m{0} has halted, but starts again")]
    Restarted(usize),
}

/// Executes the rollback of the plan, if all members are up and intact.
pub async fn check(cluster: &Cluster) {
    let sim = &cluster.sim;
    let all: Vec<Member> = (0..sim.plan().options.members).collect();
    if !can_run(sim, &all) {
        return;
    }

    wait_for_leader(sim, &all).await;
    if !agreed_leader(sim, &all) {
        return;
    }
    let Some(leader) = sim.event_log().view().members[0].leader else { return };
    let follower = all.iter().find(|member| has_copy(sim, **member) && **member != leader);
    let Some(&follower) = follower else { return };

    // Stop members until only a bare quorum remains, so that every write needs the follower.
    let mut down = all.clone();
    down.retain(|member| ![leader, follower].contains(member));
    down.truncate((all.len() - 1) / 2);

    if let Err(error) = execute(cluster, leader, follower, &down).await {
        sim.event_log().fail(Guarantee::RollbackRecovery, error.to_string());
    }
}

/// Whether there is a disk to roll back, and nothing else could keep the cluster from recovering.
fn can_run(cluster: &SimCluster, all: &[usize]) -> bool {
    let plan = cluster.plan();
    matches!(plan.mode, Mode::Safety | Mode::CrashAndCorrupt)
        && all.len() > 2
        && plan.options.quotas.is_empty()
        && !plan.changes_members()
        && !plan.corrupts_memory()
        && !cluster.event_log().has_violation()
        && all.iter().any(|member| has_copy(cluster, *member))
        && !all.iter().any(|member| cluster.is_corrupt(*member))
}

/// Whether a `Fault::Rollback` has saved a copy of the member's disk.
fn has_copy(cluster: &SimCluster, member: usize) -> bool {
    cluster.state(member).copy.is_some()
}

/// The time limit for an election.
fn time_limit(cluster: &Cluster) -> Duration {
    Duration::from_nanos(limit(&cluster.sim.plan().options))
}

/// Starts a member that is down, and returns whether it exits by itself.
async fn starts_and_exits(cluster: &Cluster, member: Member) -> bool {
    cluster.restart(member);
    timeout(time_limit(cluster), cluster.wait_for_exit(member)).await.is_some()
}

/// Rolls `follower` back while the members in `down` are stopped, and checks that it halts. Also
/// returns `Ok` if the situation can't be set up, for example because the leader changes.
async fn execute(
    cluster: &Cluster,
    leader: Member,
    follower: Member,
    down: &[Member],
) -> Result<(), RecoveryError> {
    let sim = &cluster.sim;
    let event_log = sim.event_log();
    let client = cluster.client(leader).with_timeout(time_limit(cluster));

    // Commit some writes on a bare quorum that includes the follower.
    let term = event_log.view().members[leader].term;
    for member in down {
        cluster.crash(*member);
    }
    for number in 0..WRITES {
        let is_done = client.put(KEY, format!("{UNIQUE}{KEY}-{number}")).await.is_ok();
        if !is_done || event_log.view().members[leader].term != term {
            return Ok(());
        }
    }

    // The follower loses these writes, and must notice that when the leader contacts it.
    let Some(copy) = sim.state(follower).copy.take() else { return Ok(()) };
    lose_entries(cluster, follower, &DiskCopy(copy));
    if !starts_and_exits(cluster, follower).await {
        let leader_message_term = event_log.view().members[follower].leader_message_term;
        if leader_message_term == term {
            return Err(RecoveryError::LossNotNoticed(follower));
        }
        // The leader stepped down first, and later leaders cannot know which entries the follower
        // acknowledged.
        return Ok(());
    }

    // No other leader could prove the loss, so the follower must remember it, even across a power
    // cut.
    cluster.crash(leader);
    cluster.power_cut(follower);
    for member in down {
        cluster.restart(*member);
    }
    if !starts_and_exits(cluster, follower).await {
        return Err(RecoveryError::Restarted(follower));
    }

    cluster.restart(leader);
    sim.run_state().healed_members.retain(|member| *member != follower);
    wait_for_leader(sim, &sim.endpoints()).await;
    heal::replace_halted_members(sim).await;

    // This read enters the history, where the model checks that the writes have survived.
    drop(client.via(down[0]).get(KEY).await);
    event_log.mark_exercised(Guarantee::RollbackRecovery);
    event_log.reach("halted after a rollback");
    Ok(())
}

/// Stops the follower, and removes the last entries that it has acknowledged from its disk. Either
/// zeroes the last segment after its first sector, or reverts the whole disk.
fn lose_entries(cluster: &Cluster, follower: Member, copy: &DiskCopy) {
    // An unsynced write could otherwise reach the disk later, and restore the zeroed sectors.
    cluster.power_cut(follower);

    let disk = cluster.sim.disk(follower);
    if let Some(last) = segments(disk).pop()
        && last.used > 2 * SECTOR_BYTES
        && cluster.rng().chance(300)
    {
        cluster.lose_data(follower, "zeroed at the end of its log");
        disk.zero(&last.path, SECTOR_BYTES, last.len);
    } else {
        cluster.roll_back_disk(follower, copy);
    }
}
