//! Opens connections to members over TCP or Unix sockets, with or without TLS.

mod endpoint;

use crate::config::Config;
use crate::error::{BoxError, ConfigError, DialError, DialErrorKind, Result, root_cause};
use crate::preface::PrefaceStream;
use detcd_config::url::{Scheme, Url};
use detcd_config::{PortTls, Tls, Version};
use detcd_env::{Resolver, read_in_pool};
use detcd_net::Route;
use detcd_net::tls::{
    CertificatePolicy, DateError, Identity, Reloader, Socket, SocketOptions, Stream, provider,
};
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, AlertDescription, CertificateError, ClientConfig};
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

/// The shortest interval between keepalive pings, as in grpc-go. Servers close connections that
/// ping more often.
const KEEPALIVE_MIN: Duration = Duration::from_secs(10);

/// Opens connections to one endpoint.
#[derive(Clone)]
pub struct Connector {
    address: String,
    url: Url,
    tls: Option<(Arc<ClientTls>, ServerName<'static>)>,
    /// Shared by all attempts, so that the next one can use the result of a slow name lookup.
    resolver: Resolver,
    options: SocketOptions,
}

/// A client's TLS configuration and the reloader for its files.
struct ClientTls {
    config: ClientConfig,
    reloader: Reloader,
    identity: Option<Arc<Identity>>,
}

impl Connector {
    /// Creates a connector for `address` with the TLS settings in `config`.
    ///
    /// # Errors
    /// Returns `Error::Config` if the address or the TLS settings are invalid.
    pub fn new(address: &str, config: &Config) -> Result<Connector> {
        Ok(Connector::all(&config.with_endpoint(address))?.remove(0))
    }

    /// Creates a connector for each valid endpoint in `config`. As in etcd's client, a malformed
    /// endpoint does not prevent the use of the others.
    ///
    /// # Errors
    /// Returns `Error::Config` if no endpoint is valid, or if the TLS settings are invalid.
    pub fn all(config: &Config) -> Result<Vec<Connector>> {
        let first = config.endpoints.first().ok_or(ConfigError::NoEndpoint)?;
        let tls = Arc::new(tls_config(config)?);
        let prefers_tls = !config.cacert.is_empty()
            || !config.cert.is_empty()
            || !config.insecure_transport
            || config.insecure_skip_tls_verify
            || endpoint::requires_tls(first);

        let parse = |address: &String| Connector::parse(address, prefers_tls, &tls);
        let connectors = Vec::from_iter(config.endpoints.iter().flat_map(parse));
        if connectors.is_empty() {
            // Report why the first endpoint is invalid.
            parse(first)?;
        }
        Ok(connectors)
    }

    /// Like [`Connector::all`], but reads the TLS files on the blocking pool.
    pub(crate) async fn load_all(config: &Config) -> Result<Vec<Connector>> {
        let config = config.clone();
        read_in_pool(move || Connector::all(&config)).await
    }

    fn parse(address: &str, prefers_tls: bool, tls: &Arc<ClientTls>) -> Result<Connector> {
        let url = endpoint::parse(address, prefers_tls)?;
        let tls = if url.is_secure() { Some((tls.clone(), server_name(&url)?)) } else { None };
        Ok(Connector {
            address: address.to_string(),
            url,
            tls,
            resolver: Resolver::default(),
            options: SocketOptions::default(),
        })
    }

    /// The endpoint, as it was configured.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Whether connections use TLS.
    pub fn is_secure(&self) -> bool {
        self.tls.is_some()
    }

    /// The value of the HTTP `Host` header.
    fn host(&self) -> String {
        let Url { scheme, host, port, .. } = &self.url;
        match scheme {
            Scheme::Unix | Scheme::Unixs => "localhost".to_string(),
            Scheme::Http | Scheme::Https if host.contains(':') => format!("[{host}]:{port}"),
            Scheme::Http | Scheme::Https => format!("{host}:{port}"),
        }
    }

