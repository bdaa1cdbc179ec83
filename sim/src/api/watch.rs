//! Judges a stream with many watchers, which are created and canceled while it runs.

use super::calls::Request;
use super::keys::{contains, revision_of};
use super::model::{Model, State, Verdict, Who};
use super::refusals::refusal;
use crate::api::history::{History, Stream};
use crate::causes::conditions::Conditions;
use crate::checker::{Guarantee, Violation};
use crate::coverage::Coverage;
use crate::time::Nanos;
use bytes::Bytes;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchResponse};
use detcd_proto::mvccpb::Event;
use std::collections::BTreeMap;

/// The id in a response that is about no single watcher.
const NO_ID: i64 = -1;

struct Watcher<'a> {
    request: &'a WatchCreateRequest,
    /// All events before this revision were delivered.
    next: i64,
    /// The number of requests up to its creation.
    taken: usize,
}

struct Judge<'a> {
    model: &'a Model,
    stream: &'a Stream,
    /// The states that the member may have had while the stream was open.
    states: &'a [State],
    watchers: BTreeMap<i64, Watcher<'a>>,
    /// The ids of watchers that a compaction has ended. They may still count as taken.
    compacted_ids: Vec<i64>,
    /// The number of requests up to the last creation that has got its response.
    taken: usize,
}

/// Members report progress once in an election timeout. The first report after a change may be left
/// out, and clocks may be slow.
const PROGRESS_ELECTIONS: u64 = 4;

pub(super) fn check(
    history: &History,
    model: &Model,
    conditions: &Conditions,
    stream: &Stream,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let Stream { context, requests, responses, .. } = stream;
    let states = model.since(context.window.local, context);
    let mut judge = Judge {
        model,
        stream,
        states,
        watchers: BTreeMap::new(),
        compacted_ids: Vec::new(),
        taken: 0,
    };

    for (at, response) in responses {
        judge.response(response).map_err(|(guarantee, why)| {
            let text = format!("{why}: {response:?}, after {requests:?} with {context:?}");
            Violation::new(guarantee, Some(*at), text)
        })?;
        if !response.events.is_empty() {
            coverage.judge(Guarantee::Reliable);
        }
    }

    // A member that was calm at the end of a stream owes all that was due a moment earlier.
    let Some(closed) = context.returned else { return Ok(()) };
    let due = closed.saturating_sub(conditions.timing.response);
    let is_read_promptly = !stream.is_slow && stream.error.is_none() && !responses.is_empty();
    if !is_read_promptly || !conditions.is_calm(context.member, due..closed) {
        return Ok(());
    }
    let revision = model.states[history.committed_at(due)].revisions.newest;
    let mut verdict = judge.nothing_is_missing(due, revision);

    let since = due.saturating_sub(PROGRESS_ELECTIONS * conditions.timing.election);
    if conditions.is_calm(context.member, since..closed) {
        let revision = model.states[history.committed_at(since)].revisions.newest;
        verdict = verdict.and_then(|()| judge.progress_is_reported(since, revision));
    }
    coverage.judge(Guarantee::PromptEvents);
    verdict.map_err(|(_, why)| {
        let text =
            format!("{why}: after {requests:?} with {context:?}, and {:?}", responses.last());
        Violation::new(Guarantee::PromptEvents, Some(closed), text)
    })
}

fn demand(holds: bool, guarantee: Guarantee, why: &str) -> Verdict {
    holds.then_some(()).ok_or_else(|| (guarantee, why.to_string()))
}

fn cancels(request: &RequestUnion, id: i64) -> bool {
    matches!(request, RequestUnion::CancelRequest(cancel) if cancel.watch_id == id)
}

/// A watcher needs the permission for this read. Without a key it begins at the first one.
fn as_read(request: &WatchCreateRequest) -> Request {
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
    Request::Range(RangeRequest { key, range_end: request.range_end.clone(), ..Default::default() })
}

