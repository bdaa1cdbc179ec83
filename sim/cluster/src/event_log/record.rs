//! Collects the data of a timeline from the event log when a run is over.

use super::EventLog;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_timeline::record::{Call, CallOutcome, GuaranteeViolation, Record, Watch};
use sim_check::guarantee::Violation;
use sim_check::history::calls::Request;
use sim_check::history::rejections::{has_no_effect, rejection};
use sim_check::history::{self, Context, Stream, summary};
use sim_check::scope::ClientKind;
use sim_machine::time::{MILLISECOND, Nanos};
use sim_plan::Plan;
use std::collections::BTreeMap;

/// The key of the write probe, whose requests have their own lane in the timeline.
pub(crate) const PROBE_KEY: &str = "write-probe";
/// The maximum number of lanes for the concurrent requests of one client in a scenario.
const LANES_MAX: usize = 6;

/// Builds the data of a timeline, and takes the events out of `event_log` for it. Returns `None` if
/// the run has kept no events.
pub fn record(
    plan: &Plan,
    event_log: &mut EventLog,
    violation: Option<&Violation>,
) -> Option<Record> {
    let events = event_log.events.take()?;
    let view = event_log.oracle.view();
    let histories = event_log.earlier_histories.iter().chain([&view.history]);

    // The timeline ends with the latest event, response or violation.
    let last_event_at = events.last().map_or(0, |event| event.at);
    let numbered = histories.clone().flat_map(|history| history.calls.iter().enumerate());
    let returns = numbered.clone().filter_map(|(_, call)| call.context.returned_at);
    let violated_at = violation.and_then(|violation| violation.at);
    let end = returns.chain(violated_at).fold(last_event_at, Nanos::max);

    // A request that is still pending matters only if a violation has cut the run short.
    let visible_calls = numbered.filter(|(_, call)| call.outcome.is_some() || violation.is_some());
    let mut calls =
        Vec::from_iter(visible_calls.map(|(number, call)| {
            timeline_call(call, number, lane_name(plan, event_log, call), end)
        }));
    if plan.is_scripted {
        separate_concurrent_calls(&mut calls);
    }

    let options = &plan.options;
    let timing = format!("{} ms, {} ms", options.heartbeat_ms, options.election_ms);
    let faults = if plan.is_scripted || plan.is_endless {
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
        names: (0..view.members.len()).map(|member| format!("m{member}")).collect(),
        ids: view.ids.clone(),
        events,
        calls,
        watches: histories
            .flat_map(|history| &history.streams)
            .map(|stream| watch(event_log, stream, end))
            .collect(),
        violation: violation.map(|violation| GuaranteeViolation {
            guarantee: format!("{:?}", violation.guarantee),
            at: violation.at,
            text: violation.brief().text,
            is_about_logs: violation.guarantee.is_about_logs(),
        }),
        instances: event_log.instance_lanes(end),
        slow_sync: options.heartbeat_ms * MILLISECOND,
        end,
        ..Record::default()
    })
}

/// Converts a call of the history for the timeline. A pending call lasts until `end`.
fn timeline_call(call: &history::Call, number: usize, client: String, end: Nanos) -> Call {
    let Context { member, called_at, returned_at, .. } = call.context;
    let outcome = match call.error() {
        None if call.outcome.is_none() => CallOutcome::Pending,
        None => CallOutcome::Succeeded,
        // A rejection is a normal response, except that `NoSpace` means the cluster is unhealthy.
        Some(text) if rejection(text).is_some_and(|error| error != Error::NoSpace) => {
            CallOutcome::Rejected
        }
        Some(text) if has_no_effect(text) => CallOutcome::Failed,
        Some(_) => CallOutcome::Unknown,
    };

    let is_write =
        matches!(call.request, Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_));
    let description = format!("#{number} {call}");
    let error = call.error().map(str::to_string);
    let returned_at = returned_at.unwrap_or(end.max(called_at));
    Call { client, member, called_at, returned_at, outcome, error, is_write, description }
}

/// The name of the timeline row that shows `call`.
fn lane_name(plan: &Plan, event_log: &EventLog, call: &history::Call) -> String {
    let client = call.context.client;
    match &call.request {
        Request::Put(put) if put.key == PROBE_KEY => "write probe".to_string(),
        _ if let Some(name) = event_log.client_names.get(&client) => name.clone(),
        _ if call.context.kind == ClientKind::Script => "script".to_string(),
        _ if plan.is_scripted => "background".to_string(),
        _ if client < plan.workload.clients => format!("client {client}"),
        _ => "others".to_string(),
    }
}

/// Moves each call that overlaps an earlier one in its lane to an additional lane, such as
/// `script (2)`. The calls must be in order of their start.
fn separate_concurrent_calls(calls: &mut [Call]) {
    let mut busy_until: BTreeMap<String, [Nanos; LANES_MAX]> = BTreeMap::new();
    for call in calls {
        let lanes = busy_until.entry(call.client.clone()).or_default();
        // Take the first free lane. If all are busy, calls overlap in the last one.
        let lane = lanes.iter().position(|until| *until <= call.called_at).unwrap_or(LANES_MAX - 1);
        lanes[lane] = lanes[lane].max(call.returned_at);
        if lane > 0 {
            call.client += &format!(" ({})", lane + 1);
        }
    }
}

/// The messages of one watch stream, with their times. An open stream lasts until `end`.
fn watch(event_log: &EventLog, stream: &Stream, end: Nanos) -> Watch {
    let Context { client, member, called_at, returned_at, .. } = stream.context;
    // The stream of a user's client has no last log index until it ends.
    let is_open = stream.context.window.last == u64::MAX;
    Watch {
        watcher: match event_log.client_names.get(&client) {
            Some(name) => format!("{name} watch"),
            None => format!("watcher {client}"),
        },
        member,
        opened: called_at,
        closed: if is_open { end } else { returned_at.unwrap_or(called_at) },
        deliveries: stream
            .responses
            .iter()
            .map(|(at, response)| (*at, response.events.len()))
            .collect(),
        description: describe_watchers(stream),
    }
}

/// Describes the first watcher of a stream, and counts the others.
fn describe_watchers(stream: &Stream) -> String {
    let mut creates = stream.requests.iter().filter_map(|(_, request)| match request {
        RequestUnion::CreateRequest(create) => Some(create),
        RequestUnion::CancelRequest(_) | RequestUnion::ProgressRequest(_) => None,
    });
    let Some(first) = creates.next() else { return "nothing".to_string() };
    match creates.count() {
        0 => summary::watched(first),
        others => format!("{} (and {others} more)", summary::watched(first)),
    }
}
