//! Judges every response by the model.

use super::calls::{Request, Response};
use super::model::{
    Expected, Model, State, Verdict, Who, flatten, is_hash_of, is_local, needs_space,
};
use super::refusals::refusal;
use super::validation::as_op;
use super::{images, leases, locks, members, order, validation, watch};
use crate::api::history::{Call, Context, Entry, History, Limits};
use crate::api::refusals::{has_no_effect, is_error};
use crate::causes::conditions::Conditions;
use crate::checker::{Guarantee, Violation};
use crate::coverage::Coverage;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{AlarmType, TxnResponse, request_op, response_op};
use detcd_proto::{Error, to_status};
use std::collections::{BTreeMap, BTreeSet};
use tonic::Code;

/// The values of the generator begin with this. Each is drawn only once.
pub(crate) const UNIQUE: &str = "unique-";
/// A new leader extends all leases by an election timeout.
const EXTENSION_SECS_MAX: i64 = 2;
/// A request is at most so much longer in the log.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Checks all of a history, and notes in `coverage` which checkers had something to judge.
pub(crate) fn check(
    history: &History,
    conditions: &Conditions,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    order::check(&history.calls, coverage)?;
    let model = replay(history)?;

    let mut judge = Judge {
        history,
        conditions,
        model: &model,
        claimed: BTreeSet::new(),
        hashes: BTreeMap::new(),
    };
    let mut calls: Vec<&Call> = history.calls.iter().collect();
    calls.sort_by_key(|call| call.context.window.last);
    for call in calls {
        judge.call(call).map_err(|(guarantee, why)| call.breaks(guarantee, &why))?;
        members::check(history, call)?;
        if call.is_decided() {
            coverage.judge(Guarantee::ApiModel);
        }
        if matches!(call.response(), Some(Response::HashKV(_))) {
            coverage.judge(Guarantee::ReplicasAgree);
        }
        if call.is_decided() && call.context.token.is_some() {
            coverage.judge(Guarantee::Authorized);
        }
    }
    judge.each_once()?;
    judge.alarms(coverage)?;

    for stream in &history.streams {
        watch::check(history, &model, conditions, stream, coverage)?;
    }
    for image in &history.images {
        images::check(&model, image, coverage)?;
    }
    leases::check(history, &model, conditions, coverage)?;
    locks::check(history, &model, conditions, coverage)
}

/// Whether `check` judges the error of a call. Any other error needs a cause in the plan.
pub(crate) fn predicts(call: &Call, limits: &Limits) -> bool {
    let Some(text) = call.error() else { return false };
    let mut invalid = validation::refusals(&call.request, limits).into_iter();

    // The transport refuses what is much too large, in its own words.
    let is_too_large = encoded_bytes(&call.request) > limits.request_bytes;
    refusal(text).is_some()
        || locks::is_refusal(text)
        || is_too_large
        || invalid.any(|error| is_error(text, error))
}

/// Applies the log to a new model.
fn replay(history: &History) -> Result<Model, Violation> {
    let mut model = Model::new();
    let empty = Entry::default();
    for index in 1..=history.entries.last_key_value().map_or(0, |(index, _)| *index) {
        let entry = history.entries.get(&index).unwrap_or(&empty);
        model.apply(entry);

        let expected = model.keys.revision();
        if let Some(revision) = entry.revision.filter(|revision| *revision != expected) {
            let text =
                format!("revision {revision} in place of {expected} after {index}: {entry:?}");
            return Err(Violation::new(Guarantee::ApiModel, Some(entry.at), text));
        }
    }
    Ok(model)
}

struct Judge<'a> {
    history: &'a History,
    conditions: &'a Conditions,
    model: &'a Model,
    /// The entries that explain a response already.
    claimed: BTreeSet<u64>,
    /// The responses to HashKV, by their compacted and their last revision.
    hashes: BTreeMap<(i64, i64), u32>,
}

