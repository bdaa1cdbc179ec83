//! Compares every response that a client received with that of the API's reference model.

use super::{headers, images, leases, locks, members, order, restores, staleness, watch};
use crate::causes::conditions::Conditions;
use crate::coverage::Coverage;
use crate::errors::{Moment, name_of};
use crate::explanation::describe_entry;
use crate::generator::{SHARED_ROLES, UNIQUE};
use crate::guarantee::{DETAILS, Guarantee, Verdict, Violation, ensure, fail};
use crate::history::calls::{Request, Response};
use crate::history::rejections::rejection;
use crate::history::rejections::{has_no_effect, is_error};
use crate::history::{Call, Context, History, Limits};
use crate::member_set::has;
use crate::model::callers::identify;
use crate::model::validation;
use crate::model::validation::as_op;
use crate::model::{Expected, Identity, LoggedWrite, Model, State, flatten, is_local, needs_space};
use crate::scope::ClientKind;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{AlarmType, StatusResponse, TxnResponse, request_op, response_op};
use detcd_proto::{Error, raftpb, to_status};
use prost::Message;
use sim_machine::secrets::is_hash_of;
use std::collections::{BTreeMap, BTreeSet};
use tonic::Code;

/// Maximum overhead of a log entry over its request.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Runs all checkers of the API on a history, and returns the first violation. Records in
/// `coverage` which guarantees the history has exercised.
///
/// # Errors
/// Returns the first violation of an API guarantee.
pub fn check(
    history: &History,
    conditions: &Conditions,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    order::check(&history.calls, coverage)?;
    headers::check(history)?;
    let model = replay(history)?;

    let mut checker = Checker::new(history, conditions, &model);
    for call in in_order_of_return(history) {
        checker.check_outcome(call, coverage)?;
        members::check(history, call)?;
        record_coverage(&model, call, coverage);
    }
    record_moments(history, &model, coverage);
    checker.check_applied_at_most_once()?;
    checker.check_alarms(coverage)?;

    for stream in &history.streams {
        watch::check(history, &model, conditions, stream, coverage)?;
    }
    for stream in &history.resuming_watches {
        watch::check_resuming(&model, stream, coverage)?;
    }
    for image in &history.images {
        images::check(&model, image, coverage)?;
    }
    restores::check(history, &model, coverage)?;
    leases::check(history, &model, conditions, coverage)?;
    locks::check(history, &model, conditions, coverage)
}

/// Checks only that each recorded response and watch event is correct. Unlike [`check`], this holds
/// for any client: it requires neither that the history has all requests, nor that anything was
/// timely. For locks, elections and membership changes, it checks only the permission.
///
/// # Errors
/// Returns the first violation of an API guarantee.
pub fn check_responses(
    history: &History,
    conditions: &Conditions,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    order::check(&history.calls, coverage)?;
    check_against_log(history, conditions, coverage).map(drop)
}

/// Checks the responses, checkpoints and backups of one branch of a forked history. Calls on a
/// branch have no real-time order, because a majority may have gone back to an earlier state.
pub(crate) fn check_branch(
    history: &History,
    conditions: &Conditions,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let model = check_against_log(history, conditions, coverage)?;
    history.images.iter().try_for_each(|image| images::check(&model, image, coverage))
}

/// Compares each response and watch event with the model of the log, and returns that model.
fn check_against_log(
    history: &History,
    conditions: &Conditions,
    coverage: &mut Coverage,
) -> Result<Model, Violation> {
    headers::check(history)?;
    let model = replay(history)?;

    let mut checker = Checker::new(history, conditions, &model);
    for call in in_order_of_return(history) {
        checker.check_outcome(call, coverage)?;
    }
    for stream in &history.streams {
        watch::check_responses(&model, stream, coverage)?;
    }
    Ok(model)
}

/// The call that returned first gets the first log entry that matches it.
fn in_order_of_return(history: &History) -> Vec<&Call> {
    let mut calls = Vec::from_iter(&history.calls);
    calls.sort_by_key(|call| call.context.window.last);
    calls
}

