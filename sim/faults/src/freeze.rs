//! Freezes a member after a put is submitted but before the consensus task sees it. By the time the
//! member resumes, the put has timed out.

use detcd_proto::etcdserverpb::PutRequest;
use detcd_proto::{Error, to_status};
use detcd_server::Handle;
use sim_check::causes::Cause;
use sim_check::history::calls::{Request, Response};
use sim_cluster::caller::{Caller, Login};
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// Makes a put, and freezes `member` for `time` as soon as the put is pending. The put is made
/// inside the member's process, because a remote client can't hit that moment.
pub(crate) async fn run(mut caller: Caller, member: usize, time: Duration) {
    let cluster = caller.cluster.clone();
    let phase_end = cluster.phase_end();
    let put =
        PutRequest { key: "frozen".into(), value: caller.generator.value(), ..Default::default() };
    let request = Request::Put(put.clone());

    let call = caller.cluster.spawn_in_process(member, move |server: Handle| async move {
        server.lifecycle.check_serving()?;

        // Queue a tick ahead of the put. After the freeze, that tick expires the put before the
        // consensus task has seen it.
        server.internals.queue_tick();

        let anonymous = detcd_server::Caller::anonymous();
        let mut response = pin!(server.kv.put(&anonymous, put));
        poll_fn(|cx| {
            let pending_before = server.internals.pending.lock().len();
            let polled = response.as_mut().poll(cx);
            let became_pending = server.internals.pending.lock().len() > pending_before;
            if became_pending && cluster.event_log().now() < phase_end {
                cluster.event_log().begin(Cause::Paused, 1 << member);
                cluster.block_member(member, Instant::now() + time);
                cluster.event_log().reach("paused with a pending request");
            }
            polled
        })
        .await
    });
    let Some(call) = call else { return };

    // Record the put in the history, as a call of an anonymous client.
    caller.login = Login::Own(None);
    caller.timeout = 2 * time;
    let outcome =
        async { call.await.unwrap_or(Err(Error::Stopped)).map(Response::Put).map_err(to_status) };
    drop(caller.record(caller.context(member), request, outcome).await);
}
