//! `RaftCore`, the driver's interface to one member of a Raft group.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::leader::{ProposeRejected, TransferRejected};
use crate::message::{
    ConfChange, ConfState, Entry, HardState, Index, Loss, Message, NodeId, Payload, Term,
};
use crate::progress::ProgressView;
use crate::ready::{Ready, RoleKind, Write};
use crate::state::{Config, Recovered, Role, State, VoteInFlight};
use crate::step::{is_plausible, is_term_neutral, is_wellformed};
use crate::violation::Violation;

/// One member of a Raft group. The core is sans-I/O: the driver calls its methods and processes the
/// `Ready`s it returns.
///
/// It is deterministic: the same configuration, recovered state and call sequence produce the same
/// `Ready`s. No message can cause a panic, but a call that violates the driver's contract does.
pub struct RaftCore {
    state: State,
}

impl RaftCore {
    /// Creates a member from its recovered state. It starts as a follower in its last known term.
    ///
    /// # Panics
    /// Panics if `config` or `recovered` violates a constraint documented on its fields.
    pub fn new(config: Config, recovered: Recovered) -> RaftCore {
        RaftCore { state: State::new(config, recovered) }
    }

    /// Advances the election and heartbeat timers by one tick. Call it at a fixed interval.
    pub fn tick(&mut self) {
        self.state.ticks += 1;
        match self.state.role {
            Role::Leader(_) => self.state.tick_leader(),
            Role::Follower { .. } | Role::PreCandidate { .. } | Role::Candidate { .. } => {
                self.state.tick_follower();
            }
        }
    }

    /// Handles a message from a peer. Stale and misaddressed messages are ignored, and messages
    /// that no correct member could send are reported in `Ready::violations`.
    pub fn step(&mut self, message: Message) {
        let state = &mut self.state;
        if message.to != state.id() || message.from == state.id() || message.from == 0 {
            return;
        }
        if !is_plausible(&message) {
            return state.report_violation(Violation::Malformed { from: message.from });
        }

        // A halted member no longer participates in Raft. It only tells the leader that it has
        // halted, so that the leader can report the problem.
        if state.halted {
            if matches!(message.payload, Payload::Heartbeat { .. }) {
                state.send(message.from, Payload::Halted { last_index: state.log.last_index() });
            }
            return;
        }

        if is_term_neutral(&message.payload) {
            state.step_term_neutral(message);
        } else {
            state.step_in_term(message);
        }
    }

    /// Whether this member is the only voter, and its log has no entry that could change that.
    pub fn is_only_voter(&self) -> bool {
        self.state.is_alone() && !self.state.log.has_conf_change()
    }

    /// Halts a member that believes it is the only voter, although `leader` leads the same cluster.
    /// The driver must first check that `leader` was not removed: the core forgets removed members.
    pub fn report_unknown_leader(&mut self, leader: NodeId) {
        if !self.state.halted {
            self.state.report_violation(Violation::UnknownLeader { leader });
        }
    }

    /// Proposes a batch of entries. A leader appends them; a follower forwards them to the leader.
    /// `Ok` does not guarantee that they will be committed.
    ///
    /// # Errors
    /// Fails if no leader is known, or if this member is the leader and is overloaded or
    /// transferring leadership.
    pub fn propose(&mut self, entries: Vec<Bytes>) -> Result<(), ProposeRejected> {
        self.state.propose_or_forward(entries)
    }

    /// Proposes a membership change, with `data` as the entry's payload. When the entry is applied,
    /// the driver decodes the change from it and calls `apply_conf_change`.
    ///
    /// # Errors
    /// Fails like [`RaftCore::propose`], or with [`ProposeRejected::ConfChangePending`]. Membership
    /// changes are not forwarded, so a follower returns `NoLeader`.
    pub fn propose_conf_change(
        &mut self,
        data: Bytes,
        change: ConfChange,
    ) -> Result<(), ProposeRejected> {
        assert!(is_wellformed(&change), "change has no member ID: {change:?}");
        self.state.propose_conf_change_as_leader(data)
    }

    /// Whether a membership change would currently be accepted: this member is the leader, has
    /// applied every earlier change, and has committed an entry in its term.
    pub fn may_change_conf(&self) -> bool {
        self.state.may_change_conf()
    }

