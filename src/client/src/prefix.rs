//! Converts a key prefix to a range.

use detcd_proto::prefix_end;
use prost::bytes::Bytes;

/// The range of all keys that begin with `prefix`, as (key, end). An empty prefix means all keys.
pub fn prefix_range(prefix: &Bytes) -> (Bytes, Bytes) {
    const UNBOUNDED: Bytes = Bytes::from_static(b"\0");
    if prefix.is_empty() { (UNBOUNDED, UNBOUNDED) } else { (prefix.clone(), prefix_end(prefix)) }
}
