//! `RaftCore`, the driver's interface to one member of a Raft group.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::config::{Config, Recovered};
use crate::errors::{ProposeRejected, TransferRejected};
use crate::follower::Follower;
use crate::leader::Leader;
use crate::lineage::{Continuity, Lineage};
use crate::message::{ConfChange, ConfState, Entry, HardState, Index, Loss, NodeId, Term};
use crate::progress::ProgressView;
use crate::ready::{Ready, RoleKind, SoftState};
use crate::role::Role;
use crate::stamp::Origin;
use crate::state::State;
use crate::transition::Transition;
use crate::violation::Violation;
use crate::writes::Writes;

/// One member of a Raft group. The core is sans-I/O: the driver calls its methods and processes the
/// `Ready`s it returns.
///
/// It is deterministic: the same configuration, recovered state and call sequence produce the same
/// `Ready`s. No message can cause a panic, but a call that violates the driver's contract does.
pub struct RaftCore {
    pub(crate) state: State,
    pub(crate) role: Role,
    writes: Writes,
    /// The soft state as of the last `Ready`, used to report only changes.
    reported: SoftState,
}

impl RaftCore {
    /// Creates a member from its recovered state. It starts as a follower in its last known term.
    ///
    /// # Panics
    /// Panics if `config` or `recovered` violates a constraint documented on its fields.
    pub fn new(config: Config, recovered: Recovered) -> RaftCore {
        let writes = Writes::new(&recovered);
        let reported = SoftState { term: recovered.hard_state.term, ..SoftState::default() };
        let role = Role::Follower(Follower::new(None));
        RaftCore { state: State::new(config, recovered), role, writes, reported }
    }

    /// Advances the election and heartbeat timers by one tick. Call it at a fixed interval.
    pub fn tick(&mut self) {
        let state = &mut self.state;
        state.ticks += 1;

        let transition = match &mut self.role {
            Role::Follower(follower) => follower.tick(state),
            Role::PreCandidate(pre_candidate) => pre_candidate.tick(state),
            Role::Candidate(candidate) => candidate.tick(state),
            Role::Leader(leader) => leader.tick(state),
            Role::Halted => Transition::Stay,
        };
        self.transition(transition);
    }

    /// Whether this member is the only voter, and its log has no entry that could change that.
    pub fn is_only_voter(&self) -> bool {
        self.state.is_only_voter()
    }

    /// Proposes a batch of entries. A leader appends them; a follower forwards them to the leader.
    /// `Ok` does not guarantee that they will be committed.
    ///
    /// # Errors
    /// Fails if no leader is known, or if this member is the leader and is overloaded or
    /// transferring leadership.
    pub fn propose(&mut self, entries: Vec<Bytes>) -> Result<(), ProposeRejected> {
        match &mut self.role {
            Role::Leader(leader) => leader.propose(&mut self.state, entries),
            Role::Follower(follower) => follower.forward_proposal(&mut self.state, entries),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {
                Err(ProposeRejected::NoLeader)
            }
        }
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
        assert!(change.member() != 0, "change has no member ID: {change:?}");
        match &mut self.role {
            Role::Leader(leader) => leader.propose_conf_change(&mut self.state, data),
            _ => Err(ProposeRejected::NoLeader),
        }
    }

    /// Whether a membership change would currently be accepted: this member is the leader, has
    /// applied every earlier change, and has committed an entry in its term.
    pub fn may_change_conf(&self) -> bool {
        self.as_leader().is_some_and(|leader| leader.may_change_conf(&self.state))
    }

    /// Applies a membership change and returns the new configuration. The driver calls this for
    /// each valid ConfChange entry, before calling `applied` with the entry's index.
    pub fn apply_conf_change(&mut self, change: &ConfChange) -> ConfState {
        let conf = self.state.conf.with_change(change);
        self.state.removed.extend(self.state.conf.members().filter(|id| !conf.contains(*id)));
        self.state.conf = conf;

        // A member that restarted without knowing that the new configuration is committed would
        // request votes from the old voters, which may no longer exist.
        self.persist_commit();

        let transition = match &mut self.role {
            Role::Leader(leader) => leader.conf_changed(&mut self.state),
            // Votes count only in the configuration in which they were requested, and this member
            // may no longer be a voter.
            Role::PreCandidate(_) | Role::Candidate(_) => Transition::ToFollower,
            Role::Follower(_) | Role::Halted => Transition::Stay,
        };
        self.transition(transition);
        self.state.conf.clone()
    }

    /// Persists the commit index without waiting for the next entry. Use this for entries that a
    /// restarted member must apply before it can find a leader, such as an address change.
    pub fn persist_commit(&mut self) {
        self.writes.persist_commit(self.state.log.commit());
    }

