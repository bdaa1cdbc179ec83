//! Fuzzers that need no simulated runtime: [`raft`] drives the Raft core alone, and [`requests`]
//! makes unusual requests for simulated and real members.

// Only the simulator and the tests use this crate, so what is obvious needs no comment.
#![allow(missing_docs)]

pub mod raft;
pub mod requests;
