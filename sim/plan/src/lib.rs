//! What happens in a run, as data: the cluster's options, the workload and the faults.
//!
//! A [`Plan`] is generated from a seed, read from TOML, or derived from a flight recording.
//! [`fault`] defines the faults, `nemesis` generates them, and `sim/faults` injects them.

// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs)]

mod aimed;
pub mod availability;
mod bounds;
pub mod clients;
mod data_loss;
mod dense;
pub mod fault;
mod focus;
pub mod nemesis;
pub mod options;
pub mod outage;
mod plan;
pub mod post_heal_check;
mod real_clients;
pub mod replan;
pub mod script;
pub mod second_phase;
pub mod service_faults;
pub mod settings;
mod short_form;
pub mod spelling;
mod statefulset;
mod world;

pub use plan::{Expectation, InvalidPlan, Plan};
pub use world::{PODS_MAX, World};
