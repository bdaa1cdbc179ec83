//! Verifies signatures by the key in a certificate: those on other certificates, and those in a
//! handshake. The functions of rustls for this refuse certificates of version 1.

use crate::tls::certificate::{Certificate, der_contents};
use crate::tls::provider;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::verify_tls13_signature_with_raw_key;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved};
use x509_parser::public_key::PublicKey;

/// `ring` verifies no signatures of other RSA keys.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// Checks that signatures of a certificate's key can be verified here.
///
/// # Errors
/// A text that names the certificate and the remedy.
pub(crate) fn check_key(certificate: &Certificate<'_>) -> Result<(), String> {
    let is_known = all().iter().any(|algorithm| fits_key(*algorithm, certificate));
    let has_size = match certificate.fields().public_key().parsed() {
        Ok(PublicKey::RSA(key)) => {
            let bytes = key.modulus.iter().skip_while(|byte| **byte == 0).count();
            RSA_BITS.contains(&(8 * bytes))
        }
        _ => true,
    };
    if is_known && has_size {
        return Ok(());
    }
    Err(format!(
        "{certificate} has a key that is too weak or not known: give it one of RSA with 2048 to \
         8192 bits, ECDSA P-256, P-384 or P-521, or Ed25519"
    ))
}

/// Whether the key of `issuer` has signed `child`.
///
/// # Errors
/// When that can't be told here. The text names the certificate and the remedy.
pub(crate) fn is_signed_by(
    child: &Certificate<'_>,
    issuer: &Certificate<'_>,
) -> Result<bool, String> {
    check_key(issuer)?;
    let fields = child.fields();
    // RFC 5280, section 4.1: the signed part, the algorithm, the signature.
    let id = der_contents(fields.as_raw(), 1);
    let mut named = all().iter().filter(|one| Some(one.signature_alg_id().as_ref()) == id);
    let Some(algorithm) = named.find(|one| fits_key(**one, issuer)) else {
        return Err(format!(
            "{child} is signed by an algorithm that is too weak or not known for the key of \
             {issuer} ({}): sign it again with SHA-256",
            fields.signature_algorithm.algorithm
        ));
    };
    Ok(verifies(*algorithm, issuer, fields.tbs_certificate.as_ref(), &fields.signature_value.data))
}

/// Verifies the signature in a handshake of TLS 1.2, whose schemes do not name the curve.
pub(crate) fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let schemes = provider::all().signature_verification_algorithms.mapping;
    let scheme = schemes.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, algorithms) = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    match algorithms.iter().find(|one| fits_key(**one, &certificate)) {
        Some(one) if verifies(*one, &certificate, message, signed.signature()) => {
            Ok(HandshakeSignatureValid::assertion())
        }
        _ => Err(CertificateError::BadSignature.into()),
    }
}

/// Verifies the signature in a handshake of TLS 1.3.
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

fn all() -> &'static [&'static dyn SignatureVerificationAlgorithm] {
    provider::all().signature_verification_algorithms.all
}

fn fits_key(algorithm: &dyn SignatureVerificationAlgorithm, of: &Certificate<'_>) -> bool {
    der_contents(of.key(), 0) == Some(algorithm.public_key_alg_id().as_ref())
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
