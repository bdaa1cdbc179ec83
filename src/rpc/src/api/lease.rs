//! Handlers for the Lease service.

use crate::api::decoder::Requests;
use crate::api::handler::{Responses, StreamCall, UnaryCall};
use crate::api::interceptor::{Interceptor, credentials, split};
use crate::api::rpc::Method;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use detcd_proto::{Error, to_status};
use detcd_server::audit::{Origin, Subject};
use detcd_server::{Caller, LeaseService, Lifecycle};
use detcd_state::auth::Credentials;
use futures::FutureExt;
use futures::stream::{self, Stream, StreamExt};
use prost::Message;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tonic::{Request, Status};

/// The maximum number of concurrent keep-alives per stream, not counting those that are stuck.
const KEEP_ALIVES_IN_FLIGHT: Threshold = Threshold::new("lease/alives-under-way", 256, 1);
/// The memory charged for each in-flight keep-alive.
const KEEP_ALIVE_BYTES: usize = 1 << 10;

pub(super) async fn grant(
    call: UnaryCall<'_>,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Error> {
    call.api.lease.grant(call.caller, request).await
}

pub(super) async fn revoke(
    call: UnaryCall<'_>,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Error> {
    call.api.lease.revoke(call.caller, request).await
}

pub(super) async fn time_to_live(
    call: UnaryCall<'_>,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Error> {
    call.api.lease.time_to_live(call.caller, request).await
}

pub(super) async fn list(
    call: UnaryCall<'_>,
    _request: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Error> {
    call.api.lease.list(call.caller).await
}

/// Renews a lease for each request on the stream, processing several concurrently.
pub(super) async fn keep_alive(
    call: StreamCall<'_, LeaseKeepAliveRequest>,
    request: Request<Requests<LeaseKeepAliveRequest>>,
) -> Result<Responses<LeaseKeepAliveResponse>, Status> {
    let credentials = credentials(&request);
    let origin = Origin::of(&request);
    let (headers, requests) = split(request);
    let (caller, accepted) = call.open_bidi(headers, |caller| async { Ok(caller) }).await?;

    let interceptor = &call.api.interceptor;
    let stream = Arc::new(KeepAliveStream {
        service: call.api.lease.clone(),
        interceptor: interceptor.clone(),
        method: call.method.clone(),
        subject: call.subject,
        caller,
        credentials,
        origin,
    });

    let counters = call.method.counters.clone();
    let failures = &interceptor.metrics.server_stream_failures_total;
    let failures = failures.with_label_values(&["receive", "lease-keepalive"]);
    let slots = Arc::new(Semaphore::new(KEEP_ALIVES_IN_FLIGHT.get()));

    // Each renewal gets a channel that closes when its predecessor finishes, which keeps the
    // responses in order although the renewals run concurrently.
    let mut last_done = None;
    let responses = until_closing(requests, interceptor.lifecycle.clone())
        .inspect(move |request| {
            if let Ok(request) = request {
                counters.received(request.encoded_len());
            }
        })
        .then(move |request| slots.clone().acquire_owned().map(|slot| (request, slot.ok())))
        .map(move |(request, slot)| {
            let (done, on_done) = oneshot::channel();
            let position = Position { previous: last_done.replace(on_done), slot, _done: done };
            renew_in_order(stream.clone(), request, position)
        })
        // The slots limit how fast stuck renewals accumulate, and the request timeout ends them.
        .buffer_unordered(usize::MAX)
        .inspect(move |response| {
            if response.is_err() {
                failures.inc();
            }
        });
    Ok(accepted.respond(responses))
}

/// Yields the stream's requests until the member stops serving, then ends with an error.
fn until_closing(
    requests: Requests<LeaseKeepAliveRequest>,
    lifecycle: Arc<Lifecycle>,
) -> impl Stream<Item = Result<LeaseKeepAliveRequest, Status>> {
    let closing = Box::pin(async move { lifecycle.closing().await });
    stream::unfold(Some((requests, closing)), |open| async {
        let (mut requests, mut closing) = open?;
        tokio::select! {
            biased;
            error = &mut closing => Some((Err(to_status(error)), None)),
            request = requests.next() => Some((request?, Some((requests, closing)))),
        }
    })
}

/// State shared by the keep-alives on one stream.
struct KeepAliveStream {
    service: Arc<LeaseService>,
    interceptor: Arc<Interceptor>,
    method: Method,
    subject: fn(&LeaseKeepAliveRequest) -> Subject,
    caller: Caller,
    credentials: Credentials,
    origin: Origin,
}

/// A renewal's position in its stream. Dropping it lets the next response follow.
struct Position {
    previous: Option<oneshot::Receiver<()>>,
    /// Released early if the renewal is stuck, so that the stream keeps reading requests.
    slot: Option<OwnedSemaphorePermit>,
    _done: oneshot::Sender<()>,
}

/// Responds to keep-alives in request order, as etcd does, unless the previous renewal is stuck.
///
/// A renewal can wait for a hung disk, for example if its lease is being revoked. The client would
/// consider its other leases expired if their responses waited too.
async fn renew_in_order(
    stream: Arc<KeepAliveStream>,
    request: Result<LeaseKeepAliveRequest, Status>,
    mut position: Position,
) -> Result<LeaseKeepAliveResponse, Status> {
    // The shortest TTL is one and a half election timeouts.
    let limit = stream.interceptor.settings.election_timeout / 2;
    let mut renewal = pin!(renew(&stream, request));
    let response = match stream.interceptor.clock.within(limit, renewal.as_mut()).await {
        Some(response) => response,
        None => {
            drop(position.slot.take());
            renewal.await
        }
    };

    if let Some(previous) = position.previous.take() {
        if response.is_ok() {
            stream.interceptor.clock.within(limit, previous).await;
        } else {
            // An error ends the stream, and would discard the previous response.
            let _dropped = previous.await;
        }
    }

    // Release the memory that was charged for this renewal. `renew` explains the reference count.
    stream
        .caller
        .permit
        .release_retained_above((Arc::strong_count(&stream) - 1) * KEEP_ALIVE_BYTES);
    response
}

/// Responds to one keep-alive. As in etcd, the header is taken before the renewal, so its revision
/// is never later than the state that the response describes.
async fn renew(
    stream: &Arc<KeepAliveStream>,
    request: Result<LeaseKeepAliveRequest, Status>,
) -> Result<LeaseKeepAliveResponse, Status> {
    let request = request?;
    // Each in-flight renewal holds a reference to the stream, so the reference count gives the
    // number of renewals to charge memory for.
    stream
        .caller
        .permit
        .retain_bytes(Arc::strong_count(stream) * KEEP_ALIVE_BYTES)
        .map_err(to_status)?;

    let id = request.id;
    let header = Some(stream.interceptor.status.header());
    // Identify the caller again: its token or permissions may have changed since the stream opened.
    let caller = Caller {
        identity: stream.interceptor.auth.reidentify(&stream.caller.identity, &stream.credentials),
        ..stream.caller.clone()
    };
    let renewed = stream.service.renew(&caller, id).await.map_err(to_status);

    // Renewals are too frequent to audit, so only failures are recorded.
    if let Err(rejection) = &renewed
        && let Some(mut record) = stream.interceptor.record(
            &stream.method,
            || (stream.subject)(&request),
            || stream.origin.clone(),
        )
    {
        record.set_user(&caller.identity);
        record.end(Some(rejection));
    }

    let ttl = renewed?;
    Ok(LeaseKeepAliveResponse { header, id, ttl })
}
