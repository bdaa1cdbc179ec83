//! Checks that a healed group completes every kind of operation within a bound.
//!
//! Safety checks pass for a core that does nothing, so this phase runs a random sequence of writes,
//! reads, elections, leadership transfers and membership changes, and demands their results. Each
//! operation starts and ends with a *converged* group, in which all running members follow one
//! leader and have applied its whole log.
//!
//! An operation that needs no timeout must complete without a tick. Otherwise, the next heartbeat
//! would hide a message that was never sent.

use bytes::Bytes;
use detcd_raft::{
    ConfChange, ConfState, Loss, NodeId, ProgressState, ProposeRejected, RaftCore, majority,
};

use crate::raft::losses::lose_entries;
use crate::raft::member::{Member, encode};
use crate::raft::violation::Violation;
use crate::raft::{ELECTION_TICKS, Group, HEARTBEAT_TICKS, UNCOMMITTED_BYTES_MAX};

/// The number of operations in one run.
const OPERATIONS: usize = 8;
/// The limit on message delays between two ticks. A group that needs more is in a livelock.
const ROUNDS_MAX: usize = 1_000;

/// The bound for operations that must not wait for any timer.
const NO_TICKS: u32 = 0;
/// The bound for a follower to catch up. The leader may skip one heartbeat response before it
/// resends lost entries.
const CATCH_UP_TICKS: u32 = 2 * HEARTBEAT_TICKS;
/// The bound for replacing a leader that has failed silently.
const FAILOVER_TICKS: u32 = 2 * ELECTION_TICKS;
/// The bound for the first convergence, which a transfer or campaign from before may delay.
const FIRST_CONVERGENCE_TICKS: u32 = 4 * ELECTION_TICKS;

/// Runs an operation on a converged group, given its leader. Does nothing if too few members are
/// running for it.
type Operation = fn(&mut Group, NodeId) -> Result<(), Violation>;

impl Group {
    /// Runs random operations on a healed group, and returns its last leader.
    pub(super) fn check_liveness(&mut self) -> Result<NodeId, Violation> {
        // Snapshot downloads no longer fail.
        self.profile.drop_per_mille = 0;

        let mut operations: Vec<Operation> = vec![
            Group::check_write,
            Group::check_backpressure,
            Group::check_reads,
            Group::check_idle_leader,
            Group::check_catch_up,
            Group::check_silent_rollback,
            Group::check_failover,
            Group::check_member_addition,
            Group::check_member_removal,
        ];
        if self.profile.transfers_after_healing {
            operations.push(Group::check_transfer);
            operations.push(Group::check_aborted_transfer);
            operations.push(Group::check_removed_transfer_target);
            operations.push(Group::check_successor_fallback);
        }

        // The first write replaces any acknowledgment that was lost before healing.
        let mut leader = self.converge("healing", FIRST_CONVERGENCE_TICKS)?;
        self.check_write(leader)?;

        for _ in 0..OPERATIONS {
            let operation = *self.rng.pick(&operations);
            operation(self, leader)?;
            leader = self.converge("the last operation", NO_TICKS)?;
        }
        Ok(leader)
    }

    /// A write through any member is committed exactly once.
    fn check_write(&mut self, leader: NodeId) -> Result<(), Violation> {
        let id = *self.rng.pick(&self.running_ids());
        let index = self.running(leader).last_index() + 1;
        let data = Bytes::from(format!("write {index}"));
        let result = self.running(id).propose(vec![data.clone()]);
        self.require(result.is_ok(), "a write was rejected")?;

        self.converge("a write", NO_TICKS)?;
        let is_committed = self.checker.committed_at(index).is_some_and(|entry| entry.data == data);
        self.require(
            is_committed && self.checker.committed_to() == index,
            "a write was lost or duplicated",
        )
    }

    /// An idle leader accepts proposals up to exactly its limit on uncommitted data.
    fn check_backpressure(&mut self, leader: NodeId) -> Result<(), Violation> {
        let largest = self.running(leader).propose(vec![vec![0; UNCOMMITTED_BYTES_MAX].into()]);
        self.require(largest.is_ok(), "an idle leader is overloaded")?;

        let excess = self.running(leader).propose(vec![vec![0].into()]);
        self.require(excess == Err(ProposeRejected::Overloaded), "the leader exceeded its limit")
    }

    /// Every member serves a linearizable read.
    fn check_reads(&mut self, _leader: NodeId) -> Result<(), Violation> {
        for id in self.running_ids() {
            let served_before = self.stats.reads_served;
            self.read(id)?;
            self.converge("a read", NO_TICKS)?;
            self.require(self.stats.reads_served > served_before, "a read was not served")?;
        }
        Ok(())
    }

