//! Collects the data of a timeline from the event log when a run is over.

use super::EventLog;
use super::short::{Short, ShortOutcome};
use crate::checker::Violation;
use crate::history;
use crate::history::streams::Stream;
use crate::plan::Plan;
use detcd_timeline::record::{Broken, Call, CallOutcome, Record, Watch};

/// The data of a timeline, if one is wanted.
pub(crate) fn record(
    plan: &Plan,
    event_log: &mut EventLog,
    violation: Option<&Violation>,
) -> Option<Record> {
    let events = event_log.events.take()?;
    let caller = |client| match client < plan.workload.clients {
        true => format!("client {client}"),
        false => "probes".to_string(),
    };
    let call = |o: &history::Operation| Call {
        client: caller(o.client),
        member: o.member,
        called: o.called,
        returned: o.returned,
        outcome: match o.outcome {
            history::Outcome::Done(_) => CallOutcome::Done,
            history::Outcome::Refused(_) => CallOutcome::Refused,
            history::Outcome::Failed(_) => CallOutcome::Failed,
            history::Outcome::Unknown(_) => CallOutcome::Unknown,
        },
        words: format!("{} {}", Short(&o.request), ShortOutcome(&o.outcome)),
    };
    let o = &plan.options;
    let fact = |name: &str, text: String| (name.to_string(), text);
    let last = events.last().map_or(0, |happening| happening.at);
    let calls: Vec<Call> = event_log.history.operations.iter().map(call).collect();
    let end = calls.iter().map(|call| call.returned).max().unwrap_or(0).max(last);
    Some(Record {
        title: format!("Seed {}, mode {}", plan.seed, plan.mode.name()),
        facts: vec![
            fact("members", o.members.to_string()),
            fact("heartbeat, election", format!("{} ms, {} ms", o.heartbeat_ms, o.election_ms)),
            fact("faults", plan.actions.len().to_string()),
            fact("calls", calls.len().to_string()),
        ],
        names: (0..event_log.members.len()).map(|member| format!("m{member}")).collect(),
        ids: event_log.ids().clone(),
        events,
        calls,
        watches: event_log.history.streams.iter().map(watch).collect(),
        broken: violation.map(|violation| Broken {
            guarantee: format!("{:?}", violation.guarantee),
            at: violation.at,
            text: violation.text.clone(),
            is_about_logs: violation.guarantee.is_about_logs(),
        }),
        slow_sync: o.heartbeat_ms * 1_000_000,
        end,
        wall_us: None,
    })
}

/// The messages of one watch stream, with their times.
fn watch(stream: &Stream) -> Watch {
    let span = &stream.span;
    let end = if span.end.is_empty() { String::new() } else { format!("..{:?}", span.end) };
    Watch {
        watcher: format!("watcher {}", stream.client),
        member: stream.member,
        opened: stream.opened,
        closed: stream.closed,
        deliveries: stream.deliveries.iter().map(|d| (d.at, d.events.len())).collect(),
        words: format!("{:?}{end} from revision {}", span.key, stream.start),
    }
}
