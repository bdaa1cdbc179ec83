//! Random streams, each derived from a seed and a label, so consuming more of one stream or adding
//! another does not affect the rest. Renaming a label changes its output for every seed.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// A deterministic generator. It maps bits to ranges itself, because `rand` may change its
/// distributions in any release, which would change the run for every seed.
#[derive(Clone, Debug)]
pub struct SimRng(SplitMix64);

/// Continues an FNV-1a hash over `bytes`. Unlike the standard library's hasher, it gives the same
/// result on every machine and with every compiler.
pub fn fnv1a(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME))
}

const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

/// The start value of an FNV-1a hash.
pub const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;

/// Hashes a seed and a label into the initial state of a random stream.
pub fn label_hash(seed: u64, label: &str) -> u64 {
    fnv1a(fnv1a(FNV_OFFSET, &seed.to_le_bytes()), label.as_bytes())
}

impl SimRng {
    /// The stream of `label` under `seed`.
    pub fn new(seed: u64, label: &str) -> SimRng {
        let mut rng = SimRng::from_state(label_hash(seed, label));
        rng.next();
        rng
    }

    /// A stream seeded directly with `state`, which is usually a number from another stream.
    pub fn from_state(state: u64) -> SimRng {
        SimRng(SplitMix64::seed_from_u64(state))
    }

    /// The next 64 random bits.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// An index into a list of this length; 0 for an empty one.
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// A number in `0..limit`; 0 if `limit` is 0.
    pub fn below(&mut self, limit: u64) -> u64 {
        // Scales 64 random bits down to the range. The bias is too small to matter here.
        ((u128::from(self.next()) * u128::from(limit)) >> 64) as u64
    }

    /// A number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "empty range: {low}..={high}");
        low + self.below(high - low + 1)
    }

    /// A number in `low..=high` from a log-uniform distribution: 1 to 10 is as likely as 10 to 100.
    pub fn log_between(&mut self, low: u64, high: u64) -> u64 {
        assert!(0 < low && low <= high, "invalid logarithmic range: {low}..={high}");
        let ln_low = (low as f64).ln();
        let ln_high = (high as f64).ln();

        // A uniform fraction below 1, with the 53 bits that an `f64` holds.
        let fraction = (self.next() >> 11) as f64 / (1u64 << 53) as f64;
        let value = (ln_low + (ln_high - ln_low) * fraction).exp();
        (value.round() as u64).clamp(low, high)
    }

    /// True with a probability of `per_mille` in a thousand.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// One of `choices`.
    pub fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        assert!(!choices.is_empty(), "nothing to pick from");
        &choices[self.index(choices.len())]
    }

    /// Picks an index with probability proportional to its weight.
    pub fn weighted(&mut self, weights: &[u64]) -> usize {
        let total: u64 = weights.iter().sum();
        assert!(total > 0, "all weights are zero");
        let mut left = self.below(total);
        for (i, weight) in weights.iter().enumerate() {
            if left < *weight {
                return i;
            }
            left -= weight;
        }
        unreachable!("a number below the sum of the weights falls into one of them");
    }

    /// Puts `items` into a random order.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for i in (1..items.len()).rev() {
            items.swap(i, self.below(i as u64 + 1) as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_depend_on_seed_and_label_only() {
        let sample = |seed, label| {
            let mut s = SimRng::new(seed, label);
            (0..8).map(|_| s.next()).collect::<Vec<_>>()
        };
        assert_eq!(sample(7, "nemesis/kill"), sample(7, "nemesis/kill"));
        assert_ne!(sample(7, "nemesis/kill"), sample(8, "nemesis/kill"));
        assert_ne!(sample(7, "nemesis/kill"), sample(7, "nemesis/pause"));
    }

    #[test]
    fn random_values_stay_in_range_and_reach_both_bounds() {
        let mut s = SimRng::new(1, "t");
        let mut seen = [0u32; 4];
        for _ in 0..4000 {
            seen[s.between(3, 6) as usize - 3] += 1;
            let l = s.log_between(10, 1000);
            assert!((10..=1000).contains(&l), "{l}");
            assert_eq!(s.weighted(&[0, 5, 0]), 1);
        }
        // Each of the four values, including both bounds, is expected 1,000 times.
        assert!(seen.iter().all(|n| *n > 800), "{seen:?}");

        // A shuffle changes the order, but keeps all items.
        let mut items: Vec<u32> = (0..50).collect();
        s.shuffle(&mut items);
        assert_ne!(items, (0..50).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..50).collect::<Vec<_>>());
    }
}
