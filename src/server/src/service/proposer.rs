//! Checks a request, proposes it, and waits until this member has applied it.
//!
//! A new kind of operation goes into the log only once every member knows it, so that members can
//! be upgraded one by one. The feature versions are in `apply/operations.rs`.

use super::consensus::Consensus;
use super::permissions::{Caller, Permissions, next_step};
use super::write_memory;
use crate::admission::{Turn, WRITE_COST_MIN, Work};
use crate::member::{
    Backlog, Checkpointing, Event, Lifecycle, PendingTable, RaftStatus, Settings, State,
};
use crate::metrics::Metrics;
use crate::space::Space;
use crate::transport::source::Source;
use crate::transport::streams::Peers;
use detcd_env::{Clock, Mono};
use detcd_proto::raftpb::ClusterVersion;
use detcd_proto::{Error, Result, etcdserverpb as api, raftpb};
use detcd_raft::NodeId;
use detcd_state::apply::operations::Needs;
use detcd_state::apply::request::Op;
use detcd_state::apply::{Authorizer, Response, StateMachine, operations, request, validation};
use detcd_state::auth::Identity;
use detcd_state::migration;
use futures::future::join_all;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Puts requests into the log.
pub struct Proposer {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) pending: Arc<PendingTable>,
    pub(crate) space: Arc<Space>,
    pub(crate) checkpoints: Arc<Checkpointing>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) permissions: Arc<Permissions>,
    /// The cluster of `--follow`.
    pub(crate) source: Option<Arc<Source>>,
}

/// Counts a failed proposal when it is dropped. As in etcd, one whose caller gives up has failed.
struct Failure<'a>(Option<&'a Metrics>);

impl Drop for Failure<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|metrics| metrics.proposals_failed_total.inc());
    }
}

impl Proposer {
    /// Puts a request into the log and waits until this member has applied it.
    ///
    /// # Errors
    /// A refusal by the state machine; `TooManyRequests` when too many requests wait; `NoLeader`
    /// when the request was never sent to a leader; `Timeout` when its outcome is unknown.
    pub async fn propose(&self, caller: &Caller, op: Op) -> Result<Response> {
        // This check comes first, as in etcd, so that a malformed request always gets the same
        // error.
        validation::validate(&op, self.settings.flags.max_txn_ops)?;
        self.admit_write(caller)?;
        let operation = operations::of(&op);
        if operation.touches_data {
            self.lifecycle.check_trusted()?;
        }
        // Apply can tell an ended token only where it checks the revision: for keys.
        let is_of_keys = matches!(op, Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_));
        if caller.who.has_token() && !is_of_keys {
            Box::pin(self.consensus.linearizable_barrier()).await?;
        }
        // Apply decides. This keeps unauthorized callers from the log, and from the checks below:
        // their errors depend on the data, and the quota raises an alarm.
        let is_permitted = |authorizer: &Authorizer| {
            authorizer.check(&operation.needs)?;
            // Apply lets anybody run a transaction that names no key.
            if is_of_keys { authorizer.check(&Needs::User) } else { Ok(()) }
        };
        self.permissions.check(caller, is_permitted).await?;

        if write_memory::may_need_memory(&op) && !caller.permit.is_internal() {
            Box::pin(write_memory::reserve(&self.state, &caller.permit, &op)).await?;
        }
        let cost = op.encoded_len().max(WRITE_COST_MIN);
        let mut turn = caller.permit.queue(Work::Write, cost);
        if !turn.has_begun() {
            Box::pin(self.await_turn(&mut turn)).await?;
        }
        if operation.cost.bytes() > 0 && self.is_checkpoint_late() {
            Box::pin(self.await_checkpoint()).await?;
        }