    /// Requests a read index for a linearizable read. The result arrives in `Ready::read_states`. A
    /// member must never reuse a `ctx`, even across restarts, or a late response could be matched
    /// to the wrong request.
    ///
    /// # Errors
    /// Returns [`ProposeRejected::NoLeader`] if no leader is known.
    pub fn read_index(&mut self, ctx: u64) -> Result<(), ProposeRejected> {
        let state = &mut self.state;
        match &mut self.role {
            Role::Leader(leader) => {
                leader.queue_read(state, state.id(), ctx);
                Ok(())
            }
            Role::Follower(follower) => follower.forward_read(state, ctx),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {
                Err(ProposeRejected::NoLeader)
            }
        }
    }

    /// Transfers leadership to `target`. The leader rejects proposals during the transfer and
    /// aborts it after an election timeout.
    ///
    /// # Errors
    /// Fails if this member is not the leader or `target` is not a voter.
    pub fn transfer_leader(&mut self, target: NodeId) -> Result<(), TransferRejected> {
        match &mut self.role {
            Role::Leader(leader) => leader.transfer_to(&mut self.state, target),
            _ => Err(TransferRejected::NoLeader),
        }
    }

    /// Transfers leadership to the most suitable voter, falling back to the next one if that voter
    /// is down or does not take over promptly.
    ///
    /// # Errors
    /// Fails if this member is not the leader or has not heard from another voter within an
    /// election timeout.
    pub fn transfer_to_best_voter(&mut self) -> Result<(), TransferRejected> {
        match &mut self.role {
            Role::Leader(leader) => leader.transfer_to_best_voter(&mut self.state),
            _ => Err(TransferRejected::NoLeader),
        }
    }

    /// Whether this member is transferring leadership, and is therefore rejecting proposals.
    pub fn is_transferring(&self) -> bool {
        self.as_leader().is_some_and(Leader::is_transferring)
    }

    /// Starts an election without waiting for the timeout, if this member may campaign.
    pub fn campaign(&mut self) {
        if !matches!(self.role, Role::Leader(_) | Role::Halted) && self.state.may_campaign() {
            self.transition(self.state.first_campaign_phase());
        }
    }

    /// Whether `ready` may return any work.
    pub fn has_ready(&self) -> bool {
        let state = &self.state;
        self.as_leader().is_some_and(Leader::needs_flush)
            || !state.output.is_empty()
            || self.writes.is_due(state)
            || (!state.is_installing && state.log.has_applicable())
            || self.soft_state() != self.reported
    }

    /// Returns the driver's pending work. See [`Ready`] for the required processing order.
    pub fn ready(&mut self) -> Ready {
        let state = &mut self.state;
        if let Role::Leader(leader) = &mut self.role {
            leader.flush(state);
            leader.assert_invariants(state);
        }

        let write = self.writes.start(state);
        let committed = if state.is_installing {
            Vec::new()
        } else {
            state.log.take_applicable(state.config.max_ready_bytes)
        };
        state.log.assert_invariants();
        self.debug_assert_invariants();

        let current = self.soft_state();
        let soft_state = (current != self.reported).then_some(current);
        self.reported = current;

        let output = &mut self.state.output;
        Ready {
            messages: std::mem::take(&mut output.messages),
            write,
            committed,
            read_states: std::mem::take(&mut output.read_states),
            soft_state,
            snapshot: output.snapshot_offer.take(),
            violations: std::mem::take(&mut output.violations),
        }
    }

    /// Reports that the write with this [`Write::seq`](crate::Write::seq) and all before it are
    /// durable.
    pub fn persisted(&mut self, seq: u64) {
        let state = &mut self.state;
        self.writes.finish(state, seq);

        // A recovery, an election or a commit may have been waiting for this write.
        state.finish_recovery();
        match &mut self.role {
            Role::Candidate(candidate) => {
                let transition = candidate.persisted(state);
                self.transition(transition);
            }
            Role::Leader(leader) => leader.advance_commit(state),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Halted => {}
        }
    }

    /// Reports that the state machine has applied everything up to `index`.
    pub fn applied(&mut self, index: Index) {
        self.state.log.applied_to(index);
    }

    /// Reports the origin of this member's history, as of the last applied entry.
    pub fn set_origin(&mut self, origin: Origin) {
        self.state.log.lineage.origin = Some(origin);
    }

    /// The terms and stamps of all entries up to the last, committed or not.
    pub fn lineage(&self) -> &Lineage {
        &self.state.log.lineage
    }

    /// Reports that a connection to `peer` failed or that messages to it were dropped.
    pub fn report_unreachable(&mut self, peer: NodeId) {
        if let Role::Leader(leader) = &mut self.role {
            leader.peer_unreachable(peer);
        }
    }

