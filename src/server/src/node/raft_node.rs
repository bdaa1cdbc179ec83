//! The consensus task: owns the Raft core, reads one inbox, and passes on what the core decides.
//!
//! It never waits for a disk, a peer or a caller. Events that arrive while it works are taken from
//! the inbox together: the proposals become one batch, and the reads share one read index.

use super::applier::ApplyJob;
use super::leave::Leave;
use super::log_writer::LogJob;
use super::reads::Reads;
use super::reconfig_check::MembershipOptions;
use super::rounds::Rounds;
use super::ticker::TICKS_PER_HEARTBEAT;
use super::violations::Violations;
use crate::member::{
    Backlog, Change, Checkpointing, Event, Installed, LeaseDeadlines, Lifecycle, MemberChange,
    PendingTable, RaftStatus, Settings, SharedRng, State, Writer,
};
use crate::metrics::Metrics;
use crate::space::Space;
use crate::transport::streams::Peers;
use crate::transport::transfers::{ReviewInput, TIMEOUT_ELECTIONS};
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_env::recorder::{Recorder, RoleName, Transfer};
use detcd_env::{Clock, Mono, RateLimiter, recorder};
use detcd_proto::{Error, Result, raftpb};
use detcd_raft::{
    Index, Loss, Message, NodeId, Payload, ProposeRefused, RaftCore, ReadState, Ready, RoleKind,
    SnapshotOffer, SoftState, Term,
};
use detcd_state::apply::{operations, request};
use detcd_state::lease::LeaderOptions;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The most events taken from the inbox before the core's decisions are passed on.
const DRAIN_EVENTS: Threshold = Threshold::new("raft-node/drain-events", 1024, 1);
/// The most bytes of proposals in one batch for the core, or for the leader.
const BATCH_BYTES: Threshold = Threshold::new("raft-node/batch-bytes", 1 << 20, 1024);
/// The memory that an applied entry takes beside its data, in the log and in the store.
const ENTRY_MEMORY_BYTES: u64 = 256;
/// The most proposals of other members that wait for a checkpoint. Further ones are lost.
const FORWARDED_MAX: usize = 1 << 16;

/// The queues that receive the core's decisions. They have no bound of their own, but the core's
/// limit on uncommitted data and the table of pending requests limit what they can hold.
pub(crate) struct Outputs {
    pub(crate) peers: Arc<Peers>,
    pub(crate) log: mpsc::UnboundedSender<LogJob>,
    pub(crate) apply: mpsc::UnboundedSender<ApplyJob>,
    /// Holds one offer. If it is full, the offer is dropped and the leader repeats it.
    pub(crate) offers: mpsc::Sender<SnapshotOffer>,
    pub(crate) violations: Arc<Violations>,
    pub(crate) leave: Leave,
}

/// What the consensus task reads and reports to.
pub(crate) struct NodeHandles {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) rng: Arc<SharedRng>,
    pub(crate) state: Arc<State>,
    pub(crate) deadlines: Writer<LeaseDeadlines>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) pending: Arc<PendingTable>,
    pub(crate) space: Arc<Space>,
    pub(crate) checkpoints: Arc<Checkpointing>,
}

/// A request that waits for a leader.
struct Unsent {
    id: u64,
    data: Bytes,
    /// The request is sent to the next leader if the first one has lost it.
    again: bool,
}