/// Whether a call failed because of its request or the state of the store, as with "lease not
/// found". The model checks such errors. Any other error must be explained by an injected fault
/// (see `failures`).
pub(crate) fn is_predicted_by_model(call: &Call, limits: &Limits) -> bool {
    let Some(text) = call.error() else { return false };
    let mut invalid = validation::rejections(&call.request, limits).into_iter();

    // The gRPC transport rejects oversized requests with its own message.
    let is_too_large = encoded_bytes(&call.request) > limits.request_bytes
        && matches!(call.outcome, Some(Err((Code::ResourceExhausted, _))));
    rejection(text).is_some()
        || is_too_large
        || (call.request.is_lock_or_election() && locks::is_rejection(text))
        || invalid.any(|error| is_error(text, error))
}

/// Records the coverage points that depend on the model's states during a call.
fn record_coverage(model: &Model, call: &Call, coverage: &mut Coverage) {
    let states = model.states_since(call.context.window.first, &call.context);
    let first = &states[0];

    if let Identity::User(name) = identify(first, &call.context)
        && first.auth.users.get(name).is_some_and(|user| user.roles.len() >= SHARED_ROLES.len())
        && call.error().and_then(rejection) == Some(Error::PermissionDenied)
    {
        coverage.reach("user with many roles denied");
    }

    if let Request::Authenticate(login) = &call.request {
        let exists = |state: &State| state.auth.users.contains_key(&login.name);
        if exists(first) && states.last().is_some_and(exists) && !states.iter().all(exists) {
            coverage.reach("user name reused during a login");
        }
    }
}

/// Records whether the writes that failed with an ambiguous error have taken effect.
fn record_moments(history: &History, model: &Model, coverage: &mut Coverage) {
    let logged = model.writes.values().filter_map(|write| unique_value(&write.request));
    let logged = BTreeSet::from_iter(logged);
    let mut attempts: BTreeMap<Bytes, Vec<&Call>> = BTreeMap::new();
    for call in &history.calls {
        if let Some(value) = unique_value(&call.request) {
            attempts.entry(value).or_default().push(call);
        }
    }

    // With several attempts, it is unknown which one the entry is from.
    for (value, calls) in attempts {
        if let [call] = calls[..]
            && let Some(text) = call.error()
            && let Some(error) = detcd_proto::from_message(text)
            && !has_no_effect(text)
        {
            let is_applied = logged.contains(&value);
            let moment = if is_applied { Moment::AfterEffect } else { Moment::BeforeEffect };
            coverage.record_error(call.request.name(), name_of(&error), moment);
        }
    }
}

/// Applies the log to a new model. Fails if a member reported another revision for an entry.
fn replay(history: &History) -> Result<Model, Violation> {
    if let Some(snapshot) = &history.restored_from {
        replay(snapshot)?;
    }

    let model = Model::of(history);
    for (index, entry) in &history.entries {
        let expected = model.states[*index as usize].revisions.newest;
        if let Some(revision) = entry.revision
            && revision != expected
        {
            let summary = describe_entry(history, &model, *index);
            let text = format!(
                "revision {revision} instead of {expected} after entry {index} ({summary})\
                 {DETAILS}{entry:?}"
            );
            return Err(Violation::new(Guarantee::ApiModel, Some(entry.at), text));
        }
    }
    Ok(model)
}

/// Compares the calls of one history with the model.
struct Checker<'a> {
    history: &'a History,
    conditions: &'a Conditions,
    model: &'a Model,
    /// The indexes of the log entries that are already matched with a call.
    claimed: BTreeSet<u64>,
    /// The hashes that HashKV has returned, by compact revision and hash revision.
    hashes: BTreeMap<(i64, i64), u32>,
}

/// Clears the fields of a response that the model does not predict, and sorts unordered lists. Also
/// returns the revision of the removed header.
fn comparable(response: &Response) -> (Response, i64) {
    let mut response = response.clone();
    let revision = response.header().take().map_or(0, |header| header.revision);

    match &mut response {
        Response::Txn(txn) => remove_headers(txn),
        Response::LeaseTimeToLive(lease) => {
            lease.keys.sort();
            // `leases` checks the remaining TTL.
            if lease.granted_ttl > 0 {
                lease.ttl = 0;
            }
        }
        Response::LeaseLeases(all) => all.leases.sort_by_key(|lease| lease.id),
        Response::MemberList(list) => list.members.clear(),
        Response::Status(status) => *status = Default::default(),
        Response::HashKV(hash) => {
            hash.hash = 0;
            hash.compact_revision = 0;
        }
        Response::Authenticate(logged_in_at) => logged_in_at.token.clear(),
        _ => {}
    }
    (response, revision)
}