impl<'a> Judge<'a> {
    fn response(&mut self, response: &WatchResponse) -> Verdict {
        let (id, revision) =
            (response.watch_id, response.header.map_or(0, |header| header.revision));
        let newest = self.states.last().map_or(0, |state| state.revisions.newest);
        demand(revision <= newest, Guarantee::Bookmarkable, "its revision is not committed")?;
        if response.created {
            return self.created(response, revision);
        }
        if id == NO_ID {
            return self
                .watchers
                .values()
                .try_for_each(|watcher| self.is_complete(watcher, revision));
        }
        let watcher =
            self.watchers.remove(&id).ok_or((Guarantee::Unique, "no such watcher".into()))?;
        if response.canceled {
            if response.compact_revision > 0 {
                self.compacted_ids.push(id);
            }
            return self.canceled(&watcher, response);
        }
        let next = match response.events.last() {
            Some(last) => {
                self.events(&watcher, &response.events).map(|()| revision_of(last) + 1)?
            }
            None => {
                // A client resumes after this revision.
                let leads_back = revision < watcher.next - 1;
                demand(!leads_back, Guarantee::Bookmarkable, "it is before the watcher's place")?;
                self.is_complete(&watcher, revision).map(|()| watcher.next)?
            }
        };
        self.watchers.insert(id, Watcher { next, ..watcher });
        Ok(())
    }

    /// Demands a response to each creation and cancellation from before `due`, and the events up to
    /// a revision.
    fn nothing_is_missing(&self, due: Nanos, revision: i64) -> Verdict {
        let requests = &self.stream.requests;
        let requests = &requests[..requests.partition_point(|(at, _)| *at < due)];

        let mut open = requests.iter().skip(self.taken);
        let is_open = open.any(|(_, request)| matches!(request, RequestUnion::CreateRequest(_)));
        demand(!is_open, Guarantee::PromptEvents, "a creation has no response")?;

        for (id, watcher) in self.watchers.iter().filter(|(_, it)| it.taken <= requests.len()) {
            let is_canceled = requests[watcher.taken..].iter().any(|(_, it)| cancels(it, *id));
            demand(!is_canceled, Guarantee::PromptEvents, "a cancellation has no response")?;
            self.is_complete(watcher, revision)?;
        }
        Ok(())
    }

    /// Demands some response since a time for each watcher that wants notifications of progress.
    /// One that waits for a later revision than this gets none.
    fn progress_is_reported(&self, since: Nanos, revision: i64) -> Verdict {
        for (id, Watcher { request, .. }) in &self.watchers {
            let mut recent = self.stream.responses.iter().filter(|(at, _)| *at >= since);
            let has_heard = recent.any(|(_, response)| [*id, NO_ID].contains(&response.watch_id));
            let is_owed = request.progress_notify && request.start_revision <= revision;
            demand(has_heard || !is_owed, Guarantee::PromptEvents, "no progress is reported")?;
        }
        Ok(())
    }

    /// Creations get their responses in the order of their requests.
    fn created(&mut self, response: &WatchResponse, revision: i64) -> Verdict {
        let mut requests = self.stream.requests.iter().enumerate().skip(self.taken);
        let found = requests.find_map(|(number, (_, request))| match request {
            RequestUnion::CreateRequest(request) => Some((number, request)),
            _ => None,
        });
        let (number, request) = found.ok_or((Guarantee::ApiModel, "nobody asked for it".into()))?;
        self.taken = number + 1;
        let end = &request.range_end[..];
        let is_invalid =
            request.start_revision < 0 || !matches!(end, [] | [0]) && end <= &request.key[..];
        let is_taken = request.watch_id != 0
            && (self.watchers.contains_key(&request.watch_id)
                || self.compacted_ids.contains(&request.watch_id));
        if response.canceled {
            let is_right =
                is_invalid || is_taken || self.is_denied(request, &response.cancel_reason);
            return demand(
                is_right,
                Guarantee::PermittedSucceeds,
                "it is refused without a reason",
            );
        }
        let is_new = !self.watchers.contains_key(&response.watch_id);
        let has_id = [0, response.watch_id].contains(&request.watch_id) && is_new;
        demand(
            has_id && !is_invalid,
            Guarantee::ApiModel,
            "it must be refused, or get another id",
        )?;
        demand(self.may_read(request, 0), Guarantee::Authorized, "the caller may not read this")?;
        let is_current = revision >= self.states[0].revisions.newest;
        demand(is_current, Guarantee::ApiModel, "its revision is older than the member's")?;
        let next = if request.start_revision == 0 { revision + 1 } else { request.start_revision };
        self.watchers.insert(response.watch_id, Watcher { request, next, taken: self.taken });
        Ok(())
    }

