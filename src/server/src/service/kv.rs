//! The KV service: ranges, puts, deletions, transactions and compactions.

use super::consensus::Consensus;
use super::permissions::{Caller, next_step};
use super::proposer::Proposer;
use crate::admission::{Turn, Work};
use crate::data_files::table::DataFileTable;
use crate::member::{Lifecycle, RaftStatus, Removal, Settings, State};
use crate::metrics::Metrics;
use detcd_env::Clock;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::{ResponseHeader, request_op, response_op};
use detcd_proto::raftpb::MigrationPhase;
use detcd_proto::{Error, Result, etcdserverpb as api, mvccpb};
use detcd_state::apply::operations::Needs;
use detcd_state::apply::request::Op;
use detcd_state::apply::{Response, StateMachine, admission};
use detcd_state::auth::Identity;
use detcd_state::mvcc::{PendingResponse, RangeCursor};
use std::sync::Arc;

/// The most keys that a read takes in one step, while the state is locked.
const CHUNK_KEYS: Threshold = Threshold::new("kv/chunk-keys", 512, 1);
/// About the most memory that one step adds to a response.
const STEP_BYTES: Threshold = Threshold::new("kv/step-bytes", 2 << 20, 1 << 10);

/// What a response is to. Only a whole one is refused when it gets too long; the others are cut.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    Whole,
    Page,
    Written,
}

/// Reads and writes keys.
pub struct KvService {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) removal: Arc<Removal>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) proposer: Arc<Proposer>,
}

impl KvService {
    /// Reads a range of keys, in bounded steps at one pinned revision.
    pub async fn range(
        &self,
        caller: &Caller,
        request: api::RangeRequest,
    ) -> Result<api::RangeResponse> {
        let begun = self.clock.now();
        let response = self.read_range(caller, request).await;
        let success = if response.is_ok() { "true" } else { "false" };
        let took = (self.clock.now() - begun).as_secs_f64();
        let durations = &self.metrics.range_duration_seconds;
        durations.with_label_values(&[success]).observe(took);
        self.proposer.observe("Range", begun, response.is_ok());
        response
    }

    async fn read_range(
        &self,
        caller: &Caller,
        request: api::RangeRequest,
    ) -> Result<api::RangeResponse> {
        self.admit_read(caller, request.serializable).await?;
        self.metrics.mvcc_range_total.inc();
        let latest = request.revision <= 0;
        let open = |state: &StateMachine| {
            state.auth.may_read(&caller.who, &request.key, &request.range_end)?;
            state.check_readable()?;
            PendingResponse::to_range(&state.store, request.clone())
        };
        // A client that asks for a page goes on after its last key, however many it gets.
        let is_page = request.limit > 0 && request.sort_order == 0 && request.sort_target == 0;
        let reading = if is_page { Reading::Page } else { Reading::Whole };
        match self.read(caller, open, latest, reading).await? {
            (revision, response_op::Response::ResponseRange(mut response)) => {
                response.header = Some(self.status.header_at(revision));
                Ok(response)
            }
            (_, other) => unreachable!("a range got the response {other:?}"),
        }
    }

    /// Reads a response at one revision, and returns both. A read of the latest revision may start
    /// again at a later one. `open` authorizes the caller before it looks at anything else.
    async fn read(
        &self,
        caller: &Caller,
        open: impl Fn(&StateMachine) -> Result<PendingResponse>,
        latest: bool,
        reading: Reading,
    ) -> Result<(i64, response_op::Response)> {
        let (permit, mut turn) = (&caller.permit, None);
        loop {
            let (revision, response, read) = {
                let state = self.state.read();
                self.lifecycle.check_trusted()?;
                let mut response = open(&state)?;
                let read = response.read_on(&state.store, &mut CHUNK_KEYS.get());
                match read {
                    Ok(true) => {}
                    Ok(false) | Err(Error::Unreadable) => response.pin(&state.store),
                    Err(error) => return Err(error),
                }
                (state.store.revision(), response, read)
            };
            // A read that must wait holds nothing meanwhile, and starts again.
            let bytes = response.memory_bytes();
            permit.note_read(bytes);
            if read == Ok(false)
                && let turn = turn.get_or_insert_with(|| permit.queue(Work::Read, 1))
                && !turn.has_begun()
            {
                drop(response);
                turn.begun().await;
            } else if !permit.try_reserve(bytes) {
                drop((response, turn.take()));
                Box::pin(permit.reserve(bytes)).await?;
            } else if read == Ok(true) {
                return Ok((revision, self.finish(response, true)));
            } else {
                // Most reads end above. Without the box, they would all carry the memory for this.
                match Box::pin(self.read_on(response, caller, reading, turn.take())).await {
                    // A snapshot was installed meanwhile, and its history starts after this
                    // revision.
                    Err(Error::Compacted) if latest => {}
                    response => return response.map(|response| (revision, response)),
                }
            }
        }
    }

