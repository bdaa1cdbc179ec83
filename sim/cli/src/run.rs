//! Runs plans, each on its own thread.

use sim_check::outcome::Outcome;
use sim_plan::Plan;
use sim_report::isolation::isolated;

/// Runs `plan` on a new thread; a panic becomes a violation. `keep_trace` keeps the whole trace and
/// the data for a timeline, which makes the run slower.
pub(crate) fn run(plan: &Plan, keep_trace: bool) -> Outcome {
    // Expectations are checked against the timeline.
    let keep_trace = keep_trace || plan.expect.is_some();
    let job = plan.clone();
    isolated(plan.seed, move || simulate(&job, keep_trace))
        .unwrap_or_else(|panic| Outcome::panicked(plan, panic.to_string()))
}

pub(crate) use runner::run as simulate;
#[cfg(madsim)]
pub(crate) use sim_runner as runner;

/// The ordinary build has no simulated runtime. It only runs the unit tests of this crate.
#[cfg(not(madsim))]
pub(crate) mod runner {
    use sim_bridge::message::Outside;
    use sim_bridge::setup::Setup;
    use sim_check::diagnosis::Examination;
    use sim_check::outcome::Outcome;
    use sim_plan::Plan;
    use sim_plan::outage::Outage;

    pub(crate) fn run(plan: &Plan, _keep_trace: bool) -> Outcome {
        panic_without_madsim(plan)
    }

    pub(crate) fn serve(
        _: &Setup,
        plan: &Plan,
        _keep_trace: bool,
        _: &mut dyn Outside,
    ) -> (Outcome, Vec<String>) {
        panic_without_madsim(plan)
    }

    pub(crate) fn examine(outage: &Outage) -> Examination {
        panic_without_madsim(&outage.plan)
    }

    pub(crate) fn check_aging(seed: u64) -> String {
        panic_without_madsim(&Plan::store(seed))
    }

    fn panic_without_madsim(plan: &Plan) -> ! {
        panic!("seed {} needs the simulated build: run it with `cargo sim`", plan.seed);
    }
}
