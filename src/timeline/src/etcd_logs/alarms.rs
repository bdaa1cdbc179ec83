//! Finds the periods when an alarm made etcd reject writes.

use super::contact::FAULT_MIN_US;
use super::fact::{Fact, LogEvent};
use super::finding::{Fault, Finding};
use super::member::Member;
use crate::periods::{Period, Periods, SECOND, overlap};
use std::collections::BTreeMap;

/// Rejected writes that are closer together show one alarm.
const REJECTION_GAP_US: u64 = 30 * SECOND;

/// A period in which one log shows an alarm.
struct Span<'a> {
    period: Period,
    first: &'a Fact,
    last: &'a Fact,
}

/// Returns one finding for each alarm that any of the logs show.
pub(super) fn findings(members: &[Member]) -> Vec<Finding> {
    let mut by_name: BTreeMap<&str, Vec<Span<'_>>> = BTreeMap::new();
    for (name, span) in members.iter().flat_map(spans) {
        by_name.entry(name).or_default().push(span);
    }

    let mut findings = Vec::new();
    for (name, spans) in by_name {
        for period in Periods::of(spans.iter().map(|span| span.period.clone())).iter() {
            let parts = spans.iter().filter(|span| overlap(&span.period, &period));
            let facts = Vec::from_iter(parts.flat_map(|span| [span.first, span.last]).cloned());
            let is_over = facts.iter().any(|fact| {
                matches!(fact.event, LogEvent::Alarm { is_raised: false, .. })
                    && fact.at + FAULT_MIN_US >= period.end
            });
            let evidence = "etcd rejects writes until it is disarmed".to_string();
            let fault = Fault::Alarm(name.to_string());
            findings.push(Finding { fault, period, is_over, evidence, facts });
        }
    }
    findings
}

/// The spans in one log, each with the name of its alarm.
fn spans(member: &Member) -> Vec<(&str, Span<'_>)> {
    let mut spans = Vec::new();
    let mut raised = BTreeMap::new();
    let mut previous: Option<&Fact> = None;
    for fact in member.facts() {
        match &fact.event {
            LogEvent::Alarm { name, member, is_raised: true } => {
                raised.entry((name, member)).or_insert(fact);
            }
            // A member that replays its WAL logs old alarms again, in quick succession.
            LogEvent::Alarm { name, member, is_raised: false } => {
                previous = None;
                if let Some(first) = raised.remove(&(name, member))
                    && fact.at >= first.at + FAULT_MIN_US
                {
                    spans.push((&**name, Span { period: first.at..fact.at, first, last: fact }));
                }
            }
            LogEvent::RejectedByAlarm(name) => {
                if let Some(first) = previous.replace(fact)
                    && first.event == fact.event
                    && fact.at <= first.at + REJECTION_GAP_US
                {
                    spans.push((*name, Span { period: first.at..fact.at, first, last: fact }));
                }
            }
            _ => {}
        }
    }

    let end = member.running().span().map_or(0, |span| span.end);
    for ((name, _), first) in raised {
        spans.push((name, Span { period: first.at..end.max(first.at + 1), first, last: first }));
    }
    spans
}
