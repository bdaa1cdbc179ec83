//! Opens connections to the other members.

use crate::connect::{Connect, MEMBER_WINDOW, with_window};
use crate::route::Route;
use crate::tls::checks::Checks;
use crate::tls::identity::Identity;
use crate::tls::provider;
use crate::tls::server::{is_of_tls, reason};
use crate::tls::sockets::SocketOptions;
use crate::tls::stream::Stream;
use detcd_config::url::{Scheme, Url};
use detcd_config::{PortTls, Tls};
use detcd_env::{Clock, Mono};
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

/// The page with the version of a server is much shorter.
const VERSION_PAGE_BYTES_MAX: usize = 4096;
/// How long the failure of a route is remembered.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(10);
/// The longest pause after such a failure. A certificate that is replaced counts within this time.
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The first byte of a TLS alert. The first frame of an HTTP/2 server begins with a zero.
const ALERT: u8 = 21;
/// What it means if a member ends TLS in order, before its first byte (`server.rs`).
const CLOSED_AFTER_HANDSHAKE: &str = "the server closed the connection: this member's certificate \
                                      is not valid for the address that it was used from";

/// Opens connections to members at any kind of URL.
pub struct MemberDialer {
    tls: TlsConnector,
    options: SocketOptions,
    clock: Arc<dyn Clock>,
    failures: Failures,
}

/// The last failure of each route on which a server accepts connections, but can't be used.
type Failures = Arc<Mutex<BTreeMap<Route, Failure>>>;

struct Failure {
    reason: String,
    /// The next attempt waits for this moment. Otherwise there would be dozens a second.
    until: Mono,
}

impl MemberDialer {
    /// `identity` is the certificate to show, if there is one.
    pub fn new(
        all: &Tls,
        identity: Option<Arc<Identity>>,
        checks: Arc<Checks>,
        clock: Arc<dyn Clock>,
    ) -> Result<MemberDialer, String> {
        let builder = ClientConfig::builder_with_provider(provider::chosen(all));
        let builder = builder.with_protocol_versions(&provider::versions(all));
        let builder = builder.map_err(|error| error.to_string())?;
        let builder = builder.dangerous().with_custom_certificate_verifier(checks);
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(identity),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        let tls = TlsConnector::from(Arc::new(config));
        Ok(MemberDialer { tls, options: SocketOptions::default(), clock, failures: Arc::default() })
    }

    /// Sets the options of its sockets.
    pub(crate) fn with_options(self, options: SocketOptions) -> MemberDialer {
        MemberDialer { options, ..self }
    }
}

/// The flag for a certificate that is only shown to members that this one calls.
pub(crate) const OWN_FILE: &str = "--peer-client-cert-file";

/// The certificate that a member shows when it calls another one.
pub(crate) fn identity(
    port: &PortTls,
    shown: Option<&Arc<Identity>>,
) -> Result<Option<Arc<Identity>>, String> {
    if port.client_cert_file.is_empty() {
        return Ok(shown.cloned());
    }
    let (cert, key) = (&port.client_cert_file, &port.client_key_file);
    Identity::open(OWN_FILE, cert, key).map(Some)
}

impl Connect for MemberDialer {
    fn channel(&self, route: &Route, timeout: Duration) -> Option<Channel> {
        let url = &route.url;
        // The connector knows where to go. The library only needs some name for its requests.
        let named = Endpoint::from_shared(url.text.clone()).ok();
        let named = named.filter(|_| url.scheme == Scheme::Http);
        let endpoint = named.unwrap_or_else(|| Endpoint::from_static("http://member"));
        Some(with_window(endpoint, MEMBER_WINDOW).connect_with_connector_lazy(Connector {
            route: route.clone(),
            name: if url.is_secure() { Some(server_name(url)?) } else { None },
            options: self.options,
            timeout,
            tls: self.tls.clone(),
            clock: self.clock.clone(),
            failures: self.failures.clone(),
        }))
    }

    fn failure(&self, route: &Route) -> Option<String> {
        let failures = self.failures.lock().expect("no holder panics and goes on");
        let is_new = |failure: &&Failure| self.clock.now() - failure.until < FAILURE_AGE_MAX;
        failures.get(route).filter(is_new).map(|failure| failure.reason.clone())
    }

    fn version_page(&self, route: &Route) -> BoxFuture<'static, Option<Vec<u8>>> {
        let (route, options) = (route.clone(), self.options);
        let mut config = (**self.tls.config()).clone();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Box::pin(async move {
            let socket = options.connect(&route).await.ok()?;
            if !route.url.is_secure() {
                return get_version(Stream::Plain(socket)).await;
            }
            let tls = TlsConnector::from(Arc::new(config));
            let stream = tls.connect(server_name(&route.url)?, socket).await.ok()?;
            get_version(Stream::Secure(Box::new(stream.into()))).await
        })
    }
}