/// Removes the header of a transaction's response, and those of all nested responses.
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

/// Returns the encoded size of a KV request, or 0 for other requests.
pub(super) fn encoded_bytes(request: &Request) -> usize {
    as_op(request).map_or(0, |op| op.encoded_len())
}

/// An upper bound of the bytes that a request adds to the store: its encoded size, plus 256 bytes
/// of overhead for each operation.
fn quota_bytes_max(request: &Request) -> usize {
    let operations = as_op(request).map_or(1, |op| flatten(&op).len());
    encoded_bytes(request) + 256 * operations
}

/// Whether a status reports exactly the alarms of `state`, in etcd's words.
fn lists_alarms(status: &StatusResponse, state: &State) -> bool {
    let describe = |&(kind, member): &(i32, u64)| {
        let name = AlarmType::try_from(kind).unwrap_or_default().as_str_name();
        format!("memberID:{member} alarm:{name} ")
    };
    let listed = status.errors.iter().filter(|error| error.contains("alarm:")).cloned();
    BTreeSet::from_iter(listed) == state.alarms.iter().map(describe).collect()
}

/// Whether an error is about authentication or permissions.
fn is_denial(error: &Error) -> bool {
    detcd_proto::denies_access(&to_status(error.clone()))
}

/// Whether `error` is among the errors that the model expects.
fn expects_error(expected: &Expected, error: &Error) -> bool {
    expected.as_ref().is_err_and(|errors| errors.contains(error))
}

/// The first generated value that a request puts. It identifies the request.
fn unique_value(request: &Request) -> Option<Bytes> {
    for op in flatten(&as_op(request)?) {
        if let request_op::Request::RequestPut(put) = op
            && put.value.starts_with(UNIQUE.as_bytes())
        {
            return Some(put.value.clone());
        }
    }
    None
}

/// The encoding of a put or a transaction. Deletes are left out because Unlock also proposes them.
fn encoded_write(request: &Request) -> Option<Bytes> {
    match request {
        Request::Put(put) => Some(put.encode_to_vec().into()),
        Request::Txn(txn) => Some(txn.encode_to_vec().into()),
        _ => None,
    }
}

/// The hash that a member logs if a client sends one instead of a password, or `None` if the member
/// must reject it.
fn decoded_hash(base64: &str) -> Option<String> {
    let decoded = BASE64_STANDARD.decode(base64.replace(['\r', '\n'], "")).ok()?;
    Some(String::from_utf8(decoded).ok().filter(|hash| hash.is_ascii()).unwrap_or_default())
}

/// Whether a call or a stream has sent this token to this member.
fn uses_token(context: &Context, token: &str, member: usize) -> bool {
    context.token.as_deref() == Some(token) && context.member == member
}

/// Whether a call may have restarted the idle timeout of a token on a member.
fn refreshes_token(call: &Call, token: &str, member: usize) -> bool {
    if let Some(Response::Authenticate(issued)) = call.response()
        && issued.token == token
    {
        return true;
    }
    uses_token(&call.context, token, member)
}