/// The consensus task.
pub(crate) struct Node {
    pub(super) core: RaftCore,
    pub(super) handles: NodeHandles,
    pub(super) outputs: Outputs,
    reads: Reads,
    /// Requests that have not been sent to a leader yet, in order.
    unsent: VecDeque<Unsent>,
    /// Proposals of other members that wait for the next round, in order.
    forwarded: Vec<Message>,
    rounds: Rounds,
    /// The term of the last entry that is applied.
    applied_term: Term,
    /// Membership changes that wait until the previous one is done, in order. Each has the commit
    /// index at which it arrived.
    pub(super) conf_changes: VecDeque<(Index, MemberChange)>,
    /// The log writes that are not durable yet, oldest first, each with its start time.
    writing: VecDeque<(u64, Mono)>,
    /// The settings for the checks of membership changes.
    pub(super) membership: MembershipOptions,
    /// Transfers of leadership that callers wait for, each with its target and its deadline.
    leader_transfers: Vec<(NodeId, Mono, oneshot::Sender<Result<()>>)>,
    /// The newest checkpoint, and the index up to which the log on the disk may be deleted.
    checkpoint: (Index, Index),
    /// When the log was last released, the entries after this index were kept for members that are
    /// being sent a checkpoint.
    needed: Index,
    /// The last slow write for which this leader tried to transfer leadership.
    yielded_for: u64,
    /// This member was removed from the cluster, and is leaving.
    is_leaving: bool,
    /// The loss that the other tasks know of.
    loss: Loss,
    /// Whether this member is the only voter, as the log writer was told.
    is_alone: Option<bool>,
    /// Limits the lines about members that recover.
    recovering: RateLimiter,
}

impl Node {
    pub(crate) fn new(
        core: RaftCore,
        handles: NodeHandles,
        outputs: Outputs,
        membership: MembershipOptions,
    ) -> Node {
        let reads = Reads::new(handles.rng.draw());
        Node {
            core,
            handles,
            outputs,
            reads,
            unsent: VecDeque::new(),
            forwarded: Vec::new(),
            rounds: Rounds::default(),
            applied_term: 0,
            conf_changes: VecDeque::new(),
            membership,
            writing: VecDeque::new(),
            leader_transfers: Vec::new(),
            checkpoint: (0, 0),
            needed: Index::MAX,
            yielded_for: 0,
            is_leaving: false,
            loss: Loss::None,
            is_alone: None,
            recovering: RateLimiter::default(),
        }
    }

    /// Runs until the server stops.
    pub(crate) async fn run(mut self, mut inbox: mpsc::Receiver<Event>) {
        self.hold_while_lost();
        // The process may have been killed while it was leaving.
        self.note_membership();
        self.hand_out();
        while let Some(first) = inbox.recv().await {
            let mut next = Some(first);
            let mut taken = 0;
            while let Some(event) = next {
                self.handle(event);
                taken += 1;
                next = if taken < DRAIN_EVENTS.get() { inbox.try_recv().ok() } else { None };
            }
            self.propose_if_due();
            self.propose_conf_changes();
            self.begin_reads();
            self.hand_out();
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            // The request has timed out in the inbox, and its caller was told that it was never
            // sent. Only this task times requests out, so it can't happen between here and there.
            Event::Propose { id, .. } if !self.handles.pending.lock().contains(id) => {}
            Event::Propose { id, data, again } => {
                self.unsent.push_back(Unsent { id, data, again });
            }
            Event::ProposeConfChange(change) => self.enter_conf_change(*change),
            Event::Read(reply)
                if self.reads.count() >= self.handles.settings.limits.max_waiting_reads =>
            {
                // The caller may be gone; then the response is dropped.
                let _gone = reply.send(Err(Error::TooManyRequests));
            }
            Event::Read(reply) => {
                let deadline = self.handles.clock.now() + self.handles.settings.request_timeout();
                self.reads.enter(deadline, reply);
            }
            Event::Peer(messages) => messages.into_iter().for_each(|m| self.receive(m)),
            Event::Unreachable(peer) => self.core.report_unreachable(peer),
            Event::Gone(peer) => self.core.suspect(peer),
            Event::Removed => self.leave(),
            Event::Tick => self.tick(),
            Event::Persisted { seq } => {
                let oldest = self.writing.front().map(|(oldest, _)| *oldest);
                assert!(oldest.is_some_and(|oldest| oldest <= seq), "{seq} synced, not {oldest:?}");
                while self.writing.pop_front_if(|(oldest, _)| *oldest <= seq).is_some() {}
                self.core.persisted(seq);
            }
            Event::Applied { index, conf_changes } => self.applied(index, conf_changes),
            Event::Checkpointed { index, releasable } => {
                self.checkpoint = (index, releasable);
                self.release_log();
            }
            Event::RewriteLog => self.rewrite_log(),
            Event::PrepareInstall { index, reply } => {
                let _gone = reply.send(self.core.prepare_install(index));
                self.hold_while_lost();
            }
            Event::HoldApply { reply } => {
                let reached = (!self.core.is_leader()).then(|| self.core.hold_apply());
                if reply.send(reached).is_err() && reached.is_some() {
                    self.core.abort_install();
                }
            }
            Event::AbortInstall => {
                self.core.abort_install();
                self.hold_while_lost();
            }
            Event::Install(swap) => {
                let _failed = self.outputs.apply.send(ApplyJob::Install(swap));
            }
            Event::Installed(installed) => self.installed(installed),
            Event::SnapshotSent { peer, ok } => self.core.report_snapshot(peer, ok),
            Event::TransferLeader { target, done } => self.transfer(target, done),
        }
    }

