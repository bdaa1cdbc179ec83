//! The TLS crypto provider, restricted to the configured cipher suites and versions.

use crate::tls::x509::PublicKey;
use detcd_config::{Tls, Version};
use std::sync::Arc;
use tokio_rustls::rustls::SupportedProtocolVersion;
use tokio_rustls::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs};
use tokio_rustls::rustls::pki_types::{AlgorithmIdentifier, SignatureVerificationAlgorithm};
use tokio_rustls::rustls::version::{TLS12, TLS13};

/// Returns a provider with all supported algorithms. Like Go, it prefers the post-quantum key
/// exchange X25519MLKEM768.
pub fn all() -> CryptoProvider {
    aws_lc_rs::default_provider()
}

/// The supported combinations of key type and signature algorithm.
pub(super) fn algorithms() -> WebPkiSupportedAlgorithms {
    all().signature_verification_algorithms
}

/// Whether `algorithm` verifies signatures with this type of key.
pub(super) fn fits_key(
    algorithm: &dyn SignatureVerificationAlgorithm,
    key: &PublicKey<'_>,
) -> bool {
    is_encoding_of(&key.algorithm, algorithm.public_key_alg_id())
}

/// Whether `der` encodes `identifier`, which rustls stores without its tag and length. All
/// supported identifiers are short enough for a length of one byte.
fn is_encoding_of(der: &[u8], identifier: AlgorithmIdentifier) -> bool {
    matches!(der, [_tag, _length, contents @ ..] if contents == identifier.as_ref())
}

/// The algorithms that `--cipher-suites` allows. As in Go, that flag does not limit TLS 1.3.
pub fn for_settings(settings: &Tls) -> Arc<CryptoProvider> {
    let mut provider = all();
    if !settings.cipher_suites.is_empty() {
        provider.cipher_suites.retain(|suite| {
            let name = suite.suite().as_str().unwrap_or_default();
            suite.tls13().is_some() || settings.cipher_suites.iter().any(|chosen| chosen == name)
        });
    }
    Arc::new(provider)
}

/// Returns the allowed TLS versions.
pub fn versions(settings: &Tls) -> Vec<&'static SupportedProtocolVersion> {
    let all = [(Version::Tls13, &TLS13), (Version::Tls12, &TLS12)];
    let allowed =
        all.into_iter().filter(|(version, _)| (settings.min..=settings.max).contains(version));
    allowed.map(|(_, version)| version).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_config::SUITES;

    #[test]
    fn every_cipher_suite_is_selectable_by_name() {
        let all = for_settings(&Tls::default()).cipher_suites.len();
        assert_eq!(all, SUITES.len() + 3);
        for name in SUITES {
            let settings = Tls { cipher_suites: vec![name.to_string()], ..Tls::default() };
            assert_eq!(for_settings(&settings).cipher_suites.len(), 1 + 3, "{name}");
        }
    }
}
