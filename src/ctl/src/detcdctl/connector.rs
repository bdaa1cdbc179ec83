//! Opens connections to members: over TCP or a socket in the file system, with TLS or without.

use crate::failure::{Failure, Result};
use crate::greeting::{CLOSED, Greeted, Greeting};
use crate::options::Options;
use detcd_config::tls::{PortTls, Tls};
use detcd_config::url::{Scheme, Url};
use detcd_net::tls::checks::Checks;
use detcd_net::tls::identity::Identity;
use detcd_net::tls::provider;
use detcd_net::tls::stream::{Socket, Stream};
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

/// The least pause between two checks of a silent connection. Servers close connections that check
/// more often; Go's library has the same limit.
const KEEPALIVE_MIN: Duration = Duration::from_secs(10);

/// Opens connections to one address.
#[derive(Clone)]
pub struct Connector {
    /// As the user wrote it.
    pub address: String,
    url: Url,
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
}

/// The way to all addresses of a cluster.
pub fn connectors(addresses: &[String], options: &Options) -> Result<Vec<Connector>> {
    if addresses.is_empty() {
        return Err(Failure::misuse("no endpoint: name the members with --endpoints"));
    }
    let tls = Arc::new(client_config(options, options.skips_verification)?);
    let has_files = !options.cacert.is_empty() || !options.cert.is_empty();
    let prefers_tls = has_files || !options.insecure_transport;
    addresses.iter().map(|address| Connector::new(address, prefers_tls, &tls)).collect()
}

fn client_config(options: &Options, trusts_any: bool) -> Result<ClientConfig> {
    for (flag, file) in
        [("cacert", &options.cacert), ("cert", &options.cert), ("key", &options.key)]
    {
        if !file.is_empty() && !Path::new(file).exists() {
            return Err(Failure::misuse(format!("--{flag}: there is no file {file}")));
        }
    }
    if options.cert.is_empty() != options.key.is_empty() {
        let text = "KeyFile and CertFile must both be present";
        let (key, cert) = (&options.key, &options.cert);
        return Err(Failure::misuse(format!("{text}[key: {key}, cert: {cert}]")));
    }
    let mut trust = PortTls { trusted_ca_file: options.cacert.clone(), ..PortTls::default() };
    if trusts_any {
        // The settings of a port that trusts everybody.
        trust = PortTls { prefix: "peer-", auto: true, ..PortTls::default() };
    }
    let checks =
        Checks::new(&trust).map_err(|error| Failure::misuse(format!("--cacert: {error}")))?;
    let all = Tls::default();
    let builder = ClientConfig::builder_with_provider(provider::chosen(&all));
    let builder = builder.with_protocol_versions(&provider::versions(&all)).map_err(Failure::of)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(checks));
    Ok(if options.cert.is_empty() {
        builder.with_no_client_auth()
    } else {
        let identity = Identity::open("--cert", &options.cert, &options.key);
        builder.with_client_cert_resolver(identity.map_err(Failure::misuse)?)
    })
}

impl Connector {
    /// Without a scheme, the other options decide about TLS.
    fn new(address: &str, prefers_tls: bool, tls: &Arc<ClientConfig>) -> Result<Connector> {
        let is_whole = address.contains("://") || address.starts_with("unix");
        let scheme = if prefers_tls { "https" } else { "http" };
        let full = if is_whole { address.to_string() } else { format!("{scheme}://{address}") };
        let url = Url::parse(full.trim_end_matches('/')).map_err(Failure::misuse)?;
        let name = match url.socket_path() {
            Some(_) => "localhost",
            None => url.host.split('%').next().unwrap_or_default(),
        };
        let tls = if url.is_secure() {
            let wrong = |_| Failure::misuse(format!("{name:?} is no host name"));
            Some((tls.clone(), ServerName::try_from(name.to_string()).map_err(wrong)?))
        } else {
            None
        };
        Ok(Connector { address: address.to_string(), url, tls })
    }

    /// Does not verify the server, so nothing secret may be sent.
    pub fn trusting_any(url: &str, options: &Options) -> Result<Connector> {
        Connector::new(url, true, &Arc::new(client_config(options, true)?))
    }

    pub fn is_secure(&self) -> bool {
        self.tls.is_some()
    }

    /// The host and the port, as requests name them.
    pub fn host(&self) -> String {
        let Url { scheme, host, port, .. } = &self.url;
        match scheme {
            Scheme::Unix | Scheme::Unixs => "localhost".to_string(),
            Scheme::Http | Scheme::Https if host.contains(':') => format!("[{host}]:{port}"),
            Scheme::Http | Scheme::Https => format!("{host}:{port}"),
        }
    }

    /// Connects now and waits for the server's first bytes, so that an error shows.
    pub async fn channel(&self, options: &Options) -> std::result::Result<Channel, String> {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.host()));
        let endpoint = endpoint.map_err(|error| error.to_string())?;
        let endpoint = endpoint
            .http2_keep_alive_interval(options.keepalive_time.max(KEEPALIVE_MIN))
            .keep_alive_timeout(options.keepalive_timeout)
            .keep_alive_while_idle(true);
        let (greeted, mut greeting) = mpsc::channel(1);
        let connected = async {
            let dialer = GrpcDialer { connector: self.clone(), greeted };
            let channel = endpoint.connect_with_connector(dialer).await;
            let channel = channel.map_err(|error| cause(&error))?;
            greeting.recv().await.unwrap_or_else(|| Err(CLOSED.to_string())).map(|()| channel)
        };
        let late = |_| Err("no connection within the limit (--dial-timeout)".to_string());
        tokio::time::timeout(options.dial_timeout, connected).await.unwrap_or_else(late)
    }

    /// Gets a page of at most `bytes_max` over HTTP/1. The caller limits the time.
    pub async fn get(
        &self,
        path: &str,
        bytes_max: usize,
    ) -> std::result::Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
        let stream = self.open("http/1.1").await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = Request::get(path).header("host", self.host());
        let response = sender.send_request(request.body(Empty::<Bytes>::new())?).await?;
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, Limited::new(body, bytes_max).collect().await?.to_bytes()))
    }

    /// Connects, and sends nothing.
    pub async fn socket(&self) -> io::Result<Socket> {
        Ok(match self.url.socket_path() {
            Some(path) => Socket::Unix(UnixStream::connect(path).await?),
            None => {
                let stream = TcpStream::connect((self.url.host.as_str(), self.url.port)).await?;
                stream.set_nodelay(true)?;
                Socket::Tcp(stream)
            }
        })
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

/// The innermost error: the others only say that the transport failed.
fn cause(error: &dyn Error) -> String {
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