    /// Opens a gRPC connection and waits for the server's first bytes. The channel redials in the
    /// same way after it loses its connection.
    ///
    /// # Errors
    /// Returns `Error::Dial` if the connection fails or the dial timeout expires.
    pub fn channel<'a>(&'a self, config: &'a Config) -> BoxFuture<'a, Result<Channel>> {
        Box::pin(async move {
            let endpoint = Endpoint::from_shared(format!("http://{}", self.host()))
                .map(|endpoint| detcd_net::with_window(endpoint, detcd_net::CLIENT_WINDOW))
                .map_err(DialError::other)?
                .http2_keep_alive_interval(config.keepalive_time.max(KEEPALIVE_MIN))
                .keep_alive_timeout(config.keepalive_timeout)
                .keep_alive_while_idle(true);

            // As in grpc-go, the keepalive timeout also applies to unacknowledged writes.
            let mut connector = self.clone();
            connector.options.write_timeout = Some(config.keepalive_timeout);

            let dialer = GrpcDialer { connector, timeout: config.dial_timeout };
            Ok(endpoint.connect_with_connector(dialer).await.map_err(|error| dial_error(&error))?)
        })
    }

    /// Opens an HTTP/2 connection and waits for the server's preface, for at most `limit`.
    async fn dial(&self, limit: Duration) -> Result<PrefaceStream, DialError> {
        let dialing = async {
            let stream = self.open("h2").await.map_err(|error| DialError::from(&error))?;
            PrefaceStream::handshake(stream).await
        };
        let dialed =
            tokio::time::timeout(limit, dialing).await.map_err(|_| self.timeout_error())?;
        dialed.map_err(|error| self.add_client_certificate_date(error))
    }

    /// Adds the client certificate's date to an error about it, because a TLS alert has no details.
    fn add_client_certificate_date(&self, error: DialError) -> DialError {
        if error.kind == DialErrorKind::ClientCertificateDate
            && let Some((tls, _)) = &self.tls
            && let Some(identity) = &tls.identity
            && let Some(date) = identity.date_error(self.resolver.clock().wall())
        {
            return DialError::new(error.kind, format!("a certificate in --cert {date}"));
        }
        error
    }

    /// Returns the error for a dial timeout, attributing it to DNS if the lookup is still pending.
    fn timeout_error(&self) -> DialError {
        let is_lookup_done = Route::all(&self.url, &self.resolver).now_or_never().is_some();
        if is_lookup_done {
            DialError::new(DialErrorKind::Timeout, "connection timed out (--dial-timeout)")
        } else {
            let text = format!("failed to lookup address of {} in time", self.url.host);
            DialError::new(DialErrorKind::UnknownHost, text)
        }
    }

    /// Sends an HTTP/1 GET request, without a timeout.
    ///
    /// # Errors
    /// Fails on connection, TLS or protocol errors, or if the body exceeds `bytes_max`. An HTTP
    /// error status is returned as `Ok`.
    pub async fn get(&self, path: &str, bytes_max: usize) -> Result<Response<Bytes>, BoxError> {
        self.get_with_token(path, None, bytes_max).await
    }

    /// Like [`Connector::get`], with a bearer token (RFC 6750).
    ///
    /// # Errors
    /// Fails like `get`, or if the token is not a valid header value.
    pub async fn get_with_token(
        &self,
        path: &str,
        token: Option<&str>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, BoxError> {
        self.send(Request::get(path).body(Bytes::new())?, token, bytes_max).await
    }

    /// Sends a JSON merge patch (RFC 7396), like [`Connector::get_with_token`].
    ///
    /// # Errors
    /// Fails like `get_with_token`.
    pub async fn merge_patch(
        &self,
        path: &str,
        patch: String,
        token: Option<&str>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, BoxError> {
        let request = Request::patch(path).header("content-type", "application/merge-patch+json");
        self.send(request.body(patch.into())?, token, bytes_max).await
    }

    async fn send(
        &self,
        mut request: Request<Bytes>,
        token: Option<&str>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, BoxError> {
        let stream = self.open("http/1.1").await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);

        request.headers_mut().insert("host", self.host().parse()?);
        if let Some(token) = token {
            request.headers_mut().insert("authorization", format!("Bearer {token}").parse()?);
        }
        let response = sender.send_request(request.map(Full::new)).await?;

        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, Limited::new(body, bytes_max).collect().await?.to_bytes()))
    }

