//! After healing, leadership is handed over once more. It must go to the member that is named.

use crate::options::Mode;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::wait_for_leader;
use detcd_server::Caller;
use std::time::Duration;

/// The number of attempts. The leader may change for other reasons meanwhile.
const ATTEMPTS: usize = 3;

/// Asks for a leadership transfer. Returns why it failed.
pub(crate) async fn check(cluster: &Cluster, core: &[usize]) -> Option<String> {
    let plan = cluster.plan();
    // In slow-disk mode every change of leaders counts. If members change, the cluster may still be
    // waiting for a new one.
    if plan.mode == Mode::SlowDisk || plan.changes_members() {
        return None;
    }
    let mut failure = None;
    for _ in 0..ATTEMPTS {
        wait_for_leader(cluster, core).await;
        failure = attempt(cluster, core).await.err();
        if failure.is_none() || cluster.event_log().is_broken() {
            return None;
        }
    }
    failure
}

async fn attempt(cluster: &Cluster, core: &[usize]) -> Result<(), String> {
    let (leader, voters) = {
        let event_log = cluster.event_log().lock();
        (core.first().and_then(|member| event_log.members[*member].leader), event_log.voters())
    };
    let Some(leader) = leader else { return Err("nobody leads".into()) };
    let fits = |member: &&usize| **member != leader && voters.contains(*member);
    let Some(target) = core.iter().copied().find(|member| fits(&member)) else { return Ok(()) };
    let id = cluster.event_log().lock().id_of(target);
    let (Some(server), Some(id)) = (cluster.server(leader), id) else { return Ok(()) };
    let election = Duration::from_millis(cluster.plan().options.election_ms);
    let moved = tokio::time::timeout(
        election * 2,
        server.maintenance.transfer_leadership(&Caller::anonymous(), id),
    )
    .await;
    cluster.event_log().line(format_args!("m{leader} hands over to m{target}: {moved:?}"));
    match moved {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(format!("m{leader} did not hand over to m{target}: {error}")),
        Err(_) => Err(format!("m{leader} said nothing of the leadership transfer to m{target}")),
    }
}