    /// Applies a membership change and returns the new configuration. The driver calls this for
    /// each valid ConfChange entry, before calling `applied` with the entry's index.
    pub fn apply_conf_change(&mut self, change: &ConfChange) -> ConfState {
        self.state.conf = self.state.conf.with_change(change);
        self.persist_commit();
        self.state.conf_changed();
        self.state.conf.clone()
    }

    /// Persists the commit index without waiting for the next entry. Use this for entries that a
    /// restarted member must apply before it can find a leader, such as an address change.
    pub fn persist_commit(&mut self) {
        self.state.commit_to_persist = self.state.log.commit();
    }

    /// Requests a read index for a linearizable read. The result arrives in `Ready::read_states`. A
    /// member must never reuse a `ctx`, even across restarts, or a late response could be matched
    /// to the wrong request.
    ///
    /// # Errors
    /// Returns [`ProposeRejected::NoLeader`] if no leader is known.
    pub fn read_index(&mut self, ctx: u64) -> Result<(), ProposeRejected> {
        let state = &mut self.state;
        if matches!(state.role, Role::Leader(_)) {
            state.queue_read(state.id(), ctx);
            return Ok(());
        }
        if state.forward_read(ctx) { Ok(()) } else { Err(ProposeRejected::NoLeader) }
    }

    /// Transfers leadership to `target`. The leader rejects proposals during the transfer and
    /// aborts it after an election timeout.
    ///
    /// # Errors
    /// Fails if this member is not the leader or `target` is not a voter.
    pub fn transfer_leader(&mut self, target: NodeId) -> Result<(), TransferRejected> {
        self.state.transfer_as_leader(target)
    }

    /// Transfers leadership to the most suitable voter, falling back to the next one if that voter
    /// is down or does not take over promptly.
    ///
    /// # Errors
    /// Fails if this member is not the leader or has not heard from another voter within an
    /// election timeout.
    pub fn transfer_to_best_voter(&mut self) -> Result<(), TransferRejected> {
        self.state.transfer_to_best_voter()
    }

    /// Whether this member is transferring leadership, and is therefore rejecting proposals.
    pub fn is_transferring(&self) -> bool {
        matches!(&self.state.role, Role::Leader(leader) if leader.transfer_to != 0)
    }

    /// Starts an election without waiting for the timeout, if this member may campaign.
    pub fn campaign(&mut self) {
        // Not a leadership transfer, so the pre-vote is not skipped.
        self.state.campaign(false);
    }

    /// Whether `ready` may return any work.
    pub fn has_ready(&self) -> bool {
        let state = &self.state;
        state.wants_flush()
            || !state.outbox.is_empty()
            || !state.outbox_after_write.is_empty()
            || state.hard_state_due()
            || state.log.has_unwritten()
            || (!state.installing && state.log.has_applicable())
            || !state.read_states.is_empty()
            || state.snapshot_offer.is_some()
            || !state.violations.is_empty()
            || state.soft_state() != state.soft_state_reported
    }

    /// Returns the driver's pending work. See [`Ready`] for the required processing order.
    pub fn ready(&mut self) -> Ready {
        let state = &mut self.state;
        state.flush();
        state.assert_invariants();

        let write = state.take_write();
        let committed = if state.installing {
            Vec::new()
        } else {
            state.log.take_applicable(state.config.max_ready_bytes)
        };
        state.log.assert_invariants();

        let soft = state.soft_state();
        assert!(!state.halted || soft.leader.is_none(), "halted, but still {soft:?}");
        let soft_state = (soft != state.soft_state_reported).then_some(soft);
        state.soft_state_reported = soft;

        Ready {
            messages: std::mem::take(&mut state.outbox),
            write,
            committed,
            read_states: std::mem::take(&mut state.read_states),
            soft_state,
            snapshot: state.snapshot_offer.take(),
            violations: std::mem::take(&mut state.violations),
        }
    }

    /// Reports that the write with this [`Write::seq`] and all before it are durable.
    pub fn persisted(&mut self, seq: u64) {
        let state = &mut self.state;
        assert!(seq <= state.write_seq, "write {seq} persisted, last was {}", state.write_seq);

        state.log.finish_writes(seq);
        while let Some(write) = state.votes_in_flight.pop_front_if(|write| write.seq <= seq) {
            state.durable_vote = (write.term, write.vote);
        }

        // An election, a recovery or a commit may have been waiting for this write.
        state.own_vote_persisted();
        state.finish_recovery();
        state.advance_commit();
    }

