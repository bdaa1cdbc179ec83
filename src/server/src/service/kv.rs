//! The KV service: ranges, puts, deletions, transactions and compactions.

use super::permissions::{Caller, preempt_client_request};
use super::proposer::{Proposer, RequestTimer};
use super::trusted_state::TrustedState;
use crate::admission::{QueueSlot, WorkKind};
use crate::consensus::{Consensus, RaftStatus};
use crate::context::Context;
use crate::data_files::table::DataFileTable;
use crate::lifecycle::Lifecycle;
use crate::state::SweepProgress;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::{ResponseHeader, request_op, response_op};
use detcd_proto::{Error, Result, etcdserverpb as api, mvccpb};
use detcd_state::apply::operations::RequiredAccess;
use detcd_state::apply::request::Op;
use detcd_state::apply::{Response, StateMachine, validation};
use detcd_state::auth::Identity;
use detcd_state::mvcc::{PendingResponse, RangeCursor, ResponseSize};
use std::sync::Arc;

/// The maximum number of keys that a read visits per acquisition of the state lock.
const CHUNK_KEYS: Threshold = Threshold::new("kv/chunk-keys", 512, 1);

/// The result of `resume_read`.
#[derive(PartialEq, Eq)]
enum Progress {
    Complete,
    /// The request must wait to reserve this many bytes.
    NeedsMemory(usize),
}

/// A response after its first chunk, with the store's revisions at that time.
struct StartedRead {
    revision: i64,
    compacted: i64,
    auth_version: AuthVersion,
    response: PendingResponse,
}

/// Changes whenever any caller's permissions may have changed.
#[derive(Clone, Copy, PartialEq, Eq)]
struct AuthVersion {
    is_enabled: bool,
    revision: u64,
}

impl AuthVersion {
    fn of(state: &StateMachine) -> AuthVersion {
        AuthVersion { is_enabled: state.auth.is_enabled(), revision: state.auth.revision() }
    }
}

/// A read-only request.
#[derive(Clone, Copy)]
enum ReadRequest<'a> {
    Range(&'a api::RangeRequest),
    Txn(&'a api::TxnRequest),
}

impl ReadRequest<'_> {
    fn authorize(self, state: &StateMachine, caller: &Caller) -> Result<()> {
        match self {
            ReadRequest::Range(range) => {
                state.auth.may_read(&caller.identity, &range.key, &range.range_end)
            }
            ReadRequest::Txn(txn) => {
                let authorizer = state.authorizer(&caller.identity);
                // The token may have become invalid since the request began, which matters even if
                // the transaction touches no keys.
                if caller.identity.has_token() {
                    authorizer.check(&RequiredAccess::User)?;
                }
                authorizer.check(&RequiredAccess::Txn(txn))
            }
        }
    }
}

/// The context of a request whose response is read in chunks.
#[derive(Clone, Copy)]
struct Reader<'a> {
    caller: &'a Caller,
    /// The memory reserved for the request itself.
    request_bytes: usize,
    /// Set for a read-only request, which fails if it loses permission between steps. A write has
    /// already been applied, so its response is read regardless.
    authorized: Option<(ReadRequest<'a>, AuthVersion)>,
}

impl<'a> Reader<'a> {
    #[inline]
    fn new(caller: &'a Caller, authorized: Option<(ReadRequest<'a>, AuthVersion)>) -> Reader<'a> {
        Reader { caller, request_bytes: caller.permit.data_bytes(), authorized }
    }

    /// Authorizes a read-only request again if permissions have changed since it began.
    fn reauthorize(&self, state: &StateMachine) -> Result<()> {
        let Some((request, version)) = self.authorized else { return Ok(()) };
        state.auth.check_unchanged(&self.caller.identity)?;
        if version == AuthVersion::of(state) {
            Ok(())
        } else {
            request.authorize(state, self.caller)
        }
    }

    /// The memory needed for the request and the response so far.
    #[inline]
    fn needed_bytes(&self, response: &PendingResponse) -> usize {
        self.request_bytes + self.caller.permit.response_bytes(response.size())
    }

    /// Whether the response is complete and its memory could be reserved.
    #[inline]
    fn is_complete_and_reserved(&self, response: &PendingResponse) -> bool {
        response.is_complete() && self.caller.permit.try_reserve(self.needed_bytes(response))
    }
}

