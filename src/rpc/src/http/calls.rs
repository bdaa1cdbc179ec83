//! Serves the requests on a connection. With HTTP/2, each request runs in its own task.

use crate::http::deadline;
use crate::http::listener::{HttpListener, Role, charged_response, is_grpc, is_grpc_type};
use crate::http::unary::{self, Remainder};
use detcd_env::Threshold;
use detcd_env::{Clock, MonotonicTime, Signal, wakeups};
use detcd_net::http2::{Call, Calls, Code, Head, Session};
use detcd_server::admission::charges::{CALL_BYTES, FAST_CALL_BYTES};
use detcd_server::admission::{Charge, Kind, Permit, QueueSlot, WorkKind};
use hyper::body::Body as _;
use hyper::header::{CONTENT_LENGTH, DATE, HeaderValue};
use hyper::http::Extensions;
use hyper::{Method, Request, Response, StatusCode};
use std::mem::take;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, UNIX_EPOCH};
use tonic::Status;
use tonic::body::Body;

/// The granularity to which a connection's buffer sizes are rounded down for memory accounting.
/// Updating the charge takes a lock, so it should change rarely.
const BUFFER_STEP_BYTES: Threshold = Threshold::new("calls/buffer-step-bytes", 16 << 10, 16);
/// The error for a request evicted by admission control. An evicted write may still be applied.
const EVICTED: &str = "detcd: the request was canceled because the member is short of memory";
/// Decoded headers take up to this many times their length in memory.
const HEAD_FACTOR: usize = 4;
/// Shorter timeouts expire before the request can start. Clients send `1n` for an expired deadline.
const TIMEOUT_MIN: Duration = Duration::from_micros(1);
/// How long a slow client takes to read one byte, at 10 kB/s.
const SLOW_READ_MICROS: u64 = 100;
/// Limits the estimate of how long a client needs for its output, so that a burst is forgotten.
const SLOW_READ_MAX: Duration = Duration::from_secs(60);

/// The remote end of a connection.
pub(crate) struct Client {
    pub(crate) listener: Arc<HttpListener>,
    pub(crate) permit: Permit,
    /// The client's certificate and address. Each request gets a copy.
    pub(crate) extensions: Extensions,
    pub(crate) is_secure: bool,
    /// When data was last received over HTTP/2.
    pub(crate) last_received: Signal<MonotonicTime>,
    /// When even a slow client will have read everything that was sent over HTTP/2.
    pub(crate) output_read_by: Signal<MonotonicTime>,
}

impl Client {
    /// Responds to any request.
    pub(crate) async fn respond(
        &self,
        mut request: Request<Body>,
        permit: &Permit,
    ) -> Response<Body> {
        *request.extensions_mut() = self.extensions.clone();
        request.extensions_mut().insert(permit.clone());
        self.listener.respond(request, self.is_secure).await
    }

    /// Serves a request on the fast path (`unary.rs`), which bypasses tonic. Unusual requests,
    /// errors and large responses fall back to `serve_remainder`.
    async fn serve_fast(&self, head: &mut Head, call: &Call, permit: &Permit) {
        let rest = match &self.listener.role {
            Role::Clients(services, _) => {
                unary::respond(services, &self.extensions, head, call, permit).await
            }
            _ => Remainder::Request(Body::new(call.body())),
        };
        if !matches!(rest, Remainder::Nothing) {
            // Boxing keeps the fast path's task small.
            Box::pin(self.serve_remainder(head, call, permit, rest)).await;
        }
    }

    /// The general path: routes a request, if there is no response yet, and sends the response.
    async fn serve_remainder(
        &self,
        head: &mut Head,
        call: &Call,
        permit: &Permit,
        rest: Remainder,
    ) {
        if !call.is_open() {
            return;
        }
        let response = match rest {
            Remainder::Nothing => return,
            Remainder::Response(response) => charged_response(*response, permit.clone()),
            Remainder::Request(body) => match head.take_request(body) {
                Some(request) if is_grpc(request.headers()) => self.respond(request, permit).await,
                Some(request) => self.serve_page(request, permit).await,
                None => {
                    let mut rejection = Response::new(Body::empty());
                    *rejection.status_mut() = StatusCode::BAD_REQUEST;
                    rejection
                }
            },
        };
        call.respond(response).await;
    }

