//! The consensus task, which owns the Raft core, feeds it events from a single inbox, and
//! dispatches its output.
//!
//! The task never waits for a disk, a peer or a caller. Events that arrive while it is busy are
//! drained together, so that proposals form one batch and reads share one read index.

use super::applier::ApplyJob;
use super::forwarded::ForwardedProposals;
use super::health::HealthMonitor;
use super::log_writer::LogJob;
use super::reads::Reads;
use super::reconfig_check::MembershipOptions;
use super::removal_shutdown::RemovalShutdown;
use super::rounds::Rounds;
use super::ticker::TICKS_PER_HEARTBEAT;
use super::violations::Violations;
use crate::consensus::{Event, Installed, MemberChange, PendingTable, RaftStatus, ReadWait};
use crate::context::Context;
use crate::lifecycle::{Change, Lifecycle};
use crate::pacing::CheckpointSchedule;
use crate::rng::SharedRng;
use crate::settings::MemoryLimit;
use crate::space::Space;
use crate::state::{LeaseDeadlines, State, Writer};
use crate::transport::copy_detector::CopyDetector;
use crate::transport::streams::Peers;
use crate::transport::transfers::{ReviewInput, TIMEOUT_ELECTIONS};
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_env::recorder::{RoleName, Transfer};
use detcd_env::{MonotonicTime, recorder};
use detcd_proto::{Error, Result, raftpb};
use detcd_raft::{
    Index, Loss, Message, NodeId, Origin, Payload, ProposeRejected, RaftCore, ReadState, Ready,
    RoleKind, SnapshotOffer, SoftState, Term, Violation,
};
use detcd_state::apply::request;
use detcd_state::lease::LeaderOptions;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of events to handle before the Raft core's output is processed.
const DRAIN_EVENTS: Threshold = Threshold::new("raft-node/drain-events", 1024, 1);
/// The maximum size of a proposal batch passed to the core or forwarded to the leader.
const BATCH_BYTES: Threshold = Threshold::new("raft-node/batch-bytes", 1 << 20, 1024);
/// The memory overhead of an applied entry in the log and the store, excluding its data.
const ENTRY_MEMORY_BYTES: u64 = 256;

/// The queues that receive the core's output. The `log` and `apply` queues carry only unapplied
/// entries, so `Node::is_backlogged` bounds them.
pub(crate) struct Outputs {
    pub(crate) peers: Arc<Peers>,
    pub(crate) log: mpsc::UnboundedSender<LogJob>,
    pub(crate) apply: mpsc::UnboundedSender<ApplyJob>,
    /// Holds one offer. If it is full, the offer is dropped and the leader repeats it.
    pub(crate) offers: mpsc::Sender<SnapshotOffer>,
    pub(crate) violations: Arc<Violations>,
    pub(crate) leave: RemovalShutdown,
}

/// The consensus task's dependencies.
pub(crate) struct NodeHandles {
    pub(crate) context: Arc<Context>,
    pub(crate) rng: Arc<SharedRng>,
    pub(crate) copy_detector: Arc<CopyDetector>,
    pub(crate) state: Arc<State>,
    pub(crate) deadlines: Writer<LeaseDeadlines>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) pending: Arc<PendingTable>,
    pub(crate) space: Arc<Space>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
}

/// A request waiting for a leader.
struct Unsent {
    id: u64,
    data: Bytes,
    /// Whether to resend the request to the next leader if the first one loses it.
    may_resend: bool,
}

/// A membership change that has not been proposed yet.
pub(super) struct QueuedConfChange {
    pub(super) request: MemberChange,
    /// The commit index when the request arrived.
    pub(super) commit_at_arrival: Index,
}

/// A leadership transfer that a caller is waiting for.
struct LeaderTransfer {
    /// `None` if any other member will do.
    target: Option<NodeId>,
    deadline: MonotonicTime,
    /// Whether the target has become the leader. It may step down again before the next tick.
    has_target_led: bool,
    done: oneshot::Sender<Result<()>>,
}