        next_step(&*self.clock, &caller.who).await;
        if self.source.is_some() {
            Box::pin(self.admit_beside_source(caller, &op)).await?;
        }
        if let Op::Txn(request) = &op {
            self.check_compares(&self.state.read(), request)?;
        }
        let live_bytes = self.state.read().store.live_bytes();
        self.space.admit(live_bytes, operation.cost.bytes())?;
        self.propose_checked(&caller.who, op, Some(turn)).await
    }

    /// Whether the values that only a checkpoint lets out of memory take too much of it.
    fn is_checkpoint_late(&self) -> bool {
        self.checkpoints.backlog(self.settings.limits.memory()) >= Backlog::Late
            && !self.space.is_disk_full()
    }

    /// Slows writes down to the pace of the checkpoints.
    pub(crate) async fn await_checkpoint(&self) -> Result<()> {
        while self.is_checkpoint_late() {
            self.lifecycle.check_running()?;
            self.lifecycle.check_trusted()?;
            let next = self.checkpoints.wait_for(self.checkpoints.newest() + 1);
            self.clock.within(self.settings.election_timeout, next).await;
        }
        Ok(())
    }

    /// Waits for the turn of a write, for as long as there is a leader.
    async fn await_turn(&self, turn: &mut Turn) -> Result<()> {
        while self.clock.within(self.settings.request_timeout(), turn.begun()).await.is_none() {
            if !self.status.has_leader() {
                return Err(Error::NoLeader);
            }
        }
        Ok(())
    }

    /// Keeps a new cluster empty for its copy, and lets a compaction wait for the write-back.
    async fn admit_beside_source(&self, caller: &Caller, op: &Op) -> Result<()> {
        const PAUSE: Duration = Duration::from_millis(50);
        // Anybody may list the alarms, and log in.
        if !matches!(operations::of(op).needs, Needs::Nothing | Needs::User) {
            self.permissions.check_users_known(caller)?;
        }
        if operations::of(op).touches_data || operations::changes_users(op) {
            self.check_begun()?;
        }
        let until = self.clock.now() + self.settings.request_timeout();
        while let Op::Compaction(request) = op
            && self.state.read().is_unwritten(request.revision)
            && self.clock.now() < until
        {
            self.clock.sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Refuses while a cluster with `--follow` is empty, and has not begun to copy.
    pub(crate) fn check_begun(&self) -> Result<()> {
        let state = self.state.read();
        let is_new = state.migration.get().is_none() && state.store.revision() == 1;
        if is_new && self.source.is_some() { Err(migration::IS_IMPORTING) } else { Ok(()) }
    }

    /// Proposes a request of this member itself, without the checks of `propose` for learners,
    /// overload, corrupt state, the quota and permissions.
    pub(crate) async fn propose_own(&self, op: Op) -> Result<Response> {
        validation::validate(&op, self.settings.flags.max_txn_ops)?;
        self.propose_checked(&Identity::Server, op, None).await
    }

    async fn propose_checked(
        &self,
        who: &Identity,
        op: Op,
        turn: Option<Turn>,
    ) -> Result<Response> {
        let (kind, begun) = (operations::of(&op).name, self.clock.now());
        let response = self.propose_once(who, op, turn).await;
        // As in etcd, a request that apply refuses is a success here.
        use Error::{NoLeader, RequestTooLarge, Stopped, Timeout, TooManyRequests};
        let has_failed = matches!(
            response,
            Err(NoLeader | RequestTooLarge | Stopped | Timeout | TooManyRequests)
        );
        self.observe(kind, begun, !has_failed);
        response
    }

    async fn propose_once(&self, who: &Identity, op: Op, turn: Option<Turn>) -> Result<Response> {
        self.lifecycle.check_running()?;
        let feature_version = operations::of(&op).feature_version;
        // Every version knows the operations of feature version 1.
        if feature_version > 1 {
            Box::pin(self.await_feature_version(feature_version)).await?;
        }
        let bytes = raftpb::Request { id: u64::MAX, op: None, ..Default::default() }.encoded_len()
            + op.encoded_len();
        // A revision of the source may have any size, and must not be split.
        if bytes > self.settings.limits.max_request_bytes && !matches!(op, Op::Migration(_)) {
            return Err(Error::RequestTooLarge);
        }
        let (id, response) = self.enter(bytes, turn)?;
        next_step(&*self.clock, who).await;
        // A member does not repeat its own requests: what it decided as the leader of one term may
        // be wrong in the next.
        let again = *who != Identity::Server;
        self.consensus
            .send(Event::Propose { id, data: request::encode(id, who, op), again })
            .await?;
        let mut failure = Failure(Some(&self.metrics));
        let response = response.await.map_err(|_| Error::Stopped)?;
        if !matches!(response, Err(Error::Timeout | Error::NoLeader)) {
            failure.0.take();
        }
        response
    }

    pub(crate) fn admit_write(&self, caller: &Caller) -> Result<()> {
        self.lifecycle.check_running()?;
        let view = self.status.view();
        if view.is_learner {
            return Err(Error::NotSupportedForLearner);
        }
        if caller.require_leader && view.leader == 0 {
            return Err(Error::NoLeader);
        }
        if view.commit > view.applied + self.settings.limits.max_apply_lag {
            return Err(Error::TooManyRequests);
        }
        Ok(())
    }

    /// Refuses a transaction whose compares read too many keys. Every member evaluates the compares
    /// before it writes, and later writes wait for that.
    pub(crate) fn check_compares(
        &self,
        state: &StateMachine,
        request: &api::TxnRequest,
    ) -> Result<()> {
        let compared = state.store.compared_keys(request);
        let is_bounded = compared <= self.settings.limits.max_compared_keys;
        if is_bounded { Ok(()) } else { Err(Error::TooManyOps) }
    }

    pub(crate) fn enter(
        &self,
        bytes: usize,
        turn: Option<Turn>,
    ) -> Result<(u64, oneshot::Receiver<Result<Response>>)> {
        let mut pending = self.pending.lock();
        // A server that stops responds to everybody in this table once, so nobody may enter it
        // later.
        self.lifecycle.check_running()?;
        // Read under the lock, so that a later request never has an earlier deadline.
        let deadline = self.clock.now() + self.settings.request_timeout();
        pending.enter(bytes, deadline, turn.map(|turn| Box::new(turn) as _))
    }

    /// Counts how long a request has taken.
    pub(crate) fn observe(&self, kind: &str, begun: Mono, is_ok: bool) {
        let took = (self.clock.now() - begun).as_secs_f64();
        let labels = [kind, if is_ok { "true" } else { "false" }];
        self.metrics.request_duration_seconds.with_label_values(&labels).observe(took);
    }

    /// Makes sure that every member knows the operations of a feature version. If the cluster has
    /// not noted that yet, the others are asked now.
    ///
    /// # Errors
    /// `NotCapable` when a member is older than that, or does not respond.
    pub(crate) async fn await_feature_version(&self, feature_version: u32) -> Result<()> {
        if self.settings.feature_version < feature_version {
            return Err(Error::NotCapable);
        }
        if self.state.read().members.feature_version() >= feature_version {
            return Ok(());
        }
        for (other, known) in self.ask_feature_versions().await {
            if known.is_none_or(|known| known < feature_version) {
                let member = self.state.named(other);
                tracing::warn!(
                    member,
                    ?known,
                    feature_version,
                    "refused a request: another member is too old for it, or does not respond"
                );
                return Err(Error::NotCapable);
            }
        }
        // The version of the cluster stays as it is.
        let raise = Op::ClusterVersion(ClusterVersion { version: String::new(), feature_version });
        Box::pin(self.propose_checked(&Identity::Server, raise, None)).await.map(|_| ())
    }

    /// The highest feature version that every member knows; 0 if one of them does not respond.
    pub(crate) async fn common_feature_version(&self) -> u32 {
        let others = self.ask_feature_versions().await.into_iter();
        others.map(|(_, known)| known.unwrap_or(0)).fold(self.settings.feature_version, u32::min)
    }

    /// The feature version that each other member knows; `None` for one that does not respond.
    async fn ask_feature_versions(&self) -> Vec<(NodeId, Option<u32>)> {
        let me = self.settings.member_id;
        let others: Vec<NodeId> = {
            let state = self.state.read();
            state.members.iter().map(|member| member.id).filter(|id| *id != me).collect()
        };
        let responses = join_all(others.iter().map(|other| self.ask_feature_version(*other))).await;
        others.into_iter().zip(responses).collect()
    }

    /// The feature version that another member knows; `None` if it does not respond.
    async fn ask_feature_version(&self, other: NodeId) -> Option<u32> {
        Some(self.peers.info(other).await?.ok()?.feature_version)
    }
}
