//! Verifies the remote certificate: its signature, validity period, names and revocation status.
//!
//! As in etcd, the same checks apply to clients and to both inbound and outbound peer connections
//! (`client/pkg/transport/listener.go`, `listener_tls.go`).

use crate::listen::SubjectNames;
use crate::tls::anchor::InboundAnchors;
use crate::tls::certificate::{self, Certificate, Hosts, Usage};
use crate::tls::chain::{INTERMEDIATES_MAX, Roots};
use crate::tls::error::{ChainError, ContentError, TlsError};
use crate::tls::reloaded::Reloadable;
use crate::tls::validity::Validity;
use crate::tls::{provider, signature};
use detcd_config::PortTls;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

/// The size limit for the CA names sent to clients, because Java rejects handshake messages over 32
/// KiB. Above the limit no names are sent, and the client offers any certificate it has.
const SUBJECTS_BYTES_MAX: usize = 16 * 1024;

/// How long the last valid CRL stays in force on the client ports after its file is found to be
/// unusable. This covers a file that is rewritten in place.
const CRL_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The serial numbers of revoked certificates, big-endian.
pub(crate) type Serials = BTreeSet<Vec<u8>>;

/// A set of trusted CAs.
#[derive(Debug)]
pub struct TrustedCas {
    pub(super) roots: Roots,
    /// The CA names to send to clients. Empty if there are too many.
    subjects: Vec<DistinguishedName>,
}

impl TrustedCas {
    fn new(certificates: Vec<CertificateDer<'static>>) -> Result<TrustedCas, ContentError> {
        let roots = Roots::new(certificates)?;
        let names = roots.all().map(|one| one.0.subject().der());
        let mut subjects: Vec<DistinguishedName> = names.map(DistinguishedName::from).collect();

        // In the handshake, each name has a length prefix of two bytes.
        let encoded_bytes: usize = subjects.iter().map(|name| name.as_ref().len() + 2).sum();
        if encoded_bytes > SUBJECTS_BYTES_MAX {
            subjects.clear();
        }
        Ok(TrustedCas { roots, subjects })
    }

    /// The CAs that the system trusts.
    fn of_system() -> Result<TrustedCas, ContentError> {
        let mut found = rustls_native_certs::load_native_certs().certs;
        found.retain(|one| Certificate::parse(one).is_ok());
        TrustedCas::new(found)
    }

    /// The period in which all of the CAs are valid.
    pub(crate) fn validity(&self) -> Option<Validity> {
        self.roots.all().map(Certificate::validity).reduce(Validity::intersection)
    }
}

/// Where the trusted CAs come from.
#[derive(Debug)]
enum CaSource {
    /// Any server is accepted: `--peer-auto-tls` has no CAs.
    None,
    /// The system's CAs, as in Go. They are loaded lazily before the first handshake, because most
    /// servers never need them.
    System(SystemCas),
    File(Arc<Reloadable<TrustedCas>>),
}

/// The result of the last attempt to load the system's CAs.
#[derive(Debug, Default)]
struct SystemCas(Mutex<Option<Result<Arc<TrustedCas>, Error>>>);

impl SystemCas {
    fn last_read(&self) -> Option<Result<Arc<TrustedCas>, Error>> {
        self.0.lock().expect("lock poisoned").clone()
    }

    /// Loads the CAs unless they are already cached. Blocks on disk I/O.
    fn load(&self) -> Result<Arc<TrustedCas>, Error> {
        if let Some(Ok(trusted)) = self.last_read() {
            return Ok(trusted);
        }

        let read = TrustedCas::of_system().map(Arc::new).map_err(rejection);
        *self.0.lock().expect("lock poisoned") = Some(read.clone());
        read
    }
}

/// The requirements for a remote certificate.
#[derive(Debug)]
pub struct CertificatePolicy {
    cas: CaSource,
    revoked: Option<Arc<Reloadable<Serials>>>,
    /// Common names, and URIs such as SPIFFE IDs. An entry with `://` is a URI.
    allowed_names: Vec<String>,
    /// An entry such as `*.example.org` allows only certificates with that same wildcard.
    allowed_hostnames: Vec<String>,
    /// The CAs on which the port's established inbound connections rely.
    pub(super) inbound: InboundAnchors,
}

