//! Metric labels that tell clients apart without revealing their names.

use super::client::ClientId;
use detcd_env::Secrets;
use sha2::{Digest, Sha256};

/// Replaces user and certificate names with a keyed hash.
///
/// The key is random and never leaves the process, so a label cannot be computed from a guessed
/// name. A client's label therefore differs between members and changes at each restart.
pub(super) struct Labels {
    key: [u8; 32],
}

impl Labels {
    pub(super) fn new(secrets: &dyn Secrets) -> Labels {
        let mut key = [0; 32];
        secrets.fill(&mut key);
        Labels { key }
    }

    /// The client's label, such as `user:#5f0c9a1e77b2` or `address:10.0.0.7`.
    pub(super) fn of(&self, client: &ClientId) -> String {
        match client {
            ClientId::Certificate(name) => format!("certificate:#{}", self.hash(name)),
            ClientId::User(name) => format!("user:#{}", self.hash(name)),
            ClientId::Unauthenticated(_)
            | ClientId::Address(_)
            | ClientId::Member
            | ClientId::Evicted => client.to_string(),
        }
    }

    /// Truncating the digest rules out length extension, so the key can simply be a prefix.
    fn hash(&self, name: &str) -> String {
        let digest = Sha256::new().chain_update(self.key).chain_update(name).finalize();
        digest[..6].iter().map(|byte| format!("{byte:02x}")).collect()
    }
}
