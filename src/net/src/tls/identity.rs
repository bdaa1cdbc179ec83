//! The certificate that this server presents, and its private key.

use crate::tls::certificate::{self, Certificate};
use crate::tls::error::{ContentError, TlsError};
use crate::tls::reloaded::Reloadable;
use crate::tls::validity::{DateError, Validity};
use crate::tls::{key_file, provider};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

/// A certificate chain and its private key, loaded from two files.
#[derive(Debug)]
pub struct Identity(Reloadable<CertifiedKey>);

impl Identity {
    /// Loads a certificate and key from PEM files. `flag` identifies them in errors.
    ///
    /// # Errors
    /// Fails if either file is unreadable or invalid, or if the key is unsupported or does not
    /// match the certificate.
    pub fn open(flag: &'static str, cert: &str, key: &str) -> Result<Arc<Identity>, TlsError> {
        let files = vec![cert.into(), key.into()];
        Reloadable::new(flag, files, read).map(Identity).map(Arc::new)
    }

    /// The flag that specifies the certificate.
    pub fn flag(&self) -> &'static str {
        self.0.flag()
    }

    /// Reloads the files if they have changed. Blocks on disk I/O.
    pub(crate) fn reload(&self) {
        self.0.reload();
    }

    /// Whether the last reload failed, leaving an older certificate in use.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.has_failed()
    }

    /// Returns the error if a certificate in the chain is not valid at `now`, the time since the
    /// Unix epoch.
    pub fn date_error(&self, now: Duration) -> Option<DateError> {
        self.validity()?.error_at(now.as_secs())
    }

    /// The period in which the current certificate and its intermediate CAs are all valid.
    pub(crate) fn validity(&self) -> Option<Validity> {
        self.chain().iter().map(Certificate::validity).reduce(Validity::intersection)
    }

    /// The current certificate, followed by its intermediate CAs.
    pub(crate) fn chain(&self) -> Vec<Certificate> {
        self.0.current().cert.iter().filter_map(|der| Certificate::parse(der).ok()).collect()
    }

    /// The number of successful reloads.
    pub(crate) fn reloads(&self) -> u64 {
        self.0.reloads()
    }
}

/// Parses the certificate and key files. Rejects a mismatched key, which occurs during rotation
/// when only one of the two files has been replaced.
fn read(files: &[Vec<u8>]) -> Result<CertifiedKey, ContentError> {
    let certificates = certificate::read_all(&files[0])?;
    let leaf = Certificate::parse(&certificates[0])?;

    let der = key_file::private_key(&files[1])?;
    let key = provider::all().key_provider.load_private_key(der);
    let key = key.map_err(|_| ContentError::UnsupportedKey)?;

    // rustls has this check too, but its version rejects X.509 v1 certificates.
    if key.public_key().is_some_and(|public| public.as_ref() != leaf.key()) {
        return Err(ContentError::KeyMismatch { certificate: leaf.to_string() });
    }
    Ok(CertifiedKey::new(certificates, key))
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current())
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _cas: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