/// The consensus task.
///
/// Invariants between loop iterations:
///
/// - The applier receives only entries that are committed and locally durable.
/// - The term never decreases, and each term has at most one leader.
/// - Only the leader tracks lease deadlines.
/// - The log is released only up to a checkpoint, and a checkpoint covers only applied entries.
pub(crate) struct Node {
    pub(super) core: RaftCore,
    pub(super) handles: NodeHandles,
    pub(super) outputs: Outputs,
    reads: Reads,
    /// Requests that have not been sent to a leader yet, in order.
    unsent: VecDeque<Unsent>,
    /// Proposals forwarded by peers, queued for the next replication round.
    forwarded: ForwardedProposals,
    rounds: Rounds,
    /// The term of the last applied entry, if known.
    applied_term: Option<Term>,
    /// Membership changes queued until the previous one completes.
    pub(super) conf_changes: VecDeque<QueuedConfChange>,
    health: HealthMonitor,
    /// Options for validating membership changes.
    pub(super) membership: MembershipOptions,
    leader_transfers: Vec<LeaderTransfer>,
    /// The last entry that the newest checkpoint includes.
    checkpoint_index: Index,
    /// The retained checkpoints allow the WAL to be deleted up to this index.
    releasable: Index,
    /// When the log was last released, the entries after this index were kept for members that are
    /// being sent a checkpoint.
    retained_for_transfers: Index,
    /// This member was removed from the cluster, and is leaving.
    is_leaving: bool,
    /// The extent of local log loss, as last reported to the other tasks.
    loss: Loss,
    /// Whether this member is the only voter, as last reported to the log writer.
    is_alone: Option<bool>,
}

impl Node {
    pub(crate) fn new(
        mut core: RaftCore,
        handles: NodeHandles,
        outputs: Outputs,
        membership: MembershipOptions,
        health: HealthMonitor,
    ) -> Node {
        let timeout = handles.context.settings.election_timeout;
        core.report_election_timeout(core.id(), timeout.as_millis() as u64);

        let reads = Reads::new(handles.rng.next_u64());
        Node {
            core,
            handles,
            outputs,
            reads,
            unsent: VecDeque::new(),
            forwarded: ForwardedProposals::default(),
            rounds: Rounds::default(),
            applied_term: None,
            conf_changes: VecDeque::new(),
            membership,
            health,
            leader_transfers: Vec::new(),
            checkpoint_index: 0,
            releasable: 0,
            retained_for_transfers: Index::MAX,
            is_leaving: false,
            loss: Loss::None,
            is_alone: None,
        }
    }

    /// Runs until the server stops.
    pub(crate) async fn run(mut self, mut inbox: mpsc::Receiver<Event>) {
        // The core reports only changes, so the recovered term is not part of any `Ready`.
        self.handles.status.update(|view| view.term = self.core.term());
        self.pause_apply_if_lost();
        // The process may have been killed while it was leaving.
        self.publish_membership();
        self.process_ready();

        while let Some(first) = inbox.recv().await {
            // Take the other waiting events too, so that their proposals and reads are batched.
            self.handle(first);
            for _ in 1..DRAIN_EVENTS.get() {
                let Ok(event) = inbox.try_recv() else { break };
                self.handle(event);
            }

            self.propose_if_due();
            self.propose_conf_changes();
            self.begin_reads();
            self.process_ready();
        }
    }

    /// Handles one inbox event. Proposals and reads are only queued here, and `run` submits them
    /// once it has drained the inbox.
    fn handle(&mut self, event: Event) {
        match event {
            // The request has timed out in the inbox. Its caller was told that it was never sent,
            // so it must be dropped. A later timeout is handled by `tick`.
            Event::Propose { id, .. } if !self.handles.pending.lock().contains(id) => {}
            Event::Propose { id, data, may_resend } => {
                self.unsent.push_back(Unsent { id, data, may_resend });
            }
            Event::ProposeConfChange(change) => self.enter_conf_change(*change),
            Event::Read { wait, reply } => self.enqueue_read(wait, reply),
            Event::Peer(messages) => {
                for message in messages {
                    self.receive(message);
                }
            }
            Event::Unreachable(peer) => self.core.report_unreachable(peer),
            Event::Down(peer) => self.core.report_peer_down(peer),
            Event::ElectionTimeout { peer, timeout_ms } => {
                self.core.report_election_timeout(peer, timeout_ms);
                self.health.record_peer_timeout(Duration::from_millis(timeout_ms));
            }
            Event::Removed => self.leave(),
            Event::Tick => self.tick(),
            Event::Persisted { seq } => self.handle_persisted(seq),
            Event::Applied { index, conf_changes } => self.handle_applied(index, conf_changes),
            Event::Checkpointed { index, releasable } => self.checkpointed(index, releasable),
            Event::RewriteLog => self.rewrite_log(),
            Event::CheckFiles(reply) => {
                let _failed = self.outputs.log.send(LogJob::CheckFiles(reply));
            }
            Event::CheckLineage { last, lineage, reply } => {
                let _gone = reply.send(self.core.continuity(last.index, last.term, &lineage));
            }
            Event::ForkedLeader(leader) => {
                let commit = self.core.commit_index();
                self.outputs.violations.report(Violation::Diverged { other: Some(leader), commit });
            }
            Event::PrepareInstall { last, lineage, reply } => {
                let _gone = reply.send(self.core.prepare_install(last.index, last.term, &lineage));
                self.pause_apply_if_lost();
            }
            Event::HoldApply { reply } => self.hold_apply(reply),
            Event::AbortInstall => {
                self.core.abort_install();
                self.pause_apply_if_lost();
            }
            Event::Install(swap) => {
                let _failed = self.outputs.apply.send(ApplyJob::Install(swap));
            }
            Event::Installed(installed) => self.handle_installed(*installed),
            Event::SnapshotSent { peer, ok } => self.core.report_snapshot(peer, ok),
            Event::TransferLeader { target, done } => self.start_leader_transfer(target, done),
        }
    }

