//! The random bytes that nobody may guess: those of tokens and of the salts of passwords.
//!
//! They do not come from `Env::seed`. It has only 64 bits, and clients see other numbers that are
//! drawn from it, such as the ids of leases.

use rand::rngs::{OsRng, StdRng};
use rand::{RngCore, SeedableRng, TryRngCore};
use std::sync::Mutex;

/// A source of secret bytes.
pub trait Secrets: Send + Sync {
    /// Overwrites all of `bytes`.
    fn fill(&self, bytes: &mut [u8]);
}

/// The generator of the operating system.
pub struct SystemSecrets;

impl Secrets for SystemSecrets {
    fn fill(&self, bytes: &mut [u8]) {
        OsRng.try_fill_bytes(bytes).expect("the system has random bytes once it has booted");
    }
}

/// The same bytes in every run, for the simulator and for tests.
pub struct SeededSecrets(Mutex<StdRng>);

impl SeededSecrets {
    /// The same seed gives the same bytes.
    pub fn new(seed: u64) -> SeededSecrets {
        SeededSecrets(Mutex::new(StdRng::seed_from_u64(seed)))
    }
}

impl Secrets for SeededSecrets {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().expect("no holder panics and goes on").fill_bytes(bytes);
    }
}
