//! Verifies certificate and handshake signatures against a certificate's key. rustls's own
//! functions for this reject X.509 v1 certificates.

use crate::tls::certificate::{Certificate, der_contents, oid_text};
use crate::tls::error::ChainError;
use crate::tls::provider;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::verify_tls13_signature_with_raw_key;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved};
use x509_parser::public_key::PublicKey;

/// The RSA key sizes that `ring` supports.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// Checks that the certificate's public key has a supported type and size.
pub(crate) fn check_key(certificate: &Certificate<'_>) -> Result<(), ChainError> {
    let is_known = supported_algorithms().iter().any(|algorithm| fits_key(*algorithm, certificate));
    let has_supported_size = match certificate.fields().public_key().parsed() {
        Ok(PublicKey::RSA(key)) => {
            let bytes = key.modulus.iter().skip_while(|byte| **byte == 0).count();
            RSA_BITS.contains(&(8 * bytes))
        }
        _ => true,
    };
    if is_known && has_supported_size {
        return Ok(());
    }
    Err(ChainError::UnsupportedKey(certificate.to_string()))
}

/// Whether `child` was signed with `issuer`'s key.
///
/// # Errors
/// Fails if the issuer's key or the signature algorithm is unsupported.
pub(crate) fn is_signed_by(
    child: &Certificate<'_>,
    issuer: &Certificate<'_>,
) -> Result<bool, ChainError> {
    check_key(issuer)?;

    // A certificate is a sequence of the signed part, the algorithm and the signature (RFC 5280,
    // section 4.1).
    let fields = child.fields();
    let algorithm_id = der_contents(fields.as_raw(), 1);
    let algorithm = supported_algorithms().iter().find(|algorithm| {
        Some(algorithm.signature_alg_id().as_ref()) == algorithm_id && fits_key(**algorithm, issuer)
    });
    let Some(algorithm) = algorithm else {
        return Err(ChainError::UnsupportedSignature {
            child: child.to_string(),
            issuer: issuer.to_string(),
            algorithm: oid_text(&fields.signature_algorithm.algorithm),
        });
    };

    Ok(verifies(*algorithm, issuer, fields.tbs_certificate.as_ref(), &fields.signature_value.data))
}

/// Verifies a TLS 1.2 handshake signature, whose scheme does not specify the curve.
pub(crate) fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let schemes = provider::all().signature_verification_algorithms.mapping;
    let scheme = schemes.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, algorithms) = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    match algorithms.iter().find(|algorithm| fits_key(**algorithm, &certificate)) {
        Some(algorithm) if verifies(*algorithm, &certificate, message, signed.signature()) => {
            Ok(HandshakeSignatureValid::assertion())
        }
        _ => Err(CertificateError::BadSignature.into()),
    }
}

/// Verifies a TLS 1.3 handshake signature.
pub(crate) fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let key = SubjectPublicKeyInfoDer::from(certificate.key());
    let algorithms = provider::all().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &key, signed, &algorithms)
}

fn supported_algorithms() -> &'static [&'static dyn SignatureVerificationAlgorithm] {
    provider::all().signature_verification_algorithms.all
}

/// Whether `algorithm` matches `signer`'s public key type.
fn fits_key(algorithm: &dyn SignatureVerificationAlgorithm, signer: &Certificate<'_>) -> bool {
    der_contents(signer.key(), 0) == Some(algorithm.public_key_alg_id().as_ref())
}

fn verifies(
    algorithm: &dyn SignatureVerificationAlgorithm,
    signer: &Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &signer.fields().public_key().subject_public_key.data;
    algorithm.verify_signature(key, message, signature).is_ok()
}