    /// Reads the rest of a response, in steps between which other tasks run. A read is refused once
    /// permissions have changed.
    ///
    /// The response to a write is cut when it gets too long, never refused: after an error the
    /// client would believe that its write was not applied.
    async fn read_on(
        &self,
        mut response: PendingResponse,
        caller: &Caller,
        reading: Reading,
        mut turn: Option<Turn>,
    ) -> Result<response_op::Response> {
        let (permit, mut is_first) = (&caller.permit, true);
        let is_read = reading != Reading::Written;
        loop {
            detcd_env::yield_now().await;
            let mut bytes = response.memory_bytes() + STEP_BYTES.get();
            permit.note_read(bytes);
            let step = |state: &StateMachine| {
                self.lifecycle.check_trusted()?;
                if is_read {
                    state.auth.is_unchanged(&caller.who)?;
                }
                // Under pressure, a step that may be long gets its memory beforehand.
                if !std::mem::take(&mut is_first)
                    && permit.is_scarce()
                    && !permit.try_reserve(bytes)
                {
                    return Ok(None);
                }
                response.read_on(&state.store, &mut CHUNK_KEYS.get()).map(Some)
            };
            let is_done = self.when_readable(step).await?;
            self.state.cache_queues(response.take_creations());
            bytes = is_done.map_or(bytes, |_| response.memory_bytes());
            if !permit.try_reserve(bytes) {
                // Whoever has the memory may need this turn to get done.
                turn = None;
                if is_read { permit.reserve(bytes).await? } else { permit.wait_for(bytes).await }
            }
            if is_done == Some(true) {
                return Ok(self.finish(response, is_read));
            }
            // JSON takes several times the memory.
            let is_json = permit.kind().is_json;
            let weight = if is_json { 2 * response.memory_bytes() } else { response.bytes() };
            // A shorter page costs only another call.
            let weight = if reading == Reading::Page { 2 * weight } else { weight };
            if weight > self.settings.limits.max_response_bytes {
                if reading == Reading::Whole {
                    permit.note_refusal();
                    return Err(Error::ResponseTooLarge);
                }
                response.cut();
            }
            turn.get_or_insert_with(|| permit.queue(Work::Read, 1)).begun().await;
        }
    }

    /// Takes a complete response, and counts the reads of a transaction. The applier has counted
    /// the compares of one that writes.
    fn finish(&self, response: PendingResponse, is_read_only: bool) -> response_op::Response {
        let ((compares, ranges), response) = (response.reads(), response.finish());
        if matches!(response, response_op::Response::ResponseTxn(_)) {
            let reads = ranges + if is_read_only { compares } else { 0 };
            self.metrics.mvcc_range_total.inc_by(reads);
            self.metrics.mvcc_txn_total.inc_by(u64::from(is_read_only && reads > 1));
        }
        response
    }

