//! After healing, the leader's process ends once more. Followers that find it gone must not wait
//! for an election timeout.

use crate::checker::leadership::LeaderExit;
use crate::options::Mode;
use crate::time::Nanos;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::wait_for_leader;
use std::time::Duration;

/// The time that is allowed in addition to the heartbeats: for a tick, and for other work of the
/// member.
const SLACK_MS: u64 = 10;

/// Ends the leader's process. Returns how the others reacted.
pub(crate) async fn check(cluster: &Cluster, core: &[usize]) -> Vec<LeaderExit> {
    let plan = cluster.plan();
    let heals_all = matches!(plan.mode, Mode::Safety | Mode::Lite);
    let whole = core.len() > 2 && core.len() == plan.options.members && !plan.changes_members();
    if !heals_all || !whole {
        return Vec::new();
    }
    wait_for_leader(cluster, core).await;
    let leader = cluster.event_log().lock().members[core[0]].leader;
    let Some(leader) = leader.filter(|leader| core.contains(leader)) else { return Vec::new() };
    let others: Vec<usize> = core.iter().copied().filter(|member| *member != leader).collect();
    cluster.event_log().line(format_args!("m{leader} ends, and {others:?} find out"));
    cluster.hold_down(leader, false);
    let found = watch(cluster, leader, &others).await;
    cluster.release(leader);
    wait_for_leader(cluster, core).await;
    found
}

/// Observes the other members until none of them follows the dead leader.
async fn watch(cluster: &Cluster, leader: usize, others: &[usize]) -> Vec<LeaderExit> {
    let event_log = cluster.event_log();
    let options = &cluster.plan().options;
    let down_at = event_log.now();
    let term = event_log.lock().members[others[0]].term;
    // A message of the dead leader may arrive late, if it waited for a link to be healed. Then the
    // follower no longer regards the leader as gone.
    let heard_since = |member: usize, at: Nanos| {
        let (of, heard_at) = event_log.lock().members[member].heard;
        of == term && heard_at > at
    };
    // The same happens with a heartbeat that was on its way. And a follower that notices the end
    // late waits for the rest of its election timeout. Both cases are left out.
    let latency = options.latency_us.1 * 1_000;
    let from = down_at + latency;
    let until = (down_at + options.election_ms * 500_000).saturating_sub(latency);
    // The clocks may be a tenth slow.
    let wait_ms = options.heartbeat_ms * (others.len() as u64) * 10 / 9 + SLACK_MS;
    let mut found: Vec<LeaderExit> = Vec::new();
    let follows = |member: &usize| event_log.lock().members[*member].leader == Some(leader);
    while others.iter().any(follows) && event_log.now() < until + wait_ms * 2_000_000 {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let now = event_log.now();
        for member in others {
            let gone = |at: &Nanos| (from..until).contains(at);
            let found_gone = event_log.lock().members[*member].found_gone.filter(gone);
            let found_gone = found_gone.filter(|at| !heard_since(*member, *at));
            let is_new = found.iter().all(|one| one.member != *member);
            if let Some(at) = found_gone.filter(|_| is_new) {
                let limit = at + wait_ms * 1_000_000;
                found.push(LeaderExit { member: *member, leader, at, limit, left: None });
            }
        }
        found.retain(|one| one.left.is_some() || !heard_since(one.member, one.at));
        // A member may have stopped following the leader before, and followed it again.
        for one in found.iter_mut().filter(|one| one.left.is_none() && !follows(&one.member)) {
            one.left = Some(now);
        }
    }
    found
}