    /// Queues a linearizable read for the next ReadIndex round, or rejects it if too many wait.
    fn enqueue_read(&mut self, wait: ReadWait, reply: oneshot::Sender<Result<Index>>) {
        if self.reads.count() >= self.handles.context.settings.limits.max_waiting_reads {
            // The response is dropped if the caller is gone.
            let _gone = reply.send(Err(Error::TooManyRequests));
            return;
        }

        let deadline =
            self.handles.context.clock.now() + self.handles.context.settings.request_timeout();
        self.reads.enqueue(deadline, wait, reply);
    }

    /// Tells the core that all writes up to `seq` are durable.
    fn handle_persisted(&mut self, seq: u64) {
        self.health.unsynced.persisted(seq, self.handles.context.clock.now());
        self.core.persisted(seq);
    }

    /// Pauses apply for a rebuild, and replies with the index that the new state must reach. A
    /// leader replies `None`, because only a follower can install a state.
    fn hold_apply(&mut self, reply: oneshot::Sender<Option<Index>>) {
        if self.core.is_leader() {
            let _gone = reply.send(None);
            return;
        }

        let index = self.core.hold_apply();
        if reply.send(Some(index)).is_err() {
            // The installer is gone, so nothing else would resume the applier.
            self.core.abort_install();
        }
    }

    /// Passes a peer's message to the core, unless a resource limit drops or queues it.
    fn receive(&mut self, message: Message) {
        self.handles.context.recorder.message_received(message.from, &message);

        if self.is_superseded() {
            return;
        }

        match message.payload {
            // Entries are dropped while there is no memory for them, which Raft treats as message
            // loss. The member still follows heartbeats, and votes.
            Payload::Append { .. } | Payload::Propose { .. }
                if !self.handles.space.admits_entries(self.log_memory_bytes()) => {}
            Payload::Append { .. } if self.awaits_checkpoint() => {}
            // Uncommitted entries alone must not block an append, which may have to replace them.
            Payload::Append { .. }
                if self.is_backlogged() && self.core.commit_index() > self.core.applied_index() => {
            }
            Payload::Propose { .. } if self.forwarded.is_full(self.memory()) => {}
            Payload::Propose { .. } => self.forwarded.push(message),
            _ => self.core.step(message),
        }
    }

    /// Whether this process is exiting in favor of another one with its member ID. The core then
    /// receives no messages, ticks or client writes.
    fn is_superseded(&self) -> bool {
        self.handles.copy_detector.is_superseded.get()
    }

    /// Whether to stop accepting entries until a checkpoint frees memory. A member with a full disk
    /// or a corrupt state never waits: it can't take a checkpoint, and needs later entries or a
    /// snapshot to recover.
    fn awaits_checkpoint(&self) -> bool {
        let settings = &self.handles.context.settings;
        let NodeHandles { checkpoints, space, lifecycle, .. } = &self.handles;
        checkpoints.is_overdue(settings.limits.memory())
            && !space.lacks_space()
            && !lifecycle.is_quarantined()
    }

    /// Whether to stop adding entries until more of them are applied. A quorum can keep committing
    /// while this member's disk hangs, so a limit on uncommitted entries is not enough. A member
    /// with a corrupt state may be unable to apply, and needs later entries to recover.
    fn is_backlogged(&self) -> bool {
        self.core.unapplied_bytes() > 2 * self.memory().queue_bytes()
            && !self.handles.lifecycle.is_quarantined()
    }

    fn memory(&self) -> MemoryLimit {
        self.handles.context.settings.limits.memory()
    }