    fn receive(&mut self, message: Message) {
        if self.proves_lost_members(&message) {
            self.core.report_unknown_leader(message.from);
        }
        if matches!(message.payload, Payload::Recover { loss: Loss::Unknown, .. })
            && self.recovering.allows(self.handles.clock.now()).is_some()
        {
            tracing::warn!(
                member = self.handles.state.named(message.from),
                "a member has lost the end of its log, and counts for no quorum until all other \
                 voters and a leader are there (docs/runbooks/corruption.md)"
            );
        }
        match message.payload {
            // With this member's vote, the candidate could become the leader of another history.
            Payload::PreVote { .. } | Payload::Vote { .. } if self.was_always_alone() => {}
            // To Raft this is a lost message. The member still follows heartbeats, and votes.
            Payload::Append { .. } | Payload::Propose { .. }
                if !self.handles.space.admits_entries(self.log_memory_bytes()) => {}
            Payload::Append { .. } if self.awaits_checkpoint() => {}
            Payload::Propose { .. } if self.forwarded.len() >= FORWARDED_MAX => {}
            Payload::Propose { .. } => self.forwarded.push(message),
            _ => self.core.step(message),
        }
    }

    /// Whether, by its own log, this member's cluster has never had another member.
    fn was_always_alone(&self) -> bool {
        let members = &self.handles.state.read().members;
        self.core.is_only_voter() && members.iter().count() == 1 && members.removed().count() == 0
    }

    /// Whether a message proves that this member's cluster has voters which it has forgotten. A
    /// first member that starts on an empty disk bootstraps its cluster again, with the same ids.
    fn proves_lost_members(&self, message: &Message) -> bool {
        match message.payload {
            Payload::Heartbeat { .. } | Payload::Append { .. } => {
                self.core.is_only_voter()
                    && !self.handles.state.read().members.is_removed(message.from)
            }
            // After a restore or a forced start, former members may still campaign. That must not
            // stop the history that the operator has chosen.
            Payload::PreVote { .. } | Payload::Vote { .. } => {
                self.handles.settings.is_sole_founder && self.was_always_alone()
            }
            _ => false,
        }
    }

    /// Whether entries arrive faster than checkpoints free their memory. A member that can take no
    /// checkpoint must go on, because only later entries or a snapshot can heal it.
    fn awaits_checkpoint(&self) -> bool {
        let NodeHandles { checkpoints, settings, space, lifecycle, .. } = &self.handles;
        checkpoints.backlog(settings.limits.memory()) == Backlog::Overdue
            && !space.lacks_space()
            && !lifecycle.is_quarantined()
    }

    /// An estimate of the memory that only a checkpoint can free.
    fn log_memory_bytes(&self) -> u64 {
        let entries = self.core.last_index() + 1 - self.core.first_index();
        self.core.log_size_bytes() as u64 + entries * ENTRY_MEMORY_BYTES
    }

    /// A lost state can't apply entries. Apply stays on hold until a snapshot is installed.
    fn hold_while_lost(&mut self) {
        if self.handles.state.read().is_lost() {
            self.core.hold_apply();
        }
    }

