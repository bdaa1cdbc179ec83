//! A cluster of real servers in the simulated runtime, with its network and its clients.
//!
//! | module | contents |
//! |---|---|
//! | `launcher` | the machines on which the shipped daemon runs |
//! | `members` | the members of a cluster on those machines |
//! | `supervisor` | restarts members that have exited |
//! | `network` | what connects them |
//! | `clients`, `caller` | who sends requests, and how each call enters the history |
//! | `event_log`, `probes` | pass events and samples to the oracle in `sim/check` |
//!
//! This crate is empty unless it is built with `--cfg madsim`, as `cargo sim` does.

#![cfg(madsim)]
// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs)]

pub mod caller;
pub mod clients;
pub mod directories;
pub mod event_log;
pub mod launcher;
pub mod members;
pub mod network;
pub mod owned;
pub mod probes;
pub mod runtime;
pub mod supervisor;
