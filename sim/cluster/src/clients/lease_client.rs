//! Clients that repeatedly grant a lease, attach keys, keep it alive for a while, and then revoke
//! it or let it expire.

use crate::caller::{Caller, with_metadata};
use crate::network::addresses::channel;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
};
use sim_check::history::Context;
use sim_check::history::calls::{Request, Response};
use sim_check::history::requests;
use sim_machine::disk::Stalled;
use sim_plan::fault::Target;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::Status;

/// How long the leader's disk stalls while a lease is replaced.
const APPLY_DELAY: Duration = Duration::from_millis(80);

/// The number of leases that [`abandon_many`] grants.
const ABANDONED_LEASES: usize = 24;

/// A long-lived keep-alive stream.
struct KeepAliveStream {
    requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    responses: tonic::Streaming<LeaseKeepAliveResponse>,
}

/// A successful renewal, whose stream may be used again.
struct Renewal {
    context: Context,
    stream: KeepAliveStream,
}

/// Repeatedly grants and holds leases until the phase ends.
pub async fn run(mut caller: Caller) {
    while caller.pause(10..=400).await {
        hold(&mut caller).await;
    }
}

/// Grants a lease and uses it for a few rounds. Then revokes it, or leaves it to expire.
async fn hold(caller: &mut Caller) {
    // With ID 0 the server chooses the ID. There are only two fixed IDs, so that they are reused
    // often. Each has the same TTL as in the request generator.
    let (id, ttl) = *caller.rng.pick(&[(0, 1), (0, 1), (0, 2), (0, 4), (2, 1), (3, 2)]);
    let member = caller.random_member();
    let Some((id, ttl)) = caller.grant(member, id, ttl).await else { return };
    // Longer leases rarely expire before the run ends.
    if ttl == 1 && caller.generator.reuses() {
        return replace_at_expiry(caller, member, id).await;
    }

    let mut last_renewal = None;
    for round in 0..caller.rng.between(1, 12) {
        // Pause for 5% to 45% of the TTL. The first round does not pause, so its call may reach a
        // member that has not applied the grant yet.
        if round > 0 && !caller.pause(ttl * 50..=ttl * 450).await {
            return;
        }

        let other = caller.random_member();
        // Only a renewal tells whether the lease still exists. The other calls give `None`.
        let is_alive = match caller.rng.weighted(&[4, 3, 4, 1]) {
            0 => renew_on_stream(caller, member, &mut last_renewal, id).await,
            1 => caller.renew(other, id).await,
            2 => {
                let put = put_with_lease(caller, id);
                drop(caller.call(other, put).await);
                None
            }
            _ => {
                drop(caller.call(other, requests::time_to_live(id)).await);
                None
            }
        };
        if is_alive == Some(false) {
            caller.event_log().reach("holder lost its lease");
            return;
        }
    }

    if caller.rng.chance(300) {
        drop(caller.call_any(requests::revoke(id)).await);

        // A follower may have acknowledged the revocation before the leader has applied it.
        caller.renew(member, id).await;
    }
}

/// Revokes a one-second lease and grants its ID again just before it expires. The leader applies
/// both late, and still proposes the expiry of the old lease, which must not affect the new one.
async fn replace_at_expiry(caller: &mut Caller, member: usize, id: i64) {
    if caller.pause(930..=980).await {
        let cluster = &caller.cluster;
        let leader = cluster.resolve(Target::Leader);
        cluster.undo_after(APPLY_DELAY, cluster.stall_disk(leader, Stalled::Device));

        let grant = Request::LeaseGrant(LeaseGrantRequest { id, ttl: 1 });
        let put = put_with_lease(caller, id);
        caller.pipeline(member, vec![requests::revoke(id), grant, put]);
    }
}

/// Grants many leases concurrently and never renews them, as when a rack of clients loses power.
/// They expire in one log entry, which has more revisions than a member publishes in one step.
pub(super) async fn abandon_many(mut caller: Caller) {
    if !caller.pause(300..=1_000).await {
        return;
    }

    let member = caller.random_member();
    let holders = (0..ABANDONED_LEASES).map(|number| {
        let mut holder = caller.share(member);
        async move {
            let Some((lease, _)) = holder.grant(member, /* id */ 0, /* ttl */ 1).await else {
                return;
            };
            let key = format!("a/holder {number}").into();
            let put = PutRequest { key, lease, ..Default::default() };
            drop(holder.call(member, Request::Put(put)).await);
        }
    });
    futures::future::join_all(holders).await;
}

fn put_with_lease(caller: &mut Caller, lease: i64) -> Request {
    let key = caller.generator.valid_key();
    Request::Put(PutRequest { key, value: caller.generator.value(), lease, ..Default::default() })
}

/// Like `Caller::renew`, but reuses the stream of the last renewal if it can.
async fn renew_on_stream(
    caller: &mut Caller,
    member: usize,
    last_renewal: &mut Option<Renewal>,
    id: i64,
) -> Option<bool> {
    let context = caller.context(member);

    // A stream keeps its original token. It may also have been broken by a fault since the last
    // renewal, which would fail this request long after that fault.
    let usable = last_renewal.take().filter(|last| {
        last.context.token == context.token
            && caller.event_log().view().conditions().is_fault_free(member, last.context.time())
    });

    let request = LeaseKeepAliveRequest { id };
    let renewal = async {
        let mut stream = match usable {
            Some(Renewal { stream, .. }) => stream,
            None => open_stream(&context).await?,
        };
        let _broken = stream.requests.send(request);
        let response =
            stream.responses.message().await?.ok_or(Status::unknown("the stream has ended"))?;
        *last_renewal = Some(Renewal { context: context.clone(), stream });
        Ok(Response::LeaseKeepAlive(response))
    };
    match caller.record(context.clone(), Request::LeaseKeepAlive(request), renewal).await {
        Ok(Response::LeaseKeepAlive(renewed)) => Some(renewed.ttl > 0),
        _ => None,
    }
}

/// Opens a LeaseKeepAlive stream to the member of `context`, with its metadata.
async fn open_stream(context: &Context) -> Result<KeepAliveStream, Status> {
    let (requests, mut outgoing) = mpsc::unbounded_channel();
    let outgoing = futures::stream::poll_fn(move |cx| outgoing.poll_recv(cx));
    let mut client = LeaseClient::new(channel(context.member));
    let responses = client.lease_keep_alive(with_metadata(context, outgoing)).await?;
    Ok(KeepAliveStream { requests, responses: responses.into_inner() })
}
