//! Freezes a member between the two steps of a put: its caller waits, and the consensus task has
//! not seen it yet. When the member goes on, the put has timed out.

use crate::fault::Fault;
use crate::history::{Operation, Outcome};
use crate::model::{Put, Request};
use crate::options::Mode;
use crate::time::Nanos;
use crate::wire;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::FREEZE_CLIENT;
use crate::world::harness::waiting::wait_for_leader;
use detcd_proto::to_status;
use detcd_server::{Caller, Handle};
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// The fault of a plan. `number` is that of its action.
pub(crate) async fn run(cluster: &Cluster, number: usize, member: usize, time: Duration) {
    freeze(cluster, number, member, time, cluster.plan().duration_ms * 1_000_000).await;
}

/// Repeats the plan's first freeze after the healing, on a follower. Among other faults a frozen
/// member seldom lives to go on, and to find the same leader.
pub(crate) async fn repeat(cluster: &Cluster, core: &[usize]) {
    let plan = cluster.plan();
    let time = plan.actions.iter().find_map(|action| match action.fault {
        Fault::Freeze { for_ms, .. } => Some(Duration::from_millis(for_ms)),
        _ => None,
    });
    let Some(time) = time.filter(|_| plan.mode == Mode::Safety && core.len() > 2) else { return };
    wait_for_leader(cluster, core).await;
    let leader = cluster.event_log().lock().members[core[0]].leader;
    let Some(&follower) = core.iter().find(|member| Some(**member) != leader) else { return };
    let second = Duration::from_secs(1);
    let latest = cluster.event_log().now() + second.as_nanos() as Nanos;
    freeze(cluster, plan.actions.len(), follower, time, latest).await;
    tokio::time::sleep(second * 2).await;
    wait_for_leader(cluster, core).await;
}

/// Sends the put, freezes the member for `time` if it takes the put before `latest`, and records
/// the outcome.
async fn freeze(cluster: &Cluster, number: usize, member: usize, time: Duration, latest: Nanos) {
    let put = Put::of("frozen", format!("frozen-{number}"));
    let (sent, frozen) = (wire::put(&put), cluster.clone());
    let call = cluster.within(member, move |server: Handle| async move {
        server.lifecycle.check_serving()?;
        // A tick that waits in the inbox before the put will find that it has timed out.
        server.internals.queue_tick();
        let caller = Caller::anonymous();
        let mut response = pin!(server.kv.put(&caller, sent));
        poll_fn(|cx| {
            let before = server.internals.pending.lock().len();
            let polled = response.as_mut().poll(cx);
            if server.internals.pending.lock().len() > before && frozen.event_log().now() < latest {
                frozen.block_member(member, Instant::now() + time);
                frozen.event_log().reach("frozen with a request in its inbox");
            }
            polled
        })
        .await
    });
    let Some(call) = call else { return };
    let event_log = cluster.event_log().clone();
    let called = event_log.now();
    // The outcome is recorded even if the faults end first.
    cluster.add_burst_call(tokio::spawn(async move {
        let outcome = match call.await {
            Some(Ok(response)) => Outcome::Done(wire::put_reply(response)),
            Some(Err(error)) => wire::failure(&to_status(error)),
            None => Outcome::Unknown("its process has ended".into()),
        };
        let (client, request, returned) = (FREEZE_CLIENT, Request::Put(put), event_log.now());
        event_log.operation(Operation { client, member, request, called, returned, outcome });
    }));
    tokio::time::sleep(time).await;
}