impl<'h> Checker<'h> {
    fn new(history: &'h History, conditions: &'h Conditions, model: &'h Model) -> Checker<'h> {
        Checker { history, conditions, model, claimed: BTreeSet::new(), hashes: BTreeMap::new() }
    }

    /// Checks one call, and records the guarantees that it has exercised.
    fn check_outcome(&mut self, call: &Call, coverage: &mut Coverage) -> Result<(), Violation> {
        self.check_call(call)
            .map_err(|finding| call.violation(finding.guarantee, &finding.reason))?;

        if call.has_definite_outcome() {
            coverage.mark_exercised(Guarantee::ApiModel);
        }
        if matches!(call.response(), Some(Response::HashKV(_))) {
            coverage.mark_exercised(Guarantee::ReplicasAgree);
        }
        if call.has_definite_outcome() && call.context.token.is_some() {
            coverage.mark_exercised(Guarantee::Authorized);
        }
        Ok(())
    }

    /// Checks the response or the error of one call.
    fn check_call(&mut self, call: &Call) -> Verdict {
        let request = &call.request;
        // The model does not predict the responses to these requests.
        let is_opaque =
            matches!(request, Request::Stream(_) | Request::Hash(_) | Request::Downgrade(_));
        if request.is_lock_or_election() || request.is_membership_change() || is_opaque {
            return self.check_permission(call);
        }

        let invalid = validation::rejections(request, &self.history.limits_of(&call.context));
        match &call.outcome {
            Some(Ok(_)) if !invalid.is_empty() => {
                fail(Guarantee::ApiModel, format!("expected a rejection with one of {invalid:?}"))
            }
            Some(Ok(response)) => self.check_success(call, response),
            Some(Err((code, text))) => match rejection(text) {
                Some(error) if invalid.contains(&error) => Ok(()),
                Some(error) => self.check_rejection(call, *code, &error),
                // Timeouts and the like are checked in `failures`.
                None => Ok(()),
            },
            None => Ok(()),
        }
    }

    /// Checks only the authorization of a lock, election, membership or stream call. Other
    /// checkers cover their effects.
    fn check_permission(&self, call: &Call) -> Verdict {
        let Call { context, request, .. } = call;
        let error = call.error().and_then(rejection);
        if let Some(error) = &error
            && is_denial(error)
        {
            let states = staleness::denying_states(self.model, call);
            let may_deny = self.model.may_deny(states, context, request, error);
            return ensure(may_deny, Guarantee::NoSpuriousDenial, "no state explains this error");
        }

        // "Member not found" also shows that the request passed the permission check.
        let was_authorized = call.response().is_some() || error == Some(Error::MemberNotFound);
        if !was_authorized {
            return Ok(());
        }

        let states = self.model.states_since(context.window.first, context);
        let is_permitted = states.iter().any(|state| self.model.permits(state, context, request))
            || staleness::is_permitted_by_stale_state(self.model, call);
        ensure(is_permitted, Guarantee::Authorized, "the caller was not permitted to do this")
    }

    /// Whether adding `more_bytes` to this state may reach the quota of some member.
    fn may_exceed_quota(&self, state: &State, more_bytes: usize) -> bool {
        const LEASE_OR_USER_BYTES: usize = 256;
        let other_records = state.leases.len() + state.auth.users.len() + state.auth.roles.len();
        let key_bytes = self.model.keys.bytes_max(state.revisions.newest);
        let bytes = key_bytes + other_records * LEASE_OR_USER_BYTES + more_bytes;
        self.history.limits.quota_bytes.is_some_and(|quota| bytes as i64 >= quota)
    }

    /// Checks for spurious alarms, which would block all writes.
    fn check_alarms(&self, coverage: &mut Coverage) -> Result<(), Violation> {
        for (index, write) in &self.model.writes {
            let Request::Alarm(alarm) = &write.request else { continue };
            let entry = &self.history.entries[index];
            // Clients may raise any alarm, so only those that a member raised need a justification.
            let is_by_server = entry.request.as_ref().is_some_and(|logged| logged.by_server);
            if !is_by_server || alarm.action() != AlarmAction::Activate {
                continue;
            }

            // A member raises NOSPACE for a request that does not fit, so allow for the largest.
            let calls = self.history.calls.iter().filter(|call| call.context.called_at <= entry.at);
            let largest = calls.map(|call| quota_bytes_max(&call.request)).max().unwrap_or(0);
            let state = &self.model.states[*index as usize];

            // Only NOSPACE can be justified. Plans corrupt at most a minority of the members, and
            // those are repaired without a CORRUPT alarm.
            if alarm.alarm() != AlarmType::Nospace || !self.may_exceed_quota(state, largest) {
                let text = format!("unexplained {alarm:?} in entry {index}");
                return Err(Violation::new(Guarantee::NoSpuriousAlarm, Some(entry.at), text));
            }
            coverage.mark_exercised(Guarantee::NoSpuriousAlarm);
        }
        Ok(())
    }

    /// The model states that a read may observe. A linearizable read must see every entry that was
    /// committed before it began. A local read may be as stale as the member that serves it.
    fn readable_states(&self, call: &Call) -> &[State] {
        let window = call.context.window;
        let first = if is_local(&call.request) { window.local } else { window.first };
        self.model.states_since(first, &call.context)
    }

    /// Compares a successful response with the model, as either a read or a write.
    fn check_success(&mut self, call: &Call, response: &Response) -> Verdict {
        self.check_unpredicted_fields(call, response)?;
        self.check_token_not_expired(call)?;

        let (response, revision) = comparable(response);
        // `Model::read` returns `None` for a write, whatever the state.
        let first_state = &self.readable_states(call)[0];
        match self.model.read(first_state, &call.request) {
            Some(first_expected) => self.check_read(call, &response, revision, &first_expected),
            None => self.check_write(call, &response, revision),
        }
    }

    /// Checks that the response matches a model state that existed during the call, and that the
    /// caller was authorized to read it. `first_expected` is only used in the failure message.
    fn check_read(
        &self,
        call: &Call,
        response: &Response,
        revision: i64,
        first_expected: &Expected,
    ) -> Verdict {
        let Call { context, request, .. } = call;
        let model = self.model;

        // Only KV response headers carry the exact revision that was read. The headers of other
        // responses are filled in later.
        let is_kv_request = as_op(request).is_some();
        let states = self.readable_states(call);
        let gives_response = |state: &&State| {
            let is_at_revision = !is_kv_request || state.revisions.newest == revision;
            is_at_revision
                && matches!(model.read(state, request), Some(Ok(read)) if read == *response)
        };
        // A read may also lie within an entry that expires several leases, each in its own
        // revision. It then counts as the later state.
        let amid_expiry = states.windows(2).filter(|pair| {
            let partial = state_during_expiry(&pair[0], &pair[1], revision);
            (is_kv_request && partial.is_some_and(|state| gives_response(&&state)))
                || is_during_expiry(&pair[0], &pair[1], response)
        });

        let mut matching =
            states.iter().filter(gives_response).chain(amid_expiry.map(|pair| &pair[1])).peekable();
        if matching.peek().is_none() {
            let oldest = states[0].revisions.newest;
            let reason = format!(
                "the request may read revision {oldest} or later, and no such state gives this \
                 response{DETAILS}the first gives {first_expected:?}"
            );
            return fail(Guarantee::ApiModel, reason);
        }

        // A request such as HashKV may return stale data, but is authorized in a separate step.
        let permits = |state| model.permits(state, context, request);
        let is_permitted =
            if is_local(request) && !is_kv_request && !matches!(request, Request::RangeStream(_)) {
                model.states_since(context.window.first, context).iter().any(permits)
            } else {
                matching.any(permits)
            };
        let is_permitted = is_permitted || staleness::is_permitted_by_stale_state(model, call);
        ensure(is_permitted, Guarantee::Authorized, "the caller was not permitted to read this")
    }

    /// Checks that a successful call did not rely on a token that had been idle for too long.
    fn check_token_not_expired(&self, call: &Call) -> Verdict {
        let Call { context, request, .. } = call;
        let Some(token) = &context.token else { return Ok(()) };
        let Some(idle_max) = context.token_idle_max else { return Ok(()) };

        // The token is still valid if another call or a watch stream has used it recently.
        let calls = self
            .history
            .calls
            .iter()
            .filter(|other| !std::ptr::eq(*other, call))
            .filter(|other| refreshes_token(other, token, context.member))
            .map(|other| &other.context);
        let streams = self
            .history
            .streams
            .iter()
            .map(|stream| &stream.context)
            .filter(|other| uses_token(other, token, context.member));
        for other in calls.chain(streams) {
            let began_in_time =
                context.returned_at.is_some_and(|returned_at| other.called_at < returned_at);
            if began_in_time && other.returned_at.is_none_or(|at| at + idle_max > context.called_at)
            {
                return Ok(());
            }
        }

        // The token has expired, so the call may succeed only if it needs no valid token.
        let mut states = self.model.local_states(context).iter();
        let needs_no_token = states
            .any(|state| self.model.authorize(state, Identity::InvalidToken, request).is_ok());
        ensure(needs_no_token, Guarantee::Authorized, "the token had expired")
    }

    /// Checks that the fields which `comparable` clears are at least plausible.
    fn check_unpredicted_fields(&mut self, call: &Call, response: &Response) -> Verdict {
        let states = self.model.local_states(&call.context);
        let is_plausible = match (&call.request, response) {
            (Request::Authenticate(asked), Response::Authenticate(issued)) => {
                let is_correct = self.model.has_issued(&issued.token, asked);
                ensure(
                    is_correct,
                    Guarantee::Authorized,
                    "the log entry has a different user or password",
                )?;
                states.iter().any(|state| state.auth.tokens.contains_key(&issued.token))
            }
            (_, Response::HashKV(hash)) => {
                let revisions = (hash.compact_revision, hash.hash_revision);
                // All members must return the same hash for the same pair of revisions.
                let first_hash = *self.hashes.entry(revisions).or_insert(hash.hash);
                let reason = "another response has a different hash for this revision";
                ensure(hash.hash == first_hash, Guarantee::ReplicasAgree, reason)?;
                true
            }
            (_, Response::Status(status)) => {
                let applied = status.raft_applied_index;
                let state = self.model.states.get(applied as usize);
                applied <= status.raft_index
                    && (call.context.window.local..=call.context.window.last).contains(&applied)
                    && state.is_some_and(|state| lists_alarms(status, state))
            }
            _ => true,
        };

        let newest = states.last().map_or(0, |state| state.revisions.newest);
        if !is_plausible || response.revision() > newest {
            return fail(
                Guarantee::ApiModel,
                "the response contradicts the log or another response",
            );
        }
        Ok(())
    }

    /// The index and the expected response of each entry that was committed during a call and
    /// holds its request.
    fn entries<'a>(&'a self, call: &'a Call) -> impl Iterator<Item = (u64, &'a Expected)> {
        let window = call.context.window;
        let last = window.last.max(window.first);
        self.model
            .writes
            .range(window.first + 1..last + 1)
            .filter(|(_, write)| self.is_logged_as(call, &write.request))
            .map(|(index, write)| (*index, &write.expected))
    }

