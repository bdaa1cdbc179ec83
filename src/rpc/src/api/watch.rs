//! The handler for the Watch service's bidirectional stream.

use crate::api::decoder::Requests;
use crate::api::handler::{Responses, StreamCall};
use crate::api::interceptor::{Interceptor, credentials, split};
use crate::api::rpc::Method;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use detcd_proto::{Error, to_status};
use detcd_server::WatchSession;
use detcd_server::admission::charges::WATCHER_BYTES;
use detcd_server::admission::{Charge, FREE_BYTES, Permit, WorkKind};
use detcd_server::audit::{Origin, Subject};
use detcd_state::auth::{Credentials, Identity};
use detcd_state::watch::Batch;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use prometheus::IntCounter;
use prost::Message;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::{Request, Status};

/// The number of in-memory copies of a watcher's key and range end.
const KEY_COPIES: usize = 2;
/// The maximum number of requests a stream handles before yielding to other tasks.
const REQUESTS_AT_ONCE: Threshold = Threshold::new("watch/requests-at-once", 128, 1);
/// After this many responses, a stream waits in a fair queue, so that other clients can send too.
const RESPONSES_PER_BATCH: Threshold = Threshold::new("watch/responses-in-turn", 64, 1);

/// Opens a stream on which a client creates and cancels watchers, and receives their events.
pub(super) async fn watch(
    call: StreamCall<'_, WatchCreateRequest>,
    request: Request<Requests<WatchRequest>>,
) -> Result<Responses<WatchResponse>, Status> {
    let service = &call.api.watch;
    let credentials = credentials(&request);
    let origin = Origin::of(&request);
    let (headers, requests) = split(request);
    let ((session, caller), accepted) = call
        .open_bidi(headers, |caller| async move {
            let session = service.open().map_err(to_status)?;
            Ok((session, caller))
        })
        .await?;

    let failures = &call.api.interceptor.metrics.server_stream_failures_total;
    let responses = WatchStream {
        interceptor: call.api.interceptor.clone(),
        stream_identity: caller.identity,
        credentials,
        origin,
        session,
        permit: caller.permit,
        requests_taken: 0,
        responses_sent: 0,
        pacing: None,
        reservation: None,
        load_bytes: 0,
        fragment_bytes: 0,
        requests: Some(requests),
        method: call.method.clone(),
        subject: call.subject,
        failures: failures.with_label_values(&["receive", "watch"]),
    };
    Ok(accepted.respond(responses))
}

/// A watch response stream. Requests are read only when a response is polled, so a single task does
/// both, and a client that stops reading responses gets backpressure on its requests.
struct WatchStream {
    interceptor: Arc<Interceptor>,
    /// The identity that opened the stream.
    stream_identity: Identity,
    /// Kept so that each new watcher is authorized against the permissions in effect at the time.
    credentials: Credentials,
    origin: Origin,
    session: WatchSession,
    permit: Permit,
    /// The number of requests handled since this task last yielded.
    requests_taken: usize,
    responses_sent: usize,
    /// Completes when this stream may send again; see `RESPONSES_PER_BATCH`.
    pacing: Option<BoxFuture<'static, ()>>,
    reservation: Option<Reservation>,
    /// The memory reserved for the events that are being read from disk.
    load_bytes: usize,
    /// The memory reserved for the response whose fragments are being sent.
    fragment_bytes: usize,
    /// `None` once the client has closed its sending side.
    requests: Option<Requests<WatchRequest>>,
    method: Method,
    subject: fn(&WatchCreateRequest) -> Subject,
    /// Counts the streams whose requests could not be read.
    failures: IntCounter,
}

/// A wait for the memory to send some events.
struct Reservation {
    /// `None` once their watcher has been canceled.
    batch: Option<Batch>,
    wait: BoxFuture<'static, Result<(), Error>>,
}

