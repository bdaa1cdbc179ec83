//! Tests of traces that need the simulated runtime, and therefore run in `cargo sim test`.

use crate::run;
use anyhow::{Result, ensure};
use sim_plan::Plan;
use sim_plan::fault::{Action, Fault, Target};

/// Checks that appending a fault to a plan leaves the trace unchanged until that fault.
pub(crate) fn check_appended_fault() -> Result<()> {
    let mut plan = short_plan();
    let original = run::run(&plan, true);

    plan.actions.push(Action::at(1_900, Fault::Kill { target: Target::Leader, down_ms: 50 }));
    let extended = run::run(&plan, true);

    let difference = original.trace.iter().zip(&extended.trace).find(|(old, new)| old != new);
    ensure!(
        difference.is_some_and(|(_, new)| new.trim_start().starts_with("1.900")),
        "a fault appended at 1.9 s first changes the trace at {difference:?}"
    );
    Ok(())
}

fn short_plan() -> Plan {
    let pause = Action::at(1_000, Fault::Pause { target: Target::Follower, for_ms: 100 });
    let mut plan = Plan { duration_ms: 2_000, actions: vec![pause], ..Plan::default() };
    plan.workload.operations = 40;
    plan
}
