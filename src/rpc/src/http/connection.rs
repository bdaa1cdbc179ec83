//! The lifecycle of a single connection.

use crate::http::calls::{Client, ClientCalls};
use crate::http::charged_socket::ChargedSocket;
use crate::http::gateway::{self, paths::strip_gateway_prefix};
use crate::http::listener::{HttpListener, Role, is_grpc};
use crate::http::settings;
use crate::http::smuggling::{self, RequestEnd};
use crate::http::websocket::{self, Upgrade};
use detcd_env::locks::Mutex;
use detcd_env::{Clock, Signal};
use detcd_net::http2::{Driver, PREFACE, Session, lock};
use detcd_net::{Accepted, Opened, Socket, SubjectNames};
use detcd_proto::{Error, to_status};
use detcd_server::admission::charges::{
    self, CALL_BYTES, CONNECTION_BYTES, HTTP1_CONNECTION_BYTES, TLS_BYTES,
};
use detcd_server::admission::{Charge, ClientId, Permit};
use detcd_server::audit::Address;
use detcd_server::{MemberState, RequestPolicy};
use detcd_state::auth::CertificateName;
use futures::task::AtomicWaker;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::http::Extensions;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::task::JoinHandle;
use tonic::body::Body;

/// The grace period for sending final responses after shutdown, and for a client to notice that its
/// connection is closing.
pub(crate) const DRAIN: Duration = Duration::from_secs(1);

/// The first bytes of a TLS handshake.
const TLS_RECORD: [u8; 2] = [22, 3];

/// Serves a connection until it closes. Errors affect only that client.
pub(crate) async fn serve(
    accepted: Accepted,
    listener: Arc<HttpListener>,
    stopped: Arc<Signal<bool>>,
    permit: &Permit,
) {
    let from = accepted.from;

    // Perform the TLS handshake, if any. A member that is not serving clients prefers HTTP/1, over
    // which it still responds to probes.
    let prefers_http2 = listener.calls() == RequestPolicy::Served;
    if accepted.may_have_tls {
        permit.set(Charge::Fixed, CONNECTION_BYTES + TLS_BYTES);
    }
    let opened = tokio::select! {
        biased;
        opened = Box::pin(listener.acceptor.open(accepted, prefers_http2)) => opened,
        () = until_stopped(&stopped) => None,
    };
    let Some(Opened { socket: mut stream, is_secure, names }) = opened else { return };

    let tls_bytes = if is_secure { TLS_BYTES } else { 0 };
    permit.set(Charge::Fixed, CONNECTION_BYTES + tls_bytes);
    if let Some(names) = &names {
        identify_by_certificate(&listener.role, names, permit);
    }

    // Detect the HTTP version from the first bytes.
    let clock = listener.clock.clone();
    let first = tokio::select! {
        biased;
        first = first_bytes(&mut stream) => first,
        () = until_stopped(&stopped) => return,
    };

    let mut extensions = Extensions::new();
    if let Some(SubjectNames { common_name, uris }) = names {
        extensions.insert(CertificateName { common_name, uris });
    }
    if let Some(from) = from
        && listener.options.audit.is_some()
    {
        extensions.insert(Address(from));
    }
    if !is_secure && first.starts_with(&TLS_RECORD) {
        listener
            .acceptor
            .count_failure(from, "the client attempted TLS on a port that serves plaintext");
    }

    let is_http2 = first == PREFACE;
    let full_bytes = charges::unsent_bytes(listener.settings.limits.memory(), is_secure, is_http2);
    let stopping = Box::pin(until_stopping(listener.clone(), stopped.clone()));
    let stream = ChargedSocket::new(stream, permit.clone(), full_bytes, stopping);

    let client = Arc::new(Client {
        listener,
        permit: permit.clone(),
        extensions,
        is_secure,
        last_received: Signal::new(clock.now()),
        output_read_by: Signal::new(clock.now()),
    });
    let ending = Shutdown { clock: &*clock, stopped };

    if is_http2 {
        let admitted = tokio::select! {
            biased;
            admitted = client.listener.admit() => admitted,
            () = until_stopped(&ending.stopped) => None,
        };
        // A connection that is not admitted is closed before the HTTP/2 settings are sent, so a
        // gRPC client treats it as failed and tries another member.
        if admitted.is_some() {
            serve_http2(stream, client.clone(), &ending).await;
        }
        return;
    }

    permit.set(Charge::Fixed, HTTP1_CONNECTION_BYTES + tls_bytes);
    let (reading, writing) = tokio::io::split(stream);
    Box::pin(serve_http1(first.as_slice().chain(reading), writing, &client, &ending)).await;
}