    fn tick(&mut self) {
        self.core.tick();
        let now = self.handles.clock.now();
        self.handles.pending.lock().expire(now);
        let pending = self.handles.pending.lock();
        self.unsent.retain(|request| pending.contains(request.id));
        self.conf_changes.retain(|(_, asked)| pending.contains(asked.change.id));
        self.handles.metrics.proposals_pending.set(pending.len() as i64);
        drop(pending);
        let error = match self.leaderless_for_long(now) {
            true => Error::NoLeader,
            false => Error::Timeout,
        };
        let expired = self.reads.expire(now, &error);
        self.handles.metrics.read_indexes_failed_total.inc_by(expired as u64);
        self.handles.metrics.slow_read_indexes_total.inc_by(self.reads.take_lost());
        self.yield_leadership_if_stalled(now);
        self.finish_leader_transfers(now);
        self.review_checkpoint_transfers(now);
    }

    /// Whether no leader has been known for a whole request timeout.
    fn leaderless_for_long(&self, now: Mono) -> bool {
        let view = self.handles.status.view();
        view.leader == 0 && now - view.leaderless_since >= self.handles.settings.request_timeout()
    }

    /// A leader whose disk has stalled delays all writes of the cluster, so it transfers leadership
    /// to another member. (etcd's leader stays leader: etcd issue 15247.)
    fn yield_leadership_if_stalled(&mut self, now: Mono) {
        let longest = self.writing.front().map(|&(seq, since)| (seq, now - since));
        let longest = longest.filter(|(_, time)| *time >= self.handles.settings.election_timeout);
        self.core.set_disk_stalled(longest.is_some());
        let Some((seq, outstanding)) = longest.filter(|(seq, _)| *seq != self.yielded_for) else {
            return;
        };
        self.handles.recorder.record(&recorder::Event::SyncStalled { outstanding });
        if self.core.hand_over().is_ok() {
            self.yielded_for = seq;
        }
    }

    fn transfer(&mut self, target: NodeId, done: oneshot::Sender<Result<()>>) {
        let begun = match target {
            _ if !self.core.is_leader() => Err(Error::NotLeader),
            0 => self.core.hand_over().map_err(|_| Error::BadLeaderTransferee),
            _ => self.core.transfer_leader(target).map_err(|_| Error::BadLeaderTransferee),
        };
        match begun {
            Ok(()) => {
                let deadline = self.handles.clock.now() + self.handles.settings.request_timeout();
                self.leader_transfers.push((target, deadline, done));
            }
            Err(error) => {
                // The caller may be gone; then the response is dropped.
                let _gone = done.send(Err(error));
            }
        }
    }

    fn finish_leader_transfers(&mut self, now: Mono) {
        let leader = self.core.leader();
        for (target, deadline, done) in std::mem::take(&mut self.leader_transfers) {
            let is_done =
                if target == 0 { ![0, self.core.id()].contains(&leader) } else { leader == target };
            if is_done {
                let _gone = done.send(Ok(()));
            } else if deadline <= now {
                let _gone = done.send(Err(Error::Timeout));
            } else {
                self.leader_transfers.push((target, deadline, done));
            }
        }
    }

    fn applied(&mut self, index: u64, conf_changes: Vec<raftpb::ConfChange>) {
        // Reads are released below, and must find these entries in the state.
        let visible = self.handles.status.view().applied;
        assert!(index <= visible, "entry {index} is reported, but only {visible} is applied");
        for change in conf_changes {
            if let Some(change) = request::core_change(&change) {
                self.core.apply_conf_change(&change);
            } else {
                self.core.persist_commit();
            }
            self.update_peer(change);
            self.note_membership();
        }
        self.core.applied(index);
        self.take_back_lost(index);
        // This comes before the reads: a lease renewal waits for a read index and then needs a
        // deadline.
        self.start_deadlines();
        self.reads.applied(index);
    }

    /// Tells the other tasks what the configuration of the core says about this member.
    fn note_membership(&mut self) {
        let (conf, me) = (self.core.conf_state(), self.handles.settings.member_id);
        self.handles.status.update(|view| view.is_learner = conf.learners.contains(&me));
        if conf.contains(me) {
            self.handles.lifecycle.change_state(Change::Joined);
        } else if self.handles.state.is_removed() {
            self.leave();
        }
    }

