//! The entry to one server for the code that serves clients: requests go in, answers come out.
//!
//! The gRPC services, the HTTP endpoints and the readers of the simulator all use it. A request is
//! checked here before it is proposed, and its answer gets a header.

use super::queues::Queues;
use crate::member::event::Event;
use crate::member::readable;
use crate::member::shared::{Limits, Shared, StopReason, View};
use crate::metrics::Metrics;
use crate::transport::streams::Peers;
use detcd_env::clock::Mono;
use detcd_proto::error::{Error, Result};
use detcd_proto::etcdserverpb::{self as api, ResponseHeader, request_op, response_op};
use detcd_proto::{mvccpb, raftpb};
use detcd_raft::message::NodeId;
use detcd_state::apply::admission;
use detcd_state::apply::machine::StateMachine;
use detcd_state::apply::operations::{self, Needs};
use detcd_state::apply::outcome::Response;
use detcd_state::apply::permission::Authorizer;
use detcd_state::apply::request::{self, Op};
use detcd_state::auth::identity::Identity;
use detcd_state::mvcc::range::RangeCursor;
use detcd_state::mvcc::response::PendingResponse;
use prost::Message;
use std::sync::Arc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::oneshot;

/// The most keys that a read takes in one step, while the state is locked.
const CHUNK_KEYS: usize = 512;

/// The sender of a request, and what they want beside it.
#[derive(Clone, Debug)]
pub struct Caller {
    pub who: Identity,
    /// The client wants an error at once when there is no leader (`hasleader` metadata).
    pub require_leader: bool,
}

impl Caller {
    /// This member itself.
    pub fn server() -> Caller {
        Caller { who: Identity::Server, require_leader: false }
    }

    /// The same caller in a long call; see `Identity::for_long`.
    pub fn for_long(&self) -> Caller {
        Caller { who: self.who.for_long(), ..*self }
    }

    /// Somebody who does not say who they are.
    pub fn anonymous() -> Caller {
        Caller { who: Identity::Anonymous, require_leader: false }
    }
}

/// Access to one server; cheap to clone.
#[derive(Clone)]
pub struct Handle {
    shared: Arc<Shared>,
    peers: Arc<Peers>,
    queues: Arc<Queues>,
}