    fn logged_request(&self, index: u64) -> &raftpb::Request {
        self.history.entries[&index].request.as_ref().expect("entry should contain a request")
    }

    /// Whether `logged` is what a member proposes for `call`. A member chooses missing lease IDs,
    /// raises short TTLs and hashes passwords. It logs all other requests unchanged.
    fn is_logged_as(&self, call: &Call, logged: &Request) -> bool {
        match (&call.request, logged) {
            (Request::LeaseGrant(sent), Request::LeaseGrant(logged)) => {
                let ttl = sent.ttl.max(self.history.limits_of(&call.context).lease_ttl_secs_min);
                (sent.id == 0 || sent.id == logged.id) && logged.ttl == ttl
            }
            (Request::UserAdd(sent), Request::UserAdd(logged)) => {
                let has_no_password = sent.options.is_some_and(|options| options.no_password);
                let has_password = if sent.password.is_empty() && !sent.hashed_password.is_empty() {
                    decoded_hash(&sent.hashed_password).as_ref() == Some(&logged.hashed_password)
                } else {
                    is_hash_of(&logged.hashed_password, &sent.password)
                };
                sent.name == logged.name
                    && sent.options == logged.options
                    && logged.password.is_empty()
                    && (has_no_password || has_password)
            }
            (Request::UserChangePassword(sent), Request::UserChangePassword(logged)) => {
                let has_password = if sent.password.is_empty() {
                    decoded_hash(&sent.hashed_password).as_ref() == Some(&logged.hashed_password)
                } else {
                    is_hash_of(&logged.hashed_password, &sent.password)
                };
                sent.name == logged.name && logged.password.is_empty() && has_password
            }
            (sent, _) => sent == logged,
        }
    }

