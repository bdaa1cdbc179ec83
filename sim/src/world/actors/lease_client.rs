//! Clients that hold one lease after the other. They attach keys, keep the lease alive for a while,
//! and then revoke it or let it run out.

use crate::api::calls::{Request, Response};
use crate::api::history::Context;
use crate::api::requests;
use crate::world::caller::{Caller, with_metadata};
use crate::world::harness::addresses::channel;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest};
use tokio::sync::mpsc;
use tonic::Status;

/// A stream of keep-alives that stays open.
struct Link {
    requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    responses: tonic::Streaming<LeaseKeepAliveResponse>,
}

pub(crate) async fn run(mut caller: Caller) {
    while caller.pause(10..=400).await {
        hold(&mut caller).await;
    }
}

async fn hold(caller: &mut Caller) -> Option<()> {
    // Few ids are chosen, so that each is granted again. Their TTLs are those of the generator.
    let (id, ttl) = *caller.rng.pick(&[(0, 1), (0, 1), (0, 2), (0, 4), (2, 1), (3, 2)]);
    let member = caller.some_member();
    let (id, ttl) = caller.grant(member, id, ttl).await?;

    let mut link = None;
    for round in 0..caller.rng.between(1, 12) {
        // The first call may reach another member before the grant is applied there.
        if round > 0 && !caller.pause(ttl * 50..=ttl * 450).await {
            return None;
        }

        let other = caller.some_member();
        let is_alive = match caller.rng.weighted(&[4, 3, 4, 1]) {
            0 => renew_on_stream(caller, member, &mut link, id).await,
            1 => caller.renew(other, id).await,
            2 => {
                let key = caller.generator.valid_key();
                let put = PutRequest {
                    key,
                    value: caller.generator.value(),
                    lease: id,
                    ..Default::default()
                };
                drop(caller.ask(other, Request::Put(put)).await);
                None
            }
            _ => {
                drop(caller.ask(other, requests::time_to_live(id)).await);
                None
            }
        };
        if is_alive == Some(false) {
            caller.event_log().reach("lease gone under its holder");
            return None;
        }
    }

    if caller.rng.chance(300) {
        caller.ask_any(requests::revoke(id)).await.ok()?;
    }
    Some(())
}

/// Like `Caller::renew`, over the stream of the previous renewal if that was calm.
async fn renew_on_stream(
    caller: &mut Caller,
    member: usize,
    link: &mut Option<(Context, Link)>,
    id: i64,
) -> Option<bool> {
    let context = caller.context(member);

    // A stream keeps its first token. And it may have broken long ago, which this call would show.
    let usable = link.take().filter(|(before, _)| {
        let ledger = &caller.event_log().lock_ledger().ledger;
        before.token == context.token && ledger.conditions.is_calm(member, before.time())
    });

    let request = LeaseKeepAliveRequest { id };
    let renewal = async {
        let mut open = match usable {
            Some((_, open)) => open,
            None => open_link(&context).await?,
        };
        let _broken = open.requests.send(request);
        let response =
            open.responses.message().await?.ok_or(Status::unknown("the stream has ended"))?;
        *link = Some((context.clone(), open));
        Ok(Response::LeaseKeepAlive(response))
    };
    match caller.record(context.clone(), Request::LeaseKeepAlive(request), renewal).await {
        Ok(Response::LeaseKeepAlive(renewed)) => Some(renewed.ttl > 0),
        _ => None,
    }
}

async fn open_link(context: &Context) -> Result<Link, Status> {
    let (requests, mut outgoing) = mpsc::unbounded_channel();
    let outgoing = futures::stream::poll_fn(move |cx| outgoing.poll_recv(cx));
    let mut client = LeaseClient::new(channel(context.member));
    let responses = client.lease_keep_alive(with_metadata(context, outgoing)).await?;
    Ok(Link { requests, responses: responses.into_inner() })
}
