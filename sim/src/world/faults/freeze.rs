//! Freezes a member between the two steps of a put: its caller waits, and the consensus task has
//! not seen it yet. When the member goes on, the put has timed out.

use crate::api::calls::{Request, Response};
use crate::causes::Cause;
use crate::world::caller::{Caller, Login};
use detcd_proto::etcdserverpb::PutRequest;
use detcd_proto::{Error, to_status};
use detcd_server::Handle;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// No client can hit that moment from outside, so this put is made within the member.
pub(crate) async fn run(mut caller: Caller, member: usize, time: Duration) {
    let cluster = caller.cluster.clone();
    let phase_end = cluster.phase_end();
    let put =
        PutRequest { key: "frozen".into(), value: caller.generator.value(), ..Default::default() };
    let request = Request::Put(put.clone());

    let call = caller.cluster.within(member, move |server: Handle| async move {
        server.lifecycle.check_serving()?;
        // A tick that waits in the inbox before the put will find that it has timed out.
        server.internals.queue_tick();

        let anonymous = detcd_server::Caller::anonymous();
        let mut response = pin!(server.kv.put(&anonymous, put));
        poll_fn(|cx| {
            let before = server.internals.pending.lock().len();
            let polled = response.as_mut().poll(cx);
            if server.internals.pending.lock().len() > before
                && cluster.event_log().now() < phase_end
            {
                cluster.event_log().begin(Cause::Paused, 1 << member);
                cluster.block_member(member, Instant::now() + time);
                cluster.event_log().reach("frozen with a request in its inbox");
            }
            polled
        })
        .await
    });
    let Some(call) = call else { return };

    caller.login = Login::Own(None);
    caller.timeout = 2 * time;
    let outcome =
        async { call.await.unwrap_or(Err(Error::Stopped)).map(Response::Put).map_err(to_status) };
    drop(caller.record(caller.context(member), request, outcome).await);
}
