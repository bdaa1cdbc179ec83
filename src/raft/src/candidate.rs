//! Leader election: requesting and granting votes (Raft paper, section 5.2; thesis, section 9.6 for
//! pre-vote).
//!
//! An election needs two consecutive fsyncs: first the candidate's vote, then the voters'. On slow
//! disks this exceeds the election timeout, so each new campaign would preempt the previous one
//! just before it succeeds. Four rules let an election last as long as its fsyncs:
//!
//! 1. A member pauses its election timer while waiting for its term or vote to become durable.
//! 2. It also ignores pre-vote requests during that time, so the next election cannot start until a
//!    quorum has finished voting in this one. A voter keeps ignoring all members but its candidate
//!    for another half election timeout, while its vote and the winner's first message are in
//!    flight.
//! 3. A candidate that has timed out and returned to the pre-vote phase still counts late votes.
//! 4. With five members, the quorum of rule 2 may include a losing candidate while the deciding
//!    vote is still being fsynced. A voter therefore extends its wait by the duration of its own
//!    fsync.

use std::collections::BTreeMap;

use crate::message::{EntryId, Index, Loss, NodeId, Payload, Term};
use crate::quorum::{Tally, tally};
use crate::state::{PreVoteRequest, Role, State};

/// The maximum time a voter waits for the winner, in election timeouts. A local disk stall of
/// several minutes says nothing about the other members' disks.
const WINNER_WAIT_TIMEOUTS_MAX: u32 = 4;

impl State {
    /// Starts an election if this member is eligible. `transfer` marks a leadership transfer, which
    /// skips the pre-vote.
    pub(super) fn campaign(&mut self, transfer: bool) {
        if matches!(self.role, Role::Leader(_)) || !self.is_promotable() || self.halted {
            return;
        }
        // A leader needs a complete log, and must be able to apply it.
        if self.loss != Loss::None || self.installing {
            return;
        }
        // The voter set is stale until all committed membership changes are applied.
        if self.log.has_unapplied_conf_change() {
            return;
        }

        if self.config.pre_vote && !transfer {
            self.become_pre_candidate();
        } else {
            self.become_candidate(transfer);
        }
    }

    /// Starts a pre-vote for the next term. Votes from a timed-out campaign in the current term are
    /// kept, because late ones may still complete a quorum (rule 3 above).
    fn become_pre_candidate(&mut self) {
        let last_campaign_votes = match &mut self.role {
            Role::Candidate { votes: last_campaign_votes, .. }
            | Role::PreCandidate { last_campaign_votes, .. } => std::mem::take(last_campaign_votes),
            Role::Follower { .. } | Role::Leader(_) => BTreeMap::new(),
        };
        self.leave_role();

        // A pre-vote changes no persistent state, so this member can count its own pre-vote without
        // an fsync.
        let votes = BTreeMap::from([(self.id(), true)]);
        self.role = Role::PreCandidate { votes, last_campaign_votes };
        self.reset_election_timer();
        self.request_votes();
        self.count_votes();
    }

    /// Starts an election. Vote requests are held until the term and this member's own vote are
    /// durable, because the term and last entry they carry must survive a crash. The member's own
    /// vote is not counted until then either.
    fn become_candidate(&mut self, transfer: bool) {
        assert!(!self.halted, "a halted member campaigns after term {}", self.term);
        assert!(self.leader() != self.id(), "the leader of term {} campaigns", self.term);
        self.leave_role();
        self.term += 1;
        self.vote = self.id();
        self.role = Role::Candidate { votes: BTreeMap::new(), transfer };
        self.reset_election_timer();
        self.request_votes();
    }

