//! The disk of a follower goes back to an earlier copy, or the end of its log turns to zeros, after
//! it has acknowledged writes as part of a bare quorum. It must count for no quorum until it has
//! recovered. Otherwise it elects a member that lacks those writes, once the leader is down.
//!
//! This happens in the healed cluster, because the leader must live to reach the follower. No Raft
//! survives more.

use crate::api::requests;
use crate::checker::raft::Fact;
use crate::checker::{Guarantee, Violation};
use crate::disk::SimDisk;
use crate::options::Mode;
use crate::random::SimRng;
use crate::world::caller::Caller;
use crate::world::faults::log_damage::segments;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::{agreed_leader, limit, wait_for_leader, wait_until};
use detcd_env::SECTOR_BYTES;
use std::time::Duration;

const KEY: &str = "rolled-back";
const WRITES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Carries out the rollback of the plan, if all members are up and intact.
pub(crate) async fn check(cluster: &Cluster) {
    let (plan, event_log) = (cluster.plan(), cluster.event_log());
    let all: Vec<usize> = (0..plan.options.members).collect();
    let heals_all = matches!(plan.mode, Mode::Safety | Mode::Lite) && all.len() > 2;
    let is_simple = plan.options.quotas.is_empty();
    let is_sound = !plan.changes_members() && !plan.corrupts() && !event_log.is_broken();
    let has_copy = |member: &usize| cluster.state(*member).copy.is_some();
    if !(heals_all && is_simple && is_sound && all.iter().any(has_copy))
        || all.iter().any(|member| cluster.is_corrupt(*member))
    {
        return;
    }
    wait_for_leader(cluster, &all).await;
    let leader = agreed_leader(cluster, &all).then(|| event_log.lock().members[0].leader).flatten();
    let follower = all.iter().copied().find(|member| has_copy(member) && Some(*member) != leader);
    let (Some(leader), Some(follower)) = (leader, follower) else { return };
    let mut down = all;
    down.retain(|member| ![leader, follower].contains(member));
    down.truncate((plan.options.members - 1) / 2);
    let played = cluster.run_client(|caller| play(caller, leader, follower, down)).await;
    if let Err(text) = played {
        event_log.violated(Violation::new(Guarantee::LostLogRecovers, Some(event_log.now()), text));
    }
}

async fn play(
    mut caller: Caller,
    leader: usize,
    follower: usize,
    down: Vec<usize>,
) -> Result<(), String> {
    let cluster = caller.cluster.clone();
    let (event_log, options) = (cluster.event_log(), &cluster.plan().options);
    caller.timeout = Duration::from_nanos(limit(options));
    let term = event_log.lock().members[leader].term;
    down.iter().for_each(|member| cluster.hold_down(*member, false));
    for _ in 0..WRITES {
        let is_done = caller.put(leader, KEY).await.is_ok();
        if !is_done || event_log.lock().members[leader].term != term {
            return Ok(());
        }
    }
    let Some(copy) = cluster.state(follower).copy.take() else { return Ok(()) };
    lose_entries(&cluster, follower, &copy);
    let is_recovering = || event_log.lock().members[follower].is_recovering;
    wait_until(&cluster, event_log.now() + limit(options), POLL_INTERVAL, is_recovering).await;
    // A leader without a quorum steps down. The next one knows nothing of the follower's progress.
    let was_reached = event_log.lock().members[follower].heard.0 == term;
    if !is_recovering() {
        return match was_reached {
            true => Err(format!("m{follower} takes part with a log that has lost entries")),
            false => Ok(()),
        };
    }
    if caller.put(leader, KEY).await.is_ok() {
        return Err(format!("m{follower} counts for a quorum before it has recovered"));
    }
    cluster.hold_down(leader, false);
    cluster.hold_down(follower, true);
    down.iter().chain([&follower]).for_each(|member| cluster.release(*member));
    tokio::time::sleep(Duration::from_millis(5 * options.election_ms)).await;
    if !is_recovering() {
        return Err(format!("m{follower} has recovered without a response of m{leader}"));
    }
    cluster.release(leader);
    wait_for_leader(&cluster, &(0..options.members).collect::<Vec<_>>()).await;
    let until = event_log.now() + 2 * limit(options);
    if wait_until(&cluster, until, POLL_INTERVAL, || !is_recovering()).await.is_none() {
        return Err(format!("m{follower} does not recover, though all members are up"));
    }
    // The model judges what is read.
    drop(caller.ask(down[0], requests::get(KEY)).await);
    event_log.judge(Guarantee::LostLogRecovers);
    event_log.reach("recovered after a rollback");
    Ok(())
}

/// Restarts the follower without the last entries that it has acknowledged.
fn lose_entries(cluster: &Cluster, follower: usize, copy: &SimDisk) {
    let (event_log, disk) = (cluster.event_log(), cluster.disk(follower));
    cluster.hold_down(follower, false);
    event_log.fact(follower, Fact::Damaged);
    let last = segments(disk).pop().filter(|last| last.used > 2 * SECTOR_BYTES);
    match last.filter(|_| SimRng::new(cluster.plan().seed, "rollback").chance(300)) {
        Some(last) => {
            event_log.line(format_args!("the end of the log of m{follower} turns to zeros"));
            disk.zero(&last.path, SECTOR_BYTES, last.len);
        }
        None => {
            event_log.line(format_args!("the disk of m{follower} goes back to its copy"));
            disk.go_back_to(copy);
        }
    }
    cluster.mark_log_corrupt(follower);
    cluster.release(follower);
}
