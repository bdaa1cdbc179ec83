//! Simulated time.

/// A moment of the simulation, in nanoseconds since its start.
pub type Nanos = u64;

pub const MILLISECOND: Nanos = 1_000_000;
pub const SECOND: Nanos = 1_000 * MILLISECOND;