    /// Opens a TCP or Unix socket, without TLS and without a timeout.
    ///
    /// # Errors
    /// Fails if the host name does not resolve or none of its addresses can be reached.
    pub async fn socket(&self) -> io::Result<Socket> {
        let mut routes = Route::all(&self.url, &self.resolver)
            .await
            .map_err(|error| io::Error::other(DialError::new(DialErrorKind::UnknownHost, error)))?;

        // As in Go, the IPv6 wildcard address also stands for this machine's IPv4 address.
        if self.url.host == "::" {
            routes.extend(Route::fixed(&Url { host: "0.0.0.0".to_string(), ..self.url.clone() }));
        }
        self.options.connect_any(&routes, self.resolver.clock()).await
    }

    /// Opens a connection for a protocol: `h2` or `http/1.1`.
    async fn open(&self, protocol: &str) -> io::Result<Stream> {
        let socket = self.socket().await?;
        match &self.tls {
            None => Ok(Stream::Plain(socket)),
            Some((tls, name)) => {
                tls.reloader.reload().await;

                let mut config = tls.config.clone();
                config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
                let tls = TlsConnector::from(Arc::new(config));
                let stream = tls.connect(name.clone(), socket).await?;
                Ok(Stream::Secure(Box::new(stream.into())))
            }
        }
    }
}

/// The name that the server's certificate must have.
fn server_name(url: &Url) -> Result<ServerName<'static>, ConfigError> {
    let name = match url.socket_path() {
        Some(_) => "localhost",
        // The zone of an IPv6 address (`fe80::1%eth0`) is not part of the name.
        None => url.host.split('%').next().unwrap_or_default(),
    };
    ServerName::try_from(name.to_string()).map_err(|_| ConfigError::HostName(name.to_string()))
}

/// Loads the trusted CAs, and the client certificate if there is one.
fn tls_config(config: &Config) -> Result<ClientTls, ConfigError> {
    let Config { cacert, cert, key, .. } = config;
    for (flag, path) in [("cacert", cacert), ("cert", cert), ("key", key)] {
        if !path.is_empty() && !Path::new(path).exists() {
            return Err(ConfigError::MissingFile { flag, path: path.clone() });
        }
    }
    if cert.is_empty() != key.is_empty() {
        return Err(ConfigError::IncompleteKeyPair { cert: cert.clone(), key: key.clone() });
    }

    let trust = if config.insecure_skip_tls_verify {
        // These are the settings of `--peer-auto-tls`, which accepts any certificate.
        PortTls { prefix: "peer-", auto: true, ..PortTls::default() }
    } else {
        PortTls { trusted_ca_file: cacert.clone(), ..PortTls::default() }
    };
    let checks =
        CertificatePolicy::new(&trust).map_err(|error| ConfigError::TrustedCas(error.into()))?;
    let checks = Arc::new(checks);

    let all_versions = Tls { min: Version::Tls12, max: Version::Tls13, ..Tls::default() };
    let builder = ClientConfig::builder_with_provider(provider::for_settings(&all_versions))
        .with_protocol_versions(&provider::versions(&all_versions))
        .map_err(|error| ConfigError::TlsVersions(error.into()))?
        .dangerous()
        .with_custom_certificate_verifier(checks.clone());
    if cert.is_empty() {
        let reloader = Reloader::new(None, Some(checks));
        return Ok(ClientTls { config: builder.with_no_client_auth(), reloader, identity: None });
    }

    let identity =
        Identity::open("--cert", cert, key).map_err(|error| ConfigError::KeyPair(error.into()))?;
    let reloader = Reloader::new(Some(identity.clone()), Some(checks));
    let config = builder.with_client_cert_resolver(identity.clone());
    Ok(ClientTls { config, reloader, identity: Some(identity) })
}

