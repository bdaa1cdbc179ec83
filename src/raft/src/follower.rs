//! The follower's rules: append the leader's entries, and never acknowledge what is not durable.

use std::collections::VecDeque;

use crate::log::Appended;
use crate::message::{Entry, Index, Loss, NodeId, Payload, RejectHint, Term};
use crate::ready::{ReadState, SnapshotOffer};
use crate::state::{ForwardedRead, Role, State};
use crate::violation::Violation;

impl State {
    /// Becomes a follower of `leader` in `term`; 0 if no leader is known.
    ///
    /// Only a message from a leader, or the end of this member's own leadership, restarts the
    /// election timer. Otherwise a candidate that can't win could keep the others from campaigning
    /// by raising the term again and again.
    pub(super) fn become_follower(&mut self, term: Term, leader: NodeId) {
        assert!(term >= self.term, "back from term {} to {term}", self.term);
        assert!(leader != self.id(), "{leader} follows itself in term {term}");
        let led = matches!(self.role, Role::Leader(_));
        self.leave_role();
        if term > self.term {
            self.term = term;
            // The vote of a term stays, whatever roles this member has in that term.
            self.vote = 0;
        }
        self.role = Role::Follower { leader, reads: VecDeque::new() };
        if leader != 0 || led {
            self.reset_election_timer();
        }
    }

    /// Notes that `from` leads this term. Returns false if another member already leads it.
    fn follow(&mut self, from: NodeId) -> bool {
        match &self.role {
            Role::Follower { leader, .. } if *leader == from => {
                self.election_elapsed = 0;
                true
            }
            // A term has one leader only, unless a member has voted twice.
            Role::Leader(_) | Role::Follower { leader: 1.., .. } => {
                self.violated(Violation::TwoLeaders { other: from, term: self.term });
                false
            }
            Role::Follower { .. } | Role::PreCandidate { .. } | Role::Candidate { .. } => {
                self.become_follower(self.term, from);
                true
            }
        }
    }

    pub(super) fn handle_append(
        &mut self,
        from: NodeId,
        (prev_index, prev_term): (Index, Term),
        commit: Index,
        entries: Vec<Entry>,
    ) {
        if !self.follow(from) {
            return;
        }
        match self.log.try_append(prev_index, prev_term, entries) {
            Appended::Matched(last) => {
                let held = self.log.last_index();
                assert!(last <= held, "acknowledging {last} with a log that ends at {held}");
                self.log.commit_to(commit.min(last));
                self.respond_to_append(from, last, None);
            }
            Appended::Rejected => {
                let (index, term) = self.log.last_not_above(prev_index, prev_term);
                assert!(index <= prev_index, "hint {index} after the rejected {prev_index}");
                let hint = RejectHint { index, term: term.unwrap_or(0) };
                self.respond_to_append(from, prev_index, Some(hint));
            }
            Appended::Broken => self.diverged(from),
        }
    }

    /// Halts, because the log of `other` contradicts what is committed here.
    pub(super) fn diverged(&mut self, other: NodeId) {
        self.violated(Violation::Diverged { other, commit: self.log.commit() });
    }