    /// Checks that a successful write has a log entry with its request, response and user.
    fn check_write(&mut self, call: &Call, response: &Response, revision: i64) -> Verdict {
        let request = &call.request;
        if encoded_bytes(request) > self.history.limits_of(&call.context).request_bytes {
            return fail(Guarantee::ApiModel, "the request is too large");
        }

        // The headers of other writes are filled in later, and may have a newer revision.
        let has_exact_header = as_op(request).is_some()
            || matches!(request, Request::LeaseRevoke(_) | Request::LeaseGrant(_));
        let mut matching = Vec::new();
        for (index, expected) in self.entries(call) {
            let newest = self.model.states[index as usize].revisions.newest;
            let revision_fits =
                if has_exact_header { revision == newest } else { revision >= newest };
            if !self.claimed.contains(&index) && expected.as_ref() == Ok(response) && revision_fits
            {
                matching.push(index);
            }
        }
        if matching.is_empty() {
            let entries: Vec<_> = self.entries(call).collect();
            return fail(Guarantee::ApiModel, format!("no matching log entry among {entries:?}"));
        }

        let Some(index) = matching.into_iter().find(|index| self.has_valid_token(call, *index))
        else {
            return fail(Guarantee::Authorized, "the log entry has a different user");
        };

        // Without an exact revision the match is ambiguous: the entry may belong to another call.
        if has_exact_header {
            self.claimed.insert(index);
        }
        Ok(())
    }

