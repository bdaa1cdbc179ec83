//! The real side of `serve` and `exec`: sockets, child processes, the wall clock and the tape.
//!
//! ```text
//!  real clients <--> sockets <--> live <== one exchange per tick ==> sim/runner/src/served
//!                                  |                                   (on its own thread)
//!                                 tape
//! ```
//!
//! The simulation learns about the real world only through [`message::Outside`]. Its inputs and
//! their ticks therefore determine a run, and a [`tape`] of them repeats it without the clients.

// This crate is internal to the simulator, so obvious items need no docs.
#![allow(missing_docs, clippy::missing_errors_doc)]

pub mod command;
pub mod live;
pub mod message;
pub mod pace;
pub mod ports;
mod processes;
pub mod setup;
mod sockets;
pub mod tape;