    /// Sends the requests again that earlier leaders have lost. Otherwise a client whose request
    /// was on its way to a leader that died would wait for the whole request timeout.
    fn take_back_lost(&mut self, applied: Index) {
        let term = self.core.term_at(applied).unwrap_or(0);
        if term <= std::mem::replace(&mut self.applied_term, term) {
            return;
        }
        // An older leader would also take a proposal that was sent to it in an earlier term.
        if self.handles.state.read().members.feature_version() < operations::PROPOSALS_OF_ONE_TERM {
            return;
        }
        let lost = self.handles.pending.lock().take_lost(term);
        for (id, data) in lost.into_iter().rev() {
            self.unsent.push_front(Unsent { id, data, again: true });
        }
    }

    /// Deletes log entries that the checkpoints include, from the disk and from memory. In memory
    /// it keeps those that slow followers are likely to need.
    fn release_log(&mut self) {
        let options = &self.handles.checkpoints.options;
        let (entries, bytes) = (options.keep_entries, options.keep_bytes);
        let (index, releasable) = self.checkpoint;
        let point = self.core.compaction_point(index, entries, bytes);
        let needed = self.outputs.peers.transfers.oldest_index().unwrap_or(Index::MAX);
        self.core.compact(point.min(needed));
        let up_to = releasable.min(needed);
        // The log writer ends only when the disk has failed, and then the server stops.
        let _failed = self.outputs.log.send(LogJob::Release { up_to });
        self.needed = needed;
    }

    /// Has the entries after the newest checkpoint written into a new log.
    fn rewrite_log(&mut self) {
        // The new log must contain nothing that a later write carries.
        self.hand_out();
        let base = self.handles.checkpoints.newest().max(self.core.first_index() - 1);
        let term = self.core.term_at(base).expect("a checkpoint has only applied entries");
        let entries = self.core.entries(base + 1, self.core.last_index());
        let _failed = self.outputs.log.send(LogJob::Rewrite { base: (base, term), entries });
    }

    /// Tells the other tasks and the operator when this member begins or ceases to recover.
    fn note_loss(&mut self) {
        let loss = self.core.loss();
        if std::mem::replace(&mut self.loss, loss) == loss {
            return;
        }
        match loss {
            Loss::None => tracing::info!("this member has recovered what its disk had lost"),
            Loss::Entries { index, .. } => tracing::warn!(
                index,
                "this member does not campaign until a leader has sent it the lost entries"
            ),
            Loss::Unknown => tracing::warn!(
                "this member counts for no quorum until all other voters have responded, and a \
                 leader has sent it the lost entries"
            ),
        }
        let (is_over, counts) = (loss == Loss::None, loss != Loss::Unknown);
        self.handles.recorder.record(&recorder::Event::Recovering { is_over, counts });
        self.handles.lifecycle.change_state(Change::Recovering(!is_over));
    }

    /// Releases the log that was kept for members which have received it by now, or were given up.
    fn review_checkpoint_transfers(&mut self, now: Mono) {
        let transfers = &self.outputs.peers.transfers;
        if transfers.count() > 0 {
            let followers = self.core.progress();
            // A receiver needs the log until it has all that would be released without it.
            let options = &self.handles.checkpoints.options;
            let point = self.core.compaction_point(
                self.checkpoint.0,
                options.keep_entries,
                options.keep_bytes,
            );
            let has_arrived = |to: NodeId, index: Index| {
                followers.get(&to).is_none_or(|follower| follower.matched >= index.max(point))
            };
            let input = ReviewInput {
                now,
                applied_bytes: self.handles.checkpoints.applied_bytes(),
                timeout: self.handles.settings.election_timeout * TIMEOUT_ELECTIONS,
                margin_bytes: 4 * self.handles.checkpoints.options.log_bytes,
                log_bytes_max: self.handles.settings.limits.memory().usable_bytes() as u64 / 4,
            };
            for (to, reason) in transfers.review(&input, has_arrived) {
                let name = || self.handles.state.named(to);
                tracing::warn!(to = name(), reason, "gave up sending a checkpoint to a member");
            }
        }
        if transfers.oldest_index().unwrap_or(Index::MAX) > self.needed {
            self.release_log();
        }
    }

