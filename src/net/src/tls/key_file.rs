//! Parses private key files as Go does (`crypto/tls`, `X509KeyPair`).

use crate::tls::certificate::der_contents;
use crate::tls::error::ContentError;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};

const PKCS8_LABEL: &str = "PRIVATE KEY";

// DER tags.
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;
const PUBLIC_KEY_FIELD: u8 = 0xa1;

/// Parses the first PEM block whose label ends with `PRIVATE KEY`. The format (PKCS #1, PKCS #8 or
/// SEC 1) is detected from the contents, because tools disagree on the labels.
///
/// # Errors
/// Fails if there is no such block, or if the key is malformed or password-protected.
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, ContentError> {
    let text = String::from_utf8_lossy(pem);
    let body = text.lines().skip_while(|line| !is_key_boundary(line)).skip(1);
    let body: Vec<&str> = body.take_while(|line| !is_key_boundary(line)).collect();

    // Label every key as PKCS #8, only so that rustls decodes the Base64.
    let block =
        format!("-----BEGIN {0}-----\n{1}\n-----END {0}-----\n", PKCS8_LABEL, body.join("\n"));
    let der = PrivatePkcs8KeyDer::from_pem_slice(block.as_bytes())
        .map_err(|_| ContentError::NoPrivateKey)?;

    PrivateKeyDer::try_from(der.secret_pkcs8_der().to_vec()).map_err(|_| ContentError::NoPrivateKey)
}

/// Whether this is the `BEGIN` or the `END` line of a private key.
fn is_key_boundary(line: &str) -> bool {
    line.trim_end().ends_with("PRIVATE KEY-----")
}

/// Rebuilds a P-256 or P-384 private key so that it includes its public key (a curve point), taken
/// from a certificate's `SubjectPublicKeyInfo`. Java omits the public key, but `ring` requires it,
/// and checks that the two match.
pub(crate) fn with_point(key: &PrivateKeyDer, public: &[u8]) -> Option<PrivateKeyDer<'static>> {
    // The numbers are positions in DER sequences: PKCS #8 has the SEC 1 key at 2, SEC 1 has the
    // secret at 1, and `SubjectPublicKeyInfo` has the point at 1.
    let sec1 = match key {
        PrivateKeyDer::Pkcs8(key) => der_contents(key.secret_pkcs8_der(), 2)?,
        other => other.secret_der(),
    };
    let scalar = der_contents(sec1, 1)?;
    let point = der_contents(public, 1)?;

    // An RFC 5915 ECPrivateKey, without the curve name.
    let version = der(INTEGER, &[1])?;
    let private_key = der(OCTET_STRING, scalar)?;
    let public_key = der(PUBLIC_KEY_FIELD, &der(BIT_STRING, point)?)?;
    let sequence = der(SEQUENCE, &[version, private_key, public_key].concat())?;
    Some(PrivateSec1KeyDer::from(sequence).into())
}

/// Encodes a DER value. `None` if the contents are longer than 255 bytes.
fn der(tag: u8, contents: &[u8]) -> Option<Vec<u8>> {
    let length = u8::try_from(contents.len()).ok()?;
    // Lengths of 128 or more use the long form, where 0x81 means that one length byte follows.
    let head = if length < 0x80 { vec![tag, length] } else { vec![tag, 0x81, length] };
    Some([&head[..], contents].concat())
}