    fn is_denied(&self, request: &WatchCreateRequest, reason: &str) -> bool {
        let error = reason.split_once("desc = ").and_then(|(_, text)| refusal(text));
        let context = &self.stream.context;
        error
            .is_some_and(|error| self.model.denies(self.states, context, &as_read(request), &error))
    }

    /// Whether the caller could read the keys of a watcher, at this revision or later.
    fn may_read(&self, request: &WatchCreateRequest, revision: i64) -> bool {
        let (context, read) = (&self.stream.context, as_read(request));
        let mut states = self.states.iter().filter(|state| state.revisions.newest >= revision);
        // Turning authentication off ends all tokens, but a watcher still belongs to its user.
        let was_off = self.states.iter().any(|state| !state.auth.is_enabled);
        let user =
            context.token.as_ref().filter(|_| was_off).and_then(|token| self.model.user_of(token));
        let permits_user = |state| {
            user.is_some_and(|user| self.model.authorize(state, Who::User(user), &read).is_ok())
        };
        states.any(|state| self.model.permits(state, context, &read) || permits_user(state))
    }

    fn compacted(&self) -> i64 {
        self.states.last().map_or(0, |state| state.revisions.compacted)
    }

    fn canceled(&self, watcher: &Watcher, response: &WatchResponse) -> Verdict {
        let is_asked = self.stream.requests.iter().any(|(_, it)| cancels(it, response.watch_id));
        let is_right = match response.compact_revision {
            0 if response.cancel_reason.is_empty() => is_asked,
            0 => self.is_denied(watcher.request, &response.cancel_reason),
            revision => watcher.next < revision && revision <= self.compacted(),
        };
        demand(is_right, Guarantee::Reliable, "it is canceled without a reason")
    }

    /// The events that a watcher has not got yet.
    fn due(&self, watcher: &Watcher<'a>) -> impl Iterator<Item = &'a Event> + use<'a> {
        let (all, request) = (&self.model.keys.events, watcher.request);
        let first = all.partition_point(|event| revision_of(event) < watcher.next);
        let start = if request.key.is_empty() { &[0][..] } else { &request.key };
        all[first..].iter().filter(move |event| {
            // The filters have the numbers of the types that they leave out.
            let key = &event.kv.as_ref().expect("an event names its key").key;
            contains(start, &request.range_end, key) && !request.filters.contains(&event.r#type)
        })
    }

    fn is_complete(&self, watcher: &Watcher<'a>, revision: i64) -> Verdict {
        let is_complete =
            self.due(watcher).next().is_none_or(|event| revision_of(event) > revision);
        demand(is_complete, Guarantee::Bookmarkable, "an event up to this revision is missing")
    }

    fn events(&self, watcher: &Watcher<'a>, events: &[Event]) -> Verdict {
        let last = events.last().map_or(0, revision_of);
        let due: Vec<&Event> =
            self.due(watcher).take_while(|event| revision_of(event) <= last).collect();
        let are_due = due.iter().map(|event| (event.r#type, &event.kv));
        if !are_due.eq(events.iter().map(|event| (event.r#type, &event.kv))) {
            return Err((Guarantee::Reliable, format!("the events that are due are {due:?}")));
        }
        demand(
            self.may_read(watcher.request, last),
            Guarantee::Authorized,
            "the caller may not read this",
        )?;
        let has_previous = |(due, event): (&&Event, &Event)| {
            let revision = revision_of(due);
            let is_compacted = event.prev_kv.is_none() && revision <= self.compacted();
            // A nested transaction can change a key twice.
            let is_second = due.prev_kv.as_ref().is_some_and(|kv| kv.mod_revision == revision);
            match watcher.request.prev_kv {
                true => event.prev_kv == due.prev_kv || is_compacted || is_second,
                false => event.prev_kv.is_none(),
            }
        };
        demand(
            due.iter().zip(events).all(has_previous),
            Guarantee::PrevKv,
            "a previous value is wrong",
        )
    }
}
