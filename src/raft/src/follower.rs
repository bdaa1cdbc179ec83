//! Follower logic: appends the leader's entries and acknowledges them only once durable.

use std::collections::VecDeque;

use crate::log::Appended;
use crate::message::{Entry, EntryId, Index, NodeId, Payload, RejectHint, Term};
use crate::ready::{ReadState, SnapshotOffer};
use crate::state::{ForwardedRead, Role, State};
use crate::violation::Violation;

/// Caps the factor by which a long election timeout increases a member's campaign delay.
const STAGGER_FACTOR_MAX: u64 = 10;

impl State {
    /// Becomes a follower in `term`. `leader` is 0 if unknown.
    ///
    /// The election timer is reset only on a message from a leader or when stepping down.
    /// Otherwise, a candidate that cannot win could keep the others from campaigning by repeatedly
    /// incrementing the term.
    pub(super) fn become_follower(&mut self, term: Term, leader: NodeId) {
        assert!(term >= self.term, "term regressed from {} to {term}", self.term);
        assert!(leader != self.id(), "{leader} follows itself in term {term}");

        let was_leader = matches!(self.role, Role::Leader(_));
        self.leave_role();
        if term > self.term {
            self.term = term;
            // Only a new term clears the vote. Otherwise this member could vote twice in a term.
            self.vote = 0;
        }
        self.role = Role::Follower { leader, reads: VecDeque::new() };
        self.winner_wait_ticks = 0;
        if leader != 0 || was_leader {
            self.reset_election_timer();
        }
    }

    /// Records `from` as this term's leader. Returns false if the term has a different leader.
    fn accept_leader(&mut self, from: NodeId) -> bool {
        match &self.role {
            Role::Follower { leader, .. } if *leader == from => {
                self.election_elapsed = 0;
                true
            }
            // A term can have two leaders only if some member voted twice.
            Role::Leader(_) | Role::Follower { leader: 1.., .. } => {
                self.report_violation(Violation::TwoLeaders { other: from, term: self.term });
                false
            }
            Role::Follower { .. } | Role::PreCandidate { .. } | Role::Candidate { .. } => {
                self.become_follower(self.term, from);
                true
            }
        }
    }

    /// Handles AppendEntries: appends `entries` if the log contains `prev`, and otherwise rejects
    /// them with a hint at where the two logs may match.
    pub(super) fn handle_append(
        &mut self,
        from: NodeId,
        prev: EntryId,
        commit: Index,
        entries: Vec<Entry>,
    ) {
        if !self.accept_leader(from) {
            return;
        }

        match self.log.try_append(prev.index, prev.term, entries) {
            Appended::Matched(last) => {
                let held = self.log.last_index();
                assert!(last <= held, "acknowledging {last} with a log that ends at {held}");

                // Entries after `last` may be left over from another leader, so do not commit them.
                self.log.commit_to(commit.min(last));
                self.respond_to_append(from, last, None);
            }
            Appended::Rejected => {
                let (index, term) = self.log.find_conflict_by_term(prev.index, prev.term);
                assert!(index <= prev.index, "hint {index} after the rejected {}", prev.index);
                let hint = RejectHint { index, term: term.unwrap_or(0) };
                self.respond_to_append(from, prev.index, Some(hint));
            }
            Appended::Diverged => self.halt_on_divergence(from),
        }
    }

    /// Responds to an append.
    pub(super) fn respond_to_append(
        &mut self,
        to: NodeId,
        index: Index,
        reject: Option<RejectHint>,
    ) {
        // An acknowledgment implies durability, so it waits for the disk. A rejection does not.
        let response = Payload::AppendResponse { index, reject };
        if reject.is_none() { self.send_after_write(to, response) } else { self.send(to, response) }
    }

    /// Halts because `other`'s log conflicts with locally committed entries.
    pub(super) fn halt_on_divergence(&mut self, other: NodeId) {
        self.report_violation(Violation::Diverged { other, commit: self.log.commit() });
    }