/// A remote certificate that has passed the checks.
#[derive(Debug)]
pub(crate) struct Verified {
    pub(super) leaf: Certificate,
    /// The trusted CA at which its chain ends.
    pub(super) ca: Certificate,
}

impl CertificatePolicy {
    /// Creates the checks for client or peer connections.
    ///
    /// # Errors
    /// Fails if the CA or CRL file is unreadable or invalid, or an allowed host name is malformed.
    pub fn new(settings: &PortTls) -> Result<CertificatePolicy, TlsError> {
        let is_peer_port = !settings.prefix.is_empty();

        let cas = if !settings.trusted_ca_file.is_empty() {
            let flag = if is_peer_port { "--peer-trusted-ca-file" } else { "--trusted-ca-file" };
            let paths = vec![settings.trusted_ca_file.clone().into()];
            let trusted = Reloadable::new(flag, paths, |files| {
                TrustedCas::new(certificate::read_all(&files[0])?)
            })?;
            CaSource::File(Arc::new(trusted))
        } else if settings.auto && is_peer_port {
            CaSource::None
        } else {
            CaSource::System(SystemCas::default())
        };

        let revoked = if settings.crl_file.is_empty() {
            None
        } else {
            let flag = if is_peer_port { "--peer-crl-file" } else { "--client-crl-file" };
            let paths = vec![settings.crl_file.clone().into()];
            Some(Arc::new(Reloadable::new(flag, paths, |files| certificate::revoked(&files[0]))?))
        };

        for name in &settings.allowed_hostnames {
            let host = name.strip_prefix("*.").unwrap_or(name);
            if !name.trim().is_empty() && ServerName::try_from(host).is_err() {
                return Err(TlsError::HostName(name.clone()));
            }
        }

        Ok(CertificatePolicy {
            cas,
            revoked,
            allowed_names: settings.allowed_names.clone(),
            allowed_hostnames: settings.allowed_hostnames.clone(),
            inbound: InboundAnchors::default(),
        })
    }

    /// The CA file, if there is one.
    pub fn file(&self) -> Option<&Arc<Reloadable<TrustedCas>>> {
        match &self.cas {
            CaSource::File(file) => Some(file),
            CaSource::None | CaSource::System(_) => None,
        }
    }

    /// The CRL file, if there is one.
    pub(crate) fn crl_file(&self) -> Option<&Arc<Reloadable<Serials>>> {
        self.revoked.as_ref()
    }

    /// Loads any files that have changed or were never read. Blocks on disk I/O.
    pub(crate) fn reload(&self) {
        match &self.cas {
            CaSource::None => {}
            CaSource::File(file) => file.reload(),
            // Any failure is reported by the handshake.
            CaSource::System(cas) => drop(cas.load()),
        }
        if let Some(revoked) = &self.revoked {
            revoked.reload();
        }
    }

    /// Whether a certificate can be checked without reading a file.
    pub(crate) fn is_loaded(&self) -> bool {
        match &self.cas {
            CaSource::None | CaSource::File(_) => true,
            CaSource::System(cas) => cas.last_read().is_some(),
        }
    }

    /// Returns the currently trusted CAs, or `None` with `--peer-auto-tls`. The system CAs are
    /// loaded on first use, unless a `Reloader` has already loaded them.
    fn trusted(&self) -> Result<Option<Arc<TrustedCas>>, Error> {
        match &self.cas {
            CaSource::None => Ok(None),
            CaSource::File(file) => Ok(Some(file.current())),
            CaSource::System(cas) => cas.last_read().unwrap_or_else(|| cas.load()).map(Some),
        }
    }