    /// Whether a caller had a valid token of the user named in entry `index`, or needed none. The
    /// model has already checked the permissions of that user.
    fn has_valid_token(&self, call: &Call, index: u64) -> bool {
        let logged = self.logged_request(index);
        // An entry that a member proposed on its own behalf cannot belong to a client's call.
        if logged.by_server {
            return false;
        }

        let previous = index as usize - 1;
        if !self.model.states[previous].auth.is_enabled {
            return true;
        }

        // The token of a KV request must be valid when the entry is applied. For other requests,
        // any earlier moment of the call is enough.
        let is_kv_request = as_op(&call.request).is_some();
        let first = if is_kv_request { previous } else { call.context.window.first as usize };
        self.model.states[first..=previous]
            .iter()
            .map(|state| identify(state, &call.context))
            .any(|caller| matches!(caller, Identity::User(name) if name == logged.username))
    }

    /// Checks that a rejection has the right gRPC code and was justified at some point during the
    /// call.
    fn check_rejection(&self, call: &Call, code: Code, error: &Error) -> Verdict {
        if code != to_status(error.clone()).code() {
            return fail(Guarantee::ApiModel, "wrong error code");
        }

        let denying_states = staleness::denying_states(self.model, call);
        let is_explained = self.member_explains(call, error)
            || self.read_explains(call, error)
            || self.entry_explains(call, error)
            || self.model.may_deny(denying_states, &call.context, &call.request, error);
        let guarantee =
            if is_denial(error) { Guarantee::NoSpuriousDenial } else { Guarantee::ApiModel };
        ensure(is_explained, guarantee, "no state and no entry explains this error")
    }

    /// Whether a member may give this error outside of the state machine: because of the request's
    /// size or hash, a lack of space, or a compaction during a long read.
    fn member_explains(&self, call: &Call, error: &Error) -> bool {
        let request = &call.request;
        match (error, request) {
            (Error::RequestTooLarge, _) => {
                encoded_bytes(request) + ENTRY_OVERHEAD_BYTES
                    > self.history.limits_of(&call.context).request_bytes
            }
            (Error::NoPasswordUser, Request::UserAdd(add)) => {
                decoded_hash(&add.hashed_password).is_none()
            }
            (Error::NoPasswordUser, Request::UserChangePassword(change)) => {
                decoded_hash(&change.hashed_password).is_none()
            }
            // Defragment ignores the quota, but writes a checkpoint on the member that serves it.
            (Error::NoSpace, Request::Defragment(_)) => {
                let mut conditions = self.conditions.during(call.context.time());
                conditions.any(|condition| has(condition.full, call.context.member))
            }
            (Error::NoSpace, _) => needs_space(request) && self.may_lack_space(call),
            (Error::Compacted, Request::RangeStream(range)) => {
                self.is_compacted_during(call, range.revision)
            }
            (Error::Compacted, Request::HashKV(hash)) => {
                let is_skipped = self.model.keys.end_of_jump_over(hash.revision).is_some();
                is_skipped || self.is_compacted_during(call, hash.revision)
            }
            _ => false,
        }
    }

    /// Whether a call may fail with "no space": during it a disk was full, or the request may have
    /// exceeded the quota.
    fn may_lack_space(&self, call: &Call) -> bool {
        let states = self.model.local_states(&call.context);
        let more_bytes = quota_bytes_max(&call.request);

        let is_disk_full =
            self.conditions.during(call.context.time()).any(|condition| condition.full != 0);
        let is_at_quota =
            states.last().is_some_and(|state| self.may_exceed_quota(state, more_bytes));
        is_disk_full || is_at_quota
    }

