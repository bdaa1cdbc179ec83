//! Checks a history that spans switches between two clusters, and so has no single log.
//!
//! Revisions order the calls instead. The model executes each successful call at the revision of
//! its response. One watcher resumes across all switches, and must receive the model's events. Its
//! events also fill in the revisions that no response accounts for: expired leases, and writes
//! whose responses were lost.

use super::check::comparable;
use super::order;
use crate::coverage::Coverage;
use crate::guarantee::{Guarantee, Violation};
use crate::history::Call;
use crate::history::calls::Response;
use crate::history::refusals::has_no_effect;
use crate::model::flatten;
use crate::model::keys::{Keys, revision_of};
use crate::model::validation::as_op;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use detcd_proto::mvccpb::Event;
use detcd_proto::mvccpb::event::EventType;
use std::collections::BTreeSet;

/// What the clients have seen.
#[derive(Default)]
pub struct Observations {
    /// All calls, in the order in which they began.
    pub calls: Vec<Call>,
    /// The events of the watcher, in order.
    pub events: Vec<Event>,
    /// The events of a second watcher, on the cluster that follows the active one. They may have
    /// gaps.
    pub events_of_copy: Vec<Event>,
    /// If the run switched back by restoring a backup: the revision of that backup, and the higher
    /// revision to which the restore bumped it.
    pub bump: Option<(i64, i64)>,
}

impl Observations {
    /// The last revision that the watcher has got.
    pub fn watched(&self) -> i64 {
        self.bumped(self.events.last().map_or(1, revision_of))
    }

    /// The revisions of all responses.
    pub fn revisions(&self) -> impl Iterator<Item = i64> {
        self.calls.iter().filter_map(Call::response).map(Response::revision)
    }

    /// The revisions that changed one key twice, as a delete up to the last key and a put may.
    pub fn revisions_with_repeated_key(&self) -> Vec<i64> {
        let mut seen = BTreeSet::new();
        let mut revisions = Vec::new();
        for kv in self.events.iter().filter_map(|event| event.kv.as_ref()) {
            if !seen.insert((kv.mod_revision, &kv.key)) {
                revisions.push(kv.mod_revision);
            }
        }
        revisions
    }

    /// Maps the revision of the restored backup to its bumped revision, and leaves others alone.
    fn bumped(&self, revision: i64) -> i64 {
        match self.bump {
            Some((saved, restored)) if saved == revision => restored,
            Some(_) | None => revision,
        }
    }
}

/// Compares all responses and the watcher's events with the model. Call this only after the watcher
/// has had time to reach the revision of every call.
pub fn check(seen: &Observations, coverage: &mut Coverage) -> Result<(), Violation> {
    order::check(&seen.calls, coverage)?;

    let mut judge = Judge::new(&seen.calls);
    judge.run_calls(seen.bumped(1))?;
    for events in seen.events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
        let revision = seen.bumped(judge.keys.revision()) + 1;
        let first_new = judge.keys.events.len();
        if !judge.is_acknowledged(revision) {
            judge.apply_unacknowledged(events, revision)?;
        }
        judge.run_calls(seen.bumped(revision))?;

        let expected = &judge.keys.events[first_new..];
        if !expected.iter().map(|event| &event.kv).eq(events.iter().map(|event| &event.kv)) {
            let text = format!("the watcher got {events:?} in place of {expected:?}");
            return Err(Violation::new(Guarantee::Reliable, None, text));
        }
        coverage.judge(Guarantee::Reliable);
    }

    if let Some((call, _)) = judge.succeeded.pop() {
        return Err(call.breaks(Guarantee::Linearizability, "the watcher never got its revision"));
    }
    coverage.judge(Guarantee::ApiModel);

    for event in &seen.events_of_copy {
        if revision_of(event) <= seen.watched() && !seen.events.contains(event) {
            let text = format!("only the copy has {event:?}");
            return Err(Violation::new(Guarantee::ReplicasAgree, None, text));
        }
    }
    Ok(())
}

/// Executes the recorded calls on a model of the keys, in the order of their revisions.
struct Judge<'a> {
    keys: Keys,
    /// The successful calls that the model has yet to execute, as a stack: the next is at the end.
    succeeded: Vec<(&'a Call, &'a Response)>,
    /// The puts of calls without a known outcome. Each may explain one event.
    open_puts: Vec<PutRequest>,
}