    fn installed(&mut self, installed: Installed) {
        let Installed { applied, conf_state, members, done } = installed;
        self.core.install_snapshot(applied.index, applied.term, conf_state);
        self.handles.pending.lock().lose_track();
        self.outputs.peers.set_all(&members);
        self.note_membership();
        self.start_deadlines();
        self.reads.applied(applied.index);
        let _gone = done.send(());
    }

    /// Starts the expiry of leases on a new leader. The leader must first have applied an entry of
    /// its own term, because the last renewals of earlier terms may have reset the remaining TTLs.
    fn start_deadlines(&self) {
        if self.core.has_applied_in_term() && !self.handles.state.read().lessor.is_primary() {
            let NodeHandles { clock, settings, deadlines, .. } = &self.handles;
            let options = LeaderOptions {
                extend: settings.election_timeout,
                checkpoint_interval: settings.lease_checkpoint_interval,
            };
            let now = clock.now().since_start();
            deadlines.write().promote(now, options);
        }
    }

    /// Starts to leave the cluster, once.
    fn leave(&mut self) {
        if !std::mem::replace(&mut self.is_leaving, true) {
            self.handles.lifecycle.change_state(Change::Removed);
            tokio::spawn(self.outputs.leave.clone().run());
        }
    }

    fn update_peer(&mut self, change: raftpb::ConfChange) {
        let Some(member) = change.member else { return };
        let removed = change.kind == raftpb::ConfChangeKind::Remove as i32;
        if removed && member.id == self.handles.settings.member_id {
            self.leave();
        } else if removed {
            self.outputs.peers.remove(member.id);
        } else if !member.peer_urls.is_empty() {
            self.outputs.peers.set(member.id, &member.peer_urls);
        }
    }

    /// Passes on the waiting proposals, unless they should wait for the next round.
    fn propose_if_due(&mut self) {
        let now = self.handles.clock.now();
        self.note_round(now);
        if !self.rounds.should_wait(now, self.unsent.len() + self.forwarded.len()) {
            if !self.forwarded.is_empty() && !self.awaits_checkpoint() {
                self.forwarded.drain(..).for_each(|message| self.core.step(message));
            }
            self.propose_unsent();
            self.note_round(now);
        }
    }

    /// A leader's round ends with the commit. A follower's ends with its sync, so that its
    /// proposals travel with the acknowledgement.
    fn note_round(&mut self, now: Mono) {
        let core = &self.core;
        let done = if core.is_leader() { core.commit_index() } else { core.persisted_index() };
        self.rounds.note(now, (done, core.last_index()));
    }

    /// Sends the waiting proposals to the leader, which may be this member, in batches.
    fn propose_unsent(&mut self) {
        while !self.unsent.is_empty() {
            match self.propose_batch() {
                Ok(()) => {}
                // The requests wait for a leader until they time out.
                Err(ProposeRefused::NoLeader | ProposeRefused::Transferring) => return,
                Err(_) => self.refuse_first(),
            }
        }
    }

    fn propose_batch(&mut self) -> std::result::Result<(), ProposeRefused> {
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
        self.handles.recorder.record(&recorder::Event::Proposed { count });
        let (term, mut pending) = (self.core.term(), self.handles.pending.lock());
        for Unsent { id, data, again } in self.unsent.drain(..count) {
            pending.sent(id, term, again.then_some(data));
        }
        Ok(())
    }

    fn refuse_first(&mut self) {
        if let Some(Unsent { id, .. }) = self.unsent.pop_front() {
            self.handles.pending.lock().respond(id, Err(Error::TooManyRequests));
        }
    }

    fn begin_reads(&mut self) {
        if self.core.leader() == 0 || self.reads.is_idle() {
            return;
        }
        if let Some(ctx) = self.reads.begin(self.handles.clock.now())
            && self.core.read_index(ctx).is_err()
        {
            self.reads.refused(ctx);
        }
    }