/// Reads and writes keys.
pub struct KvService {
    pub(crate) context: Arc<Context>,
    pub(crate) trusted: TrustedState,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) sweep_progress: Arc<SweepProgress>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) proposer: Arc<Proposer>,
}

impl KvService {
    /// Reads a range of keys, in bounded steps at one pinned revision.
    ///
    /// # Errors
    /// Fails if the caller lacks permission, the revision is compacted or in the future, the
    /// response exceeds a memory limit, a value can't be read in time, or this member is not
    /// serving. A linearizable read also fails on a learner or without a quorum.
    pub async fn range(
        &self,
        caller: &Caller,
        request: api::RangeRequest,
    ) -> Result<api::RangeResponse> {
        let mut timer = RequestTimer::start(&self.context, RequestTimer::RANGE);
        let response = self.read_range(caller, request).await;
        timer.has_succeeded = response.is_ok();
        response
    }

    /// Does the work of `range`, which adds the duration metrics.
    async fn read_range(
        &self,
        caller: &Caller,
        request: api::RangeRequest,
    ) -> Result<api::RangeResponse> {
        self.admit_read(caller, request.serializable).await?;
        self.context.metrics.mvcc_range_total.inc();

        match self.read(caller, ReadRequest::Range(&request)).await? {
            (revision, response_op::Response::ResponseRange(mut response)) => {
                response.header = Some(self.status.header_at(revision));
                Ok(response)
            }
            (_, other) => unreachable!("unexpected range response: {other:?}"),
        }
    }

    /// Reads a response at one revision, and returns the revision and the response.
    async fn read(
        &self,
        caller: &Caller,
        request: ReadRequest<'_>,
    ) -> Result<(i64, response_op::Response)> {
        let open = |state: &StateMachine| self.start_response(state, caller, request);
        let started = self.begin_read(open)?;
        let reader = Reader::new(caller, Some((request, started.auth_version)));

        // Most responses fit in their first chunk. Boxing the slow path keeps their futures small.
        if reader.is_complete_and_reserved(&started.response) {
            return Ok((started.revision, self.finish(started.response, true)));
        }
        Box::pin(self.read_long(reader, open, started)).await
    }

    /// Reads the first chunk of a response. An incomplete one pins its revision against compaction.
    fn begin_read(
        &self,
        open: impl Fn(&StateMachine) -> Result<PendingResponse>,
    ) -> Result<StartedRead> {
        let state = self.trusted.read()?;

        let mut response = open(&state)?;
        match response.resume_read(&state.store, &mut CHUNK_KEYS.get()) {
            Ok(true) => {}
            // An unreadable value is not an error yet, because later steps fetch it from disk.
            Ok(false) | Err(Error::Unreadable) => response.pin(&state.store),
            Err(error) => return Err(error),
        }
        let store = &state.store;
        Ok(StartedRead {
            revision: store.revision(),
            compacted: store.compact_revision(),
            auth_version: AuthVersion::of(&state),
            response,
        })
    }