    /// Responds to a plain HTTP or JSON request. It handles `Date`, `Content-Length` and the method
    /// HEAD, as hyper does for HTTP/1.
    async fn serve_page(&self, request: Request<Body>, permit: &Permit) -> Response<Body> {
        let wants_body = request.method() != Method::HEAD;
        let (mut head, body) = self.respond(request, permit).await.into_parts();
        let now = httpdate::fmt_http_date(UNIX_EPOCH + self.listener.clock.wall());
        head.headers.insert(DATE, HeaderValue::try_from(now).expect("date should be ASCII"));
        if let Some(bytes) = body.size_hint().exact().filter(|bytes| *bytes > 0) {
            head.headers.insert(CONTENT_LENGTH, bytes.into());
        }
        Response::from_parts(head, if wants_body { body } else { Body::empty() })
    }
}

/// Starts the requests that arrive on a connection.
pub(crate) struct ClientCalls {
    client: Arc<Client>,
    /// The buffered input and output that the connection is currently charged for.
    unread_bytes: usize,
    output_bytes: usize,
    /// This connection's place in the fair queue for reading input. Only busy connections queue.
    queue_slot: Option<QueueSlot>,
    /// Whether the flow-control window was shrunk because input piled up under memory pressure.
    is_throttled: bool,
    /// Whether socket reads are paused because the connection is throttled and no request is
    /// consuming its input.
    is_paused: bool,
}

impl ClientCalls {
    pub(crate) fn new(client: Arc<Client>) -> ClientCalls {
        ClientCalls {
            client,
            unread_bytes: 0,
            output_bytes: 0,
            queue_slot: None,
            is_throttled: false,
            is_paused: false,
        }
    }

    /// Charges the session's buffered input and output to the connection's memory. If unread input
    /// grows while memory is scarce, shrinks the client's flow-control windows.
    fn count_buffers(&mut self, session: &mut Session) {
        let permit = &self.client.permit;
        let (unread, output) = session.buffered();
        let unread_bytes = unread - unread % BUFFER_STEP_BYTES.get();
        let output_bytes = output - output % BUFFER_STEP_BYTES.get();

        if unread_bytes != self.unread_bytes || output_bytes != self.output_bytes {
            // Allow for unused capacity in the output buffer, which grows by doubling.
            permit.set(Charge::Buffered, unread_bytes + 2 * output_bytes);
        }

        if unread == 0 {
            self.is_throttled = false;
        } else if unread_bytes > self.unread_bytes && permit.should_throttle() {
            session.throttle();
            self.is_throttled = true;
        }
        self.unread_bytes = unread_bytes;
        self.output_bytes = output_bytes;
    }
}

impl Calls for ClientCalls {
    fn on_bytes_received(&mut self) {
        self.client.last_received.set(self.client.listener.clock.now());
    }

    fn on_bytes_sent(&mut self, bytes: usize) {
        let now = self.client.listener.clock.now();
        let time = Duration::from_micros(bytes as u64 * SLOW_READ_MICROS);
        let read_by = &self.client.output_read_by;
        read_by.set((read_by.get().max(now) + time).min(now + SLOW_READ_MAX));
    }

    /// Ready when the connection may read its socket again. If its last read was large
    /// (`was_busy`), it first waits for its turn in the fair queue of all clients.
    fn poll_turn(&mut self, was_busy: bool, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_paused {
            self.queue_slot = None;
            return Poll::Pending;
        }

        // The previous turn ends here. Only a busy connection must queue for another.
        if self.queue_slot.as_ref().is_none_or(QueueSlot::is_ready) {
            self.queue_slot = None;
            if was_busy {
                self.queue_slot = Some(self.client.permit.queue(WorkKind::Input, 1));
            }
        }
        match &mut self.queue_slot {
            Some(queue_slot) => pin!(queue_slot.ready()).poll(cx),
            None => Poll::Ready(()),
        }
    }

    /// Runs after each round of socket I/O: leaves the fair queue unless the connection is busy,
    /// updates its memory charge, and pauses or resumes reading.
    fn end_turn(&mut self, session: &mut Session, is_busy: bool, cx: &Context<'_>) {
        // A busy connection keeps its turn until the other tasks have run.
        if !is_busy && self.queue_slot.as_ref().is_some_and(QueueSlot::is_ready) {
            self.queue_slot = None;
        }

        // Poll again soon, so that a turn is not held until the client next sends data.
        if self.queue_slot.as_ref().is_some_and(QueueSlot::is_ready) {
            cx.waker().wake_by_ref();
        }

        self.count_buffers(session);

        let was_paused = self.is_paused;
        self.is_paused = self.is_throttled && session.are_all_streams_unread();
        if was_paused && !self.is_paused {
            cx.waker().wake_by_ref();
        }
    }