    /// An estimate of the memory that only a checkpoint can free.
    fn log_memory_bytes(&self) -> u64 {
        let entries = self.core.last_index() + 1 - self.core.first_index();
        self.core.log_size_bytes() as u64 + entries * ENTRY_MEMORY_BYTES
    }

    /// If the state was discarded as corrupt, pauses apply until a snapshot is installed.
    fn pause_apply_if_lost(&mut self) {
        if self.handles.state.read().is_lost() {
            self.core.hold_apply();
        }
    }

    /// Advances Raft's clock, and does the periodic work: request timeouts, health checks, and the
    /// progress of leadership and checkpoint transfers.
    fn tick(&mut self) {
        // Ticks trigger elections and heartbeats, which a process that may be running on a copy of
        // the member's data must not start (see `copy_detector`).
        if !self.is_superseded() {
            self.core.tick();
        }

        let now = self.handles.context.clock.now();
        self.expire_proposals(now);
        self.expire_reads(now);

        // A leader tracks the lease revocations in its log so that it does not renew those leases.
        // Once a revocation is applied, the state itself shows that the lease is gone.
        self.handles.status.revocations.forget(self.core.applied_index());
        self.check_election_time(now);
        self.health.tick(&mut self.core, now);
        *self.handles.status.forked_peers.lock() = self.core.forked_peers().collect();
        self.finish_leader_transfers(now);
        self.reap_checkpoint_transfers(now);
    }

    /// Fails timed-out proposals, and drops any of them that are still unsent.
    fn expire_proposals(&mut self, now: MonotonicTime) {
        // A leader has unsent proposals only while it applies backpressure or transfers leadership.
        let unsent_error = if self.core.is_leader() { Error::Timeout } else { Error::NoLeader };
        self.handles.pending.lock().expire(now, &unsent_error);

        let pending = self.handles.pending.lock();
        self.unsent.retain(|request| pending.contains(request.id));
        self.conf_changes.retain(|queued| pending.contains(queued.request.change.id));
        self.handles.context.metrics.proposals_pending.set(pending.len() as i64);
    }

    /// Fails the linearizable reads that have timed out, and updates the read metrics.
    fn expire_reads(&mut self, now: MonotonicTime) {
        let error =
            if self.is_leaderless_past_timeout(now) { Error::NoLeader } else { Error::Timeout };
        let expired = self.reads.expire(now, &error);
        self.handles.context.metrics.read_indexes_failed_total.inc_by(expired as u64);
        self.handles.context.metrics.slow_read_indexes_total.inc_by(self.reads.take_lost());
    }

    /// Publishes whether an election timeout has passed since this member lost its leader, which
    /// `RaftStatus::check_leader` uses to tolerate short elections.
    fn check_election_time(&self, now: MonotonicTime) {
        let timeout = self.handles.context.settings.election_timeout;
        self.handles.status.update(|view| {
            view.is_election_overdue = now - view.leaderless_since >= timeout;
        });
    }

    /// Whether no leader has been known for a whole request timeout.
    fn is_leaderless_past_timeout(&self, now: MonotonicTime) -> bool {
        let view = self.handles.status.view();
        view.leader.is_none()
            && now - view.leaderless_since >= self.handles.context.settings.request_timeout()
    }

    /// Starts to transfer leadership to `target`, or else to a member of the core's choice.
    fn start_leader_transfer(&mut self, target: Option<NodeId>, done: oneshot::Sender<Result<()>>) {
        let started = if !self.core.is_leader() {
            Err(Error::NotLeader)
        } else if let Some(target) = target {
            self.core.transfer_leader(target).map_err(|_| Error::BadLeaderTransferee)
        } else {
            self.core.transfer_to_best_voter().map_err(|_| Error::BadLeaderTransferee)
        };

        match started {
            Ok(()) => {
                let deadline = self.handles.context.clock.now()
                    + self.handles.context.settings.request_timeout();
                let transfer = LeaderTransfer { target, deadline, has_target_led: false, done };
                self.leader_transfers.push(transfer);
            }
            Err(error) => {
                // The response is dropped if the caller is gone.
                let _gone = done.send(Err(error));
            }
        }
    }

    /// Responds to the callers whose transfer has succeeded or timed out.
    fn finish_leader_transfers(&mut self, now: MonotonicTime) {
        let leader = self.core.leader();
        for transfer in std::mem::take(&mut self.leader_transfers) {
            let is_done = if transfer.target.is_none() {
                leader.is_some_and(|leader| leader != self.core.id())
            } else {
                transfer.has_target_led || leader == transfer.target
            };
            if is_done {
                let _gone = transfer.done.send(Ok(()));
            } else if transfer.deadline <= now {
                let _gone = transfer.done.send(Err(Error::Timeout));
            } else {
                self.leader_transfers.push(transfer);
            }
        }
    }

