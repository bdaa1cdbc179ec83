//! Dials peer connections.

use crate::connect::{Connect, MEMBER_WINDOW, with_window};
use crate::listen;
use crate::route::Route;
use crate::tls::anchor::Anchor;
use crate::tls::certificate::Usage;
use crate::tls::checks::CertificatePolicy;
use crate::tls::error::TlsError;
use crate::tls::identity::Identity;
use crate::tls::provider;
use crate::tls::reloader::Reloader;
use crate::tls::revocable::Revocable;
use crate::tls::server::{is_tls_error, reason};
use crate::tls::sockets::SocketOptions;
use crate::tls::stream::{Socket, Stream};
use detcd_config::url::{Scheme, Url};
use detcd_config::{PortTls, Tls};
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Clock, MonotonicTime};
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::{TlsConnector, TlsStream};
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

/// The size limit for a `GET /version` response. Real responses are much smaller.
const VERSION_PAGE_BYTES_MAX: usize = 4096;
/// How long a route's failure is remembered.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(10);
/// The maximum backoff before retrying a failed route, which bounds how long a replaced certificate
/// takes to come into effect.
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long `accepts_new_connection` waits for a response.
const NEW_CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The first byte of a TLS alert. An HTTP/2 server's first frame starts with a zero byte instead.
const ALERT: u8 = 21;
/// The diagnosis when a peer closes TLS cleanly without sending any data, which is how
/// `Server::accept` rejects a certificate that does not match the source address.
const CLOSED_AFTER_HANDSHAKE: &str = "the server closed the connection: this member's certificate \
                                      is not valid for the address that it was used from";

/// Dials peers over any supported URL scheme.
pub struct MemberDialer {
    tls: TlsConnector,
    checks: Arc<CertificatePolicy>,
    reloader: Arc<Reloader>,
    options: SocketOptions,
    window_bytes: u32,
    clock: Arc<dyn Clock>,
    failures: Failures,
    uses: Uses,
}

/// The routes that have a connection with an anchor, or are being dialed.
type Uses = Arc<Mutex<BTreeMap<Route, RouteUse>>>;

struct RouteUse {
    /// One for each connection.
    anchors: Vec<Weak<Anchor>>,
    /// Until then, the route counts as in use without a connection, because its peer may be
    /// reachable only over an inbound connection.
    dialed_until: MonotonicTime,
}

/// Forgets closed connections, and routes that are no longer dialed.
fn prune(uses: &mut BTreeMap<Route, RouteUse>, now: MonotonicTime) {
    uses.retain(|_, route| {
        route.anchors.retain(|anchor| anchor.upgrade().is_some_and(|one| !one.is_withdrawn()));
        !route.anchors.is_empty() || now < route.dialed_until
    });
}

/// The last failure of each route whose server accepts connections but is otherwise unusable.
type Failures = Arc<Mutex<BTreeMap<Route, RouteFailure>>>;

struct RouteFailure {
    reason: String,
    /// The earliest time to reconnect. Without backoff there would be dozens of attempts per
    /// second.
    retry_at: MonotonicTime,
}

impl MemberDialer {
    /// Creates a dialer that presents `identity` as its client certificate, if given.
    ///
    /// # Errors
    /// Fails if the configured cipher suites are incompatible with the TLS versions.
    pub fn new(
        all: &Tls,
        identity: Option<Arc<Identity>>,
        checks: Arc<CertificatePolicy>,
        clock: Arc<dyn Clock>,
    ) -> Result<MemberDialer, TlsError> {
        let reloader = Arc::new(Reloader::new(identity.clone(), Some(checks.clone())));
        let builder = ClientConfig::builder_with_provider(provider::for_settings(all));
        let builder = builder.with_protocol_versions(&provider::versions(all));
        let builder = builder.map_err(TlsError::Versions)?;
        let builder = builder.dangerous().with_custom_certificate_verifier(checks.clone());
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(identity),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        let tls = TlsConnector::from(Arc::new(config));
        Ok(MemberDialer {
            tls,
            checks,
            reloader,
            options: SocketOptions::default(),
            window_bytes: MEMBER_WINDOW,
            clock,
            failures: Arc::default(),
            uses: Arc::default(),
        })
    }

    /// Sets the socket options and the HTTP/2 stream window.
    pub(crate) fn with_options(self, options: SocketOptions, window_bytes: u32) -> MemberDialer {
        MemberDialer { options, window_bytes, ..self }
    }

    /// The routes that this member is connected over or is trying, and their connections' anchors.
    pub(super) fn routes_in_use(&self) -> BTreeMap<Route, Vec<Arc<Anchor>>> {
        let mut uses = self.uses.lock();
        prune(&mut uses, self.clock.now());
        let anchors = |route: &RouteUse| route.anchors.iter().filter_map(Weak::upgrade).collect();
        uses.iter().map(|(route, used)| (route.clone(), anchors(used))).collect()
    }

