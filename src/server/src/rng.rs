//! A member's random number generator for values that need not be secret.

use detcd_env::locks::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// One seeded generator for all tasks of a member.
pub(crate) struct SharedRng(Mutex<StdRng>);

impl SharedRng {
    pub(crate) fn new(seed: u64) -> SharedRng {
        SharedRng(Mutex::new(StdRng::seed_from_u64(seed)))
    }

    pub(crate) fn draw(&self) -> u64 {
        self.0.lock().expect("lock poisoned").random()
    }
}