impl Model {
    /// The states from an entry to the return of a call.
    pub(super) fn since(&self, first: u64, context: &Context) -> &[State] {
        let last = (context.window.last as usize).min(self.states.len() - 1);
        &self.states[(first as usize).min(last)..=last]
    }

    /// The caller by the tokens of a state.
    fn who<'a>(&self, state: &'a State, context: &Context) -> Who<'a> {
        let Some(token) = &context.token else { return Who::Anonymous };
        state.auth.tokens.get(token).map_or(Who::InvalidToken, |name| Who::User(name))
    }

    /// The user for whom a token was issued, whether it has ended or not.
    pub(super) fn user_of(&self, token: &str) -> Option<&str> {
        let index: usize = token.rsplit_once('.')?.1.parse().ok()?;
        self.states.get(index)?.auth.tokens.get(token).map(String::as_str)
    }

    pub(super) fn permits(&self, state: &State, context: &Context, request: &Request) -> bool {
        self.authorize(state, self.who(state, context), request).is_ok()
    }

    /// Whether a caller may get this error in place of a response. `states` are those by which the
    /// member may refuse.
    pub(super) fn denies(
        &self,
        states: &[State],
        context: &Context,
        request: &Request,
        error: &Error,
    ) -> bool {
        let known = self.since(context.window.local, context);
        let version = |state: &State| (state.auth.is_enabled, state.auth.changes);
        let has_changed = known.iter().any(|state| version(state) != version(&known[0]));
        let is_enabled = known.iter().any(|state| state.auth.is_enabled);
        let has_token = context.token.is_some();
        let is_by_model = |state: &State| {
            self.authorize(state, self.who(state, context), request).err().as_ref() == Some(error)
        };
        states.iter().any(is_by_model)
            || is_enabled
                && match error {
                    // The token was checked at one state, and the permission at a later one.
                    Error::AuthOldRevision => has_token && has_changed,
                    Error::UserEmpty => known.iter().any(|state| !state.auth.is_enabled),
                    Error::InvalidAuthToken => {
                        let has_ended =
                            |s: &State| matches!(self.who(s, context), Who::InvalidToken);
                        has_token && (!context.knows_token || known.last().is_some_and(has_ended))
                    }
                    Error::PermissionDenied | Error::UserNotFound => {
                        has_changed
                            && states.iter().any(|state| !self.permits(state, context, request))
                    }
                    _ => false,
                }
    }
}

/// Whether a member may admit the caller by its own state, before it asks the leader.
fn is_admitted_locally(request: &Request) -> bool {
    matches!(
        request,
        Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_) | Request::AuthStatus(_)
    )
}

/// A response without what the model does not know, and the revision of its header.
pub(super) fn comparable(response: &Response) -> (Response, i64) {
    let mut response = response.clone();
    let revision = response.header().take().map_or(0, |header| header.revision);
    match &mut response {
        Response::Txn(txn) => remove_headers(txn),
        Response::LeaseTimeToLive(lease) => {
            lease.keys.sort();
            // That of a lease which has expired and is not revoked yet may be negative.
            if lease.granted_ttl > 0 && lease.ttl <= lease.granted_ttl + EXTENSION_SECS_MAX {
                lease.ttl = 0;
            }
        }
        Response::LeaseLeases(all) => all.leases.sort_by_key(|lease| lease.id),
        Response::MemberList(list) => list.members.clear(),
        Response::Status(status) => *status = Default::default(),
        Response::HashKV(hash) => (hash.hash, hash.compact_revision) = (0, 0),
        Response::Authenticate(signed_in) => signed_in.token.clear(),
        _ => {}
    }
    (response, revision)
}

fn remove_headers(txn: &mut TxnResponse) {
    txn.header = None;
    for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        match response {
            response_op::Response::ResponseRange(range) => range.header = None,
            response_op::Response::ResponsePut(put) => put.header = None,
            response_op::Response::ResponseDeleteRange(delete) => delete.header = None,
            response_op::Response::ResponseTxn(txn) => remove_headers(txn),
        }
    }
}

