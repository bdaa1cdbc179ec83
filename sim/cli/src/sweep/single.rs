//! Describes the outcome of a single run.

use super::plans::Plans;
use sim_check::outcome::{Outcome, Totals};
use sim_plan::World;

/// The end of the output of `cargo sim run --seed`: the verdict, totals and related commands.
pub(crate) fn describe(outcome: &Outcome, plans: Plans) -> String {
    let plan = &outcome.plan;
    let Totals { operations, acknowledged, unknown, faults, elections, .. } = outcome.totals;
    let mut text = format!("# the verdict\n{}\n", verdict(outcome));
    text += &format!("{operations} operations, {acknowledged} acknowledged, {unknown} unknown, ");
    text += &format!("{faults} faults, {elections} elections\n");
    text += &format!("trace: {} lines, hash {:016x}\n", outcome.trace_lines, outcome.trace_hash);

    if plan.world != World::Store {
        let program = crate::incident::program();
        let arguments = format!("--seed {}{}", plan.seed, plans.arguments());
        text += &format!("view timeline: {program} replay {arguments}\n");
        text += &format!("minimize: {program} shrink {arguments}\n");
    }
    text
}

/// Whether the run passed, in one line.
pub(crate) fn verdict(outcome: &Outcome) -> String {
    match &outcome.violation {
        Some(violation) => format!("VIOLATION {violation}"),
        None if outcome.check().is_err() => {
            "FAILED: the run did not behave as its plan expects".into()
        }
        None => "all guarantees held".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim_plan::Plan;

    #[test]
    fn unmet_expectation_is_not_reported_as_a_pass() {
        let expect =
            sim_plan::Expectation { error: Some("no leader".into()), ..Default::default() };
        let plan = Plan { expect: Some(expect), ..Plan::default() };
        let outcome = Outcome { violation: None, ..Outcome::panicked(&plan, String::new()) };

        assert!(verdict(&outcome).starts_with("FAILED"));
    }
}