    /// Handles the applier's report that the entries up to `index` are applied.
    fn handle_applied(&mut self, index: u64, conf_changes: Vec<raftpb::ConfChange>) {
        // Reads are released below, and must find these entries in the state.
        let visible = self.handles.status.view().applied;
        assert!(index <= visible, "entry {index} is reported, but only {visible} is applied");

        for change in conf_changes {
            if let Some(change) = request::core_change(&change) {
                self.core.apply_conf_change(&change);
            } else {
                // A peer URL update leaves the Raft configuration unchanged, but a restarted member
                // may need the new address before it can reach a leader.
                self.core.persist_commit();
            }
            self.handles.status.last_change.set(change.clone());
            self.update_peer(change);
            self.publish_membership();
        }

        self.core.applied(index);
        if matches!(self.core.lineage().origin, None | Some(Origin::Unstamped))
            && let Some(origin) = self.handles.state.read().lineage.origin
        {
            self.core.set_origin(origin);
        }
        self.resend_lost_proposals(index);

        // Initialize lease deadlines before releasing reads, because a lease renewal waits for a
        // read index and then accesses the deadline.
        self.start_lease_expiry();
        self.reads.applied(index);
    }

    /// Publishes this member's status in the Raft configuration to the other tasks.
    fn publish_membership(&mut self) {
        let conf = self.core.conf_state();
        let own_id = self.handles.context.settings.member_id;
        self.handles.status.update(|view| view.is_learner = conf.learners.contains(&own_id));
        if conf.contains(own_id) {
            self.handles.lifecycle.change_state(Change::Joined);
        } else if self.handles.state.is_removed() {
            self.leave();
        }
    }

    /// Resends requests lost by earlier leaders. Otherwise a request in flight to a leader that
    /// crashed would wait for the whole request timeout.
    fn resend_lost_proposals(&mut self, applied: Index) {
        // A proposal is known to be lost only once an entry from a later term is applied.
        let previous_term = std::mem::replace(&mut self.applied_term, self.core.term_at(applied));
        let Some(term) = self.applied_term else { return };
        if previous_term.is_some_and(|previous| term <= previous) {
            return;
        }

        let lost = self.handles.pending.lock().take_lost(term);
        // Requeue them in their original order, ahead of newer requests.
        for (id, data) in lost.into_iter().rev() {
            self.unsent.push_front(Unsent { id, data, may_resend: true });
        }
    }

    /// Handles a new checkpoint at `index`. The retained checkpoints need no entries up to
    /// `releasable`.
    fn checkpointed(&mut self, index: Index, releasable: Index) {
        let applied = self.handles.status.view().applied;
        debug_assert!(index <= applied, "a checkpoint at {index}, with {applied} applied");
        debug_assert!(releasable <= index, "no checkpoint covers the log up to {releasable}");

        self.checkpoint_index = index;
        self.releasable = releasable;
        self.release_log();
    }

    /// Deletes checkpointed log entries from disk and memory. Entries that slow followers are
    /// likely to need are retained in memory.
    fn release_log(&mut self) {
        let point = self.compaction_point();
        // A member that is being sent a checkpoint needs the entries after it.
        let oldest_needed = self.outputs.peers.transfers.oldest_index().unwrap_or(Index::MAX);
        self.core.compact(point.min(oldest_needed));

        let up_to = self.releasable.min(oldest_needed);
        // The log writer exits only on disk failure, which stops the server.
        let _failed = self.outputs.log.send(LogJob::Release { up_to });
        self.retained_for_transfers = oldest_needed;
    }

    /// The index up to which entries may leave memory, if no checkpoint is being sent.
    fn compaction_point(&self) -> Index {
        let options = &self.handles.checkpoints.options;
        self.core.compaction_point(self.checkpoint_index, options.keep_entries, options.keep_bytes)
    }

    /// Tells the log writer to replace a corrupt WAL with the entries after the newest checkpoint.
    fn rewrite_log(&mut self) {
        // Queue the core's outstanding writes first. Otherwise their entries would be written
        // twice: in the new log, and again after it.
        self.process_ready();

        // The new WAL is built from memory, so it cannot start before the core's first entry.
        let base = self.handles.checkpoints.newest().max(self.core.first_index() - 1);
        let term = self.core.term_at(base).expect("a checkpoint has only applied entries");
        let entries = self.core.entries(base + 1, self.core.last_index());
        let _failed = self.outputs.log.send(LogJob::Rewrite { base: (base, term), entries });
    }

