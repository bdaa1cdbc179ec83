//! Verifies a member's own certificate chain against the CA file of the same port.
//!
//! Members and clients usually trust the same CAs, so a failure predicts that they will reject this
//! member. It is only a warning, because they may not, and because the two files cannot be replaced
//! atomically during a rotation.

use crate::tls::certificate::Usage;
use crate::tls::checks::TrustedCas;
use crate::tls::error::ChainError;
use crate::tls::identity::Identity;
use crate::tls::reloaded::Reloadable;
use std::sync::Arc;
use std::time::Duration;

/// A certificate that this member presents, and the CA file of its port.
#[derive(Clone)]
pub struct OwnChain {
    pub(super) identity: Arc<Identity>,
    pub(super) trusted: Option<Arc<Reloadable<TrustedCas>>>,
    /// The roles in which the member presents the certificate.
    pub(super) usages: &'static [Usage],
}

impl OwnChain {
    /// A number that increases whenever the certificate or the CA file is reloaded.
    pub(super) fn reloads(&self) -> u64 {
        self.identity.reloads() + self.trusted.as_ref().map_or(0, |trusted| trusted.reloads())
    }

    /// Returns a warning if the chain names an issuer in the CA file, but fails to verify. A chain
    /// that names none gets no warning, because servers and clients may have separate CAs. `now` is
    /// the time since the Unix epoch.
    pub(super) fn warning(&self, now: Duration) -> Option<String> {
        let file = self.trusted.as_ref()?;
        let roots = &file.current().roots;
        let chain = self.identity.chain();
        if !chain.iter().any(|certificate| roots.has_issuer_of(certificate)) {
            return None;
        }

        let (leaf, intermediates) = chain.split_first()?;
        let verify = |usage: &Usage| roots.verify(leaf, intermediates, *usage, now.as_secs()).err();
        match self.usages.iter().find_map(verify)? {
            // Dates have their own warning.
            ChainError::NotCurrent(_) => None,
            error => Some(format!(
                "{} names an issuer in {}, but fails verification against it: {error}. Members \
                 and clients that trust the same CAs may reject this member \
                 (docs/reference/tls.md)",
                self.identity.flag(),
                file.flag()
            )),
        }
    }
}
