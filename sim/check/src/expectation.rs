//! Derives and checks the `[expect]` table, which makes a replayed outage a regression test.

use crate::history::CLIENT_TIMED_OUT;
use detcd_timeline::record::{CallOutcome, EventKind, Nanos, Record};
use detcd_timeline::{Micros, Timeline, build_timeline};
use sim_plan::replan::{self, Downtime};
use sim_plan::{Expectation, Plan};
use std::collections::BTreeMap;

/// Derived durations are rounded outward to this, the resolution of the write probe.
const STEP_MS: u64 = 100;

/// How a run differs from its plan's `[expect]` table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unmet {
    #[error("the longest outage lasted {found_ms} ms, but `expect.outage_ms` is {min} to {max}")]
    Outage { found_ms: u64, min: u64, max: u64 },
    #[error("the total downtime was {found_ms} ms, but `expect.downtime_ms` is {min} to {max}")]
    Downtime { found_ms: u64, min: u64, max: u64 },
    #[error("the number of elections was {found}, but `expect.elections` is {min} to {max}")]
    Elections { found: u64, min: u64, max: u64 },
    #[error("no request failed with `expect.error` {expected:?}; the errors were {found:?}")]
    Error { expected: String, found: Vec<String> },
    #[error("`expect` cannot be checked, because this kind of run has no timeline")]
    NoTimeline,
}

/// The time of a run's first fault, or its end if it has none. A leadership transfer before it does
/// not count, since it only selects the initial leader.
pub fn first_fault(record: &Record) -> Nanos {
    let mut faults = record.events.iter().filter(
        |event| matches!(event.kind, EventKind::Fault { class, .. } if class != "transfer-leader"),
    );
    faults.next().map_or(record.end, |event| event.at)
}

/// The number of new leaders since the first fault, by an election or by a transfer.
pub fn elections(record: &Record, timeline: &Timeline) -> u64 {
    let begin = first_fault(record) / 1_000;
    let led = timeline.leaderships.iter().filter(|period| period.member.is_some());
    led.filter(|period| period.from >= begin).count() as u64
}

/// The expectation that a run of `plan` has met: its outages and elections, with a tolerance for
/// other election timings, and its most frequent client error.
pub fn derive(plan: &Plan, record: &Record) -> Expectation {
    let timeline = build_timeline(record);
    let downtime = Downtime::of(&timeline.outages);

    // An election can need a second round, but a run without any must remain so.
    let elections = elections(record, &timeline);
    let half = elections.div_ceil(2);

    // A connection error only says that a member is down, which the plan already states.
    let error = errors(record).into_iter().max_by_key(|(error, count)| {
        let is_connection_error = !error.starts_with("etcdserver: ") && *error != CLIENT_TIMED_OUT;
        (!is_connection_error, *count)
    });
    Expectation {
        outage_ms: Some(range_ms(plan, downtime.longest)),
        downtime_ms: Some(range_ms(plan, downtime.total)),
        elections: Some((half, elections + half)),
        error: error.map(|(error, _)| error.to_string()),
    }
}

/// The range within which another run of `plan` should repeat `duration`.
fn range_ms(plan: &Plan, duration: Micros) -> (u64, u64) {
    let tolerance = replan::tolerance(plan, duration);

    // Even a short outage keeps a lower bound, so that a run without any outage fails.
    let min_ms = duration.saturating_sub(tolerance).max(duration / 4) / 1_000;
    let max_ms = (duration + tolerance) / 1_000;
    (min_ms / STEP_MS * STEP_MS, max_ms.next_multiple_of(STEP_MS))
}

pub(crate) fn check(expected: &Expectation, record: Option<&Record>) -> Result<(), Unmet> {
    let record = record.ok_or(Unmet::NoTimeline)?;
    let timeline = build_timeline(record);
    let downtime = Downtime::of(&timeline.outages);

    let found_ms = downtime.longest / 1_000;
    if let Some((min, max)) = violated(expected.outage_ms, found_ms) {
        return Err(Unmet::Outage { found_ms, min, max });
    }

    let found_ms = downtime.total / 1_000;
    if let Some((min, max)) = violated(expected.downtime_ms, found_ms) {
        return Err(Unmet::Downtime { found_ms, min, max });
    }

    let found = elections(record, &timeline);
    if let Some((min, max)) = violated(expected.elections, found) {
        return Err(Unmet::Elections { found, min, max });
    }

    if let Some(expected) = &expected.error
        && !record.calls.iter().any(|call| call.error.as_ref() == Some(expected))
    {
        let found = errors(record).into_keys().map(String::from).collect();
        return Err(Unmet::Error { expected: expected.clone(), found });
    }
    Ok(())
}