    /// Tells the other tasks and the operator when the recovery of lost log entries begins or ends.
    fn publish_loss(&mut self) {
        let loss = self.core.loss();
        if std::mem::replace(&mut self.loss, loss) == loss {
            return;
        }

        if let Loss::Entries { index, .. } = loss {
            tracing::warn!(
                index,
                "this member will not campaign until a leader has sent it the lost entries"
            );
        } else {
            tracing::info!("this member has recovered its lost log data");
        }

        let is_over = loss == Loss::None;
        self.handles.context.recorder.record(&recorder::Event::Recovering { is_over });
        self.handles.lifecycle.change_state(Change::Recovering(!is_over));
    }

    /// Removes checkpoint transfers that have completed or can't succeed, and releases the log
    /// retained for them.
    fn reap_checkpoint_transfers(&mut self, now: MonotonicTime) {
        let transfers = &self.outputs.peers.transfers;
        if transfers.count() > 0 {
            let followers = self.core.progress();
            let point = self.compaction_point();
            let input = ReviewInput {
                now,
                applied_bytes: self.handles.checkpoints.applied_bytes(),
                timeout: self.handles.context.settings.election_timeout * TIMEOUT_ELECTIONS,
                margin_bytes: 4 * self.handles.checkpoints.options.log_bytes,
                log_bytes_max: self.handles.context.settings.limits.memory().usable_bytes() as u64
                    / 4,
            };

            // A transfer is complete once its receiver has every entry that would be released.
            let aborted = transfers.reap(&input, |to, index| {
                followers.get(&to).is_none_or(|follower| follower.matched >= index.max(point))
            });
            for (to, reason) in aborted {
                tracing::warn!(
                    to = self.handles.state.describe_member(to),
                    reason,
                    "aborted snapshot transfer to peer"
                );
            }
        }

        // The transfer that held back the last release has ended, so more of the log can go.
        if transfers.oldest_index().unwrap_or(Index::MAX) > self.retained_for_transfers {
            self.release_log();
        }
    }

    /// Handles the applier's report that a snapshot has replaced the state.
    fn handle_installed(&mut self, installed: Installed) {
        let Installed { applied, lineage, conf_state, removed, members, sender_term, done } =
            installed;
        self.core.install_snapshot(
            applied.index,
            applied.term,
            lineage,
            conf_state,
            removed,
            sender_term,
        );
        // The snapshot may include pending requests, which a resend would apply twice.
        self.handles.pending.lock().disable_resends();
        self.outputs.peers.set_all(&members);
        self.publish_membership();
        self.start_lease_expiry();
        self.reads.applied(applied.index);
        let _gone = done.send(());
    }

    /// Starts lease expiry on a new leader. The leader must first apply an entry from its own term,
    /// because the last renewals from earlier terms may have reset the remaining TTLs.
    fn start_lease_expiry(&self) {
        if self.core.has_applied_in_term() && !self.handles.state.read().lessor.is_primary() {
            let clock = &self.handles.context.clock;
            let settings = &self.handles.context.settings;
            let deadlines = &self.handles.deadlines;
            let options = LeaderOptions {
                extend: settings.election_timeout,
                checkpoint_interval: settings.lease_checkpoint_interval,
            };
            let now = clock.now().since_start();
            deadlines.write().promote(now, options);
            self.handles
                .context
                .recorder
                .record(&recorder::Event::LeasesReset { extension: options.extend });
        }
    }

    /// Starts leaving the cluster. Idempotent.
    fn leave(&mut self) {
        if !self.is_leaving {
            self.is_leaving = true;
            self.handles.lifecycle.change_state(Change::Removed);
            tokio::spawn(self.outputs.leave.clone().run());
        }
    }

    /// Updates the transport after a membership change is applied.
    fn update_peer(&mut self, change: raftpb::ConfChange) {
        let Some(member) = change.member else { return };
        let removed = change.kind == raftpb::ConfChangeKind::Remove as i32;
        if removed && member.id == self.handles.context.settings.member_id {
            self.leave();
        } else if removed {
            self.outputs.peers.remove(member.id);
        } else if !member.peer_urls.is_empty() {
            self.outputs.peers.set(member.id, &member.peer_urls);
        }
    }