    pub(super) fn handle_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        read_seq: u64,
        (matched, term): (Index, Term),
    ) {
        if !self.follow(from) {
            return;
        }
        if term != 0 && self.log.contradicts(matched, term) {
            return self.diverged(from);
        }
        // What this member has acknowledged in a term stays in its log for that term. An earlier
        // copy of the log is shorter, or ends with entries that were replaced since. A leader of
        // version 0.2 sends only `commit`.
        let acknowledged = matched.max(commit);
        let is_replaced = term != 0 && self.log.term(matched).is_some_and(|own| own != term);
        if acknowledged > self.log.last_index() || is_replaced {
            self.loss_proved(from, acknowledged, term);
        } else if self.loss == Loss::None || term != 0 {
            self.log.commit_to(commit);
        }
        if self.loss != Loss::Unknown {
            self.send(from, Payload::HeartbeatResponse { read_seq });
        }
    }

    pub(super) fn handle_snapshot(&mut self, from: NodeId, index: Index, term: Term) {
        if !self.follow(from) {
            return;
        }
        if self.log.contradicts(index, term) {
            return self.diverged(from);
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

    /// The leader wants this member to take over leadership.
    pub(super) fn handle_timeout_now(&mut self, from: NodeId) {
        if self.leader() == from {
            // The leader agrees, so a pre-vote is not needed. Its refusal would turn this member
            // back into a follower.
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

    /// The leader responded to a read. Only the first response to a read that still waits counts.
    pub(super) fn handle_read_index_response(&mut self, ctx: u64, index: Index) {
        let Role::Follower { reads, .. } = &mut self.role else { return };
        let Some(position) = reads.iter().position(|read| read.ctx == ctx) else { return };
        reads.remove(position);
        let index = (index != 0).then_some(index);
        self.read_states.push(ReadState { ctx, index });
    }

    /// The process of `peer` is gone. If `peer` led, this member stops refusing votes for its sake,
    /// and campaigns soon. The report may be wrong. Then the pre-vote protects a leader that a
    /// quorum still hears, and the next heartbeat makes this member follow it again.
    pub(super) fn suspect(&mut self, peer: NodeId) {
        self.follower_gone(peer);
        if self.leader() != peer || peer == self.id() {
            return;
        }
        if self.election_elapsed < self.pre_vote_timeout() {
            self.election_elapsed = self.pre_vote_timeout();
            self.miss_leader(self.config.heartbeat_ticks);
        }
    }

    /// Asks the other members soon whether they miss the leader too. The voters do so in the order
    /// of their ids, `turn` ticks apart.
    fn miss_leader(&mut self, turn: u32) {
        self.campaign_in_turn(self.leader(), turn);
        // Another member may have found out first; its pre-vote request was ignored and gets a
        // response now.
        if let Some((from, term, last)) = self.passed_over.take()
            && term == self.term + 1
        {
            self.handle_pre_vote(from, term, last);
        }
    }

    /// Campaigns before the election timeout, because `loser` can't lead. The voters campaign in
    /// the order of their ids, a heartbeat interval apart, so that the first has won or lost before
    /// the next one asks for votes.
    pub(super) fn campaign_soon(&mut self, loser: NodeId) {
        self.campaign_in_turn(loser, self.config.heartbeat_ticks);
    }

    fn campaign_in_turn(&mut self, loser: NodeId, turn: u32) {
        let before = self.conf.voters.iter().filter(|v| **v < self.id() && **v != loser).count();
        let delay = 1 + before as u32 * turn;
        self.election_timeout = self.election_timeout.min(self.election_elapsed + delay);
    }

    pub(super) fn tick_follower(&mut self) {
        let ticks = self.ticks;
        if let Role::Follower { reads, .. } = &mut self.role {
            while let Some(read) = reads.pop_front_if(|read| read.deadline <= ticks) {
                self.read_states.push(ReadState { ctx: read.ctx, index: None });
            }
        }
        self.tick_recovery();
        self.election_elapsed += 1;
        if self.election_elapsed == self.pre_vote_timeout() && self.leader() != 0 {
            // The last heartbeat may have reached only some members. With turns as long as the
            // interval of heartbeats, two of them would then campaign at the same moment.
            self.miss_leader(self.config.heartbeat_ticks * 3 / 2);
        }
        // A single voter need not wait for an election timeout, but for the sync of its vote.
        let is_idle_alone = self.is_alone() && matches!(self.role, Role::Follower { .. });
        if self.election_elapsed >= self.election_timeout || is_idle_alone {
            self.reset_election_timer();
            self.campaign(false);
            // A learner or a new member may not campaign. It still has to forget a leader that is
            // gone: its vote may be the one that a candidate needs.
            if self.leader() != 0 && matches!(self.role, Role::Follower { .. }) {
                self.become_follower(self.term, 0);
            }
        } else if self.election_elapsed.is_multiple_of(self.config.heartbeat_ticks) {
            self.ask_for_votes();
        }
    }
}
