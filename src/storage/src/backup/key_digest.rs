//! Fixed-size key digests, which let a tool track every key in a backup without holding potentially
//! long keys in memory.

use sha2::{Digest, Sha256};

/// The first half of a key's SHA-256.
pub(super) type KeyDigest = [u8; 16];

pub(super) fn key_digest(key: &[u8]) -> KeyDigest {
    *Sha256::digest(key).first_chunk().expect("a SHA-256 has 32 bytes")
}
