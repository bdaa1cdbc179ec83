//! Decodes arbitrary bytes as a manifest. Anything that decodes must survive a round trip.
#![no_main]

use detcd_storage::manifest::Manifest;
use libfuzzer_sys::fuzz_target;
use std::path::Path;

/// The size of the trailing checksum, which must be recomputed for mutations to reach the parser.
const CRC_BYTES: usize = 4;

fn check(bytes: &[u8]) {
    let path = Path::new("fuzzed");
    if let Ok(manifest) = Manifest::decode(bytes, path) {
        let again = Manifest::decode(&manifest.encode(), path);
        assert_eq!(again.expect("encoded manifest should decode"), manifest);
    }
}

fuzz_target!(|bytes: &[u8]| {
    check(bytes);

    // Try again with a valid checksum.
    let Some(body_bytes) = bytes.len().checked_sub(CRC_BYTES) else { return };
    let mut sealed = bytes.to_vec();
    let crc = crc32c::crc32c(&sealed[..body_bytes]);
    sealed[body_bytes..].copy_from_slice(&crc.to_le_bytes());
    check(&sealed);
});