    /// Passes on everything that the core wants done.
    fn hand_out(&mut self) {
        self.note_loss();
        while self.core.has_ready() {
            let ready = self.core.ready();
            self.hand_out_one(ready);
        }
        let (readers, most) = (self.reads.count(), self.handles.settings.limits.max_waiting_reads);
        assert!(readers <= most, "{readers} reads wait, and the limit is {most}");
        self.handles.status.update(|view| {
            view.last_index = self.core.last_index();
            view.commit = self.core.commit_index();
            view.readers = readers;
            view.log_entries = self.core.last_index() + 1 - self.core.first_index();
        });
        self.handles.metrics.proposals_committed_total.set(self.core.commit_index() as i64);
    }

    fn hand_out_one(&mut self, ready: Ready) {
        if let Some(soft_state) = ready.soft_state {
            self.role_changed(soft_state);
        }
        ready.violations.into_iter().for_each(|found| self.outputs.violations.report(found));
        self.send(ready.messages);
        if let Some(write) = ready.write {
            let is_alone = self.core.is_only_voter();
            if self.is_alone.replace(is_alone) != Some(is_alone) {
                let _failed = self.outputs.log.send(LogJob::Alone(is_alone));
            }
            self.writing.push_back((write.seq, self.handles.clock.now()));
            // The log writer ends only when the disk has failed, and then the server stops.
            let _failed = self.outputs.log.send(LogJob::Write(write));
        }
        if !ready.committed.is_empty() {
            let _failed = self.outputs.apply.send(ApplyJob::Entries(ready.committed));
        }
        if let Some(offer) = ready.snapshot {
            self.handles.recorder.record(&recorder::Event::Transfer(Transfer::Offered));
            let _repeated = self.outputs.offers.try_send(offer);
        }
        for ReadState { ctx, index } in ready.read_states {
            match index {
                Some(index) => self.reads.confirmed(ctx, index, self.core.applied_index()),
                None => self.reads.refused(ctx),
            }
        }
    }

    fn send(&self, messages: Vec<Message>) {
        for message in messages {
            self.outputs.peers.send(message);
        }
    }

    fn role_changed(&mut self, soft_state: SoftState) {
        let SoftState { leader, role, term } = soft_state;
        let now = self.handles.clock.now();
        let before = self.handles.status.view();
        let is_leader = role == RoleKind::Leader;
        assert!(!is_leader || leader == self.core.id(), "the leader of {term} follows {leader:x}");
        self.handles.status.update(|view| {
            if before.leader != 0 && leader == 0 {
                view.leaderless_since = now;
            }
            view.leader = leader;
            view.term = term;
            view.is_leader = is_leader;
        });
        let metrics = &self.handles.metrics;
        metrics.has_leader.set(i64::from(leader != 0));
        metrics.is_leader.set(i64::from(is_leader));
        if leader != 0 && leader != before.leader {
            metrics.leader_changes_seen_total.inc();
            // The text is that of etcd's Raft.
            let me = self.handles.settings.member_id;
            tracing::info!("raft.node: {me:x} elected leader {leader:x} at term {term}");
        }
        if before.is_leader && (!is_leader || term != before.term) {
            self.handles.deadlines.write().demote();
        }
        let role = match role {
            RoleKind::Follower => RoleName::Follower,
            RoleKind::PreCandidate => RoleName::PreCandidate,
            RoleKind::Candidate => RoleName::Candidate,
            RoleKind::Leader => RoleName::Leader,
        };
        tracing::info!(?role, term, leader = self.handles.state.named(leader), "role changed");
        self.handles.recorder.record(&recorder::Event::RoleChanged { role, term, leader });
    }
}

/// The election timeout in ticks of the core.
pub(crate) fn election_ticks(election_ms: u64, heartbeat_ms: u64) -> u32 {
    let ticks = election_ms * u64::from(TICKS_PER_HEARTBEAT) / heartbeat_ms.max(1);
    u32::try_from(ticks).unwrap_or(u32::MAX).max(2)
}