    /// Reports that `peer` is down: nothing is listening at its address. If it was the leader, this
    /// member campaigns before its election timeout expires. If it was chosen as the leader's
    /// successor, another voter is tried.
    pub fn report_peer_down(&mut self, peer: NodeId) {
        match &mut self.role {
            Role::Leader(leader) => leader.peer_down(&mut self.state, peer),
            Role::Follower(follower) => follower.peer_down(&mut self.state, peer),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {}
        }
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
        if let Role::Leader(leader) = &mut self.role {
            leader.snapshot_ended(peer, ok);
        }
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

    /// Returns whether the driver should install a verified snapshot with this `lineage`, whose
    /// last entry has this `index` and `term`.
    ///
    /// If `true`, the core hands out no more entries to apply. The driver finishes applying those
    /// it has, swaps the state machine and calls `install_snapshot`, or else calls `abort_install`.
    /// If `false`, the driver discards the snapshot: the log has caught up to `index`, the snapshot
    /// belongs to another history, or this member has halted and may hold the only copy of its
    /// entries.
    pub fn prepare_install(&mut self, index: Index, term: Term, lineage: &Lineage) -> bool {
        let is_forked = self.continuity(index, term, lineage) == Continuity::Forked;
        if is_forked || matches!(self.role, Role::Halted) {
            return false;
        }

        self.state.is_installing = index > self.state.log.commit();
        self.state.is_installing
    }

    /// Stops handing out entries because the state machine is corrupt and must be replaced by a
    /// snapshot. Returns the minimum acceptable snapshot index.
    ///
    /// Unlike with `prepare_install`, the log may already contain the snapshot's index. Later
    /// entries are kept and handed out once the snapshot is installed.
    pub fn hold_apply(&mut self) -> Index {
        self.state.is_installing = true;
        self.state.log.dispatched()
    }

    /// Aborts a snapshot installation started by `prepare_install` or `hold_apply`.
    pub fn abort_install(&mut self) {
        self.state.is_installing = false;
    }

    /// Reports that the driver has replaced the state machine with a durable snapshot at `index`.
    /// The next write updates the on-disk log to match.
    ///
    /// `term`, `lineage`, `conf_state` and the `removed` members are as of `index`. `sender_term`
    /// is the sender's current term, read after it took the snapshot.
    pub fn install_snapshot(
        &mut self,
        index: Index,
        term: Term,
        lineage: Lineage,
        conf_state: ConfState,
        removed: BTreeSet<NodeId>,
        sender_term: Term,
    ) {
        // This member may have committed entries of another history since `prepare_install`.
        if self.continuity(index, term, &lineage) == Continuity::Forked {
            let violation = Violation::Diverged { other: None, commit: self.commit_index() };
            return self.transition(Transition::Halt(violation));
        }

        // The snapshot may have been committed as late as the sender's term, so adopt that term as
        // for any message (Raft paper, section 5.1). A campaign or leadership ends in any case,
        // because it rests on the log and the configuration that the snapshot replaces.
        let newest_term = self.term().max(term).max(sender_term);
        match self.role {
            Role::Follower(_) if newest_term == self.term() => {}
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                self.role.become_follower(&mut self.state, newest_term, None);
            }
            Role::Halted => self.state.advance_term(newest_term),
        }

        let state = &mut self.state;
        state.log.install(index, term, lineage);
        state.is_installing = false;
        state.conf = conf_state;
        state.removed = removed;
        state.finish_recovery();
        if let Role::Follower(follower) = &self.role {
            follower.snapshot_installed(state);
        }
    }

    /// This member's ID.
    pub fn id(&self) -> NodeId {
        self.state.id()
    }

    /// The current role. A halted member counts as a follower.
    pub fn role(&self) -> RoleKind {
        self.role.kind()
    }

    /// Whether this member believes it is the leader. Not sufficient for a linearizable read.
    pub fn is_leader(&self) -> bool {
        self.role() == RoleKind::Leader
    }

    /// The current term; it may not be durable yet.
    pub fn term(&self) -> Term {
        self.state.term()
    }

