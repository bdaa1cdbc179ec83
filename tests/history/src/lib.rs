//! Draws requests for the clients of real processes, and checks what these clients saw.
//!
//! Such a test can't see the Raft log, so the checkers work from the responses alone. They expect
//! that the store begins empty, that nobody else writes keys, and that nothing is compacted.

pub mod judge;
pub mod linearizability;
mod model;
mod operations;
#[cfg(test)]
mod search;
mod streams;
mod violation;
pub mod watch;
pub mod wire;
mod workload;

pub use model::{Range, Request, Span};
pub use operations::{History, Operation, Outcome};
pub use streams::Stream;
pub use violation::Violation;
pub use workload::{Generator, Weights, Workload};

/// Nanoseconds since the run began.
pub type Nanos = u64;