    /// Whether a compaction reached the revision of a read before the call returned. A
    /// `requested` revision of 0 or less means the newest one.
    fn is_compacted_during(&self, call: &Call, requested: i64) -> bool {
        let newest = self.readable_states(call)[0].revisions.newest;
        let revision = if requested > 0 { requested } else { newest };
        let at_return = self.model.local_states(&call.context).last();
        at_return.is_some_and(|state| state.revisions.compacted >= revision)
    }

    /// Whether the call is a read that fails with this error in one of the states it may see.
    fn read_explains(&self, call: &Call, error: &Error) -> bool {
        let Call { context, request, .. } = call;
        self.readable_states(call).iter().any(|state| {
            let Some(expected) = self.model.read(state, request) else { return false };
            expects_error(&expected, error) && self.model.permits(state, context, request)
        })
    }

    /// Whether the call has a log entry that the model rejects with this error.
    fn entry_explains(&self, call: &Call, error: &Error) -> bool {
        // If a member logged the wrong user, the model would deny the entry too, and hide that bug.
        self.entries(call).any(|(index, expected)| {
            expects_error(expected, error)
                && (!is_denial(error) || self.matches_caller(index, &call.context))
        })
    }

    /// Whether entry `index` has the caller's user name, and an auth revision that was not already
    /// outdated when the call began. Always true while authentication is off.
    fn matches_caller(&self, index: u64, context: &Context) -> bool {
        if !self.model.states[index as usize - 1].auth.is_enabled {
            return true;
        }

        let logged = self.logged_request(index);
        let Some(token) = &context.token else { return logged.username.is_empty() };
        let at_call = &self.model.local_states(context)[0];
        self.model.user_of(token) == Some(&logged.username)
            // The auth revision of a state is `change_count + 1`.
            && logged.auth_revision > at_call.auth.change_count
    }

    /// Checks that each attempt of a write is applied at most once, and a rejected one never.
    fn check_applied_at_most_once(&self) -> Result<(), Violation> {
        // A script chooses its own values, so its writes are identified by the whole request.
        let scripted =
            self.history.calls.iter().filter(|call| call.context.kind == ClientKind::Script);
        let scripted: BTreeSet<Bytes> =
            scripted.filter_map(|call| encoded_write(&call.request)).collect();
        let identity = |request: &Request| match unique_value(request) {
            None if !scripted.is_empty() => {
                encoded_write(request).filter(|it| scripted.contains(it))
            }
            value => value,
        };

        // For each write, count the attempts that may have been applied.
        let mut attempts: BTreeMap<Bytes, usize> = BTreeMap::new();
        for call in &self.history.calls {
            let is_rejected = call.error().is_some_and(has_no_effect);
            if !is_rejected && let Some(value) = identity(&call.request) {
                *attempts.entry(value).or_default() += 1;
            }
        }

        // Each successful entry uses up one attempt.
        for (index, LoggedWrite { request, expected }) in &self.model.writes {
            if expected.is_ok()
                && let Some(value) = identity(request)
            {
                let remaining = attempts.entry(value).or_default();
                if *remaining == 0 {
                    let text = format!(
                        "entry {index} was rejected or applied twice: {request}{DETAILS}{request:?}"
                    );
                    return Err(Violation::new(Guarantee::RejectedIsNotApplied, None, text));
                }
                *remaining -= 1;
            }
        }
        Ok(())
    }
}

/// The keys' state at a `revision` that lies strictly between two consecutive states. Only an entry
/// that expires several leases creates more than one revision.
fn state_during_expiry(before: &State, after: &State, revision: i64) -> Option<State> {
    if revision <= before.revisions.newest || revision >= after.revisions.newest {
        return None;
    }

    let mut state = before.clone();
    state.revisions.newest = revision;
    Some(state)
}

/// Whether a lease listing was taken partway through an entry that expires several leases. etcd
/// uses one entry per expiry, so its clients also see such listings.
fn is_during_expiry(before: &State, after: &State, response: &Response) -> bool {
    let Response::LeaseLeases(list) = response else { return false };
    let listed: BTreeSet<i64> = list.leases.iter().map(|lease| lease.id).collect();

    listed.len() == list.leases.len()
        && listed.iter().all(|id| before.leases.contains_key(id))
        && after.leases.keys().all(|id| listed.contains(id))
}
