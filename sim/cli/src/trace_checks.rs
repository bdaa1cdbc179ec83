//! Tests of traces that need the simulated runtime, and therefore run in `cargo sim test`.

use crate::run;
use anyhow::{Context, Result, ensure};
use clap::{Args, Command, FromArgMatches};
use sim_plan::Plan;
use sim_plan::fault::{Action, Fault, Target};
use sim_report::trace_options::{self, TraceOptions};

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

/// Checks that a full trace has Raft messages, log lines and keys, and that recording them does not
/// change the run.
pub(crate) fn check_details() -> Result<()> {
    let traced = run::run(&short_plan(), true);
    let untraced = run::run(&short_plan(), false);
    ensure!(traced.trace_hash == untraced.trace_hash, "keeping the trace changes the run");

    // A follower's log writer sends its acknowledgements, and its node task sends the rest.
    let arrows = trace_options::arrows(&traced.trace);
    for kind in ["Vote ", "Append ", "AppendResponse ", "Heartbeat "] {
        let mut delivered = arrows.iter().filter(|arrow| arrow.received.is_some());
        ensure!(delivered.any(|arrow| arrow.text.starts_with(kind)), "no {kind}message is traced");
    }

    let mut before_fault = traced.trace.iter().take_while(|line| !line.contains("nemesis"));
    ensure!(before_fault.any(|line| line.contains(" log m0 INFO ")), "no startup log is traced");

    // The explanation finds the entries and requests by parsing their lines.
    let history = traced.history.context("a full trace has no history")?;
    let parser = TraceOptions::augment_args(Command::new("trace"));
    let options = TraceOptions::from_arg_matches(&parser.get_matches_from(["trace", "--key=a/"]))?;
    let text = options.select(&traced.trace, &history);
    for (part, is_shown) in [
        (", writes a/", true),
        (" -> m", true),
        (" is Leader ", true),
        (", writes b/", false),
        (" log m0 ", false),
    ] {
        ensure!(text.contains(part) == is_shown, "`--key a/` is wrong about {part:?}:\n{text}");
    }
    Ok(())
}

fn short_plan() -> Plan {
    let pause = Action::at(1_000, Fault::Pause { target: Target::Follower, for_ms: 100 });
    let mut plan = Plan { duration_ms: 2_000, actions: vec![pause], ..Plan::default() };
    plan.workload.operations = 40;
    plan
}
