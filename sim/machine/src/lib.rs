//! The parts of one simulated machine: its disk, its clock and its random streams.
//!
//! They need no cluster, so other tests also use them. For example, `tests/server/durability` runs
//! the storage code on a [`disk::SimDisk`], and cuts its power at every operation.

// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs)]

pub mod clock;
pub mod disk;
pub mod heap;
pub mod secrets;
pub mod slow_steps;
pub mod time;
pub mod timer;

pub use sim_random as random;