    /// The leader's ID, or `None` if no leader is known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader(),
            Role::Leader(_) => Some(self.id()),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => None,
        }
    }

    /// Term, vote and commit index; they may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        self.state.hard_state()
    }

    /// The data this member has lost to disk corruption and not yet recovered.
    pub fn loss(&self) -> Loss {
        self.state.recovery.loss
    }

    /// The configuration as of the last applied change.
    pub fn conf_state(&self) -> &ConfState {
        &self.state.conf
    }

    /// The members that applied changes have removed.
    pub fn removed(&self) -> &BTreeSet<NodeId> {
        &self.state.removed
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
        self.as_leader().is_some_and(|leader| leader.has_committed_in_term(&self.state))
    }

    /// Whether this leader has applied every entry committed in earlier terms.
    pub fn has_applied_in_term(&self) -> bool {
        self.as_leader().is_some_and(|leader| leader.has_applied_in_term(&self.state))
    }

    /// The leader's view of its followers; empty on any other member.
    pub fn progress(&self) -> BTreeMap<NodeId, ProgressView> {
        self.as_leader().map(|leader| leader.progress_views(&self.state)).unwrap_or_default()
    }

    pub(crate) fn transition(&mut self, transition: Transition) {
        self.role.transition(&mut self.state, transition);
    }

    fn as_leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    fn soft_state(&self) -> SoftState {
        SoftState { leader: self.leader(), role: self.role(), term: self.term() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::message::{Anchor, EntryKind, Message, Payload, Provenance, RejectHint};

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
        (0..18, small(), small(), small(), any::<bool>(), any_entries()).prop_map(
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
                8 => Payload::Heartbeat { commit: a, read_seq: b, matched: (c, flag.then_some(b)) },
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
                16 => {
                    let echo = Anchor { origin: None, index: a, term: b, stamp: None };
                    Payload::Forked { echo, is_leader: flag }
                }
                _ => Payload::ReadIndexResponse { ctx: a, index: flag.then_some(b) },
            },
        )
    }

    fn any_provenance() -> impl Strategy<Value = Provenance> {
        (small(), small(), prop::option::of(small()), any::<bool>()).prop_map(
            |(index, term, stamp, is_sole_voter)| Provenance {
                anchor: Anchor { origin: None, index, term, stamp },
                stamp,
                is_sole_voter,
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
            is_sole_founder: false,
            seed: 1,
            stamp_entry: |random| random.to_string().into(),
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
        assert!(core.prepare_install(9, 3, &Lineage::default()));

        let conf = core.conf_state().clone();
        core.install_snapshot(9, 3, Lineage::default(), conf, [].into(), /* sender_term */ 3);

        // A vote for the first term arrives late and must not make this member a leader.
        let payload = Payload::VoteResponse { granted: true };
        core.step(Message { from: 2, to: 1, term: 1, payload, provenance: None });
        assert_eq!((core.term(), core.role()), (3, RoleKind::Follower));

        let written = core.ready().write.and_then(|write| write.hard_state);
        assert_eq!(written, Some(HardState { term: 3, vote: None, commit: 9 }));
    }

    /// A candidate can win while its driver is replacing the state machine.
    #[test]
    fn leader_steps_down_when_it_installs_a_snapshot() {
        let mut core = one_of_three();
        core.campaign();
        assert!(core.prepare_install(9, 1, &Lineage::default()));
        let seq = core.ready().write.unwrap().seq;
        core.persisted(seq);
        let payload = Payload::VoteResponse { granted: true };
        core.step(Message { from: 2, to: 1, term: 1, payload, provenance: None });
        assert!(core.is_leader());

        let conf = core.conf_state().clone();
        core.install_snapshot(9, 1, Lineage::default(), conf, [].into(), /* sender_term */ 1);
        assert_eq!(core.role(), RoleKind::Follower);
    }

    /// A leader sends no term for an acknowledged entry that it has already compacted.
    #[test]
    fn heartbeat_without_a_term_commits_nothing() {
        let mut core = one_of_three();
        let entries = vec![Entry { term: 1, index: 1, kind: EntryKind::Normal, data: "x".into() }];
        let payload = Payload::Append { prev_index: 0, prev_term: 0, commit: 0, entries };
        core.step(Message { from: 2, to: 1, term: 1, payload, provenance: None });

        let payload = Payload::Heartbeat { commit: 1, read_seq: 0, matched: (1, None) };
        core.step(Message { from: 3, to: 1, term: 2, payload, provenance: None });
        assert_eq!(core.commit_index(), 0);
    }

    proptest! {
        /// No peer message can make the core panic or violate its durability guarantees.
        #[test]
        fn no_message_causes_a_panic(
            inputs in prop::collection::vec(
                (1u64..4, small(), any_payload(), prop::option::of(any_provenance()), 0..6),
                1..80,
            ),
        ) {
            let mut core = one_of_three();
            for (from, term, payload, provenance, also) in inputs {
                // `also` selects a local event (0 to 2), or else gives the message the current term
                // so that it passes the term check.
                match also {
                    0 => core.tick(),
                    1 => core.campaign(),
                    2 => drop(core.propose(vec![Bytes::from_static(b"p")])),
                    _ => {}
                }
                let term = if also > 2 { core.term() } else { term };
                core.step(Message { from, to: 1, term, payload, provenance });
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
