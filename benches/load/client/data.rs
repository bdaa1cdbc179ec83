//! The keys and values that clients write.

use bytes::Bytes;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

const NOISE_BYTES: usize = 32 << 20;
const TEXT_BYTES: usize = 16 << 20;
const FIELDS: &str = "apiVersion kind name namespace labels annotations ownerReferences image \
    imagePullPolicy command ports protocol resources limits requests volumeMounts mountPath \
    restartPolicy serviceAccountName nodeName tolerations priority phase conditions hostIP";

/// The random bytes from which values are taken.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
    (0..NOISE_BYTES as u64 / 8).flat_map(|number| mix(number).to_le_bytes()).collect()
});

/// The text from which values are taken: field names that repeat and identifiers that do not.
static TEXT: LazyLock<Bytes> = LazyLock::new(|| {
    let fields: Vec<&str> = FIELDS.split(' ').collect();
    let mut text = String::new();
    let mut random = 0;
    while text.len() < TEXT_BYTES {
        random = mix(random);
        let first = random as usize % fields.len();
        for field in fields.iter().cycle().skip(first).take(3) {
            text += &format!("\"{field}\":\"default\",");
        }
        text += &format!("\"uid\":\"{:012x}\",", random >> 16);
    }
    text.into()
});

static TAKEN_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The key with this number. Keys sort as their numbers do.
pub(crate) fn key(number: u64) -> Bytes {
    format!("/load/{number:010}").into()
}

/// Returns a distinct, incompressible value, so that detcd's files are not unrealistically small.
/// It is a zero-copy slice of a shared buffer.
pub(crate) fn value(size_bytes: usize) -> Bytes {
    assert!(size_bytes < NOISE_BYTES, "values must be smaller than 32 MiB");
    let offset = TAKEN_BYTES.fetch_add(size_bytes, Ordering::Relaxed) % (NOISE_BYTES - size_bytes);
    NOISE.slice(offset..offset + size_bytes)
}

/// Returns text that resembles JSON and is compressible. The same `seed` gives the same text.
pub(crate) fn text(seed: u64, size_bytes: usize) -> Bytes {
    let offset = mix(seed) as usize % (TEXT_BYTES - size_bytes);
    TEXT.slice(offset..offset + size_bytes)
}

/// Turns a counter into a random number (SplitMix64), so that clients share no generator.
pub(crate) fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// Returns the element at `position` in a fixed random permutation of `0..count`.
pub(crate) fn shuffle(position: u64, count: u64) -> u64 {
    const ROUNDS: usize = 3;
    assert!(position < count, "position {position} is not below {count}");
    let bits = count.next_power_of_two().ilog2().max(2);
    let mask = (1 << bits) - 1;

    // Each step is invertible, so it permutes the integers of this bit width. An out-of-range
    // result is permuted again (cycle walking).
    let mut number = position;
    loop {
        for _ in 0..ROUNDS {
            number = (number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) & mask;
            number ^= number >> (bits / 2);
        }
        if number < count {
            return number;
        }
    }
}
