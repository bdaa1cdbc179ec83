//! Formatting of lease IDs in messages and keys.

use std::fmt;

/// Formats a lease ID in signed hexadecimal as etcd does, so -26 becomes `-1a`. Formatting the
/// `i64` directly would print its two's complement, which no tool accepts as an ID.
pub struct LeaseId(pub i64);

impl fmt::LowerHex for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad_integral(self.0 >= 0, "0x", &format!("{:x}", self.0.unsigned_abs()))
    }
}
