//! The certificate that this server shows, with its key.

use crate::tls::certificate::{self, Certificate};
use crate::tls::provider;
use crate::tls::reloaded::Reloaded;
use std::sync::Arc;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

/// A certificate chain and its key, from two files.
#[derive(Debug)]
pub struct Identity(Reloaded<CertifiedKey>);

impl Identity {
    /// Reads two PEM files. `flag` names them in errors.
    pub fn open(flag: &'static str, cert: &str, key: &str) -> Result<Arc<Identity>, String> {
        let files = vec![cert.into(), key.into()];
        Reloaded::new(flag, files, read).map(Identity).map(Arc::new)
    }

    /// The flag that names the certificate.
    pub fn flag(&self) -> &'static str {
        self.0.what()
    }

    /// The first and the last second of the certificate, since 1970.
    pub(crate) fn validity(&self) -> Option<(i64, i64)> {
        let current = self.0.current();
        let read = Certificate::parse(current.cert.first()?).ok()?;
        Some(read.validity())
    }
}

/// Refuses a key that does not belong to the certificate: one of both files may not be written yet.
fn read(files: &[Vec<u8>]) -> Result<CertifiedKey, String> {
    let certificates = certificate::read_all(&files[0])?;
    let key = PrivateKeyDer::from_pem_slice(&files[1]).map_err(|error| error.to_string())?;
    let key = provider::all().key_provider.load_private_key(key).map_err(|e| e.to_string())?;
    // rustls would compare them too, but it refuses certificates of version 1.
    let certificate = Certificate::parse(&certificates[0])?;
    if key.public_key().is_some_and(|public| public.as_ref() != certificate.key()) {
        return Err(format!("the key does not belong to {certificate}"));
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
