//! A member's random number generator for values that need not be secret.

use detcd_env::Clock;
use detcd_env::locks::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// One seeded generator for all tasks of a member.
pub(crate) struct SharedRng(Mutex<StdRng>);

impl SharedRng {
    pub(crate) fn new(seed: u64) -> SharedRng {
        SharedRng(Mutex::new(StdRng::seed_from_u64(seed)))
    }

    pub(crate) fn next_u64(&self) -> u64 {
        self.0.lock().random()
    }

    /// Like `next_u64`, for an ID that must not repeat after a VM revert has rewound the generator.
    pub(crate) fn next_id(&self, clock: &dyn Clock) -> u64 {
        StdRng::seed_from_u64(self.next_u64() ^ clock.nonce()).random()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::ManualClock;
    use std::time::Duration;

    #[test]
    fn ids_do_not_repeat_after_a_revert() {
        let clock = ManualClock::new();
        let before = SharedRng::new(1).next_id(&clock);

        clock.advance(Duration::from_nanos(1));
        assert_ne!(SharedRng::new(1).next_id(&clock), before);
    }
}
