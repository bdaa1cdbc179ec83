//! Rolls back a follower's disk, or zeroes its log tail, after it acknowledged writes as part of a
//! bare quorum. The follower must halt for good, or it could elect a member that lacks those writes
//! once the leader is down. An operator then replaces it.
//!
//! This runs in the healed cluster, because only the leader that got the acknowledgements can tell
//! the follower of its loss. If that leader failed first, Raft could not keep the writes.

use detcd_env::SECTOR_BYTES;
use sim_check::guarantee::Guarantee;
use sim_check::history::requests;
use sim_check::invariants::raft::Fact;
use sim_cluster::caller::Caller;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::{agreed_leader, limit, wait_for_leader, wait_until};
use sim_faults::heal;
use sim_faults::wal_corruption::segments;
use sim_machine::disk::SimDisk;
use sim_machine::random::SimRng;
use sim_plan::options::Mode;
use std::time::Duration;

const KEY: &str = "rolled-back";
const WRITES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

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
    let event_log = cluster.event_log();
    let all: Vec<usize> = (0..cluster.plan().options.members).collect();
    if !can_run(cluster, &all) {
        return;
    }

    wait_for_leader(cluster, &all).await;
    if !agreed_leader(cluster, &all) {
        return;
    }
    let Some(leader) = event_log.lock().members[0].leader else { return };
    let follower = all.iter().find(|member| has_copy(cluster, **member) && **member != leader);
    let Some(&follower) = follower else { return };

    // Stop members until only a bare quorum remains, so that every write needs the follower.
    let mut down = all.clone();
    down.retain(|member| ![leader, follower].contains(member));
    down.truncate((all.len() - 1) / 2);

    let verdict = cluster.run_client(|caller| execute(caller, leader, follower, down)).await;
    if let Err(error) = verdict {
        event_log.fail(Guarantee::RollbackRecovery, error.to_string());
    }
}

/// Whether there is a disk to roll back, and nothing else could keep the cluster from recovering.
fn can_run(cluster: &Cluster, all: &[usize]) -> bool {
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
fn has_copy(cluster: &Cluster, member: usize) -> bool {
    cluster.state(member).copy.is_some()
}

/// Starts a member that is held down, and returns whether it exits by itself.
async fn starts_and_exits(cluster: &Cluster, member: usize) -> bool {
    cluster.state(member).exit_reason = None;
    cluster.state(member).is_exit_expected = true;
    cluster.event_log().lock().members[member].is_retired = false;
    cluster.release(member);

    let until = cluster.event_log().now() + limit(&cluster.plan().options);
    let has_exited = || cluster.state(member).exit_reason.is_some();
    wait_until(cluster, until, POLL_INTERVAL, has_exited).await.is_some()
}

/// Rolls `follower` back while the members in `down` are stopped, and checks that it halts. Also
/// returns `Ok` if the situation can't be set up, for example because the leader changes.
async fn execute(
    mut caller: Caller,
    leader: usize,
    follower: usize,
    down: Vec<usize>,
) -> Result<(), RecoveryError> {
    let cluster = caller.cluster.clone();
    let event_log = cluster.event_log();
    let options = &cluster.plan().options;
    caller.timeout = Duration::from_nanos(limit(options));

    // Commit some writes on a bare quorum that includes the follower.
    let term = event_log.lock().members[leader].term;
    for member in &down {
        cluster.kill_and_hold(*member, /* power_cut */ false);
    }
    for _ in 0..WRITES {
        let is_done = caller.put(leader, KEY).await.is_ok();
        if !is_done || event_log.lock().members[leader].term != term {
            return Ok(());
        }
    }

    // The follower loses these writes, and must notice that when the leader contacts it.
    let Some(copy) = cluster.state(follower).copy.take() else { return Ok(()) };
    lose_entries(&cluster, follower, &copy);
    if !starts_and_exits(&cluster, follower).await {
        let leader_message_term = event_log.lock().members[follower].leader_message_term;
        if leader_message_term == term {
            return Err(RecoveryError::LossNotNoticed(follower));
        }
        // The leader stepped down first, and later leaders cannot know which entries the follower
        // acknowledged.
        return Ok(());
    }

    // No other leader could prove the loss, so the follower must remember it, even across a power
    // cut.
    cluster.kill_and_hold(leader, /* power_cut */ false);
    cluster.disk(follower).power_cut();
    for member in &down {
        cluster.release(*member);
    }
    if !starts_and_exits(&cluster, follower).await {
        return Err(RecoveryError::Restarted(follower));
    }

    cluster.release(leader);
    event_log.lock().healed_members.retain(|member| *member != follower);
    wait_for_leader(&cluster, &cluster.endpoints()).await;
    heal::replace_halted_members(&cluster).await;

    // This read enters the history, where the model checks that the writes have survived.
    drop(caller.call(down[0], requests::get(KEY)).await);
    event_log.mark_exercised(Guarantee::RollbackRecovery);
    event_log.reach("halted after a rollback");
    Ok(())
}

/// Stops the follower, and removes the last entries that it has acknowledged from its disk.
fn lose_entries(cluster: &Cluster, follower: usize, copy: &SimDisk) {
    let event_log = cluster.event_log();
    let disk = cluster.disk(follower);
    cluster.kill_and_hold(follower, /* power_cut */ false);
    event_log.fact(follower, Fact::Damaged);

    // Either zero the last segment after its first sector, or revert the whole disk.
    if let Some(last) = segments(disk).pop()
        && last.used > 2 * SECTOR_BYTES
        && SimRng::new(cluster.plan().seed, "rollback").chance(300)
    {
        event_log.line(format_args!("the end of the log of m{follower} turns to zeros"));
        disk.zero(&last.path, SECTOR_BYTES, last.len);
    } else {
        event_log.line(format_args!("the disk of m{follower} goes back to its copy"));
        disk.roll_back_to(copy);
    }

    cluster.mark_log_corrupt(follower);
}
