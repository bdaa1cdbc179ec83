//! Clients that send fuzzed requests (see `fuzzed`), give them up at any moment and send them
//! again.
//!
//! The model of the whole API judges the responses to the requests that it knows. With all others,
//! the members must stay up, agree, respond to the other clients and come to rest.

use crate::api::calls;
use crate::api::calls::Request;
use crate::causes::Cause;
use crate::causes::ledger::ALL;
use crate::fuzzed::{FuzzedRequest, Fuzzer, Known};
use crate::timer;
use crate::world::caller::Caller;
use crate::world::harness::addresses::channel;
use crate::world::harness::cluster::Cluster;
use detcd_proto::etcdserverpb::SnapshotRequest;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::v3electionpb::LeaderRequest;
use detcd_proto::v3electionpb::election_client::ElectionClient;
use futures::stream;
use futures::stream::StreamExt;
use prost::Message;
use prost_reflect::DynamicMessage;
use std::sync::atomic::AtomicI64;
use tonic::{Response, Status, Streaming};

pub(crate) async fn run(mut caller: Caller) {
    let fuzzer = Fuzzer::new(caller.rng.next());
    let limit = caller.timeout;
    let mut number = 0;

    while caller.pause(1..=50).await {
        number += 1;
        let fuzzed = fuzzer.draw(number, &known(&caller.cluster));
        for give_up in &fuzzed.timeouts {
            let mut caller = caller.fork();
            caller.timeout = give_up.unwrap_or(limit);
            if let Ok(Ok(())) = timer::timeout(caller.timeout, send(&mut caller, &fuzzed)).await {
                caller.event_log().reach("fuzzed request taken");
            }
        }
    }
}

/// The members and the revision that the requests name, so that they are not refused at once.
fn known(cluster: &Cluster) -> Known {
    let event_log = cluster.event_log().lock();
    let id = |member: usize| event_log.id_of(member);
    let leader = event_log.leaders.iter().flatten().last().copied().and_then(id);
    Known {
        members: event_log.current().into_iter().filter_map(id).collect(),
        leader: leader.unwrap_or_default(),
        revision: AtomicI64::new(event_log.acknowledged_revision),
        lasting: false,
    }
}

/// Sends a request once, and reads the whole response.
async fn send(caller: &mut Caller, fuzzed: &FuzzedRequest) -> Result<(), Status> {
    let member = caller.some_member();
    let channel = channel(member);
    let name = fuzzed.method.name();

    // Changes of users would lock the other clients out, and an added member would never start.
    if fuzzed.method.parent_service().name() == "Auth" || name == "MemberAdd" {
        return Ok(());
    }
    if name == "MoveLeader" {
        caller.event_log().strike(Cause::Transfer, ALL);
    }

    if let Some(request) = fuzzed.messages.first().and_then(|it| Request::of(name, it)) {
        // The model does not know what these do with boundary values.
        if request.is_of_queue()
            || request.is_of_members()
            || ["Hash", "HashKV", "Downgrade"].contains(&name)
        {
            return calls::send(channel, tonic::Request::new(request)).await.map(drop);
        }
        return caller.ask(member, request).await.map(drop);
    }

    match name {
        "Watch" => drain(WatchClient::new(channel).watch(outgoing(fuzzed)).await?).await,
        "Observe" => {
            let Some(request) = typed::<LeaderRequest>(&fuzzed.messages[0]) else { return Ok(()) };
            drain(ElectionClient::new(channel).observe(request).await?).await
        }
        "Snapshot" => {
            drain(MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await?).await
        }
        _ => Ok(()),
    }
}

/// Converts the message to its own type. Returns nothing if it is nested too deep to be decoded.
fn typed<T: Message + Default>(message: &DynamicMessage) -> Option<T> {
    message.transcode_to().ok()
}

/// The messages that a client sends over a stream. It may leave the stream open.
fn outgoing<T>(fuzzed: &FuzzedRequest) -> impl futures::Stream<Item = T> + Send + 'static
where
    T: Message + Default + 'static,
{
    let messages: Vec<T> = fuzzed.messages.iter().filter_map(typed).collect();
    let end = stream::pending().take(usize::from(fuzzed.open));
    stream::iter(messages).chain(end)
}

async fn drain<T>(response: Response<Streaming<T>>) -> Result<(), Status> {
    let mut incoming = response.into_inner();
    while incoming.message().await?.is_some() {}
    Ok(())
}