impl WatchStream {
    /// Handles pending requests, unless the client needs to read responses first.
    fn read_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        while let Some(requests) = &mut self.requests {
            if self.session.is_congested() || self.requests_taken >= REQUESTS_AT_ONCE.get() {
                return Ok(());
            }
            match Pin::new(requests).poll_next(cx) {
                Poll::Pending => {
                    self.requests_taken = 0;
                    return Ok(());
                }
                Poll::Ready(None) => self.requests = None,
                Poll::Ready(Some(request)) => self.handle_request(request?),
            }
        }
        Ok(())
    }

    /// The next response. Large events stay queued in the watch hub until there is memory to encode
    /// them, while small responses pass. If that reservation fails, their watcher is canceled.
    fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<WatchResponse, Error>>> {
        loop {
            self.poll_reservation(cx);

            let mut response_bytes = None;
            let mut refused = None;
            let polled = self.session.poll_next(cx, &mut |batch| {
                let bytes = encoding_bytes(&self.permit, batch);
                if bytes > FREE_BYTES.get() && !self.permit.try_reserve(self.load_bytes + bytes) {
                    refused.get_or_insert(batch);
                    return false;
                }
                if batch.has_cold_values {
                    self.load_bytes = bytes;
                } else {
                    response_bytes = Some(bytes);
                }
                true
            });
            self.keep_reservations(&polled, response_bytes);

            // A stream that waited while it holds memory could deadlock with others.
            if polled.is_ready() || self.reservation.is_some() || self.load_bytes > 0 {
                return polled;
            }
            let Some(batch) = refused else { return polled };
            let permit = self.permit.clone();
            let wait = async move { permit.wait_for(encoding_bytes(&permit, batch)).await };
            self.reservation = Some(Reservation { batch: Some(batch), wait: wait.boxed() });
        }
    }

    /// Ends the wait for memory if it is over.
    fn poll_reservation(&mut self, cx: &mut Context<'_>) {
        let Some(Reservation { batch, wait }) = &mut self.reservation else { return };
        let Poll::Ready(outcome) = wait.poll_unpin(cx) else { return };
        match (*batch, outcome) {
            (Some(_), Ok(())) => {}
            (Some(batch), Err(_)) => self.session.cancel_for_memory(batch),
            (None, _) => self.permit.shrink_to(0),
        }
        self.reservation = None;
    }

    /// Keeps the reservations for a load and for a fragmented response until they are sent.
    /// `response_bytes` is the new reservation for `polled`, unless that comes from a load.
    fn keep_reservations(
        &mut self,
        polled: &Poll<Option<Result<WatchResponse, Error>>>,
        response_bytes: Option<usize>,
    ) {
        let loaded_bytes = if self.session.is_loading() { 0 } else { take(&mut self.load_bytes) };
        self.fragment_bytes = match polled {
            Poll::Ready(Some(Ok(response))) if response.fragment => {
                self.fragment_bytes.max(response_bytes.unwrap_or(loaded_bytes))
            }
            _ => 0,
        };
        self.permit.set_pending_bytes(self.load_bytes + self.fragment_bytes);
    }

    /// Checks the client's watcher limit and reserves memory for a new watcher.
    fn admit_watcher(&self, create: &WatchCreateRequest) -> Result<(), Error> {
        let charged_bytes = self.update_watcher_charge();
        self.permit.may_watch()?;

        let key_bytes = create.key.len() + create.range_end.len();
        self.permit.retain_bytes(charged_bytes + WATCHER_BYTES + KEY_COPIES * key_bytes)
    }

    /// Updates the permit's watcher count and memory charge to match the current watchers,
    /// releasing the share of any that have ended. Returns the memory charged, in bytes.
    fn update_watcher_charge(&self) -> usize {
        let (count, key_bytes) = self.session.watchers();
        let bytes = count * WATCHER_BYTES + KEY_COPIES * key_bytes;
        self.permit.set(Charge::Watchers, count);
        self.permit.release_retained_above(bytes);
        bytes
    }

    fn handle_request(&mut self, request: WatchRequest) {
        self.requests_taken += 1;
        self.method.counters.received(request.encoded_len());

        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create_watcher(&create),
            Some(RequestUnion::CancelRequest(cancel)) => self.session.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.session.request_progress(),
            // A request from a newer API version. etcd ignores it too.
            None => {}
        }
    }

    /// Creates or rejects a watcher. The outcome is sent as a response on the stream.
    fn create_watcher(&self, create: &WatchCreateRequest) {
        let record = self.interceptor.record(
            &self.method,
            || (self.subject)(create),
            || self.origin.clone(),
        );
        let identity = self.interceptor.auth.reidentify(&self.stream_identity, &self.credentials);

        let rejection = match self.admit_watcher(create) {
            Ok(()) => self.session.create(&identity, create),
            Err(error) => {
                self.session.reject(&error);
                Some(error)
            }
        };
        let rejection = rejection.map(to_status);
        self.update_watcher_charge();

        if let Some(mut record) = record {
            record.set_user(&identity);
            record.end(rejection.as_ref());
        }
    }
}

/// The additional memory needed to send `batch`, beyond what its queued events already take.
fn encoding_bytes(permit: &Permit, batch: Batch) -> usize {
    let beyond = |held: usize| permit.response_bytes(batch.size) - held.min(batch.size.bytes);
    let bytes = beyond(batch.share_bytes);

    // A watcher must not be canceled because others have queued the same events. A reservation of
    // this size leaves no room for a second one, so it may count all of their memory as its own.
    if permit.is_oversized(bytes) { beyond(batch.queued_bytes) } else { bytes }
}

impl Stream for WatchStream {
    type Item = Result<WatchResponse, Status>;

    /// Handles pending requests, then returns the next response.
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;

        // Let other tasks run after many responses or many requests.
        if let Some(pacing) = &mut this.pacing {
            ready!(pacing.poll_unpin(cx));
            this.pacing = None;
        }
        if this.requests_taken >= REQUESTS_AT_ONCE.get() {
            this.requests_taken = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let rejected = this.read_requests(cx).err();
        if this.requests_taken >= REQUESTS_AT_ONCE.get() {
            // More requests may have arrived, and nothing else would wake this task for them.
            cx.waker().wake_by_ref();
        }

        let response = match rejected {
            Some(status) => {
                this.failures.inc();
                Some(Err(status))
            }
            None => ready!(this.poll_response(cx)).map(|response| response.map_err(to_status)),
        };

        this.responses_sent += 1;
        if this.responses_sent.is_multiple_of(RESPONSES_PER_BATCH.get()) {
            this.pacing = Some(this.permit.pace(WorkKind::Events));
        }
        if let Some(Ok(WatchResponse { watch_id, events, canceled, .. })) = &response {
            // A watcher has ended, so release its memory and its share of the watcher limit.
            if *canceled {
                this.update_watcher_charge();
                if let Some(reservation) = &mut this.reservation {
                    reservation.batch.take_if(|batch| batch.watch_id == *watch_id);
                }
            }
            // etcd counts each previous value as a read, so this metric does too.
            let reads = events.iter().filter(|event| event.prev_kv.is_some()).count();
            this.interceptor.metrics.mvcc_range_total.inc_by(reads as u64);
        }
        Poll::Ready(response)
    }
}