/// The name that the certificate of the member at this URL must have.
fn server_name(url: &Url) -> Option<ServerName<'static>> {
    match url.socket_path() {
        Some(_) => Some(ServerName::try_from("localhost").expect("a host name")),
        // An IPv6 address may have a zone, which is no part of the name.
        None => ServerName::try_from(url.host.split('%').next()?.to_string()).ok(),
    }
}

async fn get_version(stream: Stream) -> Option<Vec<u8>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
    let request = Request::get("/version").header("host", "member");
    let request = request.body(Empty::<Bytes>::new()).expect("it is constant");
    // The connection ends when the sender is dropped.
    let page = async move {
        let body = sender.send_request(request).await.ok()?.into_body();
        Some(Limited::new(body, VERSION_PAGE_BYTES_MAX).collect().await.ok()?.to_bytes().to_vec())
    };
    futures::future::join(page, connection).await.0
}

/// What came of a connection that a member has accepted.
enum Opened {
    Ready(Stream),
    NoTls(io::Error),
}

/// Opens one connection after the other on one route.
#[derive(Clone)]
struct Connector {
    route: Route,
    /// The name that the member's certificate must have; `None` without TLS.
    name: Option<ServerName<'static>>,
    options: SocketOptions,
    timeout: Duration,
    tls: TlsConnector,
    clock: Arc<dyn Clock>,
    failures: Failures,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Called>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Called>>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let stream = this.connect().await?;
            Ok(TokioIo::new(Called { stream, by: this, has_responded: false }))
        })
    }
}

impl Connector {
    async fn connect(&self) -> io::Result<Stream> {
        let until = self.failures().get(&self.route).map(|failure| failure.until);
        if let Some(until) = until {
            self.clock.sleep_until(until).await;
        }
        let opened = tokio::select! {
            biased;
            opened = self.open_or_retry() => opened?,
            () = self.clock.sleep(self.timeout) => return Err(io::ErrorKind::TimedOut.into()),
        };
        match opened {
            Opened::Ready(stream) => Ok(stream),
            // An error at once would mean that the member's process is gone. But it runs, and the
            // cause stays until somebody changes a file.
            Opened::NoTls(error) => {
                self.clock.sleep(2 * self.timeout).await;
                Err(error)
            }
        }
    }

    /// Tries again if the connection breaks during the handshake. The member's process may be
    /// ending, and the next attempt shows it: nobody listens any more.
    async fn open_or_retry(&self) -> io::Result<Opened> {
        loop {
            match self.open().await? {
                Opened::NoTls(error) if !is_of_tls(&error) => {
                    self.clock.sleep(self.timeout / 40).await;
                }
                opened => return Ok(opened),
            }
        }
    }

    async fn open(&self) -> io::Result<Opened> {
        let socket = self.options.connect(&self.route).await?;
        let Some(name) = self.name.clone() else { return Ok(Opened::Ready(Stream::Plain(socket))) };
        Ok(match self.tls.connect(name, socket).await {
            Ok(stream) => Opened::Ready(Stream::Secure(Box::new(stream.into()))),
            Err(error) => {
                if is_of_tls(&error) {
                    self.note(reason(&error));
                }
                Opened::NoTls(error)
            }
        })
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<Route, Failure>> {
        self.failures.lock().expect("no holder panics and goes on")
    }

    fn note(&self, reason: String) {
        let (now, mut failures) = (self.clock.now(), self.failures());
        failures.retain(|_, failure| now - failure.until < FAILURE_AGE_MAX);
        let until = now + FAILURE_PAUSE_MAX.min(2 * self.timeout);
        failures.insert(self.route.clone(), Failure { reason, until });
    }
}

/// A connection to a member. With TLS 1.3, the member checks this server's certificate after the
/// handshake is over for this side, so a refusal comes in place of the first response.
pub(crate) struct Called {
    stream: Stream,
    by: Connector,
    has_responded: bool,
}

impl AsyncRead for Called {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut this.stream).poll_read(cx, buffer));
        if !this.has_responded {
            match &read {
                Ok(()) if buffer.filled().len() > before => {
                    this.has_responded = true;
                    match buffer.filled()[before] {
                        0 => drop(this.by.failures().remove(&this.by.route)),
                        ALERT => this.by.note("the server responds with TLS".to_string()),
                        _ => this.by.note("the server does not speak HTTP/2".to_string()),
                    }
                }
                Ok(()) if this.by.name.is_some() && buffer.remaining() > 0 => {
                    this.by.note(CLOSED_AFTER_HANDSHAKE.to_string());
                }
                Err(error) if is_of_tls(error) => this.by.note(reason(error)),
                Ok(()) | Err(_) => {}
            }
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Called {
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
