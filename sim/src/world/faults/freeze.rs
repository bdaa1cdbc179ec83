//! Freezes a member between the two steps of a put: its caller waits, and the consensus task has
//! not seen it yet. When the member goes on, the put has timed out.

use crate::history::{Operation, Outcome};
use crate::model::{Put, Request};
use crate::wire;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::FREEZE_CLIENT;
use detcd::api::status::to_status;
use detcd::server::calls::handle::{Caller, Handle};
use detcd::server::member::event::Event;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// Sends the put, freezes the member for `time`, and records the outcome. `number` is that of the
/// action in the plan.
pub async fn run(cluster: &Cluster, number: usize, member: usize, time: Duration) {
    let put = Put::of("frozen", format!("frozen-{number}"));
    let (sent, frozen) = (wire::put(&put), cluster.clone());
    let call = cluster.within(member, move |server: Handle| async move {
        let shared = server.shared();
        shared.check_serving()?;
        // A tick that waits in the inbox before the put will find that it has timed out.
        let _full = shared.inbox.try_send(Event::Tick);
        let caller = Caller::anonymous();
        let mut answer = pin!(server.put(&caller, sent));
        poll_fn(|cx| {
            let before = shared.pending().len();
            let polled = answer.as_mut().poll(cx);
            let has_faults = frozen.book().now() < frozen.plan().duration_ms * 1_000_000;
            if shared.pending().len() > before && has_faults {
                frozen.stand_still(member, Instant::now() + time);
                frozen.book().reach("frozen with a request in its inbox");
            }
            polled
        })
        .await
    });
    let Some(call) = call else { return };
    let book = cluster.book().clone();
    let called = book.now();
    // The outcome is recorded even if the faults end first.
    cluster.await_guest(tokio::spawn(async move {
        let outcome = match call.await {
            Some(Ok(answer)) => Outcome::Done(wire::put_reply(answer)),
            Some(Err(error)) => wire::failure(&to_status(error)),
            None => Outcome::Unknown("its process has ended".into()),
        };
        let (client, request, returned) = (FREEZE_CLIENT, Request::Put(put), book.now());
        book.operation(Operation { client, member, request, called, returned, outcome });
    }));
    tokio::time::sleep(time).await;
}