    /// Opens a range that is read in chunks. The header is that of the whole response.
    pub(crate) async fn open_range(
        &self,
        caller: &Caller,
        request: &api::RangeRequest,
    ) -> Result<(RangeCursor, ResponseHeader)> {
        self.admit_read(caller, request.serializable).await?;
        self.metrics.mvcc_range_total.inc();
        let state = self.state.read();
        self.lifecycle.check_trusted()?;
        state.auth.may_read(&caller.who, &request.key, &request.range_end)?;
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
    /// `Compacted` when the revision of the range was compacted meanwhile; a refusal when the
    /// caller may no longer read the keys of `request`.
    pub(crate) async fn next_chunk(
        &self,
        caller: &Caller,
        request: &api::RangeRequest,
        cursor: &mut RangeCursor,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Option<Vec<mvccpb::KeyValue>>> {
        // Other tasks run before the state is locked again.
        caller.permit.pace(Work::Read).await;
        self.when_readable(|state| {
            self.lifecycle.check_trusted()?;
            state.auth.may_read(&caller.who.for_long(), &request.key, &request.range_end)?;
            state.store.next_chunk(cursor, max_keys, max_bytes)
        })
        .await
    }

    /// Repeats `read` until all values that it needs are readable, for at most the request timeout.
    /// A value may have to be fetched from the disk, or from another member if its block is
    /// corrupt.
    ///
    /// # Errors
    /// The errors of `read`; `Timeout` when the disk took too long.
    async fn when_readable<T>(
        &self,
        mut read: impl FnMut(&StateMachine) -> Result<T>,
    ) -> Result<T> {
        let mut read = || read(&self.state.read());
        let response = read();
        if !matches!(response, Err(Error::Unreadable)) {
            return response;
        }
        let until = self.clock.now() + self.settings.request_timeout();
        loop {
            let round = self.files.corruption.round();
            let response = tokio::select! {
                biased;
                response = self.files.when_fetched(&mut read) => response,
                () = self.clock.sleep_until(until) => return Err(Error::Timeout),
            };
            match response {
                Err(Error::Unreadable) if self.clock.now() < until => {
                    self.files.repaired_since(round, &*self.clock, until).await;
                }
                response => return response,
            }
        }
    }

    async fn admit_read(&self, caller: &Caller, serializable: bool) -> Result<()> {
        self.lifecycle.check_running()?;
        self.lifecycle.check_trusted()?;
        let view = self.status.view();
        if view.is_learner && !serializable {
            return Err(Error::NotSupportedForLearner);
        }
        if caller.require_leader && view.leader == 0 {
            return Err(Error::NoLeader);
        }
        if !serializable {
            self.consensus.linearizable_barrier().await?;
            if caller.who != Identity::Server && self.is_copy()? {
                // The source is asked as root.
                self.state.read().authorizer(&caller.who).check(&Needs::User)?;
                Box::pin(self.await_source()).await?;
            }
        }
        next_step(&*self.clock, &caller.who).await;
        Ok(())
    }

    /// Whether the newest writes are on the source of this cluster.
    fn is_copy(&self) -> Result<bool> {
        if self.proposer.source.is_some() {
            self.proposer.check_begun()?;
        }
        let phase = self.state.read().migration.phase();
        Ok(matches!(phase, MigrationPhase::Following | MigrationPhase::Closing))
    }

    /// Waits until the copy has what the source has now.
    async fn await_source(&self) -> Result<()> {
        const PAUSE: std::time::Duration = std::time::Duration::from_millis(5);
        const BEHIND: Error =
            Error::Migrating("this copy can't catch up with its source; read with --consistency=s");
        self.state.read().migration.check_imported()?;
        let caught_up = self.clock.within(self.settings.election_timeout * 2, async {
            let mut link = loop {
                match self.proposer.source.as_ref()?.shared() {
                    Some(link) => break link,
                    None => self.clock.sleep(PAUSE).await,
                }
            };
            let revision = link.revision().await.ok()?;
            while self.state.revision() < revision {
                self.clock.sleep(PAUSE).await;
            }
            self.state.read().migration.get()?.divergence.is_empty().then_some(())
        });
        caught_up.await.flatten().ok_or(BEHIND)
    }

    /// Writes one key. After `Timeout` the outcome of any write is unknown.
    pub async fn put(&self, caller: &Caller, request: api::PutRequest) -> Result<api::PutResponse> {
        match self.write(caller, Op::Put(request)).await? {
            response_op::Response::ResponsePut(mut response) => {
                self.status.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a put got the response {other:?}"),
        }
    }

    /// Deletes a range of keys, in one revision.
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
            other => unreachable!("a deletion got the response {other:?}"),
        }
    }

    /// Runs a transaction. One that only reads does not go through the log.
    pub async fn txn(&self, caller: &Caller, request: api::TxnRequest) -> Result<api::TxnResponse> {
        let reply = match reads_only(&request) {
            Some(serializable) => {
                let begun = self.clock.now();
                admission::check_txn(&request, self.settings.limits.max_txn_ops)?;
                self.admit_read(caller, serializable).await?;
                let latest = ranges(&request).all(|range| range.revision <= 0);
                let open = |state: &StateMachine| {
                    state.authorizer(&caller.who).check(&Needs::Txn(&request))?;
                    state.check_readable()?;
                    self.proposer.check_compares(state, &request)?;
                    Ok(PendingResponse::to_txn(&state.store, request.clone()))
                };
                let response = self.read(caller, open, latest, Reading::Whole).await;
                self.proposer.observe("ReadonlyTxn", begun, response.is_ok());
                response?.1
            }
            None => self.write(caller, Op::Txn(request)).await?,
        };
        match reply {
            response_op::Response::ResponseTxn(mut response) => {
                self.status.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a transaction got the response {other:?}"),
        }
    }

    /// Writes keys, and reads the previous or current values that the response contains.
    async fn write(&self, caller: &Caller, op: Op) -> Result<response_op::Response> {
        let Response::Written(response) = self.proposer.propose(caller, op).await? else {
            unreachable!("a write of keys gets the response of one")
        };
        if response.is_complete() {
            return Ok(self.finish(*response, false));
        }
        Box::pin(self.read_on(*response, caller, Reading::Written, None)).await.map_err(|error| {
            match error {
                // The write is applied, but this member can't read its result.
                Error::Unreadable | Error::Compacted | Error::NotServing => Error::Timeout,
                error => error,
            }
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
        let mut response = match self.proposer.propose(caller, Op::Compaction(request)).await? {
            Response::Compaction(response) => response,
            other => unreachable!("a compaction got the response {other:?}"),
        };
        if physical {
            let done = self.removal.wait_done(revision);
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
