//! Executes a plan. `phases` is its script: it starts the clients, injects the faults, heals the
//! cluster and runs the checks in `scripts`. `served`, `worlds` and `store` are other kinds of run.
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
mod worlds;

pub use outage::examine;
pub use served::serve;
pub use store::aging::check_aging;

use futures::FutureExt;
use sim_check::outcome::Outcome;
use sim_cluster::runtime;
use sim_plan::Plan;
use worlds::{majority_data_loss, statefulset};

/// Executes a plan in a new runtime. With `keep_trace`, the outcome has the lines of the trace, and
/// not only their hash.
pub fn run(plan: &Plan, keep_trace: bool) -> Outcome {
    if plan.fuzzes_store {
        runtime::run(plan, store::simulate(plan.clone(), keep_trace))
    } else if plan.statefulset {
        runtime::run(plan, statefulset::simulate(plan.clone(), keep_trace))
    } else if plan.majority_data_loss {
        runtime::run(plan, majority_data_loss::simulate(plan.clone(), keep_trace))
    } else {
        sim_scenario::internals::run(plan, keep_trace, &|it| phases::run(it).boxed_local())
    }
}
