//! Checks a request, proposes it, and waits until this member has applied it.

use super::feature_versions::FeatureVersions;
use super::permissions::{Caller, Permissions, preempt_client_request};
use super::trusted_state::TrustedState;
use super::write_admission::WriteAdmission;
use crate::admission::QueueSlot;
use crate::consensus::{Consensus, Event, PendingTable, RaftStatus};
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::space::Space;
use detcd_env::preemption::preemption_point;
use detcd_env::{MonotonicTime, recorder};
use detcd_proto::raftpb::ClusterVersion;
use detcd_proto::{Error, Result, etcdserverpb as api, raftpb};
use detcd_state::apply::request::Op;
use detcd_state::apply::{Response, StateMachine, operations, request, validation};
use detcd_state::auth::Identity;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Proposes requests to the Raft log.
pub struct Proposer {
    pub(crate) context: Arc<Context>,
    pub(crate) trusted: TrustedState,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) pending: Arc<PendingTable>,
    pub(crate) space: Arc<Space>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) permissions: Arc<Permissions>,
    pub(crate) admission: WriteAdmission,
    pub(crate) feature_versions: FeatureVersions,
}

/// A client that cancels sooner than this does not indicate a problem with the cluster.
const FAILED_WRITE_MIN: Duration = Duration::from_millis(500);

/// Records a request's duration when it is dropped, so that one which the client abandons counts
/// too, as a failure.
pub(crate) struct RequestTimer<'a> {
    context: &'a Context,
    /// The `type` label.
    kind: &'static str,
    started_at: MonotonicTime,
    pub(crate) has_succeeded: bool,
}

impl RequestTimer<'_> {
    /// The kind of request that also has a histogram of its own.
    pub(crate) const RANGE: &'static str = "Range";

    pub(crate) fn start<'a>(context: &'a Context, kind: &'static str) -> RequestTimer<'a> {
        RequestTimer { context, kind, started_at: context.clock.now(), has_succeeded: false }
    }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        let Context { clock, metrics, .. } = self.context;
        let took = (clock.now() - self.started_at).as_secs_f64();
        let success = if self.has_succeeded { "true" } else { "false" };

        metrics.request_duration_seconds.with_label_values(&[self.kind, success]).observe(took);
        if self.kind == RequestTimer::RANGE {
            metrics.range_duration_seconds.with_label_values(&[success]).observe(took);
        }
    }
}

/// Counts a proposal as failed if dropped before the proposal completes. As in etcd, this includes
/// proposals whose caller disconnects.
struct FailureCounter<'a> {
    context: &'a Context,
    started_at: MonotonicTime,
    is_client_request: bool,
    is_settled: bool,
}

impl Drop for FailureCounter<'_> {
    fn drop(&mut self) {
        if self.is_settled {
            return;
        }

        self.context.metrics.proposals_failed_total.inc();
        if self.is_client_request && self.context.clock.now() - self.started_at >= FAILED_WRITE_MIN
        {
            self.context.recorder.record(&recorder::Event::WriteFailed);
        }
    }
}

impl Proposer {
    /// Proposes a request and waits until this member has applied it.
    ///
    /// # Errors
    /// Returns `TooManyRequests` if too many requests are pending, `NoLeader` if the request was
    /// never sent to a leader, `Timeout` if its outcome is unknown, or the error from a preliminary
    /// check or the state machine.
    pub async fn propose(&self, caller: &Caller, op: Op) -> Result<Response> {
        // Validate first, as etcd does, so that a malformed request always gets the same error.
        validation::validate(&op, self.context.settings.flags.max_txn_ops)?;
        self.check_accepts_writes(caller)?;

        // The applier makes the final authorization decision. This early check keeps unauthorized
        // callers out of the log and away from the steps below, whose errors leak information about
        // the data and whose quota check can raise an alarm.
        let caller = self.permissions.authorize_write(caller, &op).await?;

        let queue_slot = self.admission.admit(&caller.permit, &op).await?;

        // The state may have changed while this request was waiting, so check its integrity and the
        // quota last.
        preempt_client_request(&caller.identity).await;
        self.check_against_state(&op)?;

        self.submit(&caller.identity, op, Some(queue_slot)).await
    }

    /// Rejects a key or lease operation if the state is untrusted, the quota would be exceeded, or
    /// the applier would be blocked for too long. Other operations are allowed even on a corrupt
    /// state, because one of them raises the CORRUPT alarm.
    fn check_against_state(&self, op: &Op) -> Result<()> {
        let operation = operations::of(op);
        if !operation.touches_data {
            return Ok(());
        }

        let state = self.trusted.read()?;
        if let Op::Txn(request) = op {
            self.check_compares(&state, request)?;
        }
        let live_bytes = state.store.live_bytes();
        drop(state);

        self.space.admit(live_bytes, operation.cost.bytes())
    }

    /// Proposes an internal request, skipping the learner, overload, corruption, quota and
    /// permission checks in `propose`.
    pub(crate) async fn propose_own(&self, op: Op) -> Result<Response> {
        validation::validate(&op, self.context.settings.flags.max_txn_ops)?;
        self.submit(&Identity::Server, op, None).await
    }