impl<'a> Judge<'a> {
    /// Splits the KV calls into those that succeeded, and puts that may have been applied although
    /// their client got no response.
    fn new(calls: &'a [Call]) -> Judge<'a> {
        let mut succeeded = Vec::new();
        let mut open_puts = Vec::new();
        for call in calls {
            let Some(op) = as_op(&call.request) else { continue };
            if let Some(response) = call.response() {
                succeeded.push((call, response));
            } else if !call.error().is_some_and(has_no_effect) {
                for op in flatten(&op) {
                    if let Op::RequestPut(put) = op {
                        open_puts.push(put.clone());
                    }
                }
            }
        }

        // Calls are popped from the end: lowest revision first, and its write before its reads.
        succeeded.sort_by_key(|(_, response)| (-response.revision(), order::has_written(response)));
        Judge { keys: Keys::default(), succeeded, open_puts }
    }

    /// Whether the next call is the write that has made this revision.
    fn is_acknowledged(&self, revision: i64) -> bool {
        let Some((_, response)) = self.succeeded.last() else { return false };
        response.revision() == revision && order::has_written(response)
    }

    /// Carries out the calls up to a revision, and compares their responses.
    fn run_calls(&mut self, last_revision: i64) -> Result<(), Violation> {
        while let Some((call, response)) =
            self.succeeded.pop_if(|(_, response)| response.revision() <= last_revision)
        {
            let op = as_op(&call.request).expect("only calls of the KV service are kept");
            let (response, revision) = comparable(response);
            let before = revision - i64::from(order::has_written(&response));

            let expected = Response::from(self.keys.execute(&op, before));
            if response != expected {
                return Err(
                    call.breaks(Guarantee::ApiModel, &format!("the model has {expected:?}"))
                );
            }
        }
        Ok(())
    }

    /// Applies to the model the events of a revision for which no client has a response. Each put
    /// among them must come from a call with an unknown outcome.
    fn apply_unacknowledged(&mut self, events: &[Event], revision: i64) -> Result<(), Violation> {
        for event in events {
            let kv = event.kv.clone().expect("an event names its key");
            if event.r#type() == EventType::Delete {
                self.keys
                    .delete(&DeleteRangeRequest { key: kv.key, ..Default::default() }, revision);
                continue;
            }

            // Values are unique, so they identify a put, unless it has `ignore_value`.
            let by_value =
                self.open_puts.iter().position(|put| put.key == kv.key && put.value == kv.value);
            let by_key =
                self.open_puts.iter().position(|put| put.key == kv.key && put.ignore_value);
            let Some(index) = by_value.or(by_key) else {
                let text = format!("{kv:?} was refused, or is applied twice");
                return Err(Violation::new(Guarantee::RefusedIsNotApplied, None, text));
            };
            self.open_puts.swap_remove(index);

            let put =
                PutRequest { key: kv.key, value: kv.value, lease: kv.lease, ..Default::default() };
            self.keys.execute(&Op::RequestPut(put), revision - 1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::requests;
    use detcd_proto::etcdserverpb::{PutResponse, ResponseHeader};
    use detcd_proto::mvccpb::KeyValue;

    fn event(revision: i64, value: &'static str) -> Event {
        let kv = KeyValue {
            key: "k".into(),
            value: value.into(),
            create_revision: 2,
            mod_revision: revision,
            version: revision - 1,
            lease: 0,
        };
        Event { kv: Some(kv), ..Event::default() }
    }

    /// Judges events after a put of "a" at revision 2, and one of "b" without a response.
    fn verdict(events: &[Event], of_copy: &[Event]) -> Option<Guarantee> {
        let header = Some(ResponseHeader { revision: 2, ..Default::default() });
        let response = Response::Put(PutResponse { header, prev_kv: None });
        let calls = [("a", Some(Ok(response))), ("b", None)].map(|(value, outcome)| Call {
            context: Default::default(),
            request: requests::put("k", value.into()),
            outcome,
        });

        let seen = Observations {
            calls: calls.into(),
            events: events.into(),
            events_of_copy: of_copy.into(),
            bump: None,
        };
        check(&seen, &mut Coverage::default()).err().map(|violation| violation.guarantee)
    }

    #[test]
    fn lost_doubled_and_differing_data_is_found() {
        assert_eq!(verdict(&[event(2, "a"), event(3, "b")], &[event(3, "b")]), None);

        assert_eq!(verdict(&[], &[]), Some(Guarantee::Linearizability));
        assert_eq!(verdict(&[event(2, "b")], &[]), Some(Guarantee::Reliable));
        assert_eq!(verdict(&[event(2, "a"), event(4, "b")], &[]), Some(Guarantee::Reliable));
        assert_eq!(
            verdict(&[event(2, "a"), event(3, "a")], &[]),
            Some(Guarantee::RefusedIsNotApplied)
        );
        assert_eq!(verdict(&[event(2, "a")], &[event(2, "b")]), Some(Guarantee::ReplicasAgree));
    }
}