    /// Handles a heartbeat. `matched` is the last entry that this member has acknowledged to the
    /// leader; its term is 0 if the leader does not know it.
    pub(super) fn handle_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        read_seq: u64,
        matched: EntryId,
    ) {
        if !self.accept_leader(from) {
            return;
        }
        let is_term_known = matched.term != 0;
        if is_term_known && self.log.conflicts_with_committed(matched.index, matched.term) {
            return self.halt_on_divergence(from);
        }

        // If the log is missing an entry we acknowledged, the disk has lost data, perhaps by being
        // restored from an older copy. `commit` is evidence too, because the leader caps it at the
        // acknowledged index.
        let acknowledged = matched.index.max(commit);
        let is_replaced =
            is_term_known && self.log.term(matched.index).is_some_and(|own| own != matched.term);
        if acknowledged > self.log.last_index() || is_replaced {
            self.handle_lost_entry(from, EntryId { term: matched.term, index: acknowledged });
        } else if is_term_known {
            // The disk may have lost data unnoticed, so the local entries are known to match the
            // leader's only if the terms match.
            self.log.commit_to(commit);
        }

        if !self.halted {
            self.send(from, Payload::HeartbeatResponse { read_seq });
        }
    }

    /// Passes the leader's snapshot offer to the driver, unless the log already covers it.
    pub(super) fn handle_snapshot(&mut self, from: NodeId, index: Index, term: Term) {
        if !self.accept_leader(from) {
            return;
        }
        if self.log.conflicts_with_committed(index, term) {
            return self.halt_on_divergence(from);
        }

        if index <= self.log.commit() || self.log.term(index) == Some(term) {
            // The log already has this entry. A snapshot is committed, so the matching entry is
            // too.
            self.log.commit_to(index);
            self.announce_committed();
        } else {
            self.snapshot_offer = Some(SnapshotOffer { from, index, term });
        }
    }

    /// Handles the leader's request to take over leadership.
    pub(super) fn handle_timeout_now(&mut self, from: NodeId) {
        if self.leader() == from {
            // Skip the pre-vote, which would fail while the others still hear from the leader.
            self.campaign(true);
        }
    }

    /// Tells the leader that this member's log reaches at least its commit index.
    pub(super) fn announce_committed(&mut self) {
        let leader = self.leader();
        if leader != 0 && leader != self.id() {
            self.respond_to_append(leader, self.log.commit(), None);
        }
    }

    /// Forwards a read to the leader. Returns false if no leader is known.
    pub(super) fn forward_read(&mut self, ctx: u64) -> bool {
        let deadline = self.ticks + u64::from(self.config.election_ticks);
        let Role::Follower { leader, reads } = &mut self.role else { return false };
        let leader = *leader;
        if leader == 0 {
            return false;
        }
        reads.push_back(ForwardedRead { ctx, deadline });
        self.send(leader, Payload::ReadIndex { ctx });
        true
    }

    /// Handles a ReadIndex response. Only the first response to a pending read is used.
    pub(super) fn handle_read_index_response(&mut self, ctx: u64, index: Index) {
        let Role::Follower { reads, .. } = &mut self.role else { return };
        let Some(position) = reads.iter().position(|read| read.ctx == ctx) else { return };
        reads.remove(position);
        let index = (index != 0).then_some(index);
        self.read_states.push(ReadState { ctx, index });
    }

    /// Handles a report that `peer` is down. If it is the leader, this member stops ignoring
    /// candidates and campaigns soon. A false report is harmless: the pre-vote fails as long as a
    /// quorum hears from the leader, and the next heartbeat makes this member a follower again.
    pub(super) fn report_peer_down(&mut self, peer: NodeId) {
        self.follower_down(peer);
        if self.leader() != peer || peer == self.id() {
            return;
        }

        // Expire the leader's lease (see `is_in_leader_lease`). If it has already expired, a
        // campaign is already scheduled.
        if self.election_elapsed < self.config.election_ticks {
            self.election_elapsed = self.config.election_ticks;
            self.prepare_to_replace_leader(self.config.heartbeat_ticks);
        }
    }

    /// Prepares to replace a leader that appears to be down.
    fn prepare_to_replace_leader(&mut self, stagger_ticks: u32) {
        self.election_timeout =
            self.election_elapsed + self.campaign_delay(self.leader(), stagger_ticks);

        // Another member may have detected the leader's failure first. We ignored its pre-vote
        // request at the time, so respond to it now.
        if let Some(request) = self.ignored_pre_vote.take()
            && request.term == self.term + 1
        {
            self.handle_pre_vote(request);
        }
    }

    /// Returns the ticks to wait before campaigning in place of `excluded`, which cannot lead. To
    /// avoid a split vote, the other voters campaign in turn, `stagger_ticks` apart.
    ///
    /// Operators give a member a long election timeout to keep it from becoming leader, so voters
    /// are ordered by timeout, then by ID. A member with five times another's timeout gives that
    /// member five times as long to win.
    pub(super) fn campaign_delay(&self, excluded: NodeId, stagger_ticks: u32) -> u32 {
        let own_ms = self.timeout_ms_of(self.id());

        let mut delay = 1;
        for &voter in &self.conf.voters {
            let other_ms = self.timeout_ms_of(voter);
            if voter != excluded && (other_ms, voter) < (own_ms, self.id()) {
                delay += stagger_ticks * (own_ms / other_ms).min(STAGGER_FACTOR_MAX) as u32;
            }
        }
        delay
    }

    /// Advances the timers of a follower, pre-candidate or candidate.
    pub(super) fn tick_follower(&mut self) {
        // Fail forwarded reads that have timed out.
        let ticks = self.ticks;
        if let Role::Follower { reads, .. } = &mut self.role {
            while let Some(read) = reads.pop_front_if(|read| read.deadline <= ticks) {
                self.read_states.push(ReadState { ctx: read.ctx, index: None });
            }
        }

        self.tick_recovery();

        // An election may be waiting for this member's disk; see the `candidate` module.
        if self.leader() == 0 && self.is_vote_unsynced() {
            self.extend_winner_wait();
            return;
        }
        self.winner_wait_ticks = self.winner_wait_ticks.saturating_sub(1);
        if self.awaits_slow_voters() {
            return;
        }

        self.election_elapsed += 1;
        if self.election_elapsed == self.config.election_ticks && self.leader() != 0 {
            // If the last heartbeat reached only some members, their timers differ by one heartbeat
            // interval. Staggering by exactly that interval would make two campaigns collide.
            self.prepare_to_replace_leader(self.config.heartbeat_ticks * 3 / 2);
        }

        // A sole voter campaigns immediately, unless its vote is already being fsynced.
        let is_sole_voter_waiting = self.is_alone() && matches!(self.role, Role::Follower { .. });
        if self.election_elapsed >= self.election_timeout || is_sole_voter_waiting {
            self.reset_election_timer();
            self.campaign(false);
            // A learner or new member cannot campaign, but it must still forget a dead leader
            // because a candidate may need its vote.
            if self.leader() != 0 && matches!(self.role, Role::Follower { .. }) {
                self.become_follower(self.term, 0);
            }
        } else if self.election_elapsed.is_multiple_of(self.config.heartbeat_ticks) {
            // A candidate or pre-candidate retries once per heartbeat interval.
            self.request_votes();
        }
    }
}
