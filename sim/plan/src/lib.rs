//! What happens in a run, as data: the cluster's options, the workload and the faults.
//!
//! A [`Plan`] is drawn from a seed, read from TOML, or made of a flight recording. [`fault`] lists
//! all faults, and `nemesis` draws them. `sim/runner` carries plans out.

// Only the simulator and the tests use this crate, so what is obvious needs no comment.
#![allow(missing_docs)]

pub mod availability;
mod bounds;
pub mod clients;
mod dense;
pub mod fault;
pub mod nemesis;
pub mod options;
pub mod outage;
mod plan;
pub mod post_heal_check;
pub mod replan;
pub mod script;
pub mod second_phase;
pub mod settings;
pub mod spelling;
mod subject;

pub use plan::{Disaster, InvalidPlan, Plan};