    /// Proposes a request that has passed its checks, and records its duration in the metrics.
    async fn submit(
        &self,
        identity: &Identity,
        op: Op,
        queue_slot: Option<QueueSlot>,
    ) -> Result<Response> {
        let mut timer = RequestTimer::start(&self.context, operations::of(&op).name);
        let response = self.send_and_await_apply(identity, op, queue_slot, timer.started_at).await;

        // As in etcd, a request that the state machine rejects counts as a success here.
        use Error::{NoLeader, RequestTooLarge, Stopped, Timeout, TooManyRequests};
        timer.has_succeeded = !matches!(
            response,
            Err(NoLeader | RequestTooLarge | Stopped | Timeout | TooManyRequests)
        );
        response
    }

    /// Sends a request to the consensus task and waits for the applier's response.
    pub(crate) async fn send_and_await_apply(
        &self,
        identity: &Identity,
        op: Op,
        queue_slot: Option<QueueSlot>,
        started_at: MonotonicTime,
    ) -> Result<Response> {
        self.lifecycle.check_running()?;
        let feature_version = operations::of(&op).feature_version;
        // Every release supports the operations in feature version 1.
        if feature_version > 1 {
            Box::pin(self.await_feature_version(feature_version)).await?;
        }

        let bytes = request_bytes(&op);
        if bytes > self.context.settings.limits.max_request_bytes {
            return Err(Error::RequestTooLarge);
        }

        let (id, response) = self.register(bytes, queue_slot)?;

        // Sending to a bounded channel may suspend any task, including the member's own.
        preemption_point().await;

        // Lost client proposals are retried. Internal ones are not, because a decision made as the
        // leader of one term may be wrong in the next.
        let is_client_request = *identity != Identity::Server;
        let data = request::encode_with_nonce(id, self.context.clock.nonce(), identity, op);
        self.consensus.send(Event::Propose { id, data, may_resend: is_client_request }).await?;

        let context = &self.context;
        let mut counter =
            FailureCounter { context, started_at, is_client_request, is_settled: false };
        let response = response.await.map_err(|_| Error::Stopped)?;
        counter.is_settled = !matches!(response, Err(Error::Timeout | Error::NoLeader));
        response
    }

    /// Rejects a write if this member has stopped, is a learner, has no leader when the caller
    /// requires one, or has too many unapplied entries.
    #[inline]
    pub(crate) fn check_accepts_writes(&self, caller: &Caller) -> Result<()> {
        self.lifecycle.check_running()?;
        let view = self.status.view();
        if view.is_learner {
            return Err(Error::NotSupportedForLearner);
        }
        if caller.require_leader {
            self.status.check_leader()?;
        }
        if view.commit > view.applied + self.context.settings.limits.max_apply_lag {
            return Err(Error::TooManyRequests);
        }
        Ok(())
    }

    /// Rejects a transaction whose compares read too many keys. Every member evaluates the compares
    /// before writing, which blocks later writes.
    pub(crate) fn check_compares(
        &self,
        state: &StateMachine,
        request: &api::TxnRequest,
    ) -> Result<()> {
        let compared = state.store.compared_keys(request);
        let is_bounded = compared <= self.context.settings.limits.max_compared_keys;
        if is_bounded { Ok(()) } else { Err(Error::TooManyOps) }
    }

    /// Registers a request of `bytes` as pending. Returns its ID for the log entry, and the
    /// receiver of its response. `queue_slot` is held for as long as the request is pending.
    pub(crate) fn register(
        &self,
        bytes: usize,
        queue_slot: Option<QueueSlot>,
    ) -> Result<(u64, oneshot::Receiver<Result<Response>>)> {
        let mut pending = self.pending.lock();
        // Shutdown fails all pending requests only once, and a request added later would wait
        // forever, so check under the lock.
        self.lifecycle.check_running()?;
        // Read the clock under the lock, so that a later request never has an earlier deadline.
        let deadline = self.context.clock.now() + self.context.settings.request_timeout();
        pending.register(bytes, deadline, queue_slot.map(|queue_slot| Box::new(queue_slot) as _))
    }

    /// Ensures that every member supports a feature version, querying the peers if the cluster has
    /// not recorded that version yet.
    ///
    /// # Errors
    /// Returns `NotCapable` if a member is too old or does not respond.
    pub(crate) async fn await_feature_version(&self, feature_version: u32) -> Result<()> {
        if self.feature_versions.is_in_use(feature_version) {
            return Ok(());
        }
        self.feature_versions.check_supported_by_all(feature_version).await?;

        // Record the feature version in the log. An empty version leaves the cluster version
        // unchanged.
        let raise = Op::ClusterVersion(ClusterVersion { feature_version, ..Default::default() });
        Box::pin(self.submit(&Identity::Server, raise, None)).await.map(|_| ())
    }
}

/// The encoded length of a request with this operation and the longest ID, without its caller.
fn request_bytes(op: &Op) -> usize {
    let envelope = raftpb::Request { id: u64::MAX, op: None, ..Default::default() };
    envelope.encoded_len() + op.encoded_len()
}
