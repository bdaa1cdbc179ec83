//! Checks a watch stream on which watchers are created and canceled over time.

use crate::causes::conditions::Conditions;
use crate::coverage::Coverage;
use crate::explanation::list;
use crate::guarantee::{DETAILS, Finding, Guarantee, Verdict, Violation, ensure, fail};
use crate::history::calls::Request;
use crate::history::rejections::rejection;
use crate::history::{Context, History, Stream, summary};
use crate::model::{Identity, Model, State};
use bytes::Bytes;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchResponse};
use detcd_proto::mvccpb::Event;
use kv_model::{contains, revision_of};
use sim_machine::time::Nanos;
use std::collections::BTreeMap;

/// The watch ID of a progress notification for the whole stream.
const NO_ID: i64 = -1;

/// A watcher that the member has created and not canceled.
struct Watcher<'a> {
    request: &'a WatchCreateRequest,
    /// All events before this revision were delivered.
    next_revision: i64,
    /// The revision of the last event that was delivered, or 0.
    last_event: i64,
    /// The position in `Stream::requests` right after the request that created it.
    first_later_request: usize,
}

/// Follows one stream response by response, and tracks what each watcher has received.
struct Checker<'a> {
    model: &'a Model,
    stream: &'a Stream,
    /// The states that the member may have had while the stream was open.
    states: &'a [State],
    watchers: BTreeMap<i64, Watcher<'a>>,
    /// The IDs of watchers that a compaction has canceled. A member may reject their reuse.
    compacted_ids: Vec<i64>,
    /// The position in `Stream::requests` right after the last create request with a response.
    next_request: usize,
    /// Whether the caller is root and logs in by itself, so that its tokens are unknown.
    is_root: bool,
}

/// The longest wait for a progress notification, in election timeouts. Members send one per
/// timeout, but may skip the first after an event, and their clocks may be slow.
const PROGRESS_ELECTIONS: u64 = 4;

/// Checks that each response on a watch stream is correct, however late it is.
pub(super) fn check_responses(
    model: &Model,
    stream: &Stream,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    follow(model, stream, coverage).map(drop)
}

/// Checks each response, and returns the state of the stream after the last one.
fn follow<'a>(
    model: &'a Model,
    stream: &'a Stream,
    coverage: &mut Coverage,
) -> Result<Checker<'a>, Violation> {
    let Stream { context, requests, responses, .. } = stream;
    let mut checker = Checker::new(model, stream);

    for (at, response) in responses {
        checker.check_response(response).map_err(|Finding { guarantee, reason }| {
            let Context { client, member, .. } = context;
            let received = summary::watch_response(response);
            let text = format!(
                "m{member} {received} (c{client}): {reason}{DETAILS}{response:?}, after \
                 {requests:?} with {context:?}"
            );
            Violation::new(guarantee, Some(*at), text)
        })?;
        if !response.events.is_empty() {
            coverage.mark_exercised(Guarantee::Reliable);
        }
    }
    Ok(checker)
}

