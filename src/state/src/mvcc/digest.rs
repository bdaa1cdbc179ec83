//! `Digest`: a 64-bit hash for the records in the state hash.

use crate::mvcc::record_meta::RecordMeta;

/// An odd mixing constant: the fractional part of the golden ratio.
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// A record's contribution to the state hash.
pub(super) fn of_record(
    (main, sub): (i64, u32),
    meta: RecordMeta,
    key: &[u8],
    value: &[u8],
) -> u64 {
    let mut digest = Digest::new();
    let tombstone = meta.version == 0;
    digest.word(main as u64);
    digest.word(u64::from(sub) << 1 | u64::from(tombstone));
    digest.word(meta.create_revision as u64);
    digest.word(meta.version as u64);
    digest.word(meta.lease as u64);
    digest.bytes(key);
    digest.bytes(value);
    digest.finish()
}

/// A 64-bit hasher whose output is stable across machines and builds.
pub(super) struct Digest(u64);

impl Digest {
    pub(super) fn new() -> Digest {
        Digest(GOLDEN_GAMMA)
    }

    pub(super) fn word(&mut self, word: u64) {
        // Use both halves of the product, so that every input bit reaches every output bit in two
        // rounds.
        let product = u128::from(self.0 ^ word) * u128::from(GOLDEN_GAMMA | 1);
        self.0 = (product as u64) ^ ((product >> 64) as u64).rotate_left(32) ^ word.swap_bytes();
    }

    /// Mixes `data` and its length, so that moving a byte from one field to the next changes the
    /// hash.
    pub(super) fn bytes(&mut self, data: &[u8]) {
        self.word(data.len() as u64);
        let (words, rest) = data.as_chunks::<8>();
        for word in words {
            self.word(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let mut last = [0; 8];
            last[..rest.len()].copy_from_slice(rest);
            self.word(u64::from_le_bytes(last));
        }
    }

    pub(super) fn finish(mut self) -> u64 {
        self.word(GOLDEN_GAMMA);
        self.word(GOLDEN_GAMMA.rotate_left(17));
        self.0
    }
}
