//! Executes a plan. `phases` is its script: it starts the clients, injects the faults, heals the
//! cluster and runs the checks in `scripts`. `served` and `store` are other kinds of run.
//!
//! This crate mostly waits, so it is built without optimization. Per-message code belongs in
//! `sim/cluster`.
//!
//! This crate is empty unless it is built with `--cfg madsim`, as `cargo sim` does.

#![cfg(madsim)]

mod archive;
mod lagging;
mod outage;
mod phases;
mod scripts;
mod served;
mod store;

pub use outage::examine;
pub use served::serve;
pub use store::aging::check_aging;

use futures::FutureExt;
use sim_check::outcome::Outcome;
use sim_cluster::runtime;
use sim_plan::{Plan, World};

/// Executes a plan in a new runtime. With `keep_trace`, the outcome has the lines of the trace, and
/// not only their hash.
pub fn run(plan: &Plan, keep_trace: bool) -> Outcome {
    if plan.world == World::Store {
        runtime::run(plan, store::simulate(plan.clone(), keep_trace))
    } else {
        sim_scenario::internals::run(plan, keep_trace, &|it| phases::run(it).boxed_local())
    }
}