impl Handle {
    pub fn new(shared: Arc<Shared>, peers: Arc<Peers>) -> Handle {
        Handle { shared, peers, queues: Arc::default() }
    }

    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    pub fn queues(&self) -> &Arc<Queues> {
        &self.queues
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    pub fn view(&self) -> View {
        self.shared.view()
    }

    pub fn has_leader(&self) -> bool {
        self.shared.view().leader != 0
    }

    /// The response header for the current revision.
    pub fn header(&self) -> ResponseHeader {
        self.shared.header()
    }

    /// The response header of calls about the cluster itself, which have no revision.
    pub fn cluster_header(&self) -> ResponseHeader {
        self.shared.header_at(0)
    }

    pub fn stop_reason(&self) -> Option<StopReason> {
        self.shared.stop_reason()
    }

    pub async fn stopped(&self) -> StopReason {
        self.shared.stopped().await
    }

    /// Must be awaited between two steps of a call that look at shared data. Calls run on other
    /// threads than the ring, so that data may change in between. The simulator changes it here.
    ///
    /// The tasks of this member share a thread, and their proposals enter the log in the order in
    /// which they decide on them (`lease_driver`). So they are not interrupted.
    pub(super) async fn next_step(&self, who: &Identity) {
        if *who == Identity::Server {
            return;
        }
        if let Some(pause) = self.shared.env.clock.interruption() {
            self.shared.env.clock.sleep(pause).await;
        }
    }

    // --- reads ---

    /// Waits until this member has applied everything that was committed at the time of the call.
    ///
    /// # Errors
    /// `NoLeader` when no leader was known during the whole request timeout; `Timeout` when one
    /// was.
    pub async fn linearizable_barrier(&self) -> Result<()> {
        self.shared.check_running()?;
        let (reply, response) = oneshot::channel();
        self.send(Event::Read(reply)).await?;
        response.await.map_err(|_| Error::Stopped)?.map(|_| ())
    }

    /// Reads a range of keys, in bounded steps at one pinned revision.
    pub async fn range(
        &self,
        caller: &Caller,
        request: api::RangeRequest,
    ) -> Result<api::RangeResponse> {
        let begun = self.shared.env.clock.now();
        let response = self.read_range(caller, request).await;
        let success = if response.is_ok() { "true" } else { "false" };
        let took = (self.shared.env.clock.now() - begun).as_secs_f64();
        let durations = &self.shared.metrics.range_duration_seconds;
        durations.with_label_values(&[success]).observe(took);
        self.observe("Range", begun, response.is_ok());
        response
    }

    /// Counts how long a request has taken.
    fn observe(&self, kind: &str, begun: Mono, is_ok: bool) {
        let took = (self.shared.env.clock.now() - begun).as_secs_f64();
        let labels = [kind, if is_ok { "true" } else { "false" }];
        self.shared.metrics.request_duration_seconds.with_label_values(&labels).observe(took);
    }

    async fn read_range(
        &self,
        caller: &Caller,
        request: api::RangeRequest,
    ) -> Result<api::RangeResponse> {
        self.admit_read(caller, request.serializable).await?;
        self.shared.metrics.mvcc_range_total.inc();
        let latest = request.revision <= 0;
        let open = |state: &StateMachine| {
            state.auth.may_read(&caller.who, &request.key, &request.range_end)?;
            state.check_readable()?;
            PendingResponse::to_range(&state.store, request.clone())
        };
        match self.read(&caller.who, open, latest).await? {
            (revision, response_op::Response::ResponseRange(mut response)) => {
                response.header = Some(self.shared.header_at(revision));
                Ok(response)
            }
            (_, other) => unreachable!("a range was answered with {other:?}"),
        }
    }

    /// Reads an answer at one revision, and returns both. A read of the latest revision may start
    /// again at a later one. `open` authorizes the caller before it looks at anything else.
    async fn read(
        &self,
        who: &Identity,
        open: impl Fn(&StateMachine) -> Result<PendingResponse>,
        latest: bool,
    ) -> Result<(i64, response_op::Response)> {
        loop {
            let (revision, response) = {
                let state = self.shared.state();
                self.shared.check_trusted()?;
                let mut response = open(&state)?;
                let revision = state.store.revision();
                match response.read_on(&state.store, &mut CHUNK_KEYS.clone()) {
                    Ok(true) => return Ok((revision, response.finish())),
                    Ok(false) | Err(Error::Unreadable) => response.pin(&state.store),
                    Err(error) => return Err(error),
                }
                (revision, response)
            };
            // Most reads end above. Without the box, they would all carry the memory for this.
            match Box::pin(self.read_on(response, Some(who))).await {
                // A snapshot was installed meanwhile, and its history starts after this revision.
                Err(Error::Compacted) if latest => {}
                response => return response.map(|response| (revision, response)),
            }
        }
    }

    /// Reads the rest of an answer, in steps between which other tasks run. A reader is refused
    /// once permissions have changed.
    ///
    /// The answer to a write has no `reader`. It is cut when it gets too long, never refused: after
    /// an error the client would believe that its write was not applied.
    async fn read_on(
        &self,
        mut response: PendingResponse,
        reader: Option<&Identity>,
    ) -> Result<response_op::Response> {
        let mut share = self.shared.responses.take(0);
        let mut counted = 0;
        loop {
            detcd_env::yield_now().await;
            let step = |state: &StateMachine| {
                self.shared.check_trusted()?;
                reader.map_or(Ok(()), |who| state.auth.is_unchanged(who))?;
                response.read_on(&state.store, &mut CHUNK_KEYS.clone())
            };
            let is_done = self.when_readable(step).await?;
            let found = response.take_creations();
            if !found.is_empty() {
                // A cache: the next query for the first or last key of these is fast.
                let mut state = self.shared.state_mut();
                found.into_iter().for_each(|found| state.store.keep_queue(found));
            }
            if is_done {
                return Ok(response.finish());
            }
            let bytes = response.bytes();
            share.grow(bytes - std::mem::replace(&mut counted, bytes));
            let too_much = match () {
                () if bytes > self.shared.limits.max_response_bytes => Error::AnswerTooLarge,
                // A single answer may take the whole memory budget for answers.
                () if self.shared.responses.is_full_beside(&share) => Error::TooManyRequests,
                () => continue,
            };
            if reader.is_some() {
                return Err(too_much);
            }
            response.cut();
        }
    }

    /// Opens a range that is read in chunks. The header is that of the whole answer.
    pub async fn open_range(
        &self,
        caller: &Caller,
        request: &api::RangeRequest,
    ) -> Result<(RangeCursor, ResponseHeader)> {
        self.admit_read(caller, request.serializable).await?;
        let state = self.shared.state();
        self.shared.check_trusted()?;
        state.auth.may_read(&caller.who, &request.key, &request.range_end)?;
        state.check_readable()?;
        let header = self.shared.header_at(state.store.revision());
        let mut cursor = state.store.open_range(request)?;
        // The client decides how fast it reads, so the range must not hold up compaction.
        cursor.unpin();
        Ok((cursor, header))
    }

    /// The next keys of a range; `None` at the end.
    ///
    /// # Errors
    /// `Compacted` when the revision of the range was compacted meanwhile; a refusal when the
    /// caller may no longer read the keys of `request`.
    pub async fn next_chunk(
        &self,
        caller: &Caller,
        request: &api::RangeRequest,
        cursor: &mut RangeCursor,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Option<Vec<mvccpb::KeyValue>>> {
        self.when_readable(|state| {
            self.shared.check_trusted()?;
            state.auth.may_read(&caller.who.for_long(), &request.key, &request.range_end)?;
            state.store.next_chunk(cursor, max_keys, max_bytes)
        })
        .await
    }

    /// Reads the state. If a value can't be read at once, this waits for it and repeats the read,
    /// for as long as a request may last.
    ///
    /// # Errors
    /// The errors of `read`.
    pub async fn when_readable<T>(
        &self,
        mut read: impl FnMut(&StateMachine) -> Result<T>,
    ) -> Result<T> {
        readable::when_readable(&self.shared, || read(&self.shared.state())).await
    }

    async fn admit_read(&self, caller: &Caller, serializable: bool) -> Result<()> {
        self.shared.check_running()?;
        self.shared.check_trusted()?;
        let view = self.shared.view();
        if view.is_learner && !serializable {
            return Err(Error::NotSupportedForLearner);
        }
        if caller.require_leader && view.leader == 0 {
            return Err(Error::NoLeader);
        }
        if !serializable {
            self.linearizable_barrier().await?;
        }
        self.next_step(&caller.who).await;
        Ok(())
    }

    // --- writes ---

    pub async fn put(&self, caller: &Caller, request: api::PutRequest) -> Result<api::PutResponse> {
        match self.write(caller, Op::Put(request)).await? {
            response_op::Response::ResponsePut(mut response) => {
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a put was answered with {other:?}"),
        }
    }

    pub async fn delete_range(
        &self,
        caller: &Caller,
        request: api::DeleteRangeRequest,
    ) -> Result<api::DeleteRangeResponse> {
        match self.write(caller, Op::DeleteRange(request)).await? {
            response_op::Response::ResponseDeleteRange(mut response) => {
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a deletion was answered with {other:?}"),
        }
    }

    /// Runs a transaction. One that only reads does not go through the log.
    pub async fn txn(&self, caller: &Caller, request: api::TxnRequest) -> Result<api::TxnResponse> {
        let pending = match reads_only(&request) {
            Some(serializable) => {
                admission::check_txn(&request, self.shared.limits.max_txn_ops)?;
                self.admit_read(caller, serializable).await?;
                let latest = ranges(&request).all(|range| range.revision <= 0);
                let open = |state: &StateMachine| {
                    state.authorizer(&caller.who).check(&Needs::Txn(&request))?;
                    state.check_readable()?;
                    self.check_compares(state, &request)?;
                    Ok(PendingResponse::to_txn(&state.store, request.clone()))
                };
                self.read(&caller.who, open, latest).await?.1
            }
            None => self.write(caller, Op::Txn(request)).await?,
        };
        match pending {
            response_op::Response::ResponseTxn(mut response) => {
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a transaction was answered with {other:?}"),
        }
    }

    /// Refuses a transaction whose compares read too many keys. Every member evaluates the compares
    /// before it writes, and later writes wait for that.
    fn check_compares(&self, state: &StateMachine, request: &api::TxnRequest) -> Result<()> {
        let compared = state.store.compared_keys(request);
        let is_bounded = compared <= self.shared.limits.max_compared_keys;
        if is_bounded { Ok(()) } else { Err(Error::TooManyOps) }
    }

    /// Writes keys, and reads the previous or current values that the answer contains.
    async fn write(&self, caller: &Caller, op: Op) -> Result<response_op::Response> {
        let Response::Written(response) = self.propose(caller, op).await? else {
            unreachable!("a write of keys is answered as one")
        };
        if response.is_complete() {
            return Ok(response.finish());
        }
        Box::pin(self.read_on(*response, None)).await.map_err(|error| match error {
            // The write is applied, but this member can't read its result.
            Error::Unreadable | Error::Compacted | Error::NotServing => Error::Timeout,
            error => error,
        })
    }

    /// Compacts the history up to a revision. With `physical`, waits until the records are removed.
    pub async fn compact(
        &self,
        caller: &Caller,
        request: api::CompactionRequest,
    ) -> Result<api::CompactionResponse> {
        let physical = request.physical;
        let revision = request.revision;
        let mut response = match self.propose(caller, Op::Compaction(request)).await? {
            Response::Compaction(response) => response,
            other => unreachable!("a compaction was answered with {other:?}"),
        };
        if physical {
            let done = self.shared.removal.wait_done(revision);
            let stopped = self.shared.stopped();
            tokio::select! {
                biased;
                _ = done => {}
                _ = stopped => return Err(Error::Stopped),
            }
        }
        self.complete(&mut response.header);
        Ok(response)
    }

    /// Puts a request into the log and waits until this member has applied it.
    ///
    /// # Errors
    /// A refusal by the state machine; `TooManyRequests` when too many requests wait; `NoLeader`
    /// when the request was never sent to a leader; `Timeout` when its outcome is unknown.
    pub async fn propose(&self, caller: &Caller, op: Op) -> Result<Response> {
        // This check comes first, as in etcd, so that a malformed request always gets the same
        // error.
        admission::admit(&op, self.shared.limits.max_txn_ops)?;
        self.admit_write(caller)?;
        let operation = operations::of(&op);
        if operation.touches_data {
            self.shared.check_trusted()?;
        }
        // Apply can tell an ended token only where it checks the revision: for keys.
        let is_of_keys = matches!(op, Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_));
        if caller.who.has_token() && !is_of_keys {
            Box::pin(self.linearizable_barrier()).await?;
        }
        // Apply decides. This keeps strangers from the log, and from the checks below: their
        // errors depend on the data, and the quota raises an alarm.
        let is_permitted = |authorizer: &Authorizer| {
            authorizer.check(&operation.needs)?;
            // Apply lets anybody run a transaction that names no key.
            if is_of_keys { authorizer.check(&Needs::User) } else { Ok(()) }
        };
        self.check(caller, is_permitted).await?;
        self.next_step(&caller.who).await;
        if let Op::Txn(request) = &op {
            self.check_compares(&self.shared.state(), request)?;
        }
        let live_bytes = self.shared.state().store.live_bytes();
        self.shared.space.admit(live_bytes, operation.cost.bytes())?;
        self.propose_checked(&caller.who, op).await
    }

    /// Checks a permission. A member that lags behind may not know the newest ones, so it refuses
    /// only after it has caught up.
    pub async fn check(
        &self,
        caller: &Caller,
        is_permitted: impl Fn(&Authorizer) -> Result<()>,
    ) -> Result<()> {
        self.next_step(&caller.who).await;
        let check =
            || is_permitted(&self.shared.known().ok_or(Error::NotServing)?.authorizer(&caller.who));
        if check().is_ok() {
            return Ok(());
        }
        Box::pin(self.linearizable_barrier()).await?;
        check()
    }

    /// Checks that the caller has the role `root`. Passes if authentication is off.
    ///
    /// A member that lags behind may not know that a token or a role is gone, so it catches up
    /// first. Without a leader it decides by what it knows: a backup must be possible then.
    pub async fn check_admin(&self, caller: &Caller) -> Result<()> {
        if matches!(caller.who, Identity::User(_)) && self.has_leader() {
            let caught_up = Box::pin(self.linearizable_barrier()).await;
            caught_up.or_else(|error| if self.has_leader() { Err(error) } else { Ok(()) })?;
        }
        self.check(caller, |authorizer| authorizer.check(&Needs::Admin)).await
    }

    /// Checks that the caller is a user. Passes if authentication is off.
    pub async fn check_user(&self, caller: &Caller) -> Result<()> {
        self.check(caller, |authorizer| authorizer.check(&Needs::User)).await
    }

    /// Proposes a request of this member itself, without the checks of `propose` for learners,
    /// overload, damaged state, the quota and permissions.
    pub async fn propose_own(&self, op: Op) -> Result<Response> {
        admission::admit(&op, self.shared.limits.max_txn_ops)?;
        self.propose_checked(&Identity::Server, op).await
    }

    pub(super) async fn propose_checked(&self, who: &Identity, op: Op) -> Result<Response> {
        let (kind, begun) = (operations::of(&op).name, self.shared.env.clock.now());
        let response = self.propose_once(who, op).await;
        self.observe(kind, begun, response.is_ok());
        response
    }

    async fn propose_once(&self, who: &Identity, op: Op) -> Result<Response> {
        self.shared.check_running()?;
        let feature_version = operations::of(&op).feature_version;
        // Every version knows the operations of level 1.
        if feature_version > 1 {
            Box::pin(self.await_feature_version(feature_version)).await?;
        }
        let bytes = raftpb::Request { id: u64::MAX, op: None, ..Default::default() }.encoded_len()
            + op.encoded_len();
        if bytes > self.shared.limits.max_request_bytes {
            return Err(Error::RequestTooLarge);
        }
        let (id, response) = self.enter(bytes)?;
        self.next_step(who).await;
        // A member does not repeat its own requests: what it decided as the leader of one term may
        // be wrong in the next.
        let again = *who != Identity::Server;
        self.send(Event::Propose { id, data: request::encode(id, who, op), again }).await?;
        response.await.map_err(|_| Error::Stopped)?
    }

    /// Transfers leadership to a member. With 0 the leader chooses the member.
    pub async fn move_leader(&self, caller: &Caller, target: NodeId) -> Result<()> {
        self.check_admin(caller).await?;
        self.transfer_leadership(target).await
    }

    /// Like `move_leader`, on this member's own behalf.
    pub async fn transfer_leadership(&self, target: NodeId) -> Result<()> {
        let (done, response) = oneshot::channel();
        self.send(Event::TransferLeader { target, done }).await?;
        response.await.map_err(|_| Error::Stopped)?
    }

    pub(super) fn admit_write(&self, caller: &Caller) -> Result<()> {
        self.shared.check_running()?;
        let view = self.shared.view();
        if view.is_learner {
            return Err(Error::NotSupportedForLearner);
        }
        if caller.require_leader && view.leader == 0 {
            return Err(Error::NoLeader);
        }
        if view.commit > view.applied + self.shared.limits.max_apply_lag {
            return Err(Error::TooManyRequests);
        }
        Ok(())
    }

    pub(super) fn enter(&self, bytes: usize) -> Result<(u64, oneshot::Receiver<Result<Response>>)> {
        let mut pending = self.shared.pending();
        // A server that stops answers everybody in this table once, so nobody may enter it later.
        self.shared.check_running()?;
        // Read under the lock, so that a later request never has an earlier deadline.
        let deadline = self.shared.env.clock.now() + self.shared.request_timeout();
        pending.enter(bytes, deadline)
    }

    pub(super) async fn send(&self, event: Event) -> Result<()> {
        match self.shared.inbox.try_send(event) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(event)) => {
                let sent = Box::pin(self.shared.inbox.send(event)).await;
                sent.map_err(|_| Error::Stopped)
            }
            Err(TrySendError::Closed(_)) => Err(Error::Stopped),
        }
    }

    /// Fills in the fields that the apply path does not know: this member's id and the term.
    pub(super) fn complete(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.shared.header_at(revision));
    }
}

/// Whether a transaction only reads, and if so, whether it is serializable. It is serializable if
/// all its ranges are; a transaction with compares alone is not. A nested transaction counts as a
/// write, as in etcd (`etcdserver/txn`, `IsTxnReadonly`).
fn reads_only(request: &api::TxnRequest) -> Option<bool> {
    let operations = request.success.len() + request.failure.len();
    let has_writes = ranges(request).count() < operations;
    let is_serializable = ranges(request).all(|range| range.serializable) && operations > 0;
    (!has_writes).then_some(is_serializable)
}

/// The ranges among the operations of a transaction, from `success` and `failure`.
fn ranges(request: &api::TxnRequest) -> impl Iterator<Item = &api::RangeRequest> {
    let operations = request.success.iter().chain(&request.failure);
    operations.filter_map(|op| match &op.request {
        Some(request_op::Request::RequestRange(range)) => Some(range),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_alone_are_read_from_the_present() {
        let range = |serializable| api::RangeRequest { serializable, ..Default::default() };
        let op = |request| api::RequestOp { request: Some(request) };
        let read = |serializable| op(request_op::Request::RequestRange(range(serializable)));
        let txn = |success| api::TxnRequest { success, ..Default::default() };
        assert_eq!(reads_only(&txn(vec![])), Some(false));
        assert_eq!(reads_only(&txn(vec![read(true)])), Some(true));
        assert_eq!(reads_only(&txn(vec![read(true), read(false)])), Some(false));
        let nested = op(request_op::Request::RequestTxn(txn(vec![])));
        assert_eq!(reads_only(&txn(vec![read(true), nested])), None);
    }
}