    /// Requests votes from the voters that have not responded yet. Messages may be lost, so a
    /// candidate retries until its campaign ends.
    pub(super) fn request_votes(&mut self) {
        let (Role::PreCandidate { votes, .. } | Role::Candidate { votes, .. }) = &self.role else {
            return;
        };
        let silent: Vec<NodeId> = self
            .conf
            .voters
            .iter()
            .copied()
            .filter(|voter| *voter != self.id() && !votes.contains_key(voter))
            .collect();

        let last_index = self.log.last_index();
        let last_term = self.log.last_term();
        for voter in silent {
            if let Role::Candidate { transfer, .. } = self.role {
                self.send_after_write(voter, Payload::Vote { last_index, last_term, transfer });
            } else {
                let request = Payload::PreVote { last_index, last_term };
                self.send_in_term(voter, self.term + 1, request);
            }
        }
    }

    /// Counts this member's own vote, once it is durable.
    pub(super) fn own_vote_persisted(&mut self) {
        let id = self.id();
        if self.durable_vote != (self.term, id) {
            return;
        }
        if let Role::Candidate { votes, .. } = &mut self.role
            && votes.insert(id, true).is_none()
        {
            self.count_votes();
        }
    }

    /// Whether this member's term or vote has not reached the disk yet.
    pub(super) fn is_vote_unsynced(&self) -> bool {
        self.durable_vote != (self.term, self.vote)
    }

    /// Extends the wait for the winner by one tick while this member's vote is being fsynced, since
    /// other voters' fsyncs may take just as long.
    pub(super) fn extend_winner_wait(&mut self) {
        if self.winner_wait_ticks > 0 {
            let ticks_max = self.config.election_ticks.saturating_mul(WINNER_WAIT_TIMEOUTS_MAX);
            self.winner_wait_ticks = ticks_max.min(self.winner_wait_ticks + 1);
        }
    }

    /// Whether this member's fsync was so slow that other voters' fsyncs may still be in progress.
    /// If so, it grants no pre-votes, even to the candidate it voted for.
    pub(super) fn awaits_slow_voters(&self) -> bool {
        self.winner_wait_ticks > self.config.election_ticks
    }

    /// Counts a vote in the current term, even if the campaign has since timed out into a pre-vote.
    pub(super) fn handle_vote_response(&mut self, from: NodeId, granted: bool) {
        let id = self.id();
        match &mut self.role {
            Role::Candidate { votes, .. } => {
                votes.entry(from).or_insert(granted);
                self.count_votes();
            }
            // The pre-vote changed neither the term nor the log, so a late vote is still valid.
            Role::PreCandidate { last_campaign_votes, .. }
                if last_campaign_votes.contains_key(&id) =>
            {
                last_campaign_votes.entry(from).or_insert(granted);
                if matches!(tally(&self.conf.voters, last_campaign_votes), Tally::Won) {
                    let votes = std::mem::take(last_campaign_votes);
                    self.role = Role::Candidate { votes, transfer: false };
                    self.become_leader();
                }
            }
            Role::PreCandidate { .. } | Role::Follower { .. } | Role::Leader(_) => {}
        }
    }

    /// Handles a pre-vote response. A grant carries the term of the planned campaign.
    pub(super) fn handle_pre_vote_response(&mut self, from: NodeId, term: Term, granted: bool) {
        let expected_term = if granted { self.term + 1 } else { self.term };
        if let Role::PreCandidate { votes, .. } = &mut self.role
            && term == expected_term
        {
            votes.entry(from).or_insert(granted);
            self.count_votes();
        }
    }

    /// Acts on the votes so far: winning the pre-vote starts the election, winning the election
    /// makes this member leader, and losing either makes it a follower without a leader (ID 0).
    fn count_votes(&mut self) {
        match &self.role {
            Role::PreCandidate { votes, .. } => match tally(&self.conf.voters, votes) {
                Tally::Won => self.become_candidate(false),
                Tally::Lost => self.become_follower(self.term, 0),
                Tally::Pending => {}
            },
            Role::Candidate { votes, .. } => match tally(&self.conf.voters, votes) {
                // Even with a quorum, wait for this member's own vote, which is counted once it is
                // durable.
                Tally::Won if votes.contains_key(&self.id()) => self.become_leader(),
                Tally::Lost => self.become_follower(self.term, 0),
                Tally::Won | Tally::Pending => {}
            },
            Role::Follower { .. } | Role::Leader(_) => {}
        }
    }

