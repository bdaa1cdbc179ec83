//! Collects the data of a timeline from the event log when a run is over.

use super::EventLog;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_timeline::record::{Broken, Call, CallOutcome, Record, Watch};
use sim_check::guarantee::Violation;
use sim_check::history::calls::Request;
use sim_check::history::refusals::{has_no_effect, refusal};
use sim_check::history::{Context, Stream};
use sim_machine::time::MILLISECOND;
use sim_plan::Plan;

/// The key of the write probe, whose requests have their own lane in the timeline.
pub(crate) const PROBE_KEY: &str = "write-probe";

/// Builds the data of a timeline, and takes the events out of `event_log` for it. Returns `None` if
/// the run has kept no events.
pub fn record(
    plan: &Plan,
    event_log: &mut EventLog,
    violation: Option<&Violation>,
) -> Option<Record> {
    let events = event_log.events.take()?;
    let histories = event_log.earlier_histories.iter().chain([&event_log.history]);
    let calls = histories.clone().flat_map(|history| &history.calls);
    let calls: Vec<Call> = calls.filter_map(|call| timeline_call(plan, call)).collect();
    let last_event_at = events.last().map_or(0, |event| event.at);
    let last_return_at = calls.iter().map(|call| call.returned).max().unwrap_or(0);

    let options = &plan.options;
    let timing = format!("{} ms, {} ms", options.heartbeat_ms, options.election_ms);
    let faults = if plan.is_scripted {
        event_log.totals.faults as usize
    } else {
        plan.first_actions().len()
    };
    let facts = vec![
        ("members".to_string(), options.members.to_string()),
        ("heartbeat, election".to_string(), timing),
        ("faults".to_string(), faults.to_string()),
        ("calls".to_string(), calls.len().to_string()),
    ];

    Some(Record {
        title: format!("Seed {}, mode {}", plan.seed, plan.mode.name()),
        facts,
        names: (0..event_log.members.len()).map(|member| format!("m{member}")).collect(),
        ids: event_log.ids().clone(),
        events,
        calls,
        stoppages: Vec::new(),
        failed_writes: Vec::new(),
        watches: histories.flat_map(|history| &history.streams).map(watch).collect(),
        broken: violation.map(|violation| Broken {
            guarantee: format!("{:?}", violation.guarantee),
            at: violation.at,
            text: violation.brief().text,
            is_about_logs: violation.guarantee.is_about_logs(),
        }),
        slow_sync: options.heartbeat_ms * MILLISECOND,
        end: last_return_at.max(last_event_at),
        wall_us: None,
    })
}

/// Converts a call of the history for the timeline. Returns `None` if the call never returned.
fn timeline_call(plan: &Plan, call: &sim_check::history::Call) -> Option<Call> {
    let Context { client, member, called, returned, .. } = call.context;
    let outcome = match call.error() {
        None => CallOutcome::Done,
        Some(text) if refusal(text).is_some_and(|error| error != Error::NoSpace) => {
            CallOutcome::Refused
        }
        Some(text) if has_no_effect(text) => CallOutcome::Failed,
        Some(_) => CallOutcome::Unknown,
    };

    let client = match &call.request {
        Request::Put(put) if put.key == PROBE_KEY => "write probe".to_string(),
        _ if call.context.is_scripted => "script".to_string(),
        _ if plan.is_scripted => "background".to_string(),
        _ if client < plan.workload.clients => format!("client {client}"),
        _ => "others".to_string(),
    };
    let is_write =
        matches!(call.request, Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_));
    let words = call.to_string();
    let error = call.error().map(str::to_string);
    Some(Call { client, member, called, returned: returned?, outcome, error, is_write, words })
}

/// The messages of one watch stream, with their times.
fn watch(stream: &Stream) -> Watch {
    let Context { client, member, called, returned, .. } = stream.context;
    let words = match stream.requests.first() {
        Some((_, RequestUnion::CreateRequest(create))) => {
            format!(
                "{:?}..{:?} from revision {}",
                create.key, create.range_end, create.start_revision
            )
        }
        _ => String::new(),
    };
    Watch {
        watcher: format!("watcher {client}"),
        member,
        opened: called,
        closed: returned.unwrap_or(called),
        deliveries: stream
            .responses
            .iter()
            .map(|(at, response)| (*at, response.events.len()))
            .collect(),
        words,
    }
}
