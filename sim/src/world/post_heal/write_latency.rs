//! In a cluster at rest, a write takes only the messages and syncs that it needs. A caller at a
//! follower must learn of the commit at once, and not with the next heartbeat.

use crate::checker::liveness::TimedWrite;
use crate::history::Outcome;
use crate::model::{Put, Request};
use crate::post_heal_check::{PostHealCheck, write_limit};
use crate::time::Nanos;
use crate::world::actors::client::Caller;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::wait_for_leader;
use std::time::Duration;

/// The number of writes, one after the other. The first one opens connections and does not count.
const WRITES: usize = 5;
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes through a follower, and returns the shortest time. Returns nothing if heartbeats come so
/// often that they would hide a delay.
pub(crate) async fn check(cluster: &Cluster, core: &[usize]) -> Option<TimedWrite> {
    let plan = cluster.plan();
    let limit = write_limit(&plan.options);
    if !plan.suits(PostHealCheck::WriteLatency) || core.len() != plan.options.members {
        return None;
    }
    wait_for_leader(cluster, core).await;
    let leader = cluster.event_log().lock().members[core[0]].leader;
    let member = core.iter().copied().find(|member| Some(*member) != leader)?;
    let client = plan.workload.clients + cluster.members() as u64 + 1;
    let node = cluster.client_node(client);
    let of_writer = cluster.clone();
    let writer = node.spawn(async move { write(&of_writer, client, member).await });
    let took = writer.await.expect("a writer does not panic")?;
    cluster.event_log().reach("write at rest timed");
    Some(TimedWrite { member, took, limit })
}

/// The shortest time that a write took, of those that worked.
async fn write(cluster: &Cluster, client: u64, member: usize) -> Option<Nanos> {
    let event_log = cluster.event_log();
    let mut caller = Caller::new(client, cluster.members(), WRITE_TIMEOUT, event_log.clone());
    let mut best = None;
    for number in 0..WRITES {
        let begun = event_log.now();
        let request = Request::Put(Put::of("prompt", format!("prompt-{number}")));
        let outcome = caller.ask(member, request).await;
        if number > 0 && matches!(outcome, Outcome::Done(_)) {
            best = best.into_iter().chain([event_log.now() - begun]).min();
        }
    }
    best
}
