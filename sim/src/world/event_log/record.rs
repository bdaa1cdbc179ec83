//! Collects the data of a timeline from the event log when a run is over.

use super::EventLog;
use crate::api::history::{Context, Stream};
use crate::api::refusals::{has_no_effect, refusal};
use crate::checker::Violation;
use crate::plan::Plan;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_timeline::record::{Broken, Call, CallOutcome, Record, Watch};

/// The data of a timeline, if one is wanted.
pub(crate) fn record(
    plan: &Plan,
    event_log: &mut EventLog,
    violation: Option<&Violation>,
) -> Option<Record> {
    let events = event_log.events.take()?;
    let o = &plan.options;
    let fact = |name: &str, text: String| (name.to_string(), text);
    let last = events.last().map_or(0, |happening| happening.at);
    let calls: Vec<Call> = event_log.history.calls.iter().filter_map(|it| call(plan, it)).collect();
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

fn call(plan: &Plan, call: &crate::api::history::Call) -> Option<Call> {
    let Context { client, member, called, returned, .. } = call.context;
    let is_unexpected = call.error().and_then(refusal).is_none_or(|it| it == Error::NoSpace);
    let outcome = match call.error() {
        None => CallOutcome::Done,
        Some(_) if !is_unexpected => CallOutcome::Refused,
        Some(text) if has_no_effect(text) => CallOutcome::Failed,
        Some(_) => CallOutcome::Unknown,
    };

    let is_ordinary = client < plan.workload.clients;
    let client = if is_ordinary { format!("client {client}") } else { "others".to_string() };
    Some(Call { client, member, called, returned: returned?, outcome, words: call.to_string() })
}

/// The messages of one watch stream, with their times.
fn watch(stream: &Stream) -> Watch {
    let Context { client, member, called, returned, .. } = stream.context;
    let words = match stream.requests.first() {
        Some((_, RequestUnion::CreateRequest(it))) => {
            format!("{:?}..{:?} from revision {}", it.key, it.range_end, it.start_revision)
        }
        _ => String::new(),
    };
    Watch {
        watcher: format!("watcher {client}"),
        member,
        opened: called,
        closed: returned.unwrap_or(called),
        deliveries: stream.responses.iter().map(|(at, it)| (*at, it.events.len())).collect(),
        words,
    }
}