    /// Proposes the queued requests, unless they should wait for the next replication round.
    fn propose_if_due(&mut self) {
        if self.is_superseded() {
            return;
        }

        let now = self.handles.context.clock.now();
        self.update_round(now);
        if self.rounds.should_wait(now, self.unsent.len() + self.forwarded.len()) {
            return;
        }

        // The core drops forwarded proposals during a leadership transfer, and nothing would resend
        // them if the transfer failed.
        if !self.forwarded.is_empty() && !self.awaits_checkpoint() && !self.core.is_transferring() {
            while self.has_room_for_proposals()
                && let Some(message) = self.forwarded.pop()
            {
                self.core.step(message);
            }
        }
        self.propose_unsent();
        self.update_round(now);
    }

    /// Whether more proposals may be passed to the core. A backlog stops only a leader, because a
    /// follower forwards proposals without adding them to its own log.
    fn has_room_for_proposals(&self) -> bool {
        !self.core.is_leader() || !self.is_backlogged()
    }

    /// Reports replication progress to `rounds`. On a leader, a round ends when its entries are
    /// committed. On a follower it ends when they are fsynced, so that the next proposals are sent
    /// together with the acknowledgment.
    fn update_round(&mut self, now: MonotonicTime) {
        let core = &self.core;
        let done = if core.is_leader() { core.commit_index() } else { core.persisted_index() };
        self.rounds.update(now, done, core.last_index());
    }

    /// Sends the waiting proposals to the leader, which may be this member, in batches. If the core
    /// is overloaded, the oldest request is rejected and the rest are tried again.
    fn propose_unsent(&mut self) {
        while !self.unsent.is_empty() && self.has_room_for_proposals() {
            match self.propose_batch() {
                Ok(()) => {}
                // The requests wait for a leader until they time out.
                Err(ProposeRejected::NoLeader | ProposeRejected::Transferring) => return,
                Err(_) => self.reject_oldest_unsent(),
            }
        }
    }

    /// Proposes the oldest unsent requests, up to `BATCH_BYTES` but at least one.
    fn propose_batch(&mut self) -> std::result::Result<(), ProposeRejected> {
        let mut bytes = 0;
        let mut batch = Vec::new();
        for Unsent { data, .. } in &self.unsent {
            if !batch.is_empty() && bytes + data.len() > BATCH_BYTES.get() {
                break;
            }
            bytes += data.len();
            batch.push(data.clone());
        }

        let count = batch.len();
        self.core.propose(batch)?;
        self.handles.context.recorder.record(&recorder::Event::Proposed { count });

        let term = self.core.term();
        let mut pending = self.handles.pending.lock();
        for Unsent { id, data, may_resend } in self.unsent.drain(..count) {
            pending.record_sent(id, term, data, may_resend);
        }
        Ok(())
    }

    /// Fails the oldest unsent request with `TooManyRequests`.
    fn reject_oldest_unsent(&mut self) {
        if let Some(Unsent { id, .. }) = self.unsent.pop_front() {
            self.handles.pending.lock().respond(id, Err(Error::TooManyRequests));
        }
    }

    /// Starts a ReadIndex round if reads are waiting for one.
    fn begin_reads(&mut self) {
        if self.core.leader().is_none() || self.reads.is_idle() {
            return;
        }
        if let Some(ctx) = self.reads.begin(self.handles.context.clock.now())
            && self.core.read_index(ctx).is_err()
        {
            self.reads.rejected(ctx);
        }
    }

    /// Dispatches every `Ready` of the Raft core, and publishes the new Raft status.
    fn process_ready(&mut self) {
        self.publish_loss();
        while self.core.has_ready() {
            let ready = self.core.ready();
            self.dispatch(ready);
        }

        debug_assert!(
            self.core.is_leader() || !self.handles.state.read().lessor.is_primary(),
            "non-leader is tracking lease deadlines in term {}",
            self.core.term()
        );

        let readers = self.reads.count();
        let limit = self.handles.context.settings.limits.max_waiting_reads;
        assert!(readers <= limit, "{readers} pending reads exceed the limit of {limit}");
        let now = self.handles.context.clock.now();
        self.handles.status.update(|view| {
            // `view` still has the previous values. Restart the commit stall timer if no entry was
            // waiting to be committed, or if the commit index has advanced.
            if view.commit == view.last_index || view.commit != self.core.commit_index() {
                view.committed_at = now;
            }
            view.last_index = self.core.last_index();
            view.last_term = self.core.last_term();
            view.commit = self.core.commit_index();
            view.pending_reads = readers;
            view.log_entries = self.core.last_index() + 1 - self.core.first_index();
        });
        self.handles.context.metrics.proposals_committed_total.set(self.core.commit_index() as i64);
    }

