//! Injects faults into a simulated cluster, and heals it.
//!
//! This crate is empty unless it is built with `--cfg madsim`, as `cargo sim` does.

#![cfg(madsim)]
// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs)]

pub mod bit_rot;
mod daemon;
mod disk_corruption;
mod freeze;
mod fsync_data_loss;
pub mod heal;
mod memory_corruption;
pub mod repairs;
pub mod scripted;
pub mod tasks;
pub mod wal_corruption;