    /// An idle group keeps its leader, and exchanges nothing but periodic heartbeats.
    fn check_idle_leader(&mut self, leader: NodeId) -> Result<(), Violation> {
        let term = self.running(leader).term();
        if self.profile.pre_vote && self.profile.check_quorum {
            let id = *self.rng.pick(&self.running_ids());
            self.running(id).campaign();
            self.converge("a needless campaign", HEARTBEAT_TICKS)?;
        }

        // A leader that still waits for a crashed member's download is not idle: it would repeat
        // its offer, and only then learn of the failure.
        for (id, progress) in self.running(leader).progress() {
            let is_downloading = matches!(progress.state, ProgressState::Snapshot { .. });
            if is_downloading && !self.running_ids().contains(&id) {
                self.running(leader).report_snapshot(id, false);
            }
        }

        let messages_before = self.stats.messages;
        for _ in 0..FAILOVER_TICKS {
            self.tick_all()?;
            self.converge("an idle tick", NO_TICKS)?;
        }
        let is_same_term = self.running(leader).term() == term;
        self.require(is_same_term, "an idle group held an election")?;

        let conf = self.running(leader).conf_state();
        let heartbeats = conf.voters.len() + conf.learners.len() - 1;
        let responses = self.running_ids().len() - 1;
        let expected =
            (heartbeats + responses) as u64 * u64::from(FAILOVER_TICKS / HEARTBEAT_TICKS);
        let sent = self.stats.messages - messages_before;
        self.require(sent == expected, &format!("{sent} messages while idle, not {expected}"))
    }

    /// A restarted follower receives the writes that it missed, from the log or from a snapshot.
    fn check_catch_up(&mut self, leader: NodeId) -> Result<(), Violation> {
        let Some(follower) = self.crash_spare_follower(leader) else { return Ok(()) };
        for _ in 0..self.rng.between(1, 4) {
            self.check_write(leader)?;
        }

        let inflight = self.running(leader).progress()[&follower].inflight_messages;
        if !(1..=self.members[&leader].config.max_inflight_messages).contains(&inflight) {
            return Err(Violation::FlowControl(format!(
                "{leader} counts {inflight} unacknowledged appends"
            )));
        }

        let member = self.members.get_mut(&leader).expect("member should exist");
        member.checkpoint(&mut self.rng);
        self.rejoin(follower)
    }

    /// A follower whose disk was silently rolled back halts, even if the old log also has a hole.
    /// The others then remove it.
    fn check_silent_rollback(&mut self, leader: NodeId) -> Result<(), Violation> {
        let Some(follower) = self.crash_spare_follower(leader) else { return Ok(()) };
        let mut earlier = self.members[&follower].disk.image.clone();
        if self.rng.chance(500) {
            lose_entries(&mut earlier, &mut self.rng);
        }
        self.rejoin(follower)?;
        self.check_write(leader)?;

        self.crash(follower);
        self.member(follower).disk.image = earlier;
        self.member(follower).has_unreported_loss = true;
        self.start(follower)?;

        // A recovering follower's request may arrive before the leader's heartbeat.
        if self.running(follower).loss() != Loss::None {
            self.advance_time(follower, HEARTBEAT_TICKS)?;
            self.run_until_quiet()?;
        }
        for _ in 0..HEARTBEAT_TICKS {
            self.tick_all()?;
        }
        self.require(!self.members[&follower].has_unreported_loss, "an old disk did not halt")?;

        let change = ConfChange::Remove(follower);
        let expected = self.running(leader).conf_state().with_change(&change);
        self.check_change(leader, change, &expected)
    }

    /// The followers replace a leader that crashes without notice, in a single election.
    fn check_failover(&mut self, leader: NodeId) -> Result<(), Violation> {
        if !self.has_spare_voter(leader) {
            return Ok(());
        }

        let term = self.running(leader).term();
        self.crash(leader);
        let successor = self.converge("a leader crash", FAILOVER_TICKS)?;
        let is_next_term = self.running(successor).term() == term + 1;
        self.require(is_next_term, "the failover took several elections")?;
        self.rejoin(leader)
    }

    /// Leadership moves to the chosen voter, even if that voter must catch up first or the
    /// leader's first messages are lost.
    fn check_transfer(&mut self, leader: NodeId) -> Result<(), Violation> {
        let Some(target) = self.pick_voting_follower(leader) else { return Ok(()) };
        if self.rng.chance(500) {
            self.propose(leader)?;
        }

        self.start_transfer(leader, target)?;
        let mut ticks_max = NO_TICKS;
        if self.rng.chance(300) {
            self.drain(leader)?;
            self.network.take_on_link(leader, target);
            ticks_max = CATCH_UP_TICKS;
        }

        let successor = self.converge("a transfer", ticks_max)?;
        self.require(successor == target, "the transfer target is not the leader")
    }

