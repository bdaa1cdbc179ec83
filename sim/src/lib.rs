//! The deterministic simulator of detcd. One seed gives one run, byte for byte.
//!
//! - **Test detcd** with a [`Plan`] of faults and workloads: [`run`] it, [`shrink_failure`] if it
//!   fails, and draw its timeline with [`Incident::render`].
//! - **Test storage code** on a [`SimDisk`], which needs no runtime.
//!
//! The first needs a build with `--cfg madsim`, and fails without it. `docs/simulation.md` says
//! what is simulated and what is checked.

// Most callers are in `world`, so only the simulated build can tell which code is dead.
#![cfg_attr(not(madsim), allow(dead_code))]

mod api;
mod causes;
mod checker;
mod cli;
mod clients;
mod clock;
mod coverage;
mod directories;
mod disk;
mod fault;
mod files;
mod focus;
mod fuzzed;
mod histories;
mod incident;
mod nemesis;
mod options;
mod outcome;
mod plan;
mod post_heal_check;
mod raft_fuzz;
mod random;
mod replan;
mod run;
mod search;
mod second_phase;
mod settings;
mod shrink;
mod summary;
mod sweep;
pub mod testing;
mod threads;
mod time;
mod timer;
mod trace;
#[cfg_attr(not(madsim), path = "no_world.rs")]
mod world;

pub use cli::main;
pub use disk::SimDisk;
pub use disk::faults::{DiskFaults, Operation as DiskOperation};
pub use files::FileError;
pub use incident::{Incident, PlanPasses, ReadIncidentError, RenderError, shrink_failure};
pub use options::Mode;
pub use outcome::{Outcome, RunFailed};
pub use plan::{InvalidPlan, Plan};
pub use run::run;
pub use shrink::Shrunk;