/// Extracts the root cause, because tonic's own error only says that the transport has failed.
fn dial_error(error: &tonic::transport::Error) -> DialError {
    let cause = root_cause(error);
    let mut error = if let Some(error) = cause.downcast_ref::<DialError>() {
        error.clone()
    } else if let Some(error) = cause.downcast_ref::<io::Error>() {
        DialError::from(error)
    } else {
        DialError::other(cause)
    };

    // Drop the errno from messages like "Connection refused (os error 111)"; it adds nothing.
    if let Some(end) = error.text.find(" (os error") {
        error.text.truncate(end);
    }
    error
}

impl From<&io::Error> for DialError {
    /// Classifies an error from [`Connector::socket`] or a TLS handshake.
    fn from(error: &io::Error) -> DialError {
        let inner = error.get_ref();
        if let Some(error) = inner.and_then(|inner| inner.downcast_ref::<DialError>()) {
            return error.clone();
        }

        let kind = match inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidCertificate(error))
                if let Some(date) = DateError::from_rustls(error) =>
            {
                let text = format!("the server's certificate or its CA {date}");
                return DialError::new(DialErrorKind::ServerCertificateDate, text);
            }
            Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => {
                let text = "the server considers the client certificate or its CA expired or not \
                            yet valid, and logs the date";
                return DialError::new(DialErrorKind::ClientCertificateDate, text);
            }
            // rustls would format the reason as `Other(OtherError(...))`.
            Some(rustls::Error::InvalidCertificate(CertificateError::Other(reason))) => {
                let text = format!("invalid peer certificate: {}", reason.0);
                return DialError::new(DialErrorKind::ServerCertificate, text);
            }
            Some(rustls::Error::InvalidCertificate(_)) => DialErrorKind::ServerCertificate,
            Some(rustls::Error::AlertReceived(_)) => DialErrorKind::TlsAlert,
            Some(rustls::Error::InvalidMessage(_)) => DialErrorKind::NoTls,
            Some(_) => DialErrorKind::Other,
            None => match error.kind() {
                io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => {
                    DialErrorKind::Refused
                }
                io::ErrorKind::ConnectionReset => DialErrorKind::Closed,
                // The server closed the connection during the TLS handshake.
                io::ErrorKind::UnexpectedEof => DialErrorKind::NoTls,
                _ => DialErrorKind::Other,
            },
        };
        DialError::new(kind, error)
    }
}

/// Dials the connections for one channel.
struct GrpcDialer {
    connector: Connector,
    timeout: Duration,
}

impl Service<Uri> for GrpcDialer {
    type Response = TokioIo<PrefaceStream>;
    type Error = DialError;
    type Future = BoxFuture<'static, Result<TokioIo<PrefaceStream>, DialError>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), DialError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let connector = self.connector.clone();
        let limit = self.timeout;
        Box::pin(async move { Ok(TokioIo::new(connector.dial(limit).await?)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_server_certificate_is_described_without_debug_syntax() {
        let reason = rustls::OtherError(Arc::new(io::Error::other("wrong key usage")));
        let rejection = rustls::Error::InvalidCertificate(CertificateError::Other(reason));

        let error = DialError::from(&io::Error::new(io::ErrorKind::InvalidData, rejection));

        assert_eq!(error.kind, DialErrorKind::ServerCertificate);
        assert_eq!(error.text, "invalid peer certificate: wrong key usage");
    }
}
