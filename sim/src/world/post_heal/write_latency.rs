//! In a cluster at rest, a write takes only the messages and syncs that it needs. A caller at a
//! follower must learn of the commit at once, and not with the next heartbeat.

use crate::checker::liveness::TimedWrite;
use crate::history::Outcome;
use crate::model::{Put, Request};
use crate::options::{Mode, Options};
use crate::time::Nanos;
use crate::world::actors::client::Caller;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::wait_for_leader;
use std::time::Duration;

/// The number of writes, one after the other. The first one opens connections and does not count.
const WRITES: usize = 5;
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of messages one after the other: client to follower, follower to leader, leader to a
/// voter and back, leader to follower, follower to client.
const WAYS: u64 = 6;
/// The number of syncs. On the leader and on the follower, a batch may wait for the previous one.
const SYNCS: u64 = 4;
const SLACK_US: u64 = 5_000;

/// Writes through a follower, and returns the shortest time. Returns nothing if heartbeats come so
/// often that they would hide a delay.
pub(crate) async fn check(cluster: &Cluster, core: &[usize]) -> Option<TimedWrite> {
    let plan = cluster.plan();
    let heals_all = matches!(plan.mode, Mode::Safety | Mode::Lite);
    let whole = core.len() > 1 && core.len() == plan.options.members && !plan.changes_members();
    let limit = limit(&plan.options);
    // The clocks may be a tenth fast.
    let heartbeat = plan.options.heartbeat_ms * 900_000;
    if !heals_all || !whole || limit * 4 > heartbeat * 3 {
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

/// The longest time that a write may take. The simulated timer rounds every wait up to a
/// millisecond.
fn limit(options: &Options) -> Nanos {
    let waits = |most_us: u64, count| most_us.next_multiple_of(1_000) * count;
    let (ways, syncs) = (waits(options.latency_us.1, WAYS), waits(options.fsync_us.1, SYNCS));
    (ways + syncs + SLACK_US) * 1_000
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