    /// Runs the checks common to client and server certificates.
    pub(super) fn check(
        &self,
        trusted: &TrustedCas,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Verified, Error> {
        let leaf = Certificate::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let intermediates: Result<Vec<_>, _> =
            intermediates.iter().take(INTERMEDIATES_MAX).map(Certificate::parse).collect();
        let intermediates = intermediates.map_err(|_| CertificateError::BadEncoding)?;

        let ca = match trusted.roots.verify(&leaf, &intermediates, usage, now.as_secs()) {
            Ok(ca) => ca.clone(),
            Err(ChainError::UnknownIssuer) => return Err(CertificateError::UnknownIssuer.into()),
            Err(ChainError::NotCurrent(error)) => return Err(error.to_rustls(now).into()),
            Err(error) => return Err(rejection(error)),
        };

        if let Some(revoked) = &self.revoked {
            let serials = revoked.current();
            let mut sent = [&leaf].into_iter().chain(&intermediates);
            if sent.any(|certificate| serials.contains(certificate.serial())) {
                return Err(CertificateError::Revoked.into());
            }
        }

        self.check_allowed_names(&leaf)?;
        Ok(Verified { leaf, ca })
    }

    /// Checks a certificate against both lists of allowed names. An empty list allows any name.
    fn check_allowed_names(&self, leaf: &Certificate) -> Result<(), CertificateError> {
        let names = &self.allowed_names;
        if !names.is_empty() {
            let SubjectNames { common_name, uris } = leaf.name();

            // Each entry matches either common names or URIs, never both, because a CA may validate
            // one kind of name while letting its clients choose the other freely.
            let is_allowed = names.iter().any(|name| {
                if name.contains("://") { uris.contains(name) } else { *name == common_name }
            });
            if !is_allowed {
                tracing::info!(common_name, ?uris, "a certificate has no allowed name");
                return Err(CertificateError::NotValidForName);
            }
        }

        let hosts = &self.allowed_hostnames;
        let mut named_hosts = hosts.iter().filter(|host| !host.trim().is_empty());
        if !hosts.is_empty() && !named_hosts.any(|host| leaf.is_valid_for(host)) {
            return Err(CertificateError::NotValidForName);
        }
        Ok(())
    }
}

/// The reason a certificate was rejected. rustls formats it with `Debug`.
struct Reason(String);

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Reason {}

fn rejection(error: impl fmt::Display) -> Error {
    CertificateError::Other(OtherError(Arc::new(Reason(error.to_string())))).into()
}

/// The verifier for one client handshake, with the names of the currently trusted CAs.
#[derive(Debug)]
pub(crate) struct ClientChecks {
    checks: Arc<CertificatePolicy>,
    subjects: Vec<DistinguishedName>,
    requires_usable_crl: bool,
    verified: Mutex<Option<Verified>>,
}

impl ClientChecks {
    pub(crate) fn new(checks: Arc<CertificatePolicy>, requires_usable_crl: bool) -> ClientChecks {
        let subjects = checks.file().map(|file| file.current().subjects.clone());
        ClientChecks {
            checks,
            subjects: subjects.unwrap_or_default(),
            requires_usable_crl,
            verified: Mutex::default(),
        }
    }

    /// The client's certificate, once it has passed the checks. It identifies the client only after
    /// the handshake has completed, which proves that the client has the private key.
    pub(crate) fn take_verified(&self) -> Option<Verified> {
        self.verified.lock().expect("lock poisoned").take()
    }
}

impl ClientCertVerifier for ClientChecks {
    /// Clients with several certificates, such as Java clients, use these names to pick one.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.requires_usable_crl
            && let Some(crl) = self.checks.crl_file()
            && crl.has_failed_for(CRL_GRACE_PERIOD)
        {
            let flag = crl.flag();
            return Err(rejection(format!("{flag} is not usable, so all clients are rejected")));
        }

        let Some(trusted) = self.checks.trusted()? else {
            return Err(CertificateError::UnknownIssuer.into());
        };
        let verified = self.checks.check(&trusted, certificate, others, Usage::Client, now)?;
        *self.verified.lock().expect("lock poisoned") = Some(verified);
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider::algorithms().supported_schemes()
    }
}

impl ServerCertVerifier for CertificatePolicy {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // With `--peer-auto-tls` there are no CAs, and any server is accepted.
        let Some(trusted) = self.trusted()? else { return Ok(ServerCertVerified::assertion()) };
        let certificate = self.check(&trusted, certificate, others, Usage::Server, now)?.leaf;
        if !certificate.is_valid_for(&name.to_str()) {
            let Hosts { addresses, names: mut presented } = certificate.hosts();
            presented.extend(addresses.iter().map(ToString::to_string));
            let expected = name.to_owned();
            return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider::algorithms().supported_schemes()
    }
}