    /// A transfer to a crashed voter is aborted after exactly one election timeout.
    fn check_aborted_transfer(&mut self, leader: NodeId) -> Result<(), Violation> {
        let Some(target) = self.crash_spare_follower(leader) else { return Ok(()) };
        self.start_transfer(leader, target)?;
        for _ in 0..ELECTION_TICKS {
            let result = self.running(leader).propose(vec![Bytes::new()]);
            self.require(result == Err(ProposeRejected::Transferring), "a transfer ended early")?;
            self.tick_all()?;
        }

        self.check_write(leader)?;
        self.rejoin(target)
    }

    /// A transfer is aborted as soon as its target is removed.
    fn check_removed_transfer_target(&mut self, leader: NodeId) -> Result<(), Violation> {
        let Some(target) = self.crash_spare_follower(leader) else { return Ok(()) };
        let change = ConfChange::Remove(target);
        let result = self.running(leader).propose_conf_change(encode(&change), change);
        self.require(result.is_ok(), "a membership change was rejected")?;

        self.start_transfer(leader, target)?;
        self.converge("the removal of a transfer target", NO_TICKS).map(drop)
    }

    /// `RaftCore::transfer_to_best_voter` finds a successor even if its first choice has crashed.
    fn check_successor_fallback(&mut self, leader: NodeId) -> Result<(), Violation> {
        let Some(crashed) = self.crash_spare_follower(leader) else { return Ok(()) };
        let result = self.running(leader).transfer_to_best_voter();
        self.require(result.is_ok(), "the leader found no successor")?;
        self.drain(leader)?;

        let mut ticks_max = ELECTION_TICKS - 1;
        if self.rng.chance(500) {
            self.running(leader).report_peer_down(crashed);
            ticks_max = NO_TICKS;
        }
        let successor = self.converge("a transfer to any voter", ticks_max)?;
        self.require(successor != leader, "no successor took over")?;
        self.rejoin(crashed)
    }

    /// A member with an empty disk joins as a voter, or as a learner that may then be promoted.
    fn check_member_addition(&mut self, leader: NodeId) -> Result<(), Violation> {
        let id = self.members.len() as NodeId + 1;
        self.members.insert(id, Member::generate(&self.profile, &mut self.rng, id));
        self.start(id)?;

        let mut as_learner = self.running(leader).conf_state().clone();
        let mut as_voter = as_learner.clone();
        as_learner.learners.insert(id);
        as_voter.voters.insert(id);
        if self.rng.chance(300) {
            return self.check_change(leader, ConfChange::AddVoter(id), &as_voter);
        }

        self.check_change(leader, ConfChange::AddLearner(id), &as_learner)?;
        if self.rng.chance(500) {
            self.check_change(leader, ConfChange::Promote(id), &as_voter)?;
        }
        Ok(())
    }

    /// Any member can be removed. A removed leader transfers leadership first.
    fn check_member_removal(&mut self, leader: NodeId) -> Result<(), Violation> {
        let id = *self.rng.pick(&self.running_ids());
        let mut expected = self.running(leader).conf_state().clone();
        expected.voters.remove(&id);
        expected.learners.remove(&id);

        let remaining = self.cores().filter(|core| expected.voters.contains(&core.id())).count();
        if remaining < majority(expected.voters.len()) {
            return Ok(());
        }
        self.check_change(leader, ConfChange::Remove(id), &expected)?;
        self.crash(id);
        Ok(())
    }

    /// Proposes `change`, which must result in the `expected` configuration on all its members.
    fn check_change(
        &mut self,
        leader: NodeId,
        change: ConfChange,
        expected: &ConfState,
    ) -> Result<(), Violation> {
        let index = self.running(leader).last_index() + 1;
        let first = self.running(leader).propose_conf_change(encode(&change), change);
        self.require(first.is_ok(), "a membership change was rejected")?;
        let second = self.running(leader).propose_conf_change(encode(&change), change);
        if second != Err(ProposeRejected::ConfChangePending) {
            return Err(Violation::MembershipSafety(format!(
                "{leader} accepts concurrent changes"
            )));
        }

        // A successor cannot campaign before it has applied the removal, so it may be asked twice.
        let ticks_max =
            if change == ConfChange::Remove(leader) { HEARTBEAT_TICKS } else { NO_TICKS };
        let leader = self.converge(&format!("{change:?}"), ticks_max)?;

        // Otherwise the leader would ask the old voters for votes after a restart.
        let is_durable = self.members[&leader].disk.image.hard_state.commit >= index;
        self.require(is_durable, "the commit of a membership change was not persisted")?;

        let has_changed = self.running(leader).conf_state() == expected;
        self.require(has_changed, &format!("{change:?} did not result in {expected:?}"))
    }

