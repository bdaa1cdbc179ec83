//! The parts that detcd's own tests and fuzzers use outside of the simulator.
//! Other projects should not depend on them.

pub use crate::raft_fuzz::run as fuzz_raft;
pub use crate::raft_fuzz::violation::Violation as RaftViolation;
pub use crate::random::SimRng;

/// Requests with boundary values, for every call of the client port.
pub mod fuzzed {
    pub use crate::fuzzed::sanitize::{ORDINARY, sanitize};
    pub use crate::fuzzed::{FuzzedRequest, Fuzzer, Known};
}
