//! Checks the history of a run, and collects its outcome.

use sim_check::guarantee::{Guarantee, Violation};
use sim_check::history::Call;
use sim_check::history::rejections::has_no_effect;
use sim_check::outcome::Outcome;
use sim_check::{api, availability};
use sim_cluster::event_log::{EventLog, SharedEventLog, record};
use sim_cluster::members::cluster::Cluster;
use sim_machine::time::{MILLISECOND, SECOND};
use sim_plan::Plan;

/// Checks the history: each response must match the model, each failover must have been in time,
/// each failed call must be explained by an injected fault, and any availability requirements must
/// have been met.
pub(crate) fn check_history(cluster: &Cluster) {
    if cluster.event_log().lock().has_application {
        return;
    }

    let is_complete = cluster.event_log().now() >= cluster.plan().duration_ms * MILLISECOND;
    let mut guard = cluster.event_log().lock_ledger();
    let EventLog { history, ledger, coverage, is_checked, totals, .. } = &mut *guard;
    *is_checked = true;
    if ledger.has_seen_failover {
        coverage.mark_exercised(Guarantee::TimelyFailover);
    }

    // Drop the trailing entries that no member has applied: their contents are unknown.
    while let Some((_, last)) = history.entries.last_key_value()
        && last.revision.is_none()
        && last.request.is_none()
    {
        history.entries.pop_last();
    }

    // The first failing check is the verdict. Availability cannot be checked if a violation ended
    // the run early.
    let mut required_calls = Vec::new();
    let verdict = api::check::check(history, &ledger.conditions, coverage)
        .and_then(|()| {
            if is_complete {
                required_calls = availability::check(cluster.plan(), history, coverage)?;
            }
            Ok(())
        })
        .and_then(|()| match ledger.late_failover.take() {
            Some(violation) => Err(violation),
            None => Ok(()),
        })
        .and_then(|()| {
            api::failures::check(&cluster.plan().options, history, &ledger.conditions, coverage)
        });

    // For the summary, count the calls whose failure would have been a violation.
    for (position, Call { context, .. }) in history.calls.iter().enumerate() {
        let is_fault_free = ledger.conditions.is_fault_free(context.member, context.time());
        totals.required_to_succeed +=
            u64::from(is_fault_free || required_calls.contains(&position));
    }
    drop(guard);

    if let Err(violation) = verdict {
        cluster.event_log().override_liveness_violation(violation);
    }
}

/// Collects the result of a run: its violation, if any, its trace and its statistics.
pub(crate) fn outcome(cluster: &Cluster) -> Outcome {
    let plan = cluster.plan();
    let mut guard = cluster.event_log().lock();
    let event_log = &mut *guard;
    let violation = event_log.violation.clone();
    let record = record::record(plan, event_log, violation.as_ref());

    let calls = &event_log.history.calls;
    let acknowledged = calls.iter().filter(|call| call.response().is_some());

    // A run counts as silent if its faults lasted over a second and no call succeeded during that
    // time.
    let is_silent = event_log.first_fault.is_some_and(|first_fault| {
        let disturbed = first_fault..plan.duration_ms * MILLISECOND;
        first_fault + SECOND < disturbed.end
            && !acknowledged.clone().any(|call| disturbed.contains(&call.context.called_at))
    });

    let totals = &mut event_log.totals;
    totals.clusters.insert(plan.options.members, 1);
    totals.simulated_ms = cluster.event_log().now() / MILLISECOND;
    totals.operations = calls.len() as u64;
    totals.acknowledged = acknowledged.count() as u64;
    totals.unknown =
        calls.iter().filter_map(Call::error).filter(|text| !has_no_effect(text)).count() as u64;
    totals.elections = event_log.raft.elections() as u64;
    totals.silent_runs = u64::from(is_silent);
    totals.full_runs =
        u64::from(plan.options.members >= 3 && totals.faults >= 3 && totals.acknowledged >= 50);

    let mut trace = Vec::from_iter(event_log.trace.kept().map(str::to_string));
    if event_log.trace.keeps_all() {
        trace.extend(event_log.ledger.conditions.lines());
    }
    Outcome {
        plan: plan.clone(),
        violation: violation.map(|violation| with_last_errors(violation, event_log)),
        trace_hash: event_log.trace.hash(),
        trace_lines: event_log.trace.line_count(),
        trace,
        coverage: event_log.coverage.clone(),
        totals: event_log.totals.clone(),
        history: record.is_some().then(|| event_log.history.clone()),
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
    outcome.history = outcome.record.is_some().then(|| event_log.history.clone());
    outcome.violation = Some(with_last_errors(violation, &event_log));
    outcome
}

/// An instance that keeps failing would otherwise show only as a timeout.
fn with_last_errors(mut violation: Violation, event_log: &EventLog) -> Violation {
    violation.text += &event_log.last_errors();
    violation
}