    /// Carries out a `Ready`. Messages, log writes, committed entries and snapshot offers go to
    /// other tasks, whereas role changes, violations and read results are handled inline.
    fn dispatch(&mut self, ready: Ready) {
        if let Some(soft_state) = ready.soft_state {
            self.role_changed(soft_state);
        }
        for violation in ready.violations {
            self.outputs.violations.report(violation);
        }
        for message in ready.messages {
            self.outputs.peers.send(message);
        }

        if let Some(write) = ready.write {
            // The vote files record whether this member is the only voter, which tells startup
            // whether a corrupt WAL can be recovered from peers.
            let is_alone = self.core.is_only_voter();
            if self.is_alone != Some(is_alone) {
                self.is_alone = Some(is_alone);
                let _failed = self.outputs.log.send(LogJob::Alone(is_alone));
            }
            if self.core.is_leader() {
                self.handles.status.revocations.record_appended(&write.entries);
            }
            self.health.unsynced.push(write.seq, &write.entries, self.handles.context.clock.now());
            // The log writer exits only on disk failure, which stops the server.
            let _failed = self.outputs.log.send(LogJob::Write(write));
        }

        if let Some(last) = ready.committed.last() {
            let durable = self.core.commit_index().min(self.core.persisted_index());
            assert!(last.index <= durable, "entry {} is applied beyond {durable}", last.index);
            let _failed = self.outputs.apply.send(ApplyJob::Entries(ready.committed));
        }
        if let Some(offer) = ready.snapshot {
            self.handles.context.recorder.record(&recorder::Event::Transfer(Transfer::Offered));
            let _repeated = self.outputs.offers.try_send(offer);
            self.handles.checkpoints.has_offer.set(true);
        }

        for ReadState { ctx, index } in ready.read_states {
            match index {
                Some(index) => self.reads.confirmed(ctx, index, self.core.applied_index()),
                None => self.reads.rejected(ctx),
            }
        }
    }

    /// Publishes a new role, term or leader to the other tasks, the metrics and the log.
    fn role_changed(&mut self, soft_state: SoftState) {
        let SoftState { leader, role, term } = soft_state;
        let now = self.handles.context.clock.now();
        let before = self.handles.status.view();
        let is_leader = role == RoleKind::Leader;
        assert_eq!(is_leader, leader == Some(self.core.id()), "{soft_state:?}");
        assert!(term >= before.term, "term regressed from {} to {term}", before.term);
        debug_assert!(
            term > before.term || before.leader.zip(leader).is_none_or(|(old, new)| old == new),
            "term {term} has two leaders: {:x?} and {leader:x?}",
            before.leader
        );

        self.handles.status.update(|view| {
            if before.leader.is_some() && leader.is_none() {
                view.leaderless_since = now;
                view.is_election_overdue = false;
            }
            view.leader = leader;
            view.term = term;
            view.is_leader = is_leader;
        });

        let metrics = &self.handles.context.metrics;
        metrics.has_leader.set(i64::from(leader.is_some()));
        metrics.is_leader.set(i64::from(is_leader));
        if let Some(leader) = leader
            && Some(leader) != before.leader
        {
            metrics.leader_changes_seen_total.inc();
            // etcd's Raft library logs the same message.
            let own_id = self.handles.context.settings.member_id;
            tracing::info!("raft.node: {own_id:x} elected leader {leader:x} at term {term}");

            for transfer in &mut self.leader_transfers {
                transfer.has_target_led |= transfer.target == Some(leader);
            }
        }

        // Lease deadlines are valid only for the term in which this member led.
        if before.is_leader && (!is_leader || term != before.term) {
            self.handles.deadlines.write().demote();
            self.handles.status.revocations.forget(Index::MAX);
        }

        let role = match role {
            RoleKind::Follower => RoleName::Follower,
            RoleKind::PreCandidate => RoleName::PreCandidate,
            RoleKind::Candidate => RoleName::Candidate,
            RoleKind::Leader => RoleName::Leader,
        };
        // The log and the flight recording use ID 0 for "no leader".
        let leader = leader.unwrap_or(0);
        tracing::info!(
            ?role,
            term,
            leader = self.handles.state.describe_member(leader),
            "role changed"
        );
        self.handles.context.recorder.record(&recorder::Event::RoleChanged { role, term, leader });
    }
}

/// The election timeout in Raft ticks.
pub(crate) fn election_ticks(election_ms: u64, heartbeat_ms: u64) -> u32 {
    let ticks = election_ms * u64::from(TICKS_PER_HEARTBEAT) / heartbeat_ms.max(1);
    u32::try_from(ticks).unwrap_or(u32::MAX).max(2)
}
