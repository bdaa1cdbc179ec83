//! Checks the histories of clients that send the requests of a `BasicGenerator` to real processes.
//!
//! These tests cannot see the Raft log, so the checkers rely on responses alone. They assume an
//! initially empty store, no other writers and no compaction.

pub mod linearizability;
mod model;
mod operations;
pub mod porcupine;
#[cfg(test)]
mod search;
mod streams;
mod violation;
pub mod watch;

pub use operations::{History, Operation, Outcome};
pub use streams::{Delivery, Span, Stream};
pub use violation::Violation;

/// Nanoseconds since the run began.
pub type Nanos = u64;
