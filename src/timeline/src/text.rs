//! Prints the timeline as text for a terminal: what happened, in order.

use crate::timeline::{
    END_MARGIN, LEADER_TRANSFER_MAX, MarkKind, Micros, Outage, Timeline, ViolationMarker, pluralize,
};
use detcd_env::escape::printable;
use detcd_env::utc;
use std::collections::BTreeMap;

/// How many times a repeated message about a member is printed. Further repeats are only counted.
const REPEATS_MAX: usize = 3;
/// The minimum width of the member name column.
const NAME_COLUMNS: usize = 6;
/// The width at which a `name: text` line of the heading wraps.
const FACT_COLUMNS: usize = 100;
/// Caveat printed with the outages of a real cluster.
const OUTAGE_CAVEAT: &str = "(excludes writes that no member accepted, such as those sent to a \
                         member that is down or not serving)";

/// Formats a timeline as text: its facts, its events in order, the periods without a leader, the
/// outages, the outcomes of calls, and any broken guarantee.
pub fn render_text(timeline: &Timeline) -> String {
    let mut out = String::new();
    line(&mut out, format_args!("# {}", timeline.title));
    for (name, text) in &timeline.facts {
        fact(&mut out, name, text);
    }
    out.push('\n');
    events(&mut out, timeline);
    out.push('\n');
    causes(&mut out, timeline);
    leaders(&mut out, timeline);
    outages(&mut out, timeline);
    clients(&mut out, timeline);
    errors(&mut out, timeline);
    if let Some(violation) = &timeline.violation {
        verdict(&mut out, timeline, violation);
    }
    out
}

/// Adds a line. Text from a recording or a plan can neither start another nor inject escapes.
fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    *out += &printable(&text.to_string());
    out.push('\n');
}

/// Adds a `name: text` line to the heading. A long one continues on indented lines.
fn fact(out: &mut String, name: &str, text: &str) {
    let mut current = format!("{name}:");
    for word in text.split(' ') {
        if current.len() + 1 + word.len() > FACT_COLUMNS {
            line(out, format_args!("{current}"));
            current = " ".to_string();
        }
        current += " ";
        current += word;
    }
    line(out, format_args!("{current}"));
}

/// The time of day in a real cluster, otherwise the seconds since the run began.
fn format_time(timeline: &Timeline, at: Micros) -> String {
    match timeline.wall_us {
        Some(start) => utc(start + at),
        None => format!("{}.{:03} s", at / 1_000_000, at / 1_000 % 1_000),
    }
}

/// Adds a line for each annotated event, and one for the violation at its place in time.
fn events(out: &mut String, timeline: &Timeline) {
    let mut pending_violation = timeline.violation.as_ref();
    let mut repeats: BTreeMap<(Option<usize>, String), usize> = BTreeMap::new();
    let mut omitted = 0;
    let begin = skip_start(out, timeline);
    for mark in timeline.marks.iter().filter(|mark| mark.at >= begin) {
        if let Some(violation) = pending_violation.take_if(|violation| violation.at <= mark.at) {
            violation_line(out, timeline, violation);
        }

        // Omit minor events that repeat. Sentences count as equal if only their numbers differ.
        let sentence = mark.description.replace(|character: char| character.is_ascii_digit(), "");
        let count = repeats.entry((mark.member, sentence)).or_default();
        *count += 1;
        let is_important =
            matches!(mark.kind, MarkKind::Fault | MarkKind::Crash | MarkKind::Election);
        if *count > REPEATS_MAX && !is_important {
            omitted += 1;
            continue;
        }

        let source = mark.member.map_or("-", |member| timeline.members[member].name.as_str());
        event_line(out, timeline, mark.at, source, &mark.description);
    }

    if let Some(violation) = pending_violation {
        violation_line(out, timeline, violation);
    }
    if omitted > 0 {
        let similar = pluralize(omitted, "similar event");
        line(out, format_args!("({similar} omitted; see the HTML timeline)"));
    }
}