/// Identifies the client to admission control by its verified certificate, where possible.
fn identify_by_certificate(role: &Role, names: &SubjectNames, permit: &Permit) {
    match role {
        Role::Peers(_) => permit.assign_client(ClientId::Member),
        Role::Clients(..) if !names.common_name.is_empty() => {
            permit.assign_client(ClientId::Certificate(names.common_name[..].into()));
        }
        Role::Clients(..) | Role::Probes => {}
    }
}

/// Reads until the input matches or diverges from the HTTP/2 preface. Returns the bytes read.
async fn first_bytes(stream: &mut Box<dyn Socket>) -> Vec<u8> {
    // The buffer is prefilled with the preface, so the loop ends at the first byte that differs.
    let mut first = *PREFACE;
    let mut filled = 0;
    while filled < PREFACE.len()
        && first == *PREFACE
        && let Ok(read @ 1..) = stream.read(&mut first[filled..]).await
    {
        filled += read;
    }
    first[..filled].to_vec()
}

/// Serves HTTP/1 requests with hyper, and then a WebSocket if the client asks for one.
async fn serve_http1(
    reading: impl AsyncRead + Unpin,
    writing: impl AsyncWrite + Unpin,
    client: &Client,
    ending: &Shutdown<'_>,
) {
    let has_requests = AtomicBool::new(false);
    let page = &HalfCloseGuard::default();
    let socket = tokio::io::join(reading.chain(page), writing);

    // Set by the service if the last request was an accepted WebSocket handshake.
    let upgrade = &Mutex::new(None);

    let service = service_fn(|request: Request<Incoming>| {
        has_requests.store(true, Ordering::Relaxed);
        let is_call =
            is_grpc(request.headers()) || strip_gateway_prefix(request.uri().path()).is_some();
        // While a plain HTTP request is served, hide a half-close from hyper; see `HalfCloseGuard`.
        page.set(!is_call);
        Box::pin(async move {
            let _busy = if is_call {
                // After an error, hyper closes the connection without a response.
                Some(client.listener.admit().await.ok_or("this member is not serving clients")?)
            } else {
                None
            };

            let (request, end) = RequestEnd::track(request);
            let (mut response, accepted) = respond_http1(client, request).await;

            // Do not reuse a connection on which a proxy might see a different request boundary.
            if !end.allows_keep_alive() && accepted.is_none() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }

            *upgrade.lock() = accepted;
            page.set(false);
            Ok::<_, &str>(response)
        })
    });

    let builder = settings::http1();
    let mut serving = builder.serve_connection(TokioIo::new(socket), service);
    let ended = tokio::select! {
        biased;
        ended = &mut serving => ended,
        () = until_stopped(&ending.stopped) => {
            Pin::new(&mut serving).graceful_shutdown();
            tokio::select! {
                biased;
                ended = &mut serving => ended,
                () = ending.await_idle_timeout(|| has_requests.load(Ordering::Relaxed)) => return,
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection closed with an error");
        return;
    }

    // hyper leaves the socket open after a WebSocket handshake. Serve the request in this task, so
    // that evicting the connection also ends the request.
    let upgrade = upgrade.lock().take();
    if let Some(upgrade) = upgrade {
        let parts = serving.into_parts();
        let (reading, writing) = parts.io.into_inner().into_inner();
        let reading = io::Cursor::new(parts.read_buf).chain(reading);
        Box::pin(websocket::serve(reading, writing, client, upgrade)).await;
    }
}

/// Responds to one request. With an `Upgrade`, the connection is a WebSocket after this response.
async fn respond_http1(
    client: &Client,
    request: Request<Body>,
) -> (Response<Body>, Option<Upgrade>) {
    if let Some(status) = smuggling::rejection(request.headers()) {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = status;
        return (response, None);
    }

    let kind = client.listener.kind(request.uri().path().as_bytes());
    // `true`: HTTP/1 serves one request at a time, so evicting it also closes the connection.
    let Some(permit) = client.permit.call(kind, CALL_BYTES, true) else {
        return (gateway::error_response(&to_status(Error::OverLimit)), None);
    };

    if let Some(handshake) = websocket::handshake(client, &request, &permit) {
        return (handshake.response, handshake.upgrade);
    }
    (client.respond(request, &permit).await, None)
}

/// A reader chained after the socket that withholds EOF while a plain HTTP request is being served.
/// `nc` half-closes the connection right after requesting `/health`, which hyper would treat as a
/// disconnect, dropping the request.
#[derive(Default)]
struct HalfCloseGuard {
    is_open: AtomicBool,
    reader: AtomicWaker,
}

impl HalfCloseGuard {
    fn set(&self, is_open: bool) {
        self.is_open.store(is_open, Ordering::Relaxed);
        self.reader.wake();
    }
}

impl AsyncRead for &HalfCloseGuard {
    /// Reports EOF, unless a plain HTTP request is being served.
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.reader.register(cx.waker());
        if self.is_open.load(Ordering::Relaxed) { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

/// Serves an HTTP/2 connection. Its I/O runs in a separate task, so that the timers here are not
/// polled for each frame.
async fn serve_http2(stream: ChargedSocket, client: Arc<Client>, ending: &Shutdown<'_>) {
    let session = Arc::new(Mutex::new(settings::http2_session(&client.listener)));
    if matches!(client.listener.role, Role::Clients(..)) {
        lock(&session).limit_output(client.listener.settings.limits.memory().output_bytes());
    }
    let driver = Driver::new(stream, session.clone(), ClientCalls::new(client.clone()));
    let mut driver = AbortOnDrop(tokio::spawn(driver.run()));

    let clock = ending.clock;
    let close = async {
        until_stopped(&ending.stopped).await;
        lock(&session).begin_close();
        ending.await_idle_timeout(|| lock(&session).has_served_request()).await;
    };
    tokio::select! {
        biased;
        ended = &mut driver.0 => {
            if let Ok(Err(error)) = ended {
                tracing::debug!(%error, "connection closed with an error");
            }
        }
        () = close => {}
        () = drain(&client, &session, clock) => {}
        () = ping_timeout(&client, &session, clock) => tracing::debug!("keepalive ping timed out"),
    }
}

/// A task that is aborted when its handle is dropped.
struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Sends GOAWAY once the member stops serving. If the client keeps the connection open, this
/// completes when its requests have finished or timed out, and it has had time to read the
/// responses. An idle client that ignores the GOAWAY therefore does not delay shutdown for long.
async fn drain(client: &Client, session: &Mutex<Session>, clock: &dyn Clock) {
    let listener = &client.listener;
    match listener.closing().await {
        RequestPolicy::Drained => lock(session).begin_close(),
        RequestPolicy::Delayed | RequestPolicy::Served | RequestPolicy::Rejected => {
            lock(session).close()
        }
    }
    clock.sleep(DRAIN).await;
    lock(session).close();

    // After the request timeout, every accepted request has completed or timed out.
    let until = clock.now() + listener.settings.request_timeout() + DRAIN / 2;
    while clock.now() < until
        && (lock(session).open_streams() > 0 || clock.now() < client.output_read_by.get())
    {
        clock.sleep(DRAIN / 10).await;
    }

    // Leave time to send the last responses.
    clock.sleep(DRAIN / 10).await;
}

/// Pings an idle client, and completes if it does not respond.
async fn ping_timeout(client: &Client, session: &Mutex<Session>, clock: &dyn Clock) {
    loop {
        let last_received = client.last_received.get();
        clock.sleep_until(last_received + settings::ping_interval(&client.listener)).await;
        if client.last_received.get() == last_received {
            lock(session).ping();
            tokio::select! {
                biased;
                _ = client.last_received.wait_for(|last| *last != last_received) => {}
                () = clock.sleep(client.listener.options.keepalive_timeout) => return,
            }
        }
    }
}

/// The server's stop signal, and the clock that times a connection's shutdown.
struct Shutdown<'a> {
    clock: &'a dyn Clock,
    stopped: Arc<Signal<bool>>,
}

impl Shutdown<'_> {
    /// Completes after `DRAIN` if the client has never made a request by then. Otherwise it never
    /// completes, and the graceful shutdown ends the connection.
    async fn await_idle_timeout(&self, has_served_request: impl Fn() -> bool) {
        self.clock.sleep(DRAIN).await;
        if has_served_request() {
            pending().await
        }
    }
}

/// Completes when the member starts shutting down, or closes this port for another reason.
async fn until_stopping(listener: Arc<HttpListener>, stopped: Arc<Signal<bool>>) {
    tokio::select! {
        biased;
        _ = listener.lifecycle.await_state(|state| state == MemberState::Stopping) => {}
        () = until_stopped(&stopped) => {}
    }
}

async fn until_stopped(stopped: &Signal<bool>) {
    stopped.wait_for(|stopped| *stopped).await;
}
