//! TLS handshakes for inbound connections.

use crate::listen::{self, Opened, Rejection};
use crate::tls::certificate::Hosts;
use crate::tls::checks::{CertificatePolicy, ClientChecks};
use crate::tls::error::TlsError;
use crate::tls::handshake_pool::HandshakePool;
use crate::tls::identity::Identity;
use crate::tls::provider;
use crate::tls::reloader::Reloader;
use crate::tls::revocable::Revocable;
use crate::tls::stream::{Socket, Stream};
use crate::tls::validity::DateError;
use detcd_config::{PortTls, Tls};
use detcd_env::Resolver;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ConfigBuilder, Error, InvalidMessage, ServerConfig,
    WantsVerifier,
};

/// Performs the handshakes for one kind of port.
pub struct Server {
    /// The cipher suites and versions. The rest is added per handshake, because the CAs may change.
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    identity: Arc<Identity>,
    /// `None` if client certificates are not requested.
    checks: Option<Arc<CertificatePolicy>>,
    reloader: Reloader,
    pool: HandshakePool,
    /// Whether a client certificate must be valid for the connection's source address.
    checks_address: bool,
    /// Resolves certificate names for the address check. It is separate from the dialer's resolver,
    /// so that inbound connections cannot delay peer lookups.
    resolver: Resolver,
    /// Whether to attach the names in a client's certificate to its requests.
    attaches_client_names: bool,
    /// Whether to reject all connections while the CRL file is unusable.
    requires_usable_crl: bool,
}

impl Server {
    /// Creates the TLS server for one kind of port.
    ///
    /// # Errors
    /// Fails if the configured cipher suites are incompatible with the TLS versions.
    pub fn new(
        all: &Tls,
        port: &PortTls,
        identity: Arc<Identity>,
        checks: &Arc<CertificatePolicy>,
    ) -> Result<Server, TlsError> {
        let builder = ServerConfig::builder_with_provider(provider::for_settings(all));
        let builder = builder.with_protocol_versions(&provider::versions(all));
        let checks = if port.asks_for_certificates() { Some(checks.clone()) } else { None };
        Ok(Server {
            builder: builder.map_err(TlsError::Versions)?,
            reloader: Reloader::new(Some(identity.clone()), checks.clone()),
            pool: HandshakePool::new(),
            identity,
            checks,
            checks_address: port.checks_address && port.asks_for_certificates(),
            resolver: Resolver::default(),
            attaches_client_names: port.client_cert_auth,
            requires_usable_crl: false,
        })
    }

    /// Makes the server reject new connections once the CRL file has been unusable for longer than
    /// a grace period, instead of continuing with the last valid list.
    pub(crate) fn requiring_usable_crl(self) -> Server {
        Server { requires_usable_crl: true, ..self }
    }