/// Summarizes a simulated cluster's startup in a single line, and returns the time of the first
/// fault, where the detailed events begin. If the cluster had no leader at that time, the startup
/// events are relevant, so this returns 0 instead.
fn skip_start(out: &mut String, timeline: &Timeline) -> Micros {
    let Some(begin) = timeline.faults.iter().map(|fault| fault.from).min() else { return 0 };
    let is_violated_before =
        timeline.violation.as_ref().is_some_and(|violation| violation.at <= begin);
    if timeline.wall_us.is_some() || is_violated_before {
        return 0;
    }

    let period = timeline.leaderships.iter().rfind(|period| period.from < begin);
    let Some(period) = period else { return 0 };
    let Some(leader) = period.member else { return 0 };
    let description = format!("is the leader, in term {}", period.term);
    event_line(out, timeline, begin, &timeline.members[leader].name, &description);
    begin
}

/// Adds a line with three columns: time, source and description.
fn event_line(out: &mut String, timeline: &Timeline, at: Micros, source: &str, description: &str) {
    let longest_name = timeline.members.iter().map(|lane| lane.name.len()).max().unwrap_or(0);
    let width = longest_name.max(NAME_COLUMNS);
    let at = format_time(timeline, at);
    line(out, format_args!("{at:>11}  {source:width$} {description}"));
}

fn violation_line(out: &mut String, timeline: &Timeline, violation: &ViolationMarker) {
    event_line(out, timeline, violation.at, "***", &format!("{} IS BROKEN", violation.guarantee));
}

/// Repeats the faults of a real cluster, which are hard to find among its other events.
fn causes(out: &mut String, timeline: &Timeline) {
    if timeline.wall_us.is_none() {
        return;
    }
    for fault in &timeline.faults {
        let state = match fault.is_unresolved {
            true if fault.to + END_MARGIN < timeline.end => "END UNKNOWN",
            false if fault.to < timeline.end => "over",
            true | false => "STILL OPEN",
        };
        let since = format_time(timeline, fault.from);
        line(out, format_args!("fault from {since}, {state}: {}", fault.text()));
    }
}

/// Adds the leaderless periods and the outcomes of requests during them.
fn leaders(out: &mut String, timeline: &Timeline) {
    let has_leader = timeline.leaderships.iter().any(|leadership| leadership.member.is_some());
    if !has_leader && !timeline.is_lower_bound {
        let verb = if timeline.wall_us.is_some() { "seen" } else { "elected" };
        return line(out, format_args!("no leader was {verb}"));
    }

    let mut gaps = timeline.leaderless(LEADER_TRANSFER_MAX);
    gaps.retain(|(from, _)| !timeline.is_partial_at(*from));

    for (from, to) in &gaps {
        let duration = timeline.downtime_text(to - from);
        let since = format_time(timeline, *from);
        let calls = calls_between(timeline, *from, *to);
        line(out, format_args!("no leader for {duration} from {since}{calls}"));
    }
    if gaps.len() > 1 {
        let total = timeline.downtime_text(gaps.iter().map(|(from, to)| to - from).sum());
        line(out, format_args!("no leader {} times, for {total} in total", gaps.len()));
    }
}

/// Prints the outages and the periods of degraded service, each with its reason.
fn outages(out: &mut String, timeline: &Timeline) {
    for reason in &timeline.unread {
        line(out, format_args!("INCOMPLETE, so faults and outages may be missing: {reason}"));
    }
    if timeline.outages.is_empty() && timeline.unread.is_empty() {
        line(out, format_args!("no outage was seen"));
    }

    for outage in &timeline.outages {
        line(out, format_args!("outage of {}", describe(timeline, outage)));
    }
    if timeline.outages.len() > 1 {
        let total = timeline.downtime_text(timeline.outage_time());
        line(out, format_args!("{} outages, {total} in total", timeline.outages.len()));
    }
    for period in &timeline.degraded {
        line(out, format_args!("degraded for {}", describe(timeline, period)));
    }

    let is_real = timeline.wall_us.is_some();
    if is_real && !timeline.is_lower_bound && !timeline.faults.is_empty() {
        line(out, format_args!("{OUTAGE_CAVEAT}"));
    }
}

fn describe(timeline: &Timeline, outage: &Outage) -> String {
    let Outage { from, to, symptom, explanation, .. } = outage;
    let duration = timeline.downtime_text(to - from);
    let since = format_time(timeline, *from);
    let until = if *to >= timeline.end { "the end".into() } else { format_time(timeline, *to) };
    format!("{duration}: {symptom} from {since} to {until}{explanation}")
}