    /// Reports that the state machine has applied everything up to `index`.
    pub fn applied(&mut self, index: Index) {
        self.state.log.applied_to(index);
    }

    /// Reports that a connection to `peer` failed or that messages to it were dropped.
    pub fn report_unreachable(&mut self, peer: NodeId) {
        self.state.peer_unreachable(peer);
    }

    /// Reports that `peer` is down: nothing is listening at its address. If it was the leader, this
    /// member campaigns before its election timeout expires. If it was chosen as the leader's
    /// successor, another voter is tried.
    pub fn report_peer_down(&mut self, peer: NodeId) {
        self.state.report_peer_down(peer);
    }

    /// Records the election timeout of a peer or of this member. Members with longer timeouts are
    /// the last to replace a leader. An unknown timeout is assumed to equal this member's.
    pub fn report_election_timeout(&mut self, member: NodeId, timeout_ms: u64) {
        self.state.timeouts_ms.insert(member, timeout_ms.max(1));
    }

    /// Returns the last reported election timeout of `member`, in milliseconds.
    pub fn election_timeout_ms(&self, member: NodeId) -> u64 {
        self.state.timeout_ms_of(member)
    }

    /// Reports that a snapshot transfer to `peer` has finished, and whether it succeeded.
    pub fn report_snapshot(&mut self, peer: NodeId, ok: bool) {
        self.state.snapshot_ended(peer, ok);
    }

    /// Returns the index to pass to `compact` after a checkpoint at `index`, retaining up to
    /// `entries` entries and `bytes` bytes for slightly lagging followers.
    pub fn compaction_point(&self, index: Index, entries: u64, bytes: u64) -> Index {
        let index = index.min(self.state.log.applied());
        self.state.log.compaction_point(index, entries, bytes)
    }

    /// Removes log entries up to `index` from memory. They must already have been applied.
    pub fn compact(&mut self, index: Index) {
        self.state.log.compact(index);
    }

    /// Returns whether the driver should install a verified snapshot at `index`.
    ///
    /// If `true`, the core stops handing out entries to apply. The driver finishes applying those
    /// it has, swaps the state machine and calls `install_snapshot`, or else calls `abort_install`.
    /// If `false`, the log has already caught up to `index` and the driver discards the snapshot.
    pub fn prepare_install(&mut self, index: Index) -> bool {
        self.state.installing = index > self.state.log.commit();
        self.state.installing
    }

    /// Stops handing out entries because the state machine is corrupt and must be replaced by a
    /// snapshot. Returns the minimum acceptable snapshot index.
    ///
    /// Unlike with `prepare_install`, the log may already contain the snapshot's index. Later
    /// entries are kept and handed out once the snapshot is installed.
    pub fn hold_apply(&mut self) -> Index {
        self.state.installing = true;
        self.state.log.dispatched()
    }

    /// Aborts a snapshot installation started by `prepare_install` or `hold_apply`.
    pub fn abort_install(&mut self) {
        self.state.installing = false;
    }

    /// Reports that the driver has replaced the state machine with a durable snapshot at `index`.
    /// The next write updates the on-disk log to match.
    ///
    /// `term` is that of the entry at `index`. `sender_term` is the sender's current term, read
    /// after it took the snapshot.
    pub fn install_snapshot(
        &mut self,
        index: Index,
        term: Term,
        conf_state: ConfState,
        sender_term: Term,
    ) {
        let state = &mut self.state;
        if state.log.conflicts_with_committed(index, term) {
            return state.halt_on_divergence(state.leader());
        }

        // The snapshot may have been committed as late as the sender's term, so adopt that term as
        // for any message (Raft paper, section 5.1). A campaign or leadership ends in any case,
        // because it rests on the log and the configuration that the snapshot replaces.
        let newest_term = state.term.max(term).max(sender_term);
        if newest_term > state.term || state.role_kind() != RoleKind::Follower {
            state.become_follower(newest_term, 0);
        }

        state.log.install(index, term);
        state.installing = false;
        state.conf = conf_state;
        state.conf_changed();
        state.announce_committed();
        state.finish_recovery();
    }

    /// This member's ID.
    pub fn id(&self) -> NodeId {
        self.state.id()
    }

    /// The current role.
    pub fn role(&self) -> RoleKind {
        self.state.role_kind()
    }