    /// Whether both sides accept a new connection. Only a response shows that the peer did.
    pub(super) async fn accepts_new_connection(&self, route: &Route) -> bool {
        let page = self.clock.within(NEW_CONNECTION_TIMEOUT, self.version_page(route)).await;
        page.flatten().is_some()
    }
}

/// The flag for a certificate that is used only on outbound peer connections.
const CLIENT_CERT_FLAG: &str = "--peer-client-cert-file";

/// Returns the certificate to present on outbound peer connections.
pub(crate) fn identity(
    port: &PortTls,
    server_identity: Option<&Arc<Identity>>,
) -> Result<Option<Arc<Identity>>, TlsError> {
    if port.client_cert_file.is_empty() {
        return Ok(server_identity.cloned());
    }
    Identity::open(CLIENT_CERT_FLAG, &port.client_cert_file, &port.client_key_file).map(Some)
}

impl Connect for MemberDialer {
    fn channel(&self, route: &Route, timeout: Duration) -> Option<Channel> {
        let url = &route.url;
        // The connector chooses the address and does TLS. tonic uses this URL only in its headers.
        let endpoint = match Endpoint::from_shared(url.text.clone()) {
            Ok(endpoint) if url.scheme == Scheme::Http => endpoint,
            _ => Endpoint::from_static("http://member"),
        };

        Some(with_window(endpoint, self.window_bytes).connect_with_connector_lazy(Connector {
            route: route.clone(),
            name: if url.is_secure() { Some(server_name(url)?) } else { None },
            options: self.options,
            timeout,
            tls: self.tls.clone(),
            checks: self.checks.clone(),
            reloader: self.reloader.clone(),
            clock: self.clock.clone(),
            failures: self.failures.clone(),
            uses: self.uses.clone(),
        }))
    }

    fn failure(&self, route: &Route) -> Option<String> {
        let failures = self.failures.lock();
        let failure = failures.get(route)?;
        if self.clock.now() - failure.retry_at >= FAILURE_AGE_MAX {
            return None;
        }
        Some(failure.reason.clone())
    }

    fn version_page(&self, route: &Route) -> BoxFuture<'static, Option<Vec<u8>>> {
        let route = route.clone();
        let options = self.options;
        let reloader = self.reloader.clone();
        let mut config = (**self.tls.config()).clone();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Box::pin(async move {
            let socket = options.connect(&route).await.ok()?;
            if !route.url.is_secure() {
                return get_version(Stream::Plain(socket)).await;
            }
            reloader.reload().await;
            let tls = TlsConnector::from(Arc::new(config));
            let stream = tls.connect(server_name(&route.url)?, socket).await.ok()?;
            get_version(Stream::Secure(Box::new(stream.into()))).await
        })
    }
}

/// The name expected in the certificate of the peer at `url`.
fn server_name(url: &Url) -> Option<ServerName<'static>> {
    match url.socket_path() {
        Some(_) => Some(ServerName::try_from("localhost").expect("localhost should be valid")),
        // Strip any IPv6 zone, which is not part of the name.
        None => ServerName::try_from(url.host.split('%').next()?.to_string()).ok(),
    }
}

/// Sends `GET /version` over HTTP/1 and returns the response body, or `None` on any failure.
async fn get_version(stream: Stream) -> Option<Vec<u8>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
    let request = Request::get("/version").header("host", "member");
    let request = request.body(Empty::<Bytes>::new()).expect("constant request should be valid");
    // The connection ends when the sender is dropped.
    let page = async move {
        let body = sender.send_request(request).await.ok()?.into_body();
        Some(Limited::new(body, VERSION_PAGE_BYTES_MAX).collect().await.ok()?.to_bytes().to_vec())
    };
    futures::future::join(page, connection).await.0
}

/// The outcome of the TLS handshake, if any, on a connected socket.
enum Opened {
    Ready(Box<dyn listen::Socket>),
    HandshakeFailed(io::Error),
}

/// Connects and reconnects over a single route.
#[derive(Clone)]
struct Connector {
    route: Route,
    /// The name that the member's certificate must have; `None` without TLS.
    name: Option<ServerName<'static>>,
    options: SocketOptions,
    timeout: Duration,
    tls: TlsConnector,
    checks: Arc<CertificatePolicy>,
    reloader: Arc<Reloader>,
    clock: Arc<dyn Clock>,
    failures: Failures,
    uses: Uses,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<MemberConnection>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<MemberConnection>>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let stream = this.connect().await?;
            Ok(TokioIo::new(MemberConnection { stream, connector: this, has_responded: false }))
        })
    }
}

impl Connector {
    /// Connects within the timeout, after waiting out the backoff of an earlier failure.
    async fn connect(&self) -> io::Result<Box<dyn listen::Socket>> {
        self.record_use(None);
        let retry_at = self.failures().get(&self.route).map(|failure| failure.retry_at);
        if let Some(retry_at) = retry_at {
            self.clock.sleep_until(retry_at).await;
        }

        let opened = tokio::select! {
            biased;
            opened = self.open_or_retry() => opened?,
            () = self.clock.sleep(self.timeout) => return Err(io::ErrorKind::TimedOut.into()),
        };
        match opened {
            Opened::Ready(stream) => Ok(stream),
            // Callers interpret an immediate error as a dead peer. This peer is running but has
            // incompatible TLS settings, so delay the error to make it look like a timeout.
            Opened::HandshakeFailed(error) => {
                self.clock.sleep(2 * self.timeout).await;
                Err(error)
            }
        }
    }