/// Returns `range` if it excludes `found`.
fn violated(range: Option<(u64, u64)>, found: u64) -> Option<(u64, u64)> {
    range.filter(|&(min, max)| !(min..=max).contains(&found))
}

/// Counts the errors that the cluster caused, as opposed to rejections of invalid requests.
fn errors(record: &Record) -> BTreeMap<&str, usize> {
    let failed = record.calls.iter().filter(|call| call.outcome != CallOutcome::Rejected);
    let mut counts = BTreeMap::new();
    for error in failed.filter_map(|call| call.error.as_deref()) {
        *counts.entry(error).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Outcome;
    use detcd_env::recorder::{Event, RoleName};
    use detcd_timeline::record::{Call, TimedEvent};
    use sim_machine::time::SECOND;

    /// A run with one write for each error. All fail from 10 s until `outage_secs` later.
    fn record(outage_secs: u64, errors: &[&str]) -> Record {
        let call = |error: &&str| Call {
            client: "client 0".into(),
            member: 0,
            called_at: 10 * SECOND,
            returned_at: (10 + outage_secs) * SECOND,
            outcome: CallOutcome::Failed,
            error: Some(error.to_string()),
            is_write: true,
            description: String::new(),
        };
        Record { calls: errors.iter().map(call).collect(), ..Record::default() }
    }

    #[test]
    fn derived_expectation_rejects_another_outage_or_error() {
        let original = record(6, &["reset", "reset", "etcdserver: no leader"]);
        let expected = derive(&Plan::default(), &original);
        assert_eq!(expected.outage_ms, Some((4_000, 8_000)));
        assert_eq!(expected.error.as_deref(), Some("etcdserver: no leader"));

        let plan = Plan { expect: Some(expected), ..Plan::default() };
        let passes = |record: Option<Record>| {
            let outcome = Outcome::panicked(&plan, String::new());
            Outcome { violation: None, record, ..outcome }.check().is_ok()
        };
        assert!(passes(Some(original)));
        assert!(!passes(Some(record(3, &["etcdserver: no leader"]))));
        assert!(!passes(Some(record(9, &["etcdserver: no leader"]))));
        assert!(!passes(Some(record(6, &["reset"]))));
        assert!(!passes(None));
    }

    /// A run whose only member is elected at 1 s, and again after each of `count` outages of 4 s.
    fn repeated_outages(count: u64) -> Record {
        let role = |role, term| EventKind::Reported(Event::RoleChanged { role, term, leader: 7 });
        let fault = |class| EventKind::Fault {
            number: 0,
            class,
            description: String::new(),
            evidence: None,
            members: Vec::new(),
        };

        let mut events =
            vec![(0, fault("transfer-leader")), (1, role(RoleName::Leader, 1)), (9, fault("flap"))];
        for term in 2..2 + count {
            events.push((10 * term, role(RoleName::Follower, term)));
            events.push((10 * term + 4, role(RoleName::Leader, term)));
        }
        let event = |(at, kind)| TimedEvent { at: at * SECOND, member: Some(0), kind };
        let events = events.into_iter().map(event).collect();
        Record { names: vec!["m0".into()], events, end: 100 * SECOND, ..Record::default() }
    }

    #[test]
    fn derived_expectation_rejects_more_outages_of_the_same_length() {
        let expected = derive(&Plan::default(), &repeated_outages(2));
        assert_eq!(check(&expected, Some(&repeated_outages(2))), Ok(()));

        let more = repeated_outages(4);
        let unmet = Unmet::Downtime { found_ms: 16_000, min: 6_000, max: 10_000 };
        assert_eq!(check(&expected, Some(&more)), Err(unmet));

        let unmet = Unmet::Elections { found: 4, min: 1, max: 3 };
        assert_eq!(check(&Expectation { downtime_ms: None, ..expected }, Some(&more)), Err(unmet));
    }
}
