//! After healing, members are stopped one after the other: first a follower, and soon after it the
//! leader. The leader must hand over to a member that is still running.

use crate::checker::leadership::RollingStop;
use crate::options::Mode;
use crate::random::SimRng;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::{agreed_leader, limit, wait_for_leader, wait_until};
use detcd_server::Caller;
use std::time::Duration;

/// Lets the leader hand over just after a follower has ended. Returns how long that took.
pub(crate) async fn check(cluster: &Cluster, core: &[usize]) -> Option<RollingStop> {
    let plan = cluster.plan();
    let heals_all = matches!(plan.mode, Mode::Safety | Mode::Lite);
    let whole = core.len() > 2 && core.len() == plan.options.members && !plan.changes_members();
    if !heals_all || !whole {
        return None;
    }
    wait_for_leader(cluster, core).await;
    let mut stream = SimRng::new(plan.seed, "succession");
    let mut leader = leader_of(cluster, core)?;
    let mut others = others_of(cluster, core, leader);
    // If logs are equal and the leader chooses by id, it chooses the first or the last member. So
    // one of these is stopped.
    if stream.chance(800) {
        others.reverse();
    }
    let mut gone = others[0];
    let mut pause_ms = stream.below(plan.options.election_ms);
    match stream.below(4) {
        // The successor has just come back, and others still send to its previous process.
        0 => {
            let back = *others.get(1)?;
            cluster.hold_down(back, false);
            cluster.release(back);
            wait_for_leader(cluster, core).await;
            pause_ms /= 4;
        }
        // The leader has just been elected, and has not heard from everyone.
        1 => {
            let _moved = cluster
                .server(leader)?
                .maintenance
                .transfer_leadership(&Caller::anonymous(), 0)
                .await;
            let until = cluster.event_log().now() + limit(&plan.options);
            let step = Duration::from_millis(1);
            wait_until(cluster, until, step, || agreed_leader(cluster, core)).await;
            (gone, leader) = (leader, leader_of(cluster, core)?);
            pause_ms = 0;
        }
        _ => {}
    }
    if gone == leader {
        return None;
    }
    cluster.hold_down(gone, false);
    tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    let taken = hand_over(cluster, leader, gone).await;
    cluster.release(gone);
    wait_for_leader(cluster, core).await;
    taken
}

fn leader_of(cluster: &Cluster, core: &[usize]) -> Option<usize> {
    cluster.event_log().lock().members[core[0]].leader.filter(|leader| core.contains(leader))
}

/// The members that do not lead, in the order of their ids.
fn others_of(cluster: &Cluster, core: &[usize], leader: usize) -> Vec<usize> {
    let mut others: Vec<usize> = core.iter().copied().filter(|member| *member != leader).collect();
    others.sort_by_key(|member| cluster.event_log().lock().id_of(*member));
    others
}

async fn hand_over(cluster: &Cluster, leader: usize, gone: usize) -> Option<RollingStop> {
    let (event_log, election_ms) = (cluster.event_log(), cluster.plan().options.election_ms);
    let server = cluster.server(leader)?;
    let at = event_log.now();
    let limit = Duration::from_millis(election_ms * 2);
    let moved = tokio::time::timeout(
        limit,
        server.maintenance.transfer_leadership(&Caller::anonymous(), 0),
    )
    .await;
    let took = event_log.now() - at;
    event_log
        .line(format_args!("m{gone} has ended, and m{leader} hands over: {moved:?} in {took} ns"));
    // An error means that the member did not lead any more.
    let moved = moved.map_or(true, |moved| moved.is_ok());
    // The leader may first ask the member that has just ended, and wait a few heartbeats for it.
    let limit = election_ms * 1_000_000;
    moved.then_some(RollingStop { leader, gone, at, took, limit })
}
