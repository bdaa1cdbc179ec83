//! Runs many seeds, shrinks a failure, and reports a run: its trace, its timeline page, and the
//! command that repeats it. `cargo sim` and the scenarios share this crate.

// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs, clippy::missing_errors_doc)]

pub mod files;
pub mod isolation;
pub mod page;
pub mod scenario;
pub mod seeds;
pub mod shrink;
pub mod summary;
pub mod sweep;
pub mod threads;
pub mod trace_options;
pub mod watchdog;
