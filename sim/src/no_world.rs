//! Stands in for `world` in the ordinary build, which has no simulated runtime.

use crate::outcome::Outcome;
use crate::plan::Plan;

pub(crate) fn run(plan: &Plan, _keep_trace: bool) -> Outcome {
    panic!("seed {} needs the simulated build: run it with `cargo sim`", plan.seed);
}