    /// Retries if the connection breaks during the handshake. If the member's process is exiting,
    /// the next attempt is refused, which tells the caller that the member is down.
    async fn open_or_retry(&self) -> io::Result<Opened> {
        loop {
            match self.open().await? {
                Opened::HandshakeFailed(error) if !is_tls_error(&error) => {
                    self.clock.sleep(self.timeout / 40).await;
                }
                opened => return Ok(opened),
            }
        }
    }

    /// Makes one attempt to connect, with the TLS handshake if any. Records TLS errors for the
    /// route.
    async fn open(&self) -> io::Result<Opened> {
        let socket = self.options.connect(&self.route).await?;
        let Some(name) = self.name.clone() else { return Ok(Opened::Ready(Box::new(socket))) };
        self.reloader.reload().await;
        let connected = self.tls.connect(name, socket).await;
        Ok(match connected.and_then(|stream| self.revocable(stream.into())) {
            Ok(stream) => Opened::Ready(Box::new(stream)),
            Err(error) => {
                if is_tls_error(&error) {
                    self.record_failure(reason(&error));
                }
                Opened::HandshakeFailed(error)
            }
        })
    }

    /// Makes a connection end if the peer's certificate is later revoked, or its CA is removed.
    fn revocable(&self, stream: TlsStream<Socket>) -> io::Result<Revocable> {
        let mut anchor = None;
        if let Some(file) = self.checks.file()
            && let Some([leaf, intermediates @ ..]) = stream.get_ref().1.peer_certificates()
        {
            // rustls does not report which CA verified the chain, so this verifies it again.
            let now = UnixTime::now();
            let trusted = file.current();
            let verified = self.checks.check(&trusted, leaf, intermediates, Usage::Server, now);
            anchor = Some(Anchor::new(verified.map_err(io::Error::other)?.ca));
            self.record_use(anchor.as_ref());
        }
        Ok(Revocable::new(stream, &self.checks, anchor))
    }

    /// Records an attempt to connect, or a new connection with this `anchor`.
    fn record_use(&self, anchor: Option<&Arc<Anchor>>) {
        let now = self.clock.now();
        let mut uses = self.uses.lock();
        prune(&mut uses, now);

        // This exceeds the longest pause between two attempts.
        let dialed_until = now + FAILURE_PAUSE_MAX + 6 * self.timeout;
        let mut anchors = uses.remove(&self.route).map(|used| used.anchors).unwrap_or_default();
        anchors.extend(anchor.map(Arc::downgrade));
        uses.insert(self.route.clone(), RouteUse { anchors, dialed_until });
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<Route, RouteFailure>> {
        self.failures.lock()
    }

    /// Stores why this route failed and when to retry it, and drops outdated failures of all
    /// routes.
    fn record_failure(&self, reason: String) {
        let now = self.clock.now();
        let mut failures = self.failures();
        failures.retain(|_, failure| now - failure.retry_at < FAILURE_AGE_MAX);

        let retry_at = now + FAILURE_PAUSE_MAX.min(2 * self.timeout);
        failures.insert(self.route.clone(), RouteFailure { reason, retry_at });
    }
}

/// A peer connection. With TLS 1.3, the peer verifies our certificate after our side of the
/// handshake has completed, so a rejection arrives in place of the first response.
pub(crate) struct MemberConnection {
    stream: Box<dyn listen::Socket>,
    connector: Connector,
    has_responded: bool,
}

impl AsyncRead for MemberConnection {
    /// Reads from the stream. The first read also records or clears the failure of the route.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut this.stream).poll_read(cx, buffer));
        if this.has_responded {
            return Poll::Ready(read);
        }

        // The first read shows whether the other side has accepted this connection.
        let connector = &this.connector;
        let uses_tls = connector.name.is_some();
        match &read {
            Ok(()) if buffer.filled().len() > before => {
                this.has_responded = true;
                match buffer.filled()[before] {
                    // The first byte of an HTTP/2 SETTINGS frame: the route works.
                    0 => drop(connector.failures().remove(&connector.route)),
                    ALERT => connector.record_failure("the server responds with TLS".to_string()),
                    _ => connector.record_failure("the server does not speak HTTP/2".to_string()),
                }
            }
            // A zero-byte read into a buffer with free space means EOF.
            Ok(()) if uses_tls && buffer.remaining() > 0 => {
                connector.record_failure(CLOSED_AFTER_HANDSHAKE.to_string());
            }
            Err(error) if is_tls_error(error) => connector.record_failure(reason(error)),
            Ok(()) | Err(_) => {}
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for MemberConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
