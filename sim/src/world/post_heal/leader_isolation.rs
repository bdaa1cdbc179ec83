//! After healing, the leader's machine is lost: nothing arrives from it, and no connection is
//! refused either. The others must not wait for an election timeout, because they all miss it. A
//! write or a keep-alive that was on its way to that leader must reach the next one.

use crate::checker::leadership::LeaderIsolation;
use crate::fault::Direction;
use crate::history::Outcome;
use crate::model::{Put, Request};
use crate::post_heal_check::{PostHealCheck, takeover_limit_ms};
use crate::timer;
use crate::world::actors::client::Caller;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::wait_for_leader;
use detcd_server::Handle;
use detcd_state::apply::operations::PROPOSALS_OF_ONE_TERM;
use std::time::Duration;

/// How much later than a write a keep-alive may end: two pauses, a new connection, a read index.
const RENEWAL_SLACK: Duration = Duration::from_millis(250);

/// Cuts off the leader. Returns how long it took until another member led.
pub(crate) async fn check(cluster: &Cluster, core: &[usize]) -> Option<LeaderIsolation> {
    let plan = cluster.plan();
    let limit = takeover_limit_ms(&plan.options);
    if !plan.suits(PostHealCheck::LeaderIsolation) || core.len() != plan.options.members {
        return None;
    }
    wait_for_leader(cluster, core).await;
    let event_log = cluster.event_log();
    let leader = event_log.lock().members[core[0]].leader.filter(|leader| core.contains(leader))?;
    let follower = core.iter().copied().find(|member| *member != leader)?;
    let links = cluster.links_around(leader, Direction::Both);
    cluster.cut(&links);
    let at = event_log.now();
    let client = plan.workload.clients + cluster.members() as u64 + 2;
    let write = cluster.client_node(client).spawn(write(cluster.clone(), client, follower));

    let is_replaced = || {
        let event_log = event_log.lock();
        let follows = |member: &usize| event_log.members[*member].leader;
        core.iter().any(|member| *member != leader && follows(member).is_some_and(|l| l != leader))
    };
    while !is_replaced() && event_log.now() < at + plan.options.election_ms * 4_000_000 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let took = event_log.now() - at;
    event_log.line(format_args!("m{leader} was cut off, and replaced after {took} ns"));
    let has_response = write.await.expect("a writer does not panic");
    cluster.join(&links);
    wait_for_leader(cluster, core).await;
    let timed_out = (!has_response).then_some(follower);
    Some(LeaderIsolation { leader, at, took, limit: limit * 1_000_000, timed_out })
}

/// Whether a write and a keep-alive are answered. Older leaders would also take a proposal that was
/// sent in an earlier term, so with them it is never sent again.
async fn write(cluster: Cluster, client: u64, member: usize) -> bool {
    let feature_version = |server: &Handle| server.state.read().members.feature_version();
    if cluster.server(member).is_none_or(|server| feature_version(&server) < PROPOSALS_OF_ONE_TERM)
    {
        return true;
    }
    let timeout = Duration::from_millis(cluster.plan().options.election_ms * 5);
    let mut caller = Caller::new(client, cluster.members(), timeout, cluster.event_log().clone());
    let request = Request::Put(Put::of("silence", format!("silence-{member}")));
    let renewal = cluster.within(member, |server: Handle| async move {
        drop(server.lease.renew(&detcd_server::Caller::server(), i64::MAX).await);
    });
    match (caller.ask(member, request).await, renewal) {
        (Outcome::Done(_), Some(renewal)) => timer::timeout(RENEWAL_SLACK, renewal).await.is_ok(),
        (outcome, _) => !matches!(outcome, Outcome::Unknown(_)),
    }
}
