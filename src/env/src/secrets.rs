//! Cryptographically secure randomness for tokens and password salts, and the password hash.
//!
//! The random bytes are not derived from `Env::seed`, which has only 64 bits and also generates
//! values that clients can see, such as lease IDs.

use crate::clock::{Clock, RealClock};
use rand::rngs::{StdRng, SysRng};
use rand::{Rng, SeedableRng, TryRng};
use std::sync::Mutex;

/// A source of secret bytes and password hashes. Only the simulator replaces bcrypt.
pub trait Secrets: Send + Sync {
    /// Fills `bytes` with random data.
    fn fill(&self, bytes: &mut [u8]);

    /// Hashes a password into the standard bcrypt string format. This blocks; see `Passwords`.
    fn hash_password(&self, password: &str, cost: u32, salt: [u8; 16]) -> String {
        let parts = bcrypt::hash_with_salt(password, cost, salt);
        parts.expect("bcrypt cost should be valid").format_for_version(bcrypt::Version::TwoA)
    }

    /// Whether `password` matches `hash`, or `None` if the hash is malformed. This blocks.
    fn verify_password(&self, password: &str, hash: &str) -> Option<bool> {
        bcrypt::verify(password, hash).ok()
    }
}

/// The operating system's random number generator.
pub struct SystemSecrets;

impl Secrets for SystemSecrets {
    fn fill(&self, bytes: &mut [u8]) {
        let mut seed = [0; 32];
        SysRng.try_fill_bytes(&mut seed).expect("OS randomness should be available after boot");
        expand(seed, RealClock::new().nonce(), bytes);
    }
}

/// Derives `bytes` from a secret seed and a nonce with a cryptographic generator. Without a VM
/// generation ID device, the kernel repeats its output after a VM revert, so two users could
/// otherwise receive the same token.
fn expand(mut seed: [u8; 32], nonce: u64, bytes: &mut [u8]) {
    for (byte, nonce_byte) in seed.iter_mut().zip(nonce.to_le_bytes()) {
        *byte ^= nonce_byte;
    }
    StdRng::from_seed(seed).fill_bytes(bytes);
}

/// A deterministic generator for tests.
pub struct SeededSecrets(Mutex<StdRng>);

impl SeededSecrets {
    /// Creates a generator whose output is determined by `seed`.
    pub fn new(seed: u64) -> SeededSecrets {
        SeededSecrets(Mutex::new(StdRng::seed_from_u64(seed)))
    }
}

impl Secrets for SeededSecrets {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().expect("lock poisoned").fill_bytes(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_do_not_repeat_after_a_revert() {
        let [first, other_nonce, other_seed] = [(1, 1), (1, 2), (2, 1)].map(|(seed, nonce)| {
            let mut secret = [0; 16];
            expand([seed; 32], nonce, &mut secret);
            secret
        });
        assert_ne!(first, other_nonce);
        assert_ne!(first, other_seed);
    }
}
