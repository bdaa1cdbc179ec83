//! Opens connections to members: over TCP or a socket in the file system, with TLS or without.

use crate::config::Config;
use crate::error::{Error, Result};
use crate::greeting::{CLOSED, Greeted, Greeting};
use detcd_config::url::{Scheme, Url};
use detcd_config::{PortTls, Tls, Version};
use detcd_env::Resolver;
use detcd_net::Route;
use detcd_net::tls::{Checks, Identity, Socket, SocketOptions, Stream, provider};
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

/// The least pause between two checks of a silent connection. Servers close connections that check
/// more often; Go's library has the same limit.
const KEEPALIVE_MIN: Duration = Duration::from_secs(10);

/// Opens connections to one endpoint.
#[derive(Clone)]
pub struct Connector {
    address: String,
    url: Url,
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    /// A lookup that outlasts one attempt serves the next one.
    resolver: Resolver,
    options: SocketOptions,
}

impl Connector {
    /// Makes a connector for `address` with the TLS settings of `config` ([`Error::Config`]).
    pub fn new(address: &str, config: &Config) -> Result<Connector> {
        Ok(Connector::all(&config.with_endpoint(address))?.remove(0))
    }

    /// Makes one connector for each endpoint of `config`, which must have at least one.
    pub fn all(config: &Config) -> Result<Vec<Connector>> {
        if config.endpoints.is_empty() {
            return Err(Error::Config("no endpoint: name the members with --endpoints".into()));
        }
        let tls = Arc::new(tls_config(config).map_err(Error::Config)?);
        let has_files = !config.cacert.is_empty() || !config.cert.is_empty();
        let scheme = if has_files || !config.insecure_transport { "https" } else { "http" };
        let parse = |address: &String| Connector::parse(address, scheme, &tls);
        config.endpoints.iter().map(parse).collect()
    }

    /// `scheme` is for an address that has none.
    fn parse(address: &str, scheme: &str, tls: &Arc<ClientConfig>) -> Result<Connector> {
        let is_url = address.contains("://") || address.starts_with("unix");
        let url = if is_url { address.to_string() } else { format!("{scheme}://{address}") };
        let url = Url::parse(url.trim_end_matches('/')).map_err(Error::Config)?;
        let name = match url.socket_path() {
            Some(_) => "localhost",
            None => url.host.split('%').next().unwrap_or_default(),
        };
        let tls = if url.is_secure() {
            let invalid = |_| Error::Config(format!("{name:?} is no host name"));
            Some((tls.clone(), ServerName::try_from(name.to_string()).map_err(invalid)?))
        } else {
            None
        };
        let (resolver, options) = Default::default();
        Ok(Connector { address: address.to_string(), url, tls, resolver, options })
    }

    /// The endpoint, as it was configured.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Whether connections use TLS.
    pub fn is_secure(&self) -> bool {
        self.tls.is_some()
    }

    /// The host and the port, as requests name them.
    fn host(&self) -> String {
        let Url { scheme, host, port, .. } = &self.url;
        match scheme {
            Scheme::Unix | Scheme::Unixs => "localhost".to_string(),
            Scheme::Http | Scheme::Https if host.contains(':') => format!("[{host}]:{port}"),
            Scheme::Http | Scheme::Https => format!("{host}:{port}"),
        }
    }