    fn start_transfer(&mut self, leader: NodeId, target: NodeId) -> Result<(), Violation> {
        self.stats.transfers += 1;
        let result = self.running(leader).transfer_leader(target);
        self.require(result.is_ok(), "a transfer was rejected")
    }

    /// Restarts a crashed member, which must catch up.
    fn rejoin(&mut self, id: NodeId) -> Result<(), Violation> {
        self.start(id)?;
        self.converge("a restart", CATCH_UP_TICKS).map(drop)
    }

    /// Crashes a voting follower and returns it, unless the quorum needs every running voter.
    fn crash_spare_follower(&mut self, leader: NodeId) -> Option<NodeId> {
        if !self.has_spare_voter(leader) {
            return None;
        }
        let follower = self.pick_voting_follower(leader)?;
        self.crash(follower);
        Some(follower)
    }

    /// Whether a quorum remains if one more voter crashes.
    pub(super) fn has_spare_voter(&mut self, leader: NodeId) -> bool {
        self.voting_followers(leader).len() >= majority(self.voter_count(leader))
    }

    fn pick_voting_follower(&mut self, leader: NodeId) -> Option<NodeId> {
        let followers = self.voting_followers(leader);
        if followers.is_empty() { None } else { Some(*self.rng.pick(&followers)) }
    }

    /// The running voters other than `leader`.
    pub(super) fn voting_followers(&mut self, leader: NodeId) -> Vec<NodeId> {
        let mut ids = self.running_ids();
        let voters = &self.running(leader).conf_state().voters;
        ids.retain(|id| *id != leader && voters.contains(id));
        ids
    }

    /// Runs the group for up to `ticks_max` ticks until it has converged, and returns its leader.
    /// `event` is for the failure message.
    fn converge(&mut self, event: &str, ticks_max: u32) -> Result<NodeId, Violation> {
        self.run_until_quiet()?;
        for _ in 0..ticks_max {
            if self.converged_leader().is_some() {
                break;
            }
            self.tick_all()?;
        }

        self.converged_leader().ok_or_else(|| {
            self.liveness_violation(&format!("not converged {ticks_max} ticks after {event}"))
        })
    }

    /// The leader, if the group has converged.
    fn converged_leader(&self) -> Option<NodeId> {
        let leader = self.members[&self.settled_leader()?].core.as_ref()?;
        for (id, progress) in leader.progress() {
            let is_replicated = progress.state == ProgressState::Replicate
                && progress.matched == leader.last_index()
                && (progress.inflight_messages, progress.inflight_bytes) == (0, 0);
            if self.members[&id].core.is_some() && !is_replicated {
                return None;
            }
        }

        let mut members = self.cores().filter(|core| leader.conf_state().contains(core.id()));
        let are_in_sync = members.all(|core| is_in_sync(core, leader));
        (are_in_sync && leader.has_applied_in_term() && !leader.is_transferring())
            .then_some(leader.id())
    }

    /// Ticks every running member once, and processes all resulting work.
    fn tick_all(&mut self) -> Result<(), Violation> {
        for id in self.running_ids() {
            self.advance_time(id, 1)?;
        }
        self.run_until_quiet()
    }

    /// Processes messages, writes and committed entries until none are left, without ticking.
    fn run_until_quiet(&mut self) -> Result<(), Violation> {
        for _ in 0..ROUNDS_MAX {
            for message in self.network.drain() {
                self.deliver(message)?;
            }

            let mut busy = self.running_ids();
            busy.retain(|id| self.members[id].has_work());
            if busy.is_empty() && self.network.is_empty() && self.reports.is_empty() {
                return Ok(());
            }
            self.work_without_faults(&busy)?;
        }
        Err(self.liveness_violation("the members exchange messages endlessly"))
    }

    fn running_ids(&self) -> Vec<NodeId> {
        self.cores().map(RaftCore::id).collect()
    }

    fn require(&self, condition: bool, failure: &str) -> Result<(), Violation> {
        if condition { Ok(()) } else { Err(self.liveness_violation(failure)) }
    }

    fn liveness_violation(&self, failure: &str) -> Violation {
        Violation::Liveness(format!("{failure}{}", self.describe()))
    }
}

/// Whether `member` follows `leader` in its term, and has applied the leader's whole log.
fn is_in_sync(member: &RaftCore, leader: &RaftCore) -> bool {
    member.leader() == Some(leader.id())
        && member.loss() == Loss::None
        && member.term() == leader.term()
        && member.last_index() == leader.last_index()
        && member.applied_index() == leader.last_index()
        && member.conf_state() == leader.conf_state()
}
