//! Parses private key files as Go does (`crypto/tls`, `X509KeyPair`).

use crate::tls::error::ContentError;
use crate::tls::pem;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

/// Parses the PEM block whose label ends with `PRIVATE KEY`. The format (PKCS #1, PKCS #8 or SEC 1)
/// is detected from the contents, because tools disagree on the labels.
///
/// # Errors
/// Fails unless there is exactly one such block, or if the key is malformed or password-protected.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, ContentError> {
    let block = pem::only_key(file, &["PRIVATE KEY"])?.ok_or(ContentError::NoPrivateKey)?;
    let der = block.der().map_err(|_| ContentError::NoPrivateKey)?;
    PrivateKeyDer::try_from(der).map_err(|_| ContentError::NoPrivateKey)
}