/// Checks that each response on a watch stream is correct, and that none is overdue at its end.
pub(super) fn check(
    history: &History,
    model: &Model,
    conditions: &Conditions,
    stream: &Stream,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let Stream { context, requests, responses, .. } = stream;
    let checker = follow(model, stream, coverage)?;

    for [(_, first), (_, second)] in responses.array_windows() {
        let is_replaced = first.canceled && second.created && !second.canceled;
        if is_replaced && first.watch_id == second.watch_id {
            coverage.reach("watch ID reused");
        }
    }

    // If no fault affected the member when the stream was closed, it must have sent everything
    // that was committed or requested one response time earlier.
    let Some(closed) = context.returned_at else { return Ok(()) };
    let due = closed.saturating_sub(conditions.timing.response);
    let is_read_promptly = !stream.is_slow && stream.error.is_none();
    if !is_read_promptly || !conditions.is_fault_free(context.member, due..closed) {
        return Ok(());
    }

    // After an earlier fault, a stream may never have reached its member.
    let was_always_fault_free = conditions.is_fault_free(context.member, context.time());
    if responses.is_empty() && !was_always_fault_free {
        return Ok(());
    }
    let revision = model.states[history.committed_at(due)].revisions.newest;
    let mut verdict = checker.check_nothing_overdue(due, revision);

    // Watchers with `progress_notify` must also have had a recent response.
    let since = due.saturating_sub(PROGRESS_ELECTIONS * conditions.timing.election);
    let is_progress_due = !history.limits_of(context).has_custom_progress_interval;
    if is_progress_due && conditions.is_fault_free(context.member, since..closed) {
        let revision = model.states[history.committed_at(since)].revisions.newest;
        verdict = verdict.and_then(|()| checker.check_progress_notified(since, revision));
    }

    if was_always_fault_free
        && let Some(requested_at) = checker.last_answerable_progress_request(due)
    {
        let is_answered =
            responses.iter().any(|(at, it)| *at > requested_at && it.watch_id == NO_ID);
        let reason = "a progress request has no response";
        verdict = verdict.and(ensure(is_answered, Guarantee::TimelyEvents, reason));
        coverage.reach("progress response required");
    }

    coverage.mark_exercised(Guarantee::TimelyEvents);
    verdict.map_err(|Finding { reason, .. }| {
        let text = format!(
            "m{} Watch (c{}): {reason}{DETAILS}after {requests:?} with {context:?}, and {:?}",
            context.member,
            context.client,
            responses.last()
        );
        Violation::new(Guarantee::TimelyEvents, Some(closed), text)
    })
}

/// Checks that a watch of the production client has neither skipped nor repeated an event.
pub(super) fn check_resuming(
    model: &Model,
    stream: &Stream,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let Stream { context, requests, responses, .. } = stream;
    let mut checker = Checker { is_root: true, ..Checker::new(model, stream) };

    for (at, response) in responses {
        checker.check_response(response).map_err(|Finding { reason, .. }| {
            let text = format!(
                "the production client c{} skipped or repeated an event{DETAILS}{reason}, but got \
                 {response:?} after {requests:?}",
                context.client
            );
            Violation::new(Guarantee::Resumable, Some(*at), text)
        })?;
        if !response.events.is_empty() {
            coverage.mark_exercised(Guarantee::Resumable);
        }
    }
    Ok(())
}

/// Describes an event, such as `delete a/1 at revision 7`.
fn describe(event: &Event) -> String {
    format!("{} at revision {}", summary::event(event), revision_of(event))
}

fn cancels(request: &RequestUnion, id: i64) -> bool {
    matches!(request, RequestUnion::CancelRequest(cancel) if cancel.watch_id == id)
}

/// The range request that needs the same permission as a watcher. An empty key stands for the
/// smallest key.
fn equivalent_read(request: &WatchCreateRequest) -> Request {
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
    Request::Range(RangeRequest { key, range_end: request.range_end.clone(), ..Default::default() })
}

/// Whether a create request has a negative start revision or an empty key range.
fn is_invalid(request: &WatchCreateRequest) -> bool {
    let end = &request.range_end[..];
    let is_empty_range = !matches!(end, [] | [0]) && end <= &request.key[..];
    request.start_revision < 0 || is_empty_range
}