    /// Completes a read that needs several chunks, a value from disk, or more memory. The read goes
    /// through the fair queue and restarts after each wait.
    ///
    /// A read reserves memory incrementally. If that fails, it releases what it holds, measures the
    /// whole response and waits for the full amount, so partial reads cannot deadlock on each
    /// other's memory.
    async fn read_long(
        &self,
        reader: Reader<'_>,
        open: impl Fn(&StateMachine) -> Result<PendingResponse>,
        mut started: StartedRead,
    ) -> Result<(i64, response_op::Response)> {
        let mut queue_slot: Option<QueueSlot> = None;
        while !reader.is_complete_and_reserved(&started.response) {
            let StartedRead { revision, compacted, mut response, .. } = started;
            let queued =
                queue_slot.get_or_insert_with(|| reader.caller.permit.queue(WorkKind::Read, 1));

            // A read must not pin its revision while it waits, so it drops its response first.
            let waited = if queued.is_ready() {
                match self.resume_read(&mut response, reader).await {
                    Ok(Progress::Complete) => return Ok((revision, self.finish(response, true))),
                    Ok(Progress::NeedsMemory(bytes)) => {
                        drop(response);
                        Box::pin(self.reserve_for_response(reader, &open, bytes, queue_slot.take()))
                            .await
                    }
                    Err(error) => Err(error),
                }
            } else {
                drop(response);
                queued.ready().await;
                Ok(())
            };

            match waited {
                // A compaction or snapshot installation has invalidated the read. `Compacted` may
                // not be the correct result in either the old state or the new one, where a
                // transaction may take its other branch.
                Err(Error::Compacted)
                    if self.trusted.read()?.store.compact_revision() != compacted => {}
                waited => waited?,
            }
            started = self.begin_read(&open)?;
        }
        Ok((started.revision, self.finish(started.response, true)))
    }

    /// Measures the whole response, and waits until that much memory is reserved. `reached_bytes`
    /// is the amount that the previous attempt failed to reserve.
    async fn reserve_for_response(
        &self,
        reader: Reader<'_>,
        open: impl Fn(&StateMachine) -> Result<PendingResponse>,
        reached_bytes: usize,
        queue_slot: Option<QueueSlot>,
    ) -> Result<()> {
        let permit = &reader.caller.permit;
        permit.shrink_to(reader.request_bytes);

        let StartedRead { response: mut measured, .. } = self.begin_read(|state| {
            let mut response = open(state)?;
            response.measure_only();
            Ok(response)
        })?;
        while !measured.is_complete() {
            self.step(&mut measured, reader).await?;
        }

        // Sorting a range needs extra memory that cannot be measured in advance. If the failed
        // attempt needed more than the measured size, reserve 25% more than that attempt needed.
        let whole_bytes = reader.needed_bytes(&measured);
        let bytes = if whole_bytes >= reached_bytes { whole_bytes } else { reached_bytes / 4 * 5 };

        // Leave the fair queue before waiting: the calls that hold the memory may be queued behind
        // this one.
        drop(queue_slot);
        drop(measured);
        permit.reserve(bytes.max(reached_bytes)).await
    }

    /// Reads a response in steps, for as long as memory is available without waiting.
    async fn resume_read(
        &self,
        response: &mut PendingResponse,
        reader: Reader<'_>,
    ) -> Result<Progress> {
        loop {
            let bytes = reader.needed_bytes(response);
            if !reader.caller.permit.try_reserve(bytes) {
                return Ok(Progress::NeedsMemory(bytes));
            }
            if response.is_complete() {
                return Ok(Progress::Complete);
            }
            self.step(response, reader).await?;
        }
    }

    /// Yields to other tasks, then reads the next chunk of a response.
    async fn step(&self, response: &mut PendingResponse, reader: Reader<'_>) -> Result<()> {
        detcd_env::yield_now().await;
        self.retry_until_readable(|state| {
            reader.reauthorize(state)?;
            response.resume_read(&state.store, &mut CHUNK_KEYS.get())
        })
        .await?;

        self.trusted.cache_queues(response.take_creation_orders());
        Ok(())
    }

    /// Returns a complete response, and adds the reads of a transaction to the metrics. If the
    /// transaction writes, the applier has already counted its compares.
    fn finish(&self, response: PendingResponse, is_read_only: bool) -> response_op::Response {
        let (compares, ranges) = response.reads();
        let response = response.finish();

        if matches!(response, response_op::Response::ResponseTxn(_)) {
            let reads = ranges + if is_read_only { compares } else { 0 };
            self.context.metrics.mvcc_range_total.inc_by(reads);
            if is_read_only && reads > 1 {
                self.context.metrics.mvcc_txn_total.inc();
            }
        }
        response
    }

