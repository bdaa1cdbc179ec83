//! Cryptographically secure randomness for tokens and password salts.
//!
//! These bytes are not derived from `Env::seed`, which has only 64 bits and also generates values
//! that clients can see, such as lease IDs.

use rand::rngs::{OsRng, StdRng};
use rand::{RngCore, SeedableRng, TryRngCore};
use std::sync::Mutex;

/// A source of secret bytes.
pub trait Secrets: Send + Sync {
    /// Fills `bytes` with random data.
    fn fill(&self, bytes: &mut [u8]);
}

/// The operating system's random number generator.
pub struct SystemSecrets;

impl Secrets for SystemSecrets {
    fn fill(&self, bytes: &mut [u8]) {
        OsRng.try_fill_bytes(bytes).expect("OS randomness should be available after boot");
    }
}

/// A deterministic generator for the simulator and tests.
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
