//! Selects the trace lines that concern the keys with a prefix.

use super::subjects::{self, KeyRange, key_ranges};
use super::{Explanation, changes, operation};
use crate::history::calls::{Request, Response};
use crate::model::request_of;
use crate::trace::Line;
use detcd_proto::etcdserverpb::WatchResponse;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::mvccpb::Event;
use std::collections::BTreeSet;

/// Matches the requests, log entries and watch messages that name or change a key with a prefix,
/// and those about the leases of such keys.
///
/// It looks lines up in the history, because their text abbreviates keys and transactions.
pub struct KeyFilter<'a> {
    explanation: &'a Explanation<'a>,
    prefix: &'a [u8],
    /// The leases to which a matching key was ever attached.
    leases: BTreeSet<i64>,
    /// The times of the matching watch messages, in microseconds.
    watch_times: BTreeSet<u64>,
}

impl<'a> KeyFilter<'a> {
    pub fn new(explanation: &'a Explanation<'a>, prefix: &'a [u8]) -> KeyFilter<'a> {
        let versions = explanation.model.keys.versions.values().flatten();
        let leased = versions.filter(|kv| kv.lease != 0 && kv.key.starts_with(prefix));
        let leases = leased.map(|kv| kv.lease).collect();

        let mut watch_times = BTreeSet::new();
        for stream in &explanation.history.streams {
            let requests = stream.requests.iter().filter(|(_, it)| watches(it, prefix));
            let responses = stream.responses.iter().filter(|(_, it)| delivers(it, prefix));
            watch_times.extend(requests.map(|(at, _)| at / 1_000));
            watch_times.extend(responses.map(|(at, _)| at / 1_000));
        }
        KeyFilter { explanation, prefix, leases, watch_times }
    }

    pub fn matches(&self, line: &Line<'_>) -> bool {
        if let Some(index) = self.explanation.index_of(line) {
            self.matches_entry(index)
        } else if let Some(number) = line.request_number() {
            self.matches_call(number)
        } else {
            line.is_watch_message() && line.at_us.is_some_and(|at| self.watch_times.contains(&at))
        }
    }

    fn matches_entry(&self, index: u64) -> bool {
        let Explanation { history, model } = self.explanation;
        let request = operation(&history.entries[&index]).and_then(request_of);
        request.is_some_and(|request| self.matches_request(&request))
            || changes_any(changes(model, index), self.prefix)
    }

    fn matches_call(&self, number: usize) -> bool {
        let Some(call) = self.explanation.history.calls.get(number) else { return false };
        match call.response() {
            // The server may have chosen the ID.
            Some(Response::LeaseGrant(granted)) => self.leases.contains(&granted.id),
            _ => self.matches_request(&call.request),
        }
    }

    fn matches_request(&self, request: &Request) -> bool {
        key_ranges(request).iter().any(|range| range.overlaps(self.prefix))
            || subjects::lease(request).is_some_and(|id| self.leases.contains(&id))
    }
}

fn watches(request: &RequestUnion, prefix: &[u8]) -> bool {
    let RequestUnion::CreateRequest(create) = request else { return false };
    KeyRange::new(&create.key, &create.range_end).overlaps(prefix)
}

fn delivers(response: &WatchResponse, prefix: &[u8]) -> bool {
    changes_any(&response.events, prefix)
}

fn changes_any(events: &[Event], prefix: &[u8]) -> bool {
    events.iter().flat_map(|event| &event.kv).any(|kv| kv.key.starts_with(prefix))
}