    /// Opens a range for reading in chunks. The header applies to the whole response.
    ///
    /// # Errors
    /// Fails if the caller lacks permission, the revision is compacted or in the future, or this
    /// member is not serving. A linearizable read also fails on a learner or without a quorum.
    pub async fn open_range(
        &self,
        caller: &Caller,
        request: &api::RangeRequest,
    ) -> Result<(RangeCursor, ResponseHeader)> {
        self.admit_read(caller, request.serializable).await?;
        self.context.metrics.mvcc_range_total.inc();
        let state = self.trusted.read()?;
        state.auth.may_read(&caller.identity, &request.key, &request.range_end)?;
        state.check_readable()?;

        let header = self.status.header_at(state.store.revision());
        let mut cursor = state.store.open_range(request)?;
        // The client decides how fast it reads, so the range must not hold up compaction.
        cursor.unpin();
        Ok((cursor, header))
    }

    /// The next keys of a range; `None` at the end.
    ///
    /// # Errors
    /// Returns `Compacted` if the range's revision has since been compacted, or an auth error if
    /// the caller may no longer read the keys in `request`. Also fails if the chunk can't be read
    /// or exceeds a memory limit.
    pub async fn next_chunk(
        &self,
        caller: &Caller,
        request: &api::RangeRequest,
        cursor: &mut RangeCursor,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Option<Vec<mvccpb::KeyValue>>> {
        let before = cursor.clone();
        loop {
            // Other tasks run before the state is locked again.
            caller.permit.pace(WorkKind::Read).await;
            let chunk = self.retry_until_readable(|state| {
                state.auth.may_read(
                    &caller.identity.long_lived(),
                    &request.key,
                    &request.range_end,
                )?;
                state.store.next_chunk(cursor, max_keys, max_bytes)
            });
            let Some(chunk) = chunk.await? else { return Ok(None) };

            // The cursor keeps the chunk until all of its values are read.
            let mut size = cursor.size();
            size += ResponseSize::of(&chunk);
            let bytes = caller.permit.response_bytes(size);
            if !caller.permit.try_reserve(bytes) {
                // There is no memory for the chunk. Drop it, wait for memory, and read it again.
                drop(chunk);
                *cursor = before.clone();
                caller.permit.wait_for(bytes).await?;
            } else if !cursor.has_unread_values() {
                return Ok(Some(chunk));
            }
        }
    }

    /// Repeats `read` until all values that it needs are readable, for at most the request timeout.
    /// A value may have to be fetched from the disk, or from another member if its block is
    /// corrupt.
    ///
    /// # Errors
    /// Returns any error from `read`, or `Timeout` if the disk is too slow.
    async fn retry_until_readable<T>(
        &self,
        mut read: impl FnMut(&StateMachine) -> Result<T>,
    ) -> Result<T> {
        let mut attempt = || read(&*self.trusted.read()?);
        let response = attempt();
        if !matches!(response, Err(Error::Unreadable)) {
            return response;
        }

        let until = self.context.clock.now() + self.context.settings.request_timeout();
        loop {
            let round = self.files.corruption.round();
            let response = tokio::select! {
                biased;
                response = self.files.read_with_fetch(&mut attempt) => response,
                () = self.context.clock.sleep_until(until) => return Err(Error::Timeout),
            };
            match response {
                Err(Error::Unreadable) if self.context.clock.now() < until => {
                    self.files.repaired_since(round, &*self.context.clock, until).await;
                }
                response => return response,
            }
        }
    }

    /// Checks that this member may serve a read. For a linearizable read, also waits until all
    /// previously acknowledged writes are applied locally.
    async fn admit_read(&self, caller: &Caller, serializable: bool) -> Result<()> {
        self.lifecycle.check_running()?;
        // A learner can serve linearizable reads, but as in etcd only its health checks use them.
        if !serializable && caller.identity != Identity::Server {
            self.status.check_voter()?;
        }
        if caller.require_leader {
            self.status.check_leader()?;
        }

        if !serializable {
            self.consensus.linearizable_barrier().await?;
        }
        preempt_client_request(&caller.identity).await;
        Ok(())
    }

    /// Writes one key.
    ///
    /// # Errors
    /// Fails if the request is invalid, the caller lacks permission, a quota or limit is exceeded,
    /// the proposal fails, or the state machine rejects the write, for example because its lease
    /// does not exist. After `Timeout`, the outcome of any write is unknown.
    /// `AppliedWithoutResponse` means that the write succeeded but there was no memory for its
    /// response.
    pub async fn put(&self, caller: &Caller, request: api::PutRequest) -> Result<api::PutResponse> {
        match self.write(caller, Op::Put(request)).await? {
            response_op::Response::ResponsePut(mut response) => {
                self.status.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("unexpected put response: {other:?}"),
        }
    }

    /// Deletes a range of keys, in one revision.
    ///
    /// # Errors
    /// Fails if the request is invalid, the caller lacks permission, a limit is exceeded, or the
    /// proposal fails. See `put` for `Timeout` and `AppliedWithoutResponse`.
    pub async fn delete_range(
        &self,
        caller: &Caller,
        request: api::DeleteRangeRequest,
    ) -> Result<api::DeleteRangeResponse> {
        match self.write(caller, Op::DeleteRange(request)).await? {
            response_op::Response::ResponseDeleteRange(mut response) => {
                self.status.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("unexpected delete response: {other:?}"),
        }
    }

    /// Runs a transaction. Read-only transactions bypass the log.
    ///
    /// # Errors
    /// Returns `TooManyOps` if the transaction has too many operations or compares too many keys.
    /// Otherwise fails like `range` and `put`.
    pub async fn txn(&self, caller: &Caller, request: api::TxnRequest) -> Result<api::TxnResponse> {
        let reply = if is_read_only(&request) {
            self.read_txn(caller, &request).await?
        } else {
            self.write(caller, Op::Txn(request)).await?
        };

        match reply {
            response_op::Response::ResponseTxn(mut response) => {
                self.status.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("unexpected transaction response: {other:?}"),
        }
    }

    /// Runs a read-only transaction on this member's state.
    async fn read_txn(
        &self,
        caller: &Caller,
        request: &api::TxnRequest,
    ) -> Result<response_op::Response> {
        validation::check_txn(request, self.context.settings.flags.max_txn_ops)?;

        let mut timer = RequestTimer::start(&self.context, "ReadonlyTxn");
        self.admit_read(caller, is_serializable(request)).await?;

        let outcome = self.read(caller, ReadRequest::Txn(request)).await;
        timer.has_succeeded = outcome.is_ok();

        let (_revision, response) = outcome?;
        Ok(response)
    }

    /// Authorizes a read-only request, and starts its response.
    fn start_response(
        &self,
        state: &StateMachine,
        caller: &Caller,
        request: ReadRequest<'_>,
    ) -> Result<PendingResponse> {
        request.authorize(state, caller)?;
        state.check_readable()?;
        match request {
            ReadRequest::Range(range) => PendingResponse::to_range(&state.store, range.clone()),
            ReadRequest::Txn(txn) => {
                self.proposer.check_compares(state, txn)?;
                Ok(PendingResponse::to_txn(&state.store, txn.clone()))
            }
        }
    }

    /// Writes keys, and reads the previous or current values that the response contains.
    async fn write(&self, caller: &Caller, op: Op) -> Result<response_op::Response> {
        let reader = Reader::new(caller, None);
        let Response::Written(mut response) = self.proposer.propose(caller, op).await? else {
            unreachable!("a KV write always has a KV response")
        };

        if !response.is_complete() {
            Box::pin(self.read_write_response(&mut response, reader)).await.map_err(after_apply)?;
        }
        Ok(self.finish(*response, false))
    }

    /// Reads the rest of the response to a write. Its memory was reserved before the proposal, but
    /// other writes may have made it larger since.
    async fn read_write_response(
        &self,
        response: &mut PendingResponse,
        reader: Reader<'_>,
    ) -> Result<()> {
        // Most of these responses are small, and incomplete only because the applier ran out of its
        // key budget, so read one chunk before waiting for memory or in the fair queue.
        self.step(response, reader).await?;

        let permit = &reader.caller.permit;
        while !response.is_complete() {
            permit.wait_for(reader.needed_bytes(response)).await?;
            let _queue_slot = permit.acquire(WorkKind::Read).await;
            self.resume_read(response, reader).await?;
        }
        Ok(())
    }

    /// Compacts the history up to a revision. With `physical`, waits until the records are removed.
    ///
    /// # Errors
    /// Fails if the revision is already compacted or in the future, the caller lacks permission,
    /// the proposal fails, or the server stops. After `Timeout`, the outcome is unknown.
    pub async fn compact(
        &self,
        caller: &Caller,
        request: api::CompactionRequest,
    ) -> Result<api::CompactionResponse> {
        let physical = request.physical;
        let revision = request.revision;
        let mut response = match self.proposer.propose(caller, Op::Compaction(request)).await? {
            Response::Compaction(response) => response,
            other => unreachable!("unexpected compaction response: {other:?}"),
        };

        if physical {
            let done = self.sweep_progress.wait_done(revision);
            let stopped = self.lifecycle.stopped();
            tokio::select! {
                biased;
                _ = done => {}
                _ = stopped => return Err(Error::Stopped),
            }
        }
        self.status.complete(&mut response.header);
        Ok(response)
    }

    /// The size limit for one chunk of a streamed range.
    pub fn chunk_bytes_max(&self) -> usize {
        self.context.settings.limits.max_request_bytes
    }
}

/// Maps the error for a write that was applied but whose response cannot be read. It must not look
/// like a rejection, or the client would assume that nothing was written.
fn after_apply(error: Error) -> Error {
    match error {
        Error::Unreadable | Error::Compacted | Error::NotServing => Error::Timeout,
        Error::ResponseTooLarge(_) | Error::OverLimit => Error::AppliedWithoutResponse,
        error => error,
    }
}

/// Whether all operations of a transaction are ranges. A nested transaction counts as a write, as
/// in etcd (`etcdserver/txn`, `IsTxnReadonly`).
fn is_read_only(request: &api::TxnRequest) -> bool {
    ranges(request).count() == request.success.len() + request.failure.len()
}

/// Whether a read-only transaction may read stale data: all of its ranges must allow that. A
/// transaction with only compares is linearizable.
fn is_serializable(request: &api::TxnRequest) -> bool {
    let operations = request.success.len() + request.failure.len();
    ranges(request).all(|range| range.serializable) && operations > 0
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
    fn applied_write_is_never_reported_as_rejected() {
        for error in [Error::Unreadable, Error::Compacted, Error::NotServing] {
            assert_eq!(after_apply(error), Error::Timeout);
        }
    }

    #[test]
    fn compare_only_txn_is_linearizable() {
        let compare_only = txn(vec![]);
        assert!(is_read_only(&compare_only));
        assert!(!is_serializable(&compare_only));
    }

    #[test]
    fn txn_is_serializable_only_if_all_its_reads_are() {
        let serializable = txn(vec![read(true)]);
        assert!(is_read_only(&serializable) && is_serializable(&serializable));

        let mixed = txn(vec![read(true), read(false)]);
        assert!(is_read_only(&mixed) && !is_serializable(&mixed));
    }

    #[test]
    fn txn_with_a_nested_txn_is_not_read_only() {
        let nested = api::RequestOp { request: Some(request_op::Request::RequestTxn(txn(vec![]))) };
        assert!(!is_read_only(&txn(vec![read(true), nested])));
    }

    fn txn(success: Vec<api::RequestOp>) -> api::TxnRequest {
        api::TxnRequest { success, ..Default::default() }
    }

    fn read(serializable: bool) -> api::RequestOp {
        let range = api::RangeRequest { serializable, ..Default::default() };
        api::RequestOp { request: Some(request_op::Request::RequestRange(range)) }
    }
}