/// The length of a request of the KV service; 0 for others.
fn encoded_bytes(request: &Request) -> usize {
    as_op(request).map_or(0, |op| op.encoded_len())
}

/// No request adds more than this to a store.
fn quota_bytes_max(request: &Request) -> usize {
    let operations = as_op(request).map_or(1, |op| flatten(&op).len());
    encoded_bytes(request) + 256 * operations
}

impl Judge<'_> {
    fn call(&mut self, call: &Call) -> Verdict {
        let request = &call.request;
        if request.is_of_queue() || request.is_of_members() || matches!(request, Request::Stream(_))
        {
            return self.permission(call);
        }

        let invalid = validation::refusals(&call.request, &self.history.limits);
        match &call.outcome {
            Some(Ok(_)) if !invalid.is_empty() => {
                Err((Guarantee::ApiModel, format!("it must be refused with one of {invalid:?}")))
            }
            Some(Ok(response)) => self.success(call, response),
            Some(Err((code, text))) => match refusal(text) {
                Some(error) if invalid.contains(&error) => Ok(()),
                Some(error) => self.failure(call, *code, &error),
                None => Ok(()),
            },
            None => Ok(()),
        }
    }

    /// Checks only who was let in, for calls whose effects other checkers judge. No plan permits
    /// them to any user but root.
    fn permission(&self, call: &Call) -> Verdict {
        let Call { context, request, .. } = call;
        let error = call.error().and_then(refusal);
        if error.clone().is_some_and(|error| detcd_proto::denies_access(&to_status(error))) {
            let states = self.model.since(context.window.local, context);
            if error.is_some_and(|error| self.model.denies(states, context, request, &error)) {
                return Ok(());
            }
            return Err((Guarantee::PermittedSucceeds, "no state explains this error".into()));
        }

        // The leader decides on a change of the members, so a member that lags can't let it in.
        let is_by_leader = matches!(request, Request::MemberRemove(_) | Request::MemberAdd(_));
        let first = if is_by_leader { context.window.first } else { context.window.local };
        let states = self.model.since(first, context);
        let was_let_in = call.response().is_some() || error == Some(Error::MemberNotFound);
        if was_let_in && !states.iter().any(|state| self.model.permits(state, context, request)) {
            return Err((Guarantee::Authorized, "the caller was not permitted to do this".into()));
        }
        Ok(())
    }

    /// Whether a member may be above its quota with this state, and so many bytes more.
    fn may_exceed_quota(&self, state: &State, more_bytes: usize) -> bool {
        const LEASE_OR_USER_BYTES: usize = 256;
        let others = state.leases.len() + state.auth.users.len() + state.auth.roles.len();
        let bytes =
            self.model.keys.bytes_max(state.revisions.newest) + others * LEASE_OR_USER_BYTES;
        self.history.limits.quota_bytes.is_some_and(|quota| (bytes + more_bytes) as i64 >= quota)
    }

    /// Checks the alarms that members have raised. An alarm stops the writes of the whole cluster.
    fn alarms(&self, coverage: &mut Coverage) -> Result<(), Violation> {
        for (index, (request, _)) in &self.model.writes {
            let Request::Alarm(alarm) = request else { continue };
            let entry = &self.history.entries[index];
            let is_by_server = entry.request.as_ref().is_some_and(|logged| logged.by_server);
            if !is_by_server || alarm.action() != AlarmAction::Activate {
                continue;
            }

            // No plan corrupts the states of a majority, and a minority is repaired without an
            // alarm.
            let calls = self.history.calls.iter().filter(|call| call.context.called <= entry.at);
            let largest = calls.map(|call| quota_bytes_max(&call.request)).max().unwrap_or(0);
            let state = &self.model.states[*index as usize];
            if alarm.alarm() != AlarmType::Nospace || !self.may_exceed_quota(state, largest) {
                let text = format!("nothing explains {alarm:?} in entry {index}");
                return Err(Violation::new(Guarantee::NoNeedlessAlarm, Some(entry.at), text));
            }
            coverage.judge(Guarantee::NoNeedlessAlarm);
        }
        Ok(())
    }

    /// The states by which a member may respond to a read.
    fn readable(&self, call: &Call) -> &[State] {
        let window = call.context.window;
        self.model
            .since(if is_local(&call.request) { window.local } else { window.first }, &call.context)
    }

    fn success(&mut self, call: &Call, response: &Response) -> Verdict {
        let (Call { context, request, .. }, model) = (call, self.model);
        self.check_details(call, response)?;
        self.check_token_time(call)?;
        let (response, revision) = comparable(response);
        let states = self.readable(call);
        let Some(first) = model.read(&states[0], request) else {
            return self.write(call, &response, revision);
        };
        // The header of other responses is made a moment after them.
        let has_exact_header = as_op(request).is_some();
        let fits = |state: &&State| {
            (!has_exact_header || state.revisions.newest == revision)
                && model
                    .read(state, request)
                    .is_some_and(|expected| expected.as_ref() == Ok(&response))
        };
        let mut fitting = states.iter().filter(fits).peekable();
        if fitting.peek().is_none() {
            return Err((Guarantee::ApiModel, format!("no state fits; the first gives {first:?}")));
        }
        let permits = |state: &State| model.permits(state, context, request);
        match is_admitted_locally(request) || is_local(request) && !has_exact_header {
            true => model.since(context.window.local, context).iter().any(permits),
            false => fitting.any(permits),
        }
        .then_some(())
        .ok_or((Guarantee::Authorized, "the caller was not permitted to read this".into()))
    }

    /// Checks that a call which needs a token did not succeed with one whose time was over.
    fn check_token_time(&self, call: &Call) -> Verdict {
        let Call { context, request, .. } = call;
        let (Some(token), Some(idle_max)) = (&context.token, context.token_idle_max) else {
            return Ok(());
        };
        let is_recent =
            |other: &Context| other.returned.is_none_or(|at| at + idle_max > context.called);
        let is_use =
            |other: &Context| other.token.as_ref() == Some(token) && other.member == context.member;
        let keeps_alive = |other: &Call| match &other.outcome {
            Some(Ok(Response::Authenticate(signed_in))) if signed_in.token == *token => true,
            // A member forwards this call with its token.
            _ if other.request.is_of_members() => other.context.token == context.token,
            _ => is_use(&other.context),
        };
        let others = self.history.calls.iter().filter(|other| !std::ptr::eq(*other, call));
        let calls = others.filter(|other| keeps_alive(other)).map(|other| &other.context);
        let streams =
            self.history.streams.iter().map(|stream| &stream.context).filter(|other| is_use(other));
        let is_early = |other: &&Context| Some(other.called) < context.returned;
        let is_for_anybody =
            |state| self.model.authorize(state, Who::InvalidToken, request).is_ok();
        let holds = calls.chain(streams).filter(is_early).any(is_recent)
            || self.model.since(context.window.local, context).iter().any(is_for_anybody);
        holds.then_some(()).ok_or((Guarantee::Authorized, "the time of the token was over".into()))
    }

    /// Checks what `comparable` removes, as far as it can be known.
    fn check_details(&mut self, call: &Call, response: &Response) -> Verdict {
        let states = self.model.since(call.context.window.local, &call.context);
        let holds = match (&call.request, response) {
            (Request::Authenticate(asked), Response::Authenticate(signed_in)) => states
                .iter()
                .any(|state| state.auth.tokens.get(&signed_in.token) == Some(&asked.name)),
            (_, Response::HashKV(hash)) => {
                let range = (hash.compact_revision, hash.hash_revision);
                *self.hashes.entry(range).or_insert(hash.hash) == hash.hash
            }
            (_, Response::Status(status)) => {
                let applied = status.raft_applied_index;
                applied <= status.raft_index && applied <= call.context.window.last
            }
            _ => true,
        };
        let newest = states.last().map_or(0, |state| state.revisions.newest);
        match holds && response.revision() <= newest {
            true => Ok(()),
            false => {
                Err((Guarantee::ApiModel, "it contradicts the log, or another response".into()))
            }
        }
    }

    /// The entries that were committed during a call and hold its request.
    fn entries<'a>(&'a self, call: &'a Call) -> impl Iterator<Item = (u64, &'a Expected)> {
        let window = call.context.window;
        let entries = self.model.writes.range(window.first + 1..window.last.max(window.first) + 1);
        let own = entries.filter(|(_, (logged, _))| self.is_logged_as(&call.request, logged));
        own.map(|(index, (_, expected))| (*index, expected))
    }

    fn is_logged_as(&self, sent: &Request, logged: &Request) -> bool {
        match (sent, logged) {
            (Request::LeaseGrant(sent), Request::LeaseGrant(logged)) => {
                let ttl = sent.ttl.max(self.history.limits.lease_ttl_secs_min);
                [0, logged.id].contains(&sent.id) && logged.ttl == ttl
            }
            (Request::UserAdd(sent), Request::UserAdd(logged)) => {
                let has_none = sent.options.is_some_and(|options| options.no_password);
                (&sent.name, sent.options, "") == (&logged.name, logged.options, &logged.password)
                    && (has_none || is_hash_of(&logged.hashed_password, &sent.password))
            }
            (Request::UserChangePassword(sent), Request::UserChangePassword(logged)) => {
                (&sent.name, "") == (&logged.name, &logged.password)
                    && is_hash_of(&logged.hashed_password, &sent.password)
            }
            _ => sent == logged,
        }
    }

    fn write(&mut self, call: &Call, response: &Response, revision: i64) -> Verdict {
        let (Call { context, request, .. }, model) = (call, self.model);
        if encoded_bytes(request) > self.history.limits.request_bytes {
            return Err((Guarantee::ApiModel, "it is too large".into()));
        }
        let has_exact_header = as_op(request).is_some()
            || matches!(request, Request::LeaseRevoke(_) | Request::LeaseGrant(_));
        let fits = |(index, expected): &(u64, &Expected)| {
            let newest = model.states[*index as usize].revisions.newest;
            let is_at_revision = revision == newest || (revision > newest && !has_exact_header);
            !self.claimed.contains(index) && expected.as_ref() == Ok(response) && is_at_revision
        };
        let fitting: Vec<u64> = self.entries(call).filter(fits).map(|(index, _)| index).collect();
        if fitting.is_empty() {
            let entries: Vec<_> = self.entries(call).collect();
            return Err((Guarantee::ApiModel, format!("no entry fits; there are {entries:?}")));
        }
        // The model has checked the user that the entry names. The token must be that user's: for
        // keys when the entry is applied, and otherwise at some time of the call.
        let is_callers = |index: &u64| {
            let logged = self.history.entries[index].request.as_ref().expect("it holds a request");
            let before = *index as usize - 1;
            let is_of_keys = as_op(request).is_some()
                && !model.needed_keys(&model.states[before], request).is_empty();
            let first = if is_of_keys { before } else { context.window.first as usize };
            let is_user =
                |s: &State| matches!(model.who(s, context), Who::User(n) if n == logged.username);
            let is_unchecked =
                !model.states[before].auth.is_enabled || as_op(request).is_some() && !is_of_keys;
            !logged.by_server && (is_unchecked || model.states[first..=before].iter().any(is_user))
        };
        let index = fitting.into_iter().find(is_callers);
        let index = index.ok_or((Guarantee::Authorized, "the entry names another user".into()))?;
        // Without an exact revision, the first entry that fits may be needed for another call.
        self.claimed.extend(has_exact_header.then_some(index));
        Ok(())
    }

    fn failure(&self, call: &Call, code: Code, error: &Error) -> Verdict {
        let (Call { context, request, .. }, model) = (call, self.model);
        if code != to_status(error.clone()).code() {
            return Err((Guarantee::ApiModel, "the error has a wrong code".into()));
        }
        let (limits, states) = (&self.history.limits, self.readable(call));
        let known = model.since(context.window.local, context);
        let lists =
            |expected: &Expected| expected.as_ref().is_err_and(|errors| errors.contains(error));
        let is_read = |state: &State| {
            model.read(state, request).is_some_and(|expected| lists(&expected))
                && (is_local(request) || model.permits(state, context, request))
        };
        let is_right = match error {
            Error::RequestTooLarge => {
                as_op(request).is_none()
                    || encoded_bytes(request) + ENTRY_OVERHEAD_BYTES > limits.request_bytes
            }
            Error::NoSpace => {
                let has_alarm = known.iter().any(|state| state.has_alarm(AlarmType::Nospace));
                let is_disk_full = self.conditions.during(context.time()).any(|it| it.full != 0);
                let more_bytes = quota_bytes_max(request);
                let is_at_quota =
                    known.last().is_some_and(|it| self.may_exceed_quota(it, more_bytes));
                needs_space(request) && (has_alarm || is_disk_full || is_at_quota)
            }
            // A stream does not hold up compactions.
            Error::Compacted if matches!(request, Request::RangeStream(_) | Request::HashKV(_)) => {
                let asked = match request {
                    Request::RangeStream(range) => range.revision,
                    Request::HashKV(hash) => hash.revision,
                    _ => 0,
                };
                let revision = if asked > 0 { asked } else { states[0].revisions.newest };
                known.last().is_some_and(|state| state.revisions.compacted >= revision)
            }
            _ => false,
        };
        let is_denial = detcd_proto::denies_access(&to_status(error.clone()));
        // An entry that names another user, or an old revision, would explain any denial.
        let names_caller = |index: u64| {
            let logged = self.history.entries[&index].request.as_ref().expect("it holds a request");
            let user = context.token.as_ref().map_or(Some(""), |token| model.user_of(token));
            !model.states[index as usize - 1].auth.is_enabled
                || user == Some(&logged.username)
                    && (context.token.is_none() || logged.auth_revision > known[0].auth.changes)
        };
        let is_right = is_right
            || states.iter().any(is_read)
            || self
                .entries(call)
                .any(|(index, expected)| lists(expected) && (!is_denial || names_caller(index)))
            || model.denies(states, context, request, error);
        let guarantee = if is_denial { Guarantee::PermittedSucceeds } else { Guarantee::ApiModel };
        is_right
            .then_some(())
            .ok_or((guarantee, "no state and no entry explains this error".into()))
    }

    /// Checks that no write has taken effect more often than it was sent and not refused.
    fn each_once(&self) -> Result<(), Violation> {
        let unique_value = |request: &Request| {
            flatten(&as_op(request)?).into_iter().find_map(|op| match op {
                request_op::Request::RequestPut(put)
                    if put.value.starts_with(UNIQUE.as_bytes()) =>
                {
                    Some(put.value.clone())
                }
                _ => None,
            })
        };
        let mut open: BTreeMap<_, usize> = BTreeMap::new();
        for call in &self.history.calls {
            let is_refused = matches!(&call.outcome, Some(Err((_, text))) if has_no_effect(text));
            if let Some(value) = unique_value(&call.request).filter(|_| !is_refused) {
                *open.entry(value).or_default() += 1;
            }
        }
        for (index, (request, _)) in self.model.writes.iter().filter(|(_, write)| write.1.is_ok()) {
            let Some(value) = unique_value(request) else { continue };
            let left = open.entry(value).or_default();
            *left = left.checked_sub(1).ok_or_else(|| {
                let text = format!("entry {index} was refused, or is applied twice: {request:?}");
                Violation::new(Guarantee::RefusedIsNotApplied, None, text)
            })?;
        }
        Ok(())
    }
}
