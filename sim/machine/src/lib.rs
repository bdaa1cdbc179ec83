//! The parts of one simulated machine: its disk, its clock and its random streams.
//!
//! They need no cluster, so other tests use them too. For example, `tests/durability` runs the
//! storage code on a [`disk::SimDisk`], and cuts its power at every operation.

// Only the simulator and the tests use this crate, so what is obvious needs no comment.
#![allow(missing_docs)]

pub mod clock;
pub mod directories;
pub mod disk;
pub mod random;
pub mod slow_steps;
pub mod time;
pub mod timer;
