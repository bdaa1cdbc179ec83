//! The TLS crypto provider, restricted to the configured cipher suites and versions.

use crate::tls::p521::{Keys, and_p521};
use detcd_config::{Tls, Version};
use std::sync::Arc;
use tokio_rustls::rustls::SupportedProtocolVersion;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::version::{TLS12, TLS13};

/// Returns a provider with all supported key and signature algorithms.
pub fn all() -> CryptoProvider {
    // The `ring` provider is marked as deprecated because it has no post-quantum algorithms. The
    // alternative provider takes minutes to build.
    #[expect(deprecated)]
    let ring = ring::default_provider();
    let signature_verification_algorithms = and_p521(ring.signature_verification_algorithms);
    CryptoProvider { signature_verification_algorithms, key_provider: &Keys, ..ring }
}

/// The algorithms that `--cipher-suites` allows. As in Go, that flag does not limit TLS 1.3.
pub fn chosen(settings: &Tls) -> Arc<CryptoProvider> {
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
        let all = chosen(&Tls::default()).cipher_suites.len();
        assert_eq!(all, SUITES.len() + 3);
        for name in SUITES {
            let settings = Tls { cipher_suites: vec![name.to_string()], ..Tls::default() };
            assert_eq!(chosen(&settings).cipher_suites.len(), 1 + 3, "{name}");
        }
    }
}
