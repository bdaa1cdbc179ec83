//! Contends for a lock with the production client's `Session` and `KeyQueue`, like `detcdctl lock`.

use super::{RealClient, check_final_error, is_tainted, require_completion};
use crate::caller::Caller;
use crate::caller::real_client::{RealTransport, member_at};
use detcd_client::{Client, Error, KeyQueue, Result, Session};
use detcd_proto::etcdserverpb::{PutRequest, RangeResponse};
use sim_check::history::calls::Request;
use sim_check::history::{HoldEnd, LockHold};
use sim_check::observation::Observation;
use sim_machine::timer;
use sim_plan::fault::trigger::TriggerEvent;
use std::convert::Infallible;
use std::time::Duration;

/// Sorts before the keys of the other clients, so that few of their deletions include the queue.
const LOCK: &str = "Jobs";

/// Takes the lock repeatedly, each time with a new session. Every holder eventually releases the
/// lock or lets it expire, so every waiter must get its turn.
pub(crate) async fn run(caller: Caller) {
    require_completion(caller, "get a free lock", async |caller| {
        let Some(mut real) = RealClient::connect(caller).await else { return };
        while real.caller.pause(1..=300).await {
            if let Err(error) = take_turn(&mut real).await {
                check_final_error(&real.caller, &error);
            }
        }
    })
    .await;
}

/// Waits for the lock, holds it, and usually releases it.
async fn take_turn(real: &mut RealClient) -> Result<()> {
    let queue = KeyQueue::new(LOCK.as_bytes());
    let event_log = real.caller.event_log().clone();
    let began_at = event_log.now();

    let ttl_secs = *real.caller.rng.pick(&[1, 1, 2]);
    let mut session = Session::grant(&mut real.client, ttl_secs).await?;
    let watch_count = real.transport.watch_creations().len();
    let Some(held) = queue.acquire(&mut real.client, &mut session, "".into()).await? else {
        return Ok(());
    };
    if real.transport.watch_creations().len() > watch_count {
        event_log.reach("real client waited for a lock");
    }

    let client = real.caller.client;
    let acquired_at = event_log.now();
    event_log.line(format_args!("c{client} holds the lock with lease {:x}", session.lease()));
    let end = hold(real, &mut session, &held).await;
    event_log.line(format_args!("c{client} no longer holds the lock: {end:?}"));

    if !is_tainted(&real.caller, began_at) {
        let hold = LockHold {
            client,
            name: LOCK.into(),
            kv: held.kvs[0].clone(),
            revision: held.header.unwrap_or_default().revision,
            time: acquired_at..event_log.now(),
            end,
        };
        event_log.observe(Observation::LockHold(hold));
    }

    // Without a release, or if the release times out, the lock is freed when the lease expires.
    if real.caller.rng.chance(100) {
        return Ok(());
    }
    match queue.release(&mut real.client, session).await {
        Ok(_) | Err(Error::Timeout) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Acts as the holder for a random time, or until the client reports that the lock is lost.
async fn hold(real: &mut RealClient, session: &mut Session, held: &RangeResponse) -> HoldEnd {
    let RealClient { caller, transport, client } = real;
    let member = member_at(client.connector().address());
    let writes = write(caller.fork(), transport, client.clone());
    let watches_key = caller.rng.chance(500);

    let work = async {
        if !caller.rng.chance(400) {
            return caller.pause(1..=200).await;
        }

        // Only a hold that outlasts the TTL depends on renewals.
        caller.pause(400..=800).await;
        caller.event_log().fire_triggers(member, TriggerEvent::LockHeld);
        caller.pause(1_000..=1_600).await
    };
    tokio::select! {
        biased;
        () = session.lost() => HoldEnd::SessionLost,
        Ok(()) = KeyQueue::deleted(client.clone(), held), if watches_key => HoldEnd::KeyDeleted,
        _ = work => HoldEnd::Finished,
        never = writes => match never {},
    }
}

/// Puts unique values. Each put is recorded once, however many attempts the client makes, so the
/// model allows it to be applied only once.
async fn write(mut caller: Caller, transport: &RealTransport, mut client: Client) -> Infallible {
    loop {
        let mut value = caller.generator.value();
        // Stay below the smallest request size limit of any plan.
        value.truncate(100);
        let put = PutRequest { key: caller.generator.valid_key(), value, ..Default::default() };

        let member = member_at(client.connector().address());
        drop(transport.record(member, Request::Put(put.clone()), client.call(put)).await);
        timer::sleep(Duration::from_millis(caller.rng.between(10, 200))).await;
    }
}