/// Summarizes the outcomes of requests in flight during a period. Empty if there were none.
fn calls_between(timeline: &Timeline, from: Micros, to: Micros) -> String {
    let mut answered = 0;
    let mut waited = 0;
    let mut failed = 0;
    for call in timeline.calls.iter().filter(|call| call.from < to && call.to > from) {
        match call.outcome {
            "failed" | "unknown" => failed += 1,
            "pending" => {}
            _ if call.to < to => answered += 1,
            _ => waited += 1,
        }
    }

    let outcomes = [
        (answered, "completed during the gap"),
        (waited, "completed afterward"),
        (failed, "failed"),
    ];
    let mut text = String::new();
    for (count, outcome) in outcomes.into_iter().filter(|(count, _)| *count > 0) {
        let separator = if text.is_empty() { "; " } else { ", " };
        text += &format!("{separator}{} {outcome}", pluralize(count, "call"));
    }
    text
}

/// Adds a line for each client that counts its calls by outcome.
fn clients(out: &mut String, timeline: &Timeline) {
    for (client, name) in timeline.clients.iter().enumerate() {
        let mut sums: BTreeMap<&str, u64> = BTreeMap::new();
        for call in timeline.calls.iter().filter(|call| call.client == client) {
            *sums.entry(call.outcome).or_default() += 1;
        }
        let sums: Vec<String> = sums.iter().map(|(name, sum)| format!("{sum} {name}")).collect();
        line(out, format_args!("{name}: {}", sums.join(", ")));
    }
}

/// Adds the errors that clients received, except for those that the request itself caused.
fn errors(out: &mut String, timeline: &Timeline) {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for call in timeline.calls.iter().filter(|call| call.outcome != "rejected") {
        if let Some(error) = &call.error {
            *counts.entry(error).or_default() += 1;
        }
    }

    for (error, count) in counts {
        line(out, format_args!("{} failed with: {error}", pluralize(count, "request")));
    }
}