    /// Builds the TLS configuration for one handshake.
    fn acceptor(&self, checks: Option<Arc<ClientChecks>>, prefers_http2: bool) -> TlsAcceptor {
        let verifier: Arc<dyn ClientCertVerifier> = match checks {
            Some(checks) => checks,
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let builder = self.builder.clone().with_client_cert_verifier(verifier);
        let mut config = builder.with_cert_resolver(self.identity.clone());

        // If a client does not use ALPN, its HTTP version is detected from its first bytes.
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        if !prefers_http2 {
            config.alpn_protocols.reverse();
        }

        // Sessions are never resumed, because that would skip the certificate checks.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        TlsAcceptor::from(Arc::new(config))
    }

    /// Performs the handshake on a new connection.
    ///
    /// # Errors
    /// Fails if the handshake or the source address check fails. The connection must then be
    /// closed.
    pub async fn accept(
        &self,
        socket: Socket,
        from: Option<IpAddr>,
        prefers_http2: bool,
    ) -> Result<Opened, Rejection> {
        self.reloader.reload().await;

        let checks = self.checks.clone();
        let checks =
            checks.map(|policy| Arc::new(ClientChecks::new(policy, self.requires_usable_crl)));
        let acceptor = self.acceptor(checks.clone(), prefers_http2);

        // Boxing avoids copying several kilobytes of TLS state on each step.
        let handshake = Box::pin(acceptor.accept(socket).into_fallible());
        let accepted = self.pool.run(from, handshake).await;
        let mut stream = accepted.map_err(|(error, socket)| {
            let mut rejection = Rejection::from(reason(&error));
            // Keep the socket open, so that the client can read the TLS alert.
            if is_tls_error(&error) {
                rejection.held = Some(Box::new(socket));
            }
            rejection
        })?;

        let mut names = None;
        let mut ca = None;
        if let Some(checks) = checks {
            // rustls should already have failed a handshake without a certificate.
            let verified = checks.take_verified();
            let verified = verified.ok_or(Error::NoCertificatesPresented.to_string())?;
            let hosts = verified.leaf.hosts();
            ca = Some(verified.ca);
            if self.attaches_client_names {
                names = Some(verified.leaf.name());
            }

            if self.checks_address
                && let Some(from) = from
                && let Err(error) = check_address(hosts, from.to_canonical(), &self.resolver).await
            {
                // The handshake is complete, so no alert can be sent. The dialer recognizes this
                // rejection by the clean close.
                drop(stream.shutdown().await);
                let (socket, _) = stream.into_inner();
                return Err(Rejection { reason: error.to_string(), held: Some(Box::new(socket)) });
            }
        }

        let socket: Box<dyn listen::Socket> = match &self.checks {
            Some(checks) => {
                let anchor = ca.map(|ca| checks.inbound.get(&ca));
                Box::new(Revocable::new(stream.into(), checks, anchor))
            }
            None => Box::new(Stream::Secure(Box::new(stream.into()))),
        };
        Ok(Opened { socket, is_secure: true, names })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the certificate is valid for {addresses:?} and {names:?}, but was used from {from}")]
struct WrongAddress {
    addresses: Vec<IpAddr>,
    names: Vec<String>,
    from: IpAddr,
}

/// Rejects a certificate that is valid only for other hosts (etcd, `checkCertSAN`).
async fn check_address(
    hosts: Hosts,
    from: IpAddr,
    resolver: &Resolver,
) -> Result<(), WrongAddress> {
    let Hosts { addresses, names } = hosts;
    let is_unrestricted = addresses.is_empty() && names.is_empty();
    if is_unrestricted || addresses.contains(&from) || resolver.any_resolves_to(&names, from).await
    {
        return Ok(());
    }
    Err(WrongAddress { addresses, names, from })
}

/// Describes a handshake failure. Common failures use etcd's wording, which users search for.
pub(crate) fn reason(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match inner {
        Some(Error::InvalidCertificate(CertificateError::Other(rejection))) => {
            rejection.0.to_string()
        }
        Some(Error::InvalidCertificate(CertificateError::NotValidForName)) => {
            "client certificate authentication failed: it has no allowed name".to_string()
        }
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            expected,
            presented,
        })) => {
            let valid = presented.join(", ");
            let name = expected.to_str();
            format!("x509: certificate is valid for {valid}, not {name}")
        }
        Some(Error::InvalidCertificate(error))
            if let Some(date) = DateError::from_rustls(error) =>
        {
            format!("x509: certificate has expired or is not yet valid: it or its CA {date}")
        }
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "tls: first record does not look like a TLS handshake".to_string()
        }
        Some(Error::AlertReceived(alert)) => format!("remote error: tls: {}", alert_text(*alert)),
        Some(inner) => inner.to_string(),
        None => error.to_string(),
    }
}

/// Whether an error comes from the TLS protocol, and not from a broken connection.
pub(crate) fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Error>())
}

/// Returns Go's message for a TLS alert with which the remote end rejected our certificate.
fn alert_text(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::BadCertificate => "bad certificate".to_string(),
        AlertDescription::CertificateExpired => "expired certificate".to_string(),
        AlertDescription::CertificateRequired => "certificate required".to_string(),
        AlertDescription::CertificateRevoked => "revoked certificate".to_string(),
        AlertDescription::CertificateUnknown => "unknown certificate".to_string(),
        AlertDescription::UnknownCA => "unknown certificate authority".to_string(),
        other => format!("{other:?}"),
    }
}