    /// Spawns a task for a new request. Rejects the request if there is no memory for it or
    /// `deadline_of` fails.
    fn start(&mut self, head: &mut Head, call: Call) {
        let is_grpc = head.header("content-type").is_some_and(is_grpc_type);
        let is_fast_path = is_grpc && unary::is_fast_path(head.path());

        let kind =
            if is_fast_path { Kind::default() } else { self.client.listener.kind(head.path()) };
        let bytes = if is_fast_path { FAST_CALL_BYTES } else { CALL_BYTES };
        let bytes = bytes + HEAD_FACTOR * head.bytes();
        // `false`: this is not the connection's only request, so it can be evicted separately.
        let Some(permit) = self.client.permit.call(kind, bytes, false) else {
            return call.refuse();
        };

        let deadline =
            if is_grpc { deadline_of(head, &*self.client.listener.clock) } else { Ok(None) };
        let deadline = match deadline {
            Ok(deadline) => deadline,
            Err((code, status)) => {
                let mut rejection = status.into_http();
                *rejection.status_mut() = code;
                return call.abort(rejection, Code::Cancel);
            }
        };

        let start = if is_fast_path { start_fast } else { start_other };
        start(Started { client: self.client.clone(), call, deadline, permit, is_grpc }, take(head));
    }
}

/// Returns a gRPC request's deadline. If the HTTP method or timeout is invalid, or the timeout has
/// expired, returns the same HTTP and gRPC statuses as grpc-go.
fn deadline_of(
    head: &Head,
    clock: &dyn Clock,
) -> Result<Option<MonotonicTime>, (StatusCode, Status)> {
    if head.method() != b"POST" {
        let method = head.method().escape_ascii();
        let text =
            format!("Received a HEADERS frame with :method \"{method}\" which should be POST");
        return Err((StatusCode::METHOD_NOT_ALLOWED, Status::internal(text)));
    }
    match head.header(deadline::HEADER).map(deadline::parse) {
        None => Ok(None),
        Some(Ok(timeout)) if timeout < TIMEOUT_MIN => Err((StatusCode::OK, deadline::exceeded())),
        Some(Ok(timeout)) => Ok(Some(clock.now() + timeout)),
        Some(Err(status)) => Err((StatusCode::BAD_REQUEST, status)),
    }
}

/// An admitted request, owned by its task.
struct Started {
    client: Arc<Client>,
    call: Call,
    deadline: Option<MonotonicTime>,
    permit: Permit,
    is_grpc: bool,
}

impl Started {
    /// Runs `work` until it completes or the request is canceled, evicted or times out. No timer is
    /// set if it completes on the first poll.
    async fn until_ended(&self, work: Pin<&mut impl Future<Output = ()>>) {
        tokio::select! {
            biased;
            () = work => {}
            () = self.call.ended() => {}
            () = self.permit.evicted() => {
                let mut response = Status::unavailable(EVICTED).into_http();
                if !self.is_grpc {
                    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                }
                // Reset with `INTERNAL_ERROR`, because etcd's client does not resume its watches
                // after `CANCEL`.
                self.call.abort(response, Code::Internal);
            }
            () = deadline::wait_for_expiry(&*self.client.listener.clock, self.deadline) => {
                self.call.abort(deadline::exceeded().into_http(), Code::Cancel);
            }
        }
    }
}

/// Spawns a request's task on the fast path.
fn start_fast(started: Started, mut head: Head) {
    tokio::spawn(wakeups::batched(Box::pin(async move {
        let Started { client, call, permit, .. } = &started;
        started.until_ended(pin!(client.serve_fast(&mut head, call, permit))).await;
    })));
}

/// Spawns a request's task on the general path.
fn start_other(started: Started, mut head: Head) {
    tokio::spawn(wakeups::batched(Box::pin(async move {
        let Started { client, call, permit, .. } = &started;
        let rest = Remainder::Request(Body::new(call.body()));
        started.until_ended(pin!(client.serve_remainder(&mut head, call, permit, rest))).await;
    })));
}