    /// Opens a gRPC connection within the dial timeout, and waits for the server's first bytes
    /// ([`Error::Dial`]).
    pub async fn channel(&self, config: &Config) -> Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.host()))
            .map(|endpoint| detcd_net::with_window(endpoint, detcd_net::CLIENT_WINDOW))
            .map_err(|error| Error::Dial(error.to_string()))?
            .http2_keep_alive_interval(config.keepalive_time.max(KEEPALIVE_MIN))
            .keep_alive_timeout(config.keepalive_timeout)
            .keep_alive_while_idle(true);
        let (greeted, mut greeting) = mpsc::channel(1);
        let connected = async {
            let mut connector = self.clone();
            // As in grpc-go.
            connector.options.write_timeout = Some(config.keepalive_timeout);
            let dialer = GrpcDialer { connector, greeted };
            let channel = endpoint.connect_with_connector(dialer).await;
            let channel = channel.map_err(|error| cause(&error))?;
            greeting.recv().await.unwrap_or_else(|| Err(CLOSED.to_string())).map(|()| channel)
        };
        let late = |_| match Route::all(&self.url, &self.resolver).now_or_never() {
            Some(_) => Err("no connection within the limit (--dial-timeout)".to_string()),
            None => Err(format!("failed to lookup address of {} in time", self.url.host)),
        };
        let connected = tokio::time::timeout(config.dial_timeout, connected).await;
        connected.unwrap_or_else(late).map_err(Error::Dial)
    }

    /// Gets a page of at most `bytes_max` over HTTP/1. It has no timeout.
    pub async fn get(
        &self,
        path: &str,
        bytes_max: usize,
    ) -> std::result::Result<Response<Bytes>, Box<dyn std::error::Error + Send + Sync>> {
        self.get_with_token(path, None, bytes_max).await
    }

    /// Like [`Connector::get`], with a bearer token (RFC 6750).
    pub async fn get_with_token(
        &self,
        path: &str,
        token: Option<&str>,
        bytes_max: usize,
    ) -> std::result::Result<Response<Bytes>, Box<dyn std::error::Error + Send + Sync>> {
        let stream = self.open("http/1.1").await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let mut request = Request::get(path).header("host", self.host());
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let response = sender.send_request(request.body(Empty::<Bytes>::new())?).await?;
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, Limited::new(body, bytes_max).collect().await?.to_bytes()))
    }

    /// Opens a TCP or Unix socket, without TLS and without a timeout.
    pub async fn socket(&self) -> io::Result<Socket> {
        let routes = Route::all(&self.url, &self.resolver).await.map_err(io::Error::other)?;
        self.options.connect_any(&routes, self.resolver.clock()).await
    }

    /// Opens a connection for a protocol: `h2` or `http/1.1`.
    async fn open(&self, protocol: &str) -> io::Result<Stream> {
        let socket = self.socket().await?;
        match &self.tls {
            None => Ok(Stream::Plain(socket)),
            Some((config, name)) => {
                let mut config = (**config).clone();
                config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
                let tls = TlsConnector::from(Arc::new(config));
                let stream = tls.connect(name.clone(), socket).await?;
                Ok(Stream::Secure(Box::new(stream.into())))
            }
        }
    }
}

fn tls_config(config: &Config) -> std::result::Result<ClientConfig, String> {
    let Config { cacert, cert, key, .. } = config;
    for (flag, file) in [("cacert", cacert), ("cert", cert), ("key", key)] {
        if !file.is_empty() && !Path::new(file).exists() {
            return Err(format!("--{flag}: there is no file {file}"));
        }
    }
    if cert.is_empty() != key.is_empty() {
        return Err(format!("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"));
    }
    let trust = match config.insecure_skip_tls_verify {
        // The settings of a port that trusts everybody.
        true => PortTls { prefix: "peer-", auto: true, ..PortTls::default() },
        false => PortTls { trusted_ca_file: cacert.clone(), ..PortTls::default() },
    };
    let checks = Checks::new(&trust).map_err(|error| format!("--cacert: {error}"))?;
    let all = Tls { min: Version::Tls12, max: Version::Tls13, ..Tls::default() };
    let builder = ClientConfig::builder_with_provider(provider::chosen(&all))
        .with_protocol_versions(&provider::versions(&all))
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(checks));
    Ok(match cert.is_empty() {
        true => builder.with_no_client_auth(),
        false => builder.with_client_cert_resolver(Identity::open("--cert", cert, key)?),
    })
}

/// The innermost error: the others only say that the transport failed.
fn cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    let text = cause.to_string();
    // The number of the error says nothing more.
    text.split(" (os error").next().unwrap_or(&text).to_string()
}

/// Opens the connections of one channel.
struct GrpcDialer {
    connector: Connector,
    greeted: Greeted,
}

impl Service<Uri> for GrpcDialer {
    type Response = TokioIo<Greeting>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Greeting>>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let (connector, greeted) = (self.connector.clone(), self.greeted.clone());
        Box::pin(
            async move { Ok(TokioIo::new(Greeting::new(connector.open("h2").await?, greeted))) },
        )
    }
}
