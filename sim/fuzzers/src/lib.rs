//! Fuzzers that need no simulated runtime: [`raft`] drives the Raft core in isolation, and
//! [`requests`] generates edge-case requests for simulated and real members.

// This crate is internal to the simulator and tests, so obvious items need no documentation.
#![allow(missing_docs)]

pub mod raft;
pub mod requests;