impl<'a> Checker<'a> {
    fn new(model: &'a Model, stream: &'a Stream) -> Checker<'a> {
        Checker {
            model,
            stream,
            states: model.local_states(&stream.context),
            watchers: BTreeMap::new(),
            compacted_ids: Vec::new(),
            next_request: 0,
            is_root: false,
        }
    }

    /// Checks the next response on the stream, and updates the watcher that it is for.
    fn check_response(&mut self, response: &WatchResponse) -> Verdict {
        let id = response.watch_id;
        let revision = response.header.map_or(0, |header| header.revision);
        let newest = self.states.last().map_or(0, |state| state.revisions.newest);
        ensure(revision <= newest, Guarantee::Bookmarkable, "the revision is not committed")?;

        if response.created {
            return self.check_created(response, revision);
        }

        // A notification for the whole stream promises that every watcher has caught up. etcd's Go
        // client resumes each of them after its revision, even if it has received later events.
        if id == NO_ID {
            for watcher in self.watchers.values() {
                let reason = "the revision is behind an event that was delivered";
                ensure(watcher.last_event <= revision, Guarantee::Bookmarkable, reason)?;
                self.check_delivered_up_to(watcher, revision)?;
            }
            return Ok(());
        }

        // The watcher is put back at the end, unless this response cancels it.
        let Some(mut watcher) = self.watchers.remove(&id) else {
            return fail(Guarantee::Unique, "no such watcher");
        };
        if response.canceled {
            if response.compact_revision > 0 {
                self.compacted_ids.push(id);
            }
            return self.check_canceled(&watcher, response);
        }

        if let Some(last) = response.events.last() {
            self.check_events(&watcher, &response.events)?;
            watcher.last_event = revision_of(last);
            watcher.next_revision = watcher.last_event + 1;
        } else {
            // This is a progress notification. A client that resumes after its revision must
            // neither get an event twice nor miss one.
            let goes_back = revision < watcher.next_revision - 1;
            ensure(
                !goes_back,
                Guarantee::Bookmarkable,
                "the revision is behind the watcher's position",
            )?;
            self.check_delivered_up_to(&watcher, revision)?;
        }
        self.watchers.insert(id, watcher);
        Ok(())
    }

    /// Checks that each create and cancel request sent before `due` has a response, and that the
    /// watchers created by then have all events up to `revision`.
    fn check_nothing_overdue(&self, due: Nanos, revision: i64) -> Verdict {
        let requests = &self.stream.requests;
        let requests = &requests[..requests.partition_point(|(at, _)| *at < due)];

        let mut pending = requests.iter().skip(self.next_request);
        if pending.any(|(_, request)| matches!(request, RequestUnion::CreateRequest(_))) {
            return fail(Guarantee::TimelyEvents, "no response to a create request");
        }

        for (id, watcher) in &self.watchers {
            // Skip watchers that were requested at or after `due`.
            let Some(later) = requests.get(watcher.first_later_request..) else { continue };
            if later.iter().any(|(_, request)| cancels(request, *id)) {
                return fail(Guarantee::TimelyEvents, "no response to a cancel request");
            }
            self.check_delivered_up_to(watcher, revision)?;
        }
        Ok(())
    }

    /// Checks that each watcher with `progress_notify` has received some response at or after
    /// `since`. Watchers that start after `revision` are exempt.
    fn check_progress_notified(&self, since: Nanos, revision: i64) -> Verdict {
        for (id, Watcher { request, .. }) in &self.watchers {
            if request.progress_notify && request.start_revision <= revision {
                let mut recent = self.stream.responses.iter().filter(|(at, _)| *at >= since);
                let is_notified =
                    recent.any(|(_, response)| [*id, NO_ID].contains(&response.watch_id));
                ensure(is_notified, Guarantee::TimelyEvents, "no progress is reported")?;
            }
        }
        Ok(())
    }

    /// The time of the last progress request before `due`, if a healthy member is required to
    /// answer it.
    ///
    /// As in etcd, a member ignores progress requests unless the stream has watchers and all of
    /// them have caught up. A client can be sure of that if the watchers start at the current
    /// revision and receive no events.
    fn last_answerable_progress_request(&self, due: Nanos) -> Option<Nanos> {
        let Stream { requests, responses, .. } = self.stream;
        let has_events = responses.iter().any(|(_, response)| !response.events.is_empty());
        let starts_elsewhere = requests.iter().any(|(_, request)| {
            matches!(request, RequestUnion::CreateRequest(it) if it.start_revision != 0)
        });
        if has_events || starts_elsewhere {
            return None;
        }

        // Only a progress request that follows the creation of a remaining watcher counts.
        let first_watched = self.watchers.values().map(|it| it.first_later_request).min()?;
        let (at, _) = requests[first_watched..].iter().rfind(|(at, request)| {
            *at < due && matches!(request, RequestUnion::ProgressRequest(_))
        })?;
        Some(*at)
    }

    /// Takes the oldest create request without a response. A member responds to them in order.
    fn take_create_request(&mut self) -> Option<&'a WatchCreateRequest> {
        while let Some((_, request)) = self.stream.requests.get(self.next_request) {
            self.next_request += 1;
            if let RequestUnion::CreateRequest(create) = request {
                return Some(create);
            }
        }
        None
    }

    /// Checks the response to a create request, and adds the watcher unless it was rejected.
    fn check_created(&mut self, response: &WatchResponse, revision: i64) -> Verdict {
        let Some(request) = self.take_create_request() else {
            return fail(Guarantee::ApiModel, "unsolicited response");
        };
        if response.canceled {
            return self.check_rejected(request, &response.cancel_reason);
        }

        // With an ID of 0, the client lets the member choose one.
        let has_requested_id = request.watch_id == 0 || request.watch_id == response.watch_id;
        let is_duplicate = self.watchers.contains_key(&response.watch_id);
        if !has_requested_id || is_duplicate || is_invalid(request) {
            return fail(Guarantee::ApiModel, "expected a rejection or a different watch ID");
        }
        ensure(self.may_read(request, 0), Guarantee::Authorized, "the caller may not read this")?;
        let is_current = revision >= self.states[0].revisions.newest;
        ensure(is_current, Guarantee::ApiModel, "its revision is older than the member's")?;

        let next_revision =
            if request.start_revision == 0 { revision + 1 } else { request.start_revision };
        let watcher = Watcher {
            request,
            next_revision,
            last_event: 0,
            first_later_request: self.next_request,
        };
        self.watchers.insert(response.watch_id, watcher);
        Ok(())
    }

    /// Checks that the member had a reason to reject a create request.
    fn check_rejected(&self, request: &WatchCreateRequest, cancel_reason: &str) -> Verdict {
        let id = request.watch_id;
        let is_id_in_use =
            id != 0 && (self.watchers.contains_key(&id) || self.compacted_ids.contains(&id));
        let is_justified =
            is_invalid(request) || is_id_in_use || self.may_deny(request, cancel_reason);
        ensure(is_justified, Guarantee::NoSpuriousDenial, "watch rejected without cause")
    }

    /// Whether `cancel_reason` is an auth error that the model allows for this watcher.
    fn may_deny(&self, request: &WatchCreateRequest, cancel_reason: &str) -> bool {
        // The format is Go's: "rpc error: code = CODE desc = TEXT".
        let Some((_, text)) = cancel_reason.split_once("desc = ") else { return false };
        let Some(error) = rejection(text) else { return false };
        self.model.may_deny(self.states, &self.stream.context, &equivalent_read(request), &error)
    }

    /// Whether the caller was permitted to read the keys of a watcher, at `revision` or later.
    fn may_read(&self, request: &WatchCreateRequest, revision: i64) -> bool {
        if self.is_root {
            return true;
        }

        let context = &self.stream.context;
        let read = equivalent_read(request);
        let mut states = self.states.iter().filter(|state| state.revisions.newest >= revision);
        if states.clone().any(|state| self.model.permits(state, context, &read)) {
            return true;
        }

        // Turning authentication off invalidates all tokens, but a watcher keeps its user.
        let was_auth_off = self.states.iter().any(|state| !state.auth.is_enabled);
        if was_auth_off
            && let Some(token) = &context.token
            && let Some(user) = self.model.user_of(token)
        {
            return states
                .any(|state| self.model.authorize(state, Identity::User(user), &read).is_ok());
        }
        false
    }

    /// The end of the jump that skipped the last revision that a watcher claims to have seen.
    fn end_of_lost_history(&self, watcher: &Watcher) -> Option<i64> {
        let end = self.model.keys.end_of_jump_over(watcher.next_revision - 1);
        end.filter(|end| watcher.next_revision < *end)
    }

    /// The compact revision at the end of the stream.
    fn compacted(&self) -> i64 {
        self.states.last().map_or(0, |state| state.revisions.compacted)
    }

    /// Checks that a watcher was canceled by its client, a lost permission, a compaction or a jump.
    fn check_canceled(&self, watcher: &Watcher, response: &WatchResponse) -> Verdict {
        let compact_revision = response.compact_revision;
        let is_justified = if compact_revision != 0 {
            // A compaction at a skipped revision is reported at the end of its jump.
            let compacted = self.compacted();
            let compacted = self.model.keys.end_of_jump_over(compacted).unwrap_or(compacted);
            (watcher.next_revision < compact_revision && compact_revision <= compacted)
                || self.end_of_lost_history(watcher) == Some(compact_revision)
        } else if response.cancel_reason.is_empty() {
            // An earlier cancel request was for another watcher with the same ID.
            let later = &self.stream.requests[watcher.first_later_request..];
            later.iter().any(|(_, request)| cancels(request, response.watch_id))
        } else {
            self.may_deny(watcher.request, &response.cancel_reason)
        };
        ensure(is_justified, Guarantee::Reliable, "watch canceled without cause")
    }

    /// The model's events that match a watcher and that it has not received yet, in order.
    fn undelivered(&self, watcher: &Watcher<'a>) -> impl Iterator<Item = &'a Event> + use<'a> {
        let events = &self.model.keys.events;
        let request = watcher.request;
        let first = events.partition_point(|event| revision_of(event) < watcher.next_revision);
        let start = if request.key.is_empty() { &[0][..] } else { &request.key };

        events[first..].iter().filter(move |event| {
            let key = &event.kv.as_ref().expect("event should have a key").key;
            // The filters NOPUT and NODELETE have the same numbers as the types PUT and DELETE.
            contains(start, &request.range_end, key) && !request.filters.contains(&event.r#type)
        })
    }

    /// Checks that a watcher has received all of its events up to and including `revision`.
    fn check_delivered_up_to(&self, watcher: &Watcher<'a>, revision: i64) -> Verdict {
        match self.undelivered(watcher).next() {
            Some(event) if revision_of(event) <= revision => {
                fail(Guarantee::Bookmarkable, format!("an event is missing: {}", describe(event)))
            }
            _ => Ok(()),
        }
    }

    /// Checks that `events` are exactly the watcher's next ones, and that its user may see them.
    fn check_events(&self, watcher: &Watcher<'a>, events: &[Event]) -> Verdict {
        let has_lost_history = self.end_of_lost_history(watcher).is_some();
        ensure(!has_lost_history, Guarantee::Reliable, "it resumed after a skipped revision")?;

        let last_revision = events.last().map_or(0, revision_of);
        let mut due: Vec<&Event> = self
            .undelivered(watcher)
            .take_while(|event| revision_of(event) <= last_revision)
            .collect();

        // An event that a compaction may have removed is expected only if it was sent.
        due.retain(|event| {
            !self.may_be_compacted(event) || events.iter().any(|sent| sent.kv == event.kv)
        });

        let expected = due.iter().map(|event| (event.r#type, &event.kv));
        let received = events.iter().map(|event| (event.r#type, &event.kv));
        if !expected.eq(received) {
            let summary = list(due.iter().map(|event| format!("[{}]", describe(event))));
            let reason = format!("expected {} events {summary}{DETAILS}{due:?}", due.len());
            return fail(Guarantee::Reliable, reason);
        }

        if !self.may_read(watcher.request, last_revision) {
            return fail(Guarantee::Authorized, "the caller may not read this");
        }

        for (expected, received) in due.iter().zip(events) {
            let is_correct = self.has_correct_prev_kv(watcher, expected, received);
            ensure(is_correct, Guarantee::PrevKv, "a previous value is wrong")?;
        }
        Ok(())
    }

    /// Whether a compaction at an event's own revision may have removed the event. As in etcd,
    /// compaction keeps only the last change to each key, even if one revision changed the key
    /// twice.
    fn may_be_compacted(&self, event: &Event) -> bool {
        let kv = event.kv.as_ref().expect("event should have a key");
        let mut versions = self.model.keys.versions[&kv.key].iter();
        let last = versions.rfind(|other| other.mod_revision == kv.mod_revision);
        last != Some(kv) && self.states.iter().any(|it| it.revisions.compacted == kv.mod_revision)
    }

    /// Whether an event has the model's previous value, if the watcher asked for one. The value may
    /// be missing once it is compacted.
    fn has_correct_prev_kv(&self, watcher: &Watcher, expected: &Event, received: &Event) -> bool {
        if !watcher.request.prev_kv {
            return received.prev_kv.is_none();
        }

        let revision = revision_of(expected);
        let is_compacted = received.prev_kv.is_none() && revision <= self.compacted();
        received.prev_kv == expected.prev_kv || is_compacted
    }
}
