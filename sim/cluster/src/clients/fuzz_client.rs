//! Clients that send fuzzed requests (`sim/fuzzers`), cancel them at any moment and retry them.
//!
//! The API model checks the responses to the requests that it knows. For other requests, the
//! members must only stay up, agree, serve the other clients, and be idle in the end.

use crate::caller::Caller;
use crate::members::cluster::Cluster;
use crate::network::addresses::channel;
use detcd_proto::etcdserverpb::SnapshotRequest;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::v3electionpb::LeaderRequest;
use detcd_proto::v3electionpb::election_client::ElectionClient;
use futures::stream;
use futures::stream::StreamExt;
use prost::Message;
use prost_reflect::DynamicMessage;
use sim_check::causes::ledger::ALL;
use sim_check::causes::{Cause, Timing};
use sim_check::history::calls;
use sim_check::history::calls::Request;
use sim_fuzzers::requests::{FuzzedRequest, Fuzzer, KnownState};
use sim_machine::timer;
use std::sync::atomic::AtomicI64;
use std::time::Duration;
use tonic::{Response, Status, Streaming};

/// Sends fuzzed requests until the phase ends. Each is sent once for each of its generated
/// timeouts.
pub(crate) async fn run(mut caller: Caller) {
    let fuzzer = Fuzzer::new(caller.rng.next());
    // A timeout shorter than the expected response time would hide a hung request.
    let response_time = Duration::from_nanos(Timing::of(caller.cluster.plan()).response);
    let default_timeout = caller.timeout.max(2 * response_time);
    let mut number = 0;

    while caller.pause(1..=50).await {
        number += 1;
        let fuzzed = fuzzer.generate(number, &known(&caller.cluster));
        for timeout in &fuzzed.timeouts {
            let mut caller = caller.fork();
            caller.timeout = timeout.unwrap_or(default_timeout);
            if let Ok(Ok(())) = timer::timeout(caller.timeout, send(&mut caller, &fuzzed)).await {
                caller.event_log().reach("fuzzed request accepted");
            }
        }
    }
}

/// Real member IDs and a real revision for the fuzzer, so that its requests pass validation.
fn known(cluster: &Cluster) -> KnownState {
    let view = cluster.event_log().view();
    let newest_leader = view.leaders.iter().flatten().last().copied();
    let members = view.current();
    KnownState {
        members: members.into_iter().filter_map(|member| view.id_of(member)).collect(),
        leader: newest_leader.and_then(|leader| view.id_of(leader)).unwrap_or_default(),
        revision: AtomicI64::new(view.acknowledged_revision),
        has_long_leases: false,
    }
}

/// Sends a request once, and reads the whole response.
async fn send(caller: &mut Caller, fuzzed: &FuzzedRequest) -> Result<(), Status> {
    let member = caller.random_member();
    let channel = channel(member);
    let name = fuzzed.method.name();

    // User changes would lock the other clients out, and an added member would never start.
    if fuzzed.method.parent_service().name() == "Auth" || name == "MemberAdd" {
        return Ok(());
    }
    // Tell the checkers that a leader change is expected now.
    if name == "MoveLeader" {
        caller.event_log().add_cause(Cause::OperatorTransfer, ALL);
    }

    if let Some(request) = fuzzed.messages.first().and_then(|message| Request::of(name, message)) {
        // The model can't predict these requests with boundary values, so they bypass the history.
        if request.is_lock_or_election()
            || request.is_membership_change()
            || ["Hash", "HashKV", "Downgrade"].contains(&name)
        {
            return calls::send(channel, tonic::Request::new(request)).await.map(drop);
        }
        return caller.call(member, request).await.map(drop);
    }

    // What remains are the streaming RPCs, which also bypass the history.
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

/// Converts a dynamic message to its generated type; `None` if it is nested too deeply to decode.
fn typed<T: Message + Default>(message: &DynamicMessage) -> Option<T> {
    message.transcode_to().ok()
}

/// The messages that a client sends over a stream. It may leave the stream open.
fn outgoing<T>(fuzzed: &FuzzedRequest) -> impl futures::Stream<Item = T> + Send + 'static
where
    T: Message + Default + 'static,
{
    let messages: Vec<T> = fuzzed.messages.iter().filter_map(typed).collect();

    // Taking one item of `pending` hangs, and taking none ends the stream immediately.
    let end = stream::pending().take(usize::from(fuzzed.open));
    stream::iter(messages).chain(end)
}

/// Reads a response stream to its end, and discards the messages.
async fn drain<T>(response: Response<Streaming<T>>) -> Result<(), Status> {
    let mut incoming = response.into_inner();
    while incoming.message().await?.is_some() {}
    Ok(())
}