/// Prints the violated guarantee. If it concerns the Raft logs, also prints each member's durable
/// index.
fn verdict(out: &mut String, timeline: &Timeline, violation: &ViolationMarker) {
    let at = format_time(timeline, violation.at);
    let text = format!("BROKEN at {at}: {}: {}", violation.guarantee, violation.description);
    for part in text.lines() {
        line(out, format_args!("{part}"));
    }

    let mut durable = Vec::new();
    for lane in &timeline.members {
        if let Some((_, index)) = lane.durable.iter().rfind(|(at, _)| *at <= violation.at) {
            durable.push(format!("{} to entry {index}", lane.name));
        }
    }
    if !durable.is_empty() {
        line(out, format_args!("logs reported as durable by then: {}", durable.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builder::build_timeline;
    use crate::record::{
        Call, CallOutcome, EventKind, GuaranteeViolation, Nanos, Record, TimedEvent,
    };
    use detcd_env::recorder::{Event, RoleName};
    use std::collections::BTreeMap;
    use std::time::Duration;

    const SECOND: Nanos = 1_000_000_000;

    fn role(role: RoleName) -> EventKind {
        EventKind::Reported(Event::RoleChanged { role, term: 2, leader: 7 })
    }

    /// m0 leads from 1 s to 5 s, and again from 7 s on.
    fn record() -> Record {
        let took = Duration::from_millis(1);
        let durable =
            |last_index| EventKind::Reported(Event::Persisted { last_index, entries: 1, took });
        let events = [
            (1, 0, role(RoleName::Leader)),
            (2, 0, durable(9)),
            (3, 1, durable(8)),
            (5, 0, role(RoleName::Follower)),
            (7, 0, role(RoleName::Leader)),
            (8, 1, durable(10)),
        ];
        let event = |(at, member, kind)| TimedEvent { at: at * SECOND, member: Some(member), kind };
        Record {
            names: vec!["m0".into(), "m1".into()],
            ids: BTreeMap::from([(7, 0), (8, 1)]),
            events: events.into_iter().map(event).collect(),
            slow_sync: SECOND,
            end: 9 * SECOND,
            ..Record::default()
        }
    }

    #[test]
    fn timestamps_are_wall_clock_for_real_clusters_and_relative_in_simulation() {
        let simulated = render_text(&build_timeline(&record()));
        assert!(simulated.contains("\n    1.000 s  m0     leads term 2\n"), "{simulated}");
        assert!(simulated.contains("\n    5.000 s  m0     steps down\n"), "{simulated}");
        assert!(simulated.contains("\nno leader for 2.00 s from 5.000 s\n"));
        let wall_us = Some(1_797_536_063_012_345);
        let real = render_text(&build_timeline(&Record { wall_us, ..record() }));
        assert!(real.contains("\n2026-12-17T19:34:24.012345Z  m0     leads term 2\n"), "{real}");
        assert!(real.contains(" for 2.00 s from 2026-12-17T19:34:28.012345Z\n"), "{real}");
        assert!(!real.contains("guarantee"), "{real}");
    }

    #[test]
    fn simulated_timeline_begins_at_the_first_fault() {
        let mut record = record();
        let description = "pause m0".to_string();
        let kind = EventKind::Fault {
            number: 0,
            class: "pause",
            description,
            evidence: None,
            members: vec![0],
        };
        record.events.insert(3, TimedEvent { at: 4 * SECOND, member: None, kind });

        let simulated = render_text(&build_timeline(&record));
        let real = render_text(&build_timeline(&Record { wall_us: Some(0), ..record }));

        let beginning =
            "\n\n    4.000 s  m0     is the leader, in term 2\n    4.000 s  -      pause m0\n";
        assert!(simulated.contains(beginning), "{simulated}");
        assert!(real.contains("01.000000Z  m0     leads term 2\n"), "{real}");
    }

    #[test]
    fn stalls_and_memberships_are_not_repeated() {
        let took = Duration::from_secs(2);
        let members = vec![(7, true, String::new()), (8, true, String::new())];
        let mut record = record();
        for event in [
            Event::Persisted { last_index: 11, entries: 1, took },
            Event::SyncStalled { outstanding: took },
            Event::MembersChanged { index: 2, members: members.clone(), removed: Vec::new() },
            Event::MembersChanged { index: 40, members, removed: Vec::new() },
        ] {
            let kind = EventKind::Reported(event);
            record.events.push(TimedEvent { at: 8 * SECOND, member: Some(1), kind });
        }

        let text = render_text(&build_timeline(&record));

        assert!(text.contains("fsync took 2.00 s"), "{text}");
        assert!(!text.contains("has waited") && !text.contains("membership"), "{text}");
    }

    #[test]
    fn a_long_fact_continues_on_an_indented_line() {
        let facts = vec![("story".to_string(), ["word"; 25].join(" "))];
        let text = render_text(&build_timeline(&Record { facts, ..record() }));
        let expected = format!("story: {}\n  {}\n", ["word"; 18].join(" "), ["word"; 7].join(" "));
        assert!(text.contains(&expected), "{text}");
    }

    #[test]
    fn requests_are_counted_by_outcome_per_outage_and_per_client() {
        let call = |outcome| Call {
            client: "client 0".into(),
            member: 0,
            // That is before the outage begins.
            called_at: 4 * SECOND,
            returned_at: 8 * SECOND,
            outcome,
            error: None,
            is_write: true,
            description: String::new(),
        };
        let calls = vec![
            call(CallOutcome::Succeeded),
            call(CallOutcome::Failed),
            call(CallOutcome::Unknown),
        ];
        let text = render_text(&build_timeline(&Record { calls, ..record() }));

        // The outage's line counts an unknown outcome as a failure. It omits "completed during the
        // gap", whose count is zero.
        assert!(text.contains("5.000 s; 1 call completed afterward, 2 calls failed\n"), "{text}");
        assert!(text.contains("client 0: 1 failed, 1 late, 1 unknown\n"), "{text}");
    }

    #[test]
    fn run_without_an_election_is_reported_as_such() {
        let text =
            render_text(&build_timeline(&Record { names: vec!["m0".into()], ..Record::default() }));
        assert!(text.contains("no leader was elected\n"), "{text}");
    }

    #[test]
    fn log_violation_includes_durable_indexes() {
        let violation = |is_about_logs| GuaranteeViolation {
            guarantee: "CommittedIsDurable".into(),
            at: Some(4 * SECOND),
            text: "entry 9 is lost".into(),
            is_about_logs,
        };
        let text =
            render_text(&build_timeline(&Record { violation: Some(violation(true)), ..record() }));
        let verdict = "BROKEN at 4.000 s: CommittedIsDurable: entry 9 is lost\n\
                       logs reported as durable by then: m0 to entry 9, m1 to entry 8\n";
        assert!(text.ends_with(verdict), "{text}");
        let text =
            render_text(&build_timeline(&Record { violation: Some(violation(false)), ..record() }));
        assert!(text.ends_with("entry 9 is lost\n"), "{text}");
    }
}
