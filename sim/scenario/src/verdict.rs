//! Collects the outcome of a run.

use sim_check::guarantee::{Guarantee, Violation};
use sim_check::history::Call;
use sim_check::history::rejections::has_no_effect;
use sim_check::outcome::Outcome;
use sim_cluster::event_log::{EventLog, SharedEventLog, record};
use sim_cluster::members::cluster::Cluster;
use sim_machine::time::{MILLISECOND, SECOND};
use sim_plan::{Plan, World};

/// Collects the result of a run: its violation, if any, its trace and its statistics.
pub(crate) fn outcome(cluster: &Cluster) -> Outcome {
    let plan = cluster.plan();
    let mut event_log = cluster.event_log().lock();
    let violation = event_log.oracle().verdict().cloned();
    let record = record::record(plan, &mut event_log, violation.as_ref());

    let oracle = event_log.oracle();
    let history = &oracle.view().history;
    let calls = &history.calls;
    let acknowledged = calls.iter().filter(|call| call.response().is_some());

    // A run counts as silent if its faults lasted over a second and no call succeeded during that
    // time.
    let is_silent = event_log.first_fault.is_some_and(|first_fault| {
        let disturbed = first_fault..plan.duration_ms * MILLISECOND;
        first_fault + SECOND < disturbed.end
            && !acknowledged.clone().any(|call| disturbed.contains(&call.context.called_at))
    });

    let mut totals = event_log.totals.clone();
    match plan.world {
        World::MajorityDataLoss => totals.majority_data_loss_runs = 1,
        World::StatefulSet => totals.statefulset_runs = 1,
        World::Cluster | World::Store => _ = totals.clusters.insert(plan.options.members, 1),
    }
    totals.simulated_ms = cluster.event_log().now() / MILLISECOND;
    totals.operations = calls.len() as u64;
    totals.acknowledged = acknowledged.count() as u64;
    totals.unknown =
        calls.iter().filter_map(Call::error).filter(|text| !has_no_effect(text)).count() as u64;
    totals.required_to_succeed = oracle.required_calls() as u64;
    totals.elections = history.leaders.len() as u64;
    totals.silent_runs = u64::from(is_silent);
    totals.full_runs =
        u64::from(plan.options.members >= 3 && totals.faults >= 3 && totals.acknowledged >= 50);

    let mut trace = Vec::from_iter(event_log.trace.kept().map(str::to_string));
    if event_log.trace.keeps_all() {
        trace.extend(oracle.view().conditions().lines());
    }
    Outcome {
        plan: plan.clone(),
        violation: violation.map(|violation| with_last_errors(violation, &event_log)),
        trace_hash: event_log.trace.hash(),
        trace_lines: event_log.trace.line_count(),
        trace,
        coverage: oracle.coverage().clone(),
        totals,
        history: record.is_some().then(|| history.clone()),
        record,
    }
}

/// The outcome of a run that a server's panic has ended, with the trace up to that point.
pub(crate) fn after_panic(plan: &Plan, event_log: &SharedEventLog, message: String) -> Outcome {
    let mut event_log = event_log.lock();
    let at = event_log.events.iter().flatten().last().map(|event| event.at);
    let violation = Violation::new(Guarantee::NoPanic, at, message);

    let mut outcome = Outcome::panicked(plan, String::new());
    outcome.totals.simulated_ms = at.unwrap_or(0) / MILLISECOND;
    outcome.trace = event_log.trace.kept().map(str::to_string).collect();
    outcome.record = record::record(plan, &mut event_log, Some(&violation));
    outcome.history = outcome.record.is_some().then(|| event_log.oracle().view().history.clone());
    outcome.violation = Some(with_last_errors(violation, &event_log));
    outcome
}

/// An instance that keeps failing would otherwise show only as a timeout.
fn with_last_errors(mut violation: Violation, event_log: &EventLog) -> Violation {
    violation.text += &event_log.last_errors();
    violation
}