    /// Whether this member believes it is the leader. Not sufficient for a linearizable read.
    pub fn is_leader(&self) -> bool {
        self.role() == RoleKind::Leader
    }

    /// The current term; it may not be durable yet.
    pub fn term(&self) -> Term {
        self.state.term
    }

    /// The leader's ID, or `None` if no leader is known.
    pub fn leader(&self) -> Option<NodeId> {
        self.state.soft_state().leader
    }

    /// Term, vote and commit index; they may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        self.state.hard_state()
    }

    /// The data this member has lost to disk corruption and not yet recovered.
    pub fn loss(&self) -> Loss {
        self.state.loss
    }

    /// The configuration as of the last applied change.
    pub fn conf_state(&self) -> &ConfState {
        &self.state.conf
    }

    /// The last entry that is known to be committed.
    pub fn commit_index(&self) -> Index {
        self.state.log.commit()
    }

    /// The last index that the driver has reported to `applied`.
    pub fn applied_index(&self) -> Index {
        self.state.log.applied()
    }

    /// The highest index up to which the current log is durable on this member.
    pub fn persisted_index(&self) -> Index {
        self.state.log.persisted()
    }

    /// The first entry after the compaction point.
    pub fn first_index(&self) -> Index {
        self.state.log.first_index()
    }

    /// The last entry, durable or not.
    pub fn last_index(&self) -> Index {
        self.state.log.last_index()
    }

    /// The term of the last entry.
    pub fn last_term(&self) -> Term {
        self.state.log.last_term()
    }

    /// The term at `index`, or `None` if the entry is compacted or beyond the end of the log.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.state.log.term(index)
    }

    /// The sum of [`Entry::size_bytes`] over all entries in memory.
    pub fn log_size_bytes(&self) -> usize {
        self.state.log.size_bytes()
    }

    /// The part of [`log_size_bytes`](Self::log_size_bytes) that is not applied yet, whether
    /// committed or not. The core does not limit it: if the local disk or the state machine stalls
    /// while a quorum keeps committing, the driver must stop passing in proposals and entries.
    pub fn unapplied_bytes(&self) -> usize {
        self.state.log.unapplied_bytes()
    }

    /// The in-memory entries from `low` to `high`, inclusive.
    pub fn entries(&self, low: Index, high: Index) -> Vec<Entry> {
        self.state.log.slice(low, high, usize::MAX)
    }

    /// Whether this leader has committed an entry in its own term.
    pub fn has_committed_in_term(&self) -> bool {
        self.first_of_term().is_some_and(|first| self.commit_index() >= first)
    }

    /// Whether this leader has applied every entry committed in earlier terms.
    pub fn has_applied_in_term(&self) -> bool {
        self.first_of_term().is_some_and(|first| self.applied_index() >= first)
    }

    /// The index of the first entry in this leader's term, or `None` if not the leader.
    fn first_of_term(&self) -> Option<Index> {
        match &self.state.role {
            Role::Leader(leader) => Some(leader.first_of_term),
            Role::Follower { .. } | Role::PreCandidate { .. } | Role::Candidate { .. } => None,
        }
    }

    /// The leader's view of its followers; empty on any other member.
    pub fn progress(&self) -> BTreeMap<NodeId, ProgressView> {
        let Role::Leader(leader) = &self.state.role else { return BTreeMap::new() };
        let learners = &self.state.conf.learners;
        leader
            .progress
            .iter()
            .map(|(peer, progress)| (*peer, progress.view(learners.contains(peer))))
            .collect()
    }
}

impl State {
    /// Whether a new term, vote, loss or configuration needs to be persisted. A member that
    /// restarted without knowing that the new configuration is committed would request votes from
    /// the old voters, which may no longer exist.
    fn hard_state_due(&self) -> bool {
        (self.term, self.vote) != (self.written_hard_state.term, self.written_hard_state.vote)
            || self.written_hard_state.commit < self.commit_to_persist
            || self.loss != self.written_loss
    }