    /// Whether to ignore `candidate` because the leader is alive: either this member is the leader,
    /// or it has heard from the leader recently (thesis, section 4.2.3). A leader that campaigns
    /// must have stepped down, so it is not ignored.
    pub(super) fn is_in_leader_lease(&self, candidate: NodeId) -> bool {
        let leader = self.leader();
        self.config.check_quorum
            && leader != 0
            && leader != candidate
            && (leader == self.id() || self.election_elapsed < self.config.election_ticks)
    }

    /// Tells the sender whether this member would vote for it, without changing term or vote.
    pub(super) fn handle_pre_vote(&mut self, request: PreVoteRequest) {
        // The sender will retry. If the fsync never completes, we could not vote anyway.
        if self.is_vote_unsynced() {
            return;
        }

        let PreVoteRequest { from, term, last } = request;

        // The election in which this member voted may still succeed (rules 2 and 4 above).
        if self.awaits_slow_voters() {
            return;
        }
        if self.winner_wait_ticks > 0 && from != self.vote {
            return;
        }

        let can_vote = term > self.term || self.could_vote_for(from);
        if can_vote && self.is_up_to_date(last) {
            self.send_in_term(from, term, Payload::PreVoteResponse { granted: true });
            return;
        }

        // The rejection carries our term, so that a candidate with a stale term adopts it instead
        // of retrying forever.
        self.send_commit_index(from, last.index);
        self.send(from, Payload::PreVoteResponse { granted: false });

        // If the sender was rejected only for its stale log and neither of us has a leader, we are
        // the better candidate. Retry even as a pre-candidate, because the sender may have ignored
        // our last request while it still had a leader.
        let is_waiting = matches!(self.role, Role::Follower { .. } | Role::PreCandidate { .. });
        if can_vote && is_waiting && self.leader() == 0 {
            let delay = self.campaign_delay(from, self.config.heartbeat_ticks);
            self.election_timeout = self.election_timeout.min(self.election_elapsed + delay);
        }
    }

    /// Handles a vote request for the current term from a candidate whose log ends with `last`.
    pub(super) fn handle_vote(&mut self, from: NodeId, last: EntryId) {
        // Learners also respond, because a learner may not yet know that it has been promoted. If
        // it is still a learner, the candidate ignores its vote.
        if self.is_up_to_date(last) && self.could_vote_for(from) {
            self.vote = from;
            // Start waiting for the winner (rule 2 above). The candidate resends its request while
            // this vote is being fsynced, and `max` keeps that from shortening a prolonged wait.
            self.winner_wait_ticks = self.winner_wait_ticks.max(self.config.election_ticks / 2);
            self.election_elapsed = 0;
            self.send_after_write(from, Payload::VoteResponse { granted: true });
        } else {
            self.send_commit_index(from, last.index);
            self.send(from, Payload::VoteResponse { granted: false });
        }
    }

    /// Sends the candidate this member's commit index, capped at the candidate's last index.
    fn send_commit_index(&mut self, candidate: NodeId, last_index: Index) {
        let index = self.log.commit().min(last_index);
        if let Some(term) = self.log.term(index)
            && index > 0
        {
            self.send(candidate, Payload::Committed { index, term });
        }
    }

    /// Commits up to an entry that another member knows to be committed, if this log has it.
    pub(super) fn handle_committed(&mut self, index: Index, term: Term) {
        if !matches!(self.role, Role::Leader(_)) && self.log.term(index) == Some(term) {
            self.log.commit_to(index);
        }
    }

    /// Whether this member may vote for `candidate` in this term: it did so already, or it has
    /// neither voted nor found a leader.
    fn could_vote_for(&self, candidate: NodeId) -> bool {
        self.vote == candidate || (self.vote == 0 && self.leader() == 0)
    }
}