    /// Asserts the invariants documented on [`State`], and those of each follower's progress.
    fn assert_invariants(&self) {
        let written = self.written_hard_state;
        let vote = (self.term, self.vote);
        let keeps_vote = self.term == written.term && [0, self.vote].contains(&written.vote);
        assert!(self.term > written.term || keeps_vote, "term and vote {vote:?} after {written:?}");

        if matches!(self.role, Role::Candidate { .. } | Role::Leader(_)) {
            assert_eq!(self.vote, self.id(), "campaigning or leading with another's vote");
        }
        if let Role::Leader(leader) = &self.role {
            assert_eq!(self.durable_vote, vote, "leader's vote must be durable");
            for progress in leader.progress.values() {
                progress.debug_assert_invariants();
            }
        }
    }

    /// Builds the next write. The commit index is piggybacked on other writes, and triggers one by
    /// itself only after a configuration change.
    fn take_write(&mut self) -> Option<Write> {
        let due = self.hard_state_due();
        if !due && !self.log.has_unwritten() {
            if self.outbox_after_write.is_empty() {
                return None;
            }
            if !self.log.has_writes_in_flight() {
                // Everything is durable, so the messages need not wait.
                let durable = self.durable_vote;
                let vote = (self.term, self.vote);
                assert!(durable == vote, "term and vote {vote:?}, but {durable:?} are durable");
                self.outbox.append(&mut self.outbox_after_write);
                return None;
            }
        }

        // The write may be empty, in which case it only queues its messages behind in-flight
        // writes.
        self.write_seq += 1;
        let seq = self.write_seq;
        let (reset_to, entries) = self.log.start_write(seq);

        // Include the hard state only if the write needs an fsync anyway.
        let hard = self.hard_state();
        assert!(
            hard.term >= self.written_hard_state.term,
            "writing {hard:?} after {:?}",
            self.written_hard_state
        );
        let needs_sync = due || reset_to.is_some() || !entries.is_empty();
        let hard_state = (needs_sync && hard != self.written_hard_state).then_some(hard);
        if let Some(hard) = hard_state {
            self.written_hard_state = hard;
            self.votes_in_flight.push_back(VoteInFlight { seq, term: hard.term, vote: hard.vote });
        }

        let messages = std::mem::take(&mut self.outbox_after_write);
        let loss = (self.loss != self.written_loss).then_some(self.loss);
        self.written_loss = self.loss;
        Some(Write { seq, reset_to, hard_state, loss, entries, messages })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::message::{EntryKind, RejectHint};

    /// Mostly small numbers, which are likely to match real terms and indexes, and some huge ones.
    fn small() -> impl Strategy<Value = u64> {
        prop_oneof![8 => 0u64..6, 1 => Just(u64::MAX), 1 => any::<u64>()]
    }

    fn any_entries() -> impl Strategy<Value = Vec<Entry>> {
        let entry = (small(), small(), any::<bool>()).prop_map(|(term, index, change)| Entry {
            term,
            index,
            kind: if change { EntryKind::ConfChange } else { EntryKind::Normal },
            data: Bytes::from_static(b"x"),
        });
        prop_oneof![
            prop::collection::vec(entry, 0..3),
            (1u64..6, 1u64..4, 0u64..4).prop_map(|(first, term, count)| {
                (first..first + count)
                    .map(|index| Entry {
                        term,
                        index,
                        kind: EntryKind::ConfChange,
                        data: Bytes::new(),
                    })
                    .collect()
            }),
        ]
    }

    fn any_payload() -> impl Strategy<Value = Payload> {
        (0..17, small(), small(), small(), any::<bool>(), any_entries()).prop_map(
            |(kind, a, b, c, flag, entries)| match kind {
                0 => Payload::PreVote { last_index: a, last_term: b },
                1 => Payload::PreVoteResponse { granted: flag },
                2 => Payload::Vote { last_index: a, last_term: b, transfer: flag },
                3 | 4 => Payload::VoteResponse { granted: flag },
                5 | 6 => {
                    let prev_index = entries.first().map_or(a, |e| e.index.saturating_sub(1));
                    Payload::Append { prev_index, prev_term: b, commit: c, entries }
                }
                7 => {
                    let reject = flag.then_some(RejectHint { index: b, term: c });
                    Payload::AppendResponse { index: a, reject }
                }
                8 => Payload::Heartbeat { commit: a, read_seq: b, matched: (c, b) },
                9 => Payload::HeartbeatResponse { read_seq: a },
                10 => Payload::Committed { index: a, term: b },
                11 => Payload::TimeoutNow,
                12 => Payload::Snapshot { index: a, term: b, conf_state: ConfState::default() },
                13 => Payload::Recover { nonce: a, loss: Loss::Entries { term: b, index: c } },
                14 => Payload::Recover { nonce: a, loss: Loss::Unknown },
                15 => Payload::RecoverResponse {
                    nonce: a,
                    loss: Loss::None,
                    last: (c, b),
                    voters: [1, 2, 3].into(),
                },
                _ => Payload::ReadIndexResponse { ctx: a, index: b },
            },
        )
    }

    /// Member 1 of a new three-voter group, with small limits and without pre-vote.
    fn one_of_three() -> RaftCore {
        let config = Config {
            id: 1,
            election_ticks: 5,
            heartbeat_ticks: 1,
            max_append_bytes: 30,
            max_inflight_messages: 2,
            max_inflight_bytes: 100,
            pre_vote: false,
            initial_tick_advance: false,
            check_quorum: false,
            seed: 1,
            max_uncommitted_bytes: 100,
            max_ready_bytes: 50,
        };
        let conf_state = ConfState { voters: [1, 2, 3].into(), learners: [].into() };
        RaftCore::new(config, Recovered { conf_state, ..Recovered::default() })
    }

    #[test]
    fn installing_snapshot_adopts_its_later_term() {
        let mut core = one_of_three();
        core.campaign();
        assert_eq!((core.term(), core.role()), (1, RoleKind::Candidate));
        assert!(core.prepare_install(9));

        core.install_snapshot(9, 3, core.conf_state().clone(), /* sender_term */ 0);

        // A vote for the first term arrives late and must not make this member a leader.
        let payload = Payload::VoteResponse { granted: true };
        core.step(Message { from: 2, to: 1, term: 1, payload });
        assert_eq!((core.term(), core.role()), (3, RoleKind::Follower));

        let written = core.ready().write.and_then(|write| write.hard_state);
        assert_eq!(written, Some(HardState { term: 3, vote: 0, commit: 9 }));
    }

    /// A candidate can win while its driver is replacing the state machine.
    #[test]
    fn leader_steps_down_when_it_installs_a_snapshot() {
        let mut core = one_of_three();
        core.campaign();
        assert!(core.prepare_install(9));
        let seq = core.ready().write.unwrap().seq;
        core.persisted(seq);
        let payload = Payload::VoteResponse { granted: true };
        core.step(Message { from: 2, to: 1, term: 1, payload });
        assert!(core.is_leader());

        core.install_snapshot(9, 1, core.conf_state().clone(), /* sender_term */ 1);
        assert_eq!(core.role(), RoleKind::Follower);
    }

    /// An older release sends no term for an entry that it has compacted.
    #[test]
    fn heartbeat_without_a_term_commits_nothing() {
        let mut core = one_of_three();
        let entries = vec![Entry { term: 1, index: 1, kind: EntryKind::Normal, data: "x".into() }];
        let payload = Payload::Append { prev_index: 0, prev_term: 0, commit: 0, entries };
        core.step(Message { from: 2, to: 1, term: 1, payload });

        let payload = Payload::Heartbeat { commit: 1, read_seq: 0, matched: (1, 0) };
        core.step(Message { from: 3, to: 1, term: 2, payload });
        assert_eq!(core.commit_index(), 0);
    }

    proptest! {
        /// No peer message can make the core panic or violate its durability guarantees.
        #[test]
        fn no_message_causes_a_panic(
            inputs in prop::collection::vec((1u64..4, small(), any_payload(), 0..6), 1..80),
        ) {
            let mut core = one_of_three();
            for (from, term, payload, also) in inputs {
                // `also` selects a local event (0 to 2), or else gives the message the current term
                // so that it passes the term check.
                match also {
                    0 => core.tick(),
                    1 => core.campaign(),
                    2 => drop(core.propose(vec![Bytes::from_static(b"p")])),
                    _ => {}
                }
                let term = if also > 2 { core.term() } else { term };
                core.step(Message { from, to: 1, term, payload });
                while core.has_ready() {
                    let ready = core.ready();
                    if let Some(write) = ready.write {
                        core.persisted(write.seq);
                    }
                    if let Some(last) = ready.committed.last() {
                        core.applied(last.index);
                    }
                }
                prop_assert!(core.commit_index() <= core.last_index());
                prop_assert_eq!(core.persisted_index(), core.last_index());
            }
        }
    }
}
