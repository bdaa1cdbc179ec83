//! Elections, from both sides: asking for votes and giving them (paper, section 5.2; thesis,
//! section 9.6 for the pre-vote).

use std::collections::BTreeMap;

use crate::message::{Index, Loss, NodeId, Payload, Term};
use crate::quorum::{Tally, tally};
use crate::state::{Role, State};

impl State {
    /// Campaigns, if this member may. A transfer skips the pre-vote.
    pub(super) fn campaign(&mut self, transfer: bool) {
        if matches!(self.role, Role::Leader(_)) || !self.is_promotable() || self.halted {
            return;
        }
        if self.loss != Loss::None {
            return;
        }
        // Committed but not applied here: this member would count a quorum of the past.
        if self.log.has_unapplied_conf_change() || self.installing || self.disk_stalled {
            return;
        }
        if self.config.pre_vote && !transfer {
            self.become_pre_candidate();
        } else {
            self.become_candidate(transfer);
        }
    }

    fn become_pre_candidate(&mut self) {
        self.leave_role();
        // Term and vote stay. A pre-vote promises nothing, so this member's own one needs no sync.
        self.role = Role::PreCandidate { votes: BTreeMap::from([(self.id(), true)]) };
        self.reset_election_timer();
        self.ask_for_votes();
        self.count_votes();
    }

    /// Starts an election. The requests for votes wait until the term and this member's own vote
    /// are durable: they name a term and a last entry that a crash must not take back. Its own vote
    /// also counts only then.
    fn become_candidate(&mut self, transfer: bool) {
        assert!(!self.halted, "a halted member campaigns after term {}", self.term);
        assert!(self.leader() != self.id(), "the leader of term {} campaigns", self.term);
        self.leave_role();
        self.term += 1;
        self.vote = self.id();
        self.role = Role::Candidate { votes: BTreeMap::new(), transfer };
        self.reset_election_timer();
        self.ask_for_votes();
    }

    /// Asks all other voters that have not responded yet. A request or its response may have been
    /// lost, so a candidate repeats this until its campaign ends.
    pub(super) fn ask_for_votes(&mut self) {
        let (Role::PreCandidate { votes } | Role::Candidate { votes, .. }) = &self.role else {
            return;
        };
        let is_silent = |voter: &NodeId| *voter != self.id() && !votes.contains_key(voter);
        let silent: Vec<NodeId> = self.conf.voters.iter().copied().filter(is_silent).collect();
        let (last_index, last_term) = (self.log.last_index(), self.log.last_term());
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

    pub(super) fn handle_vote_response(&mut self, from: NodeId, granted: bool) {
        if let Role::Candidate { votes, .. } = &mut self.role {
            votes.entry(from).or_insert(granted);
            self.count_votes();
        }
    }

    /// Handles the response to a pre-vote. A granted one carries the term of the planned campaign.
    pub(super) fn handle_pre_vote_response(&mut self, from: NodeId, term: Term, granted: bool) {
        let fits = if granted { term == self.term + 1 } else { term == self.term };
        if let Role::PreCandidate { votes } = &mut self.role
            && fits
        {
            votes.entry(from).or_insert(granted);
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        match &self.role {
            Role::PreCandidate { votes } => match tally(&self.conf.voters, votes) {
                Tally::Won => self.become_candidate(false),
                Tally::Lost => self.become_follower(self.term, 0),
                Tally::Pending => {}
            },
            Role::Candidate { votes, .. } => match tally(&self.conf.voters, votes) {
                // A leader's own term and vote are durable, so its own vote must be among those
                // counted.
                Tally::Won if votes.contains_key(&self.id()) => self.become_leader(),
                Tally::Lost => self.become_follower(self.term, 0),
                Tally::Won | Tally::Pending => {}
            },
            Role::Follower { .. } | Role::Leader(_) => {}
        }
    }

    /// Whether this member leads, or heard from a leader so recently that it refuses to help
    /// replace it. A request from the leader itself is fine: then that member obviously no longer
    /// leads.
    pub(super) fn has_lease_against(&self, candidate: NodeId) -> bool {
        let leader = self.leader();
        self.config.check_quorum
            && leader != 0
            && leader != candidate
            && (leader == self.id() || self.election_elapsed < self.pre_vote_timeout())
    }

    pub(super) fn handle_pre_vote(
        &mut self,
        from: NodeId,
        term: Term,
        (last_index, last_term): (Index, Term),
    ) {
        let free = term > self.term || self.could_vote_for(from);
        let granted = free && self.is_up_to_date(last_index, last_term);
        // A refusal carries this member's own term, so that a candidate with an older term adopts
        // it instead of asking forever.
        let response_term = if granted { term } else { self.term };
        if !granted {
            self.tell_committed(from, last_index);
        }
        self.send_in_term(from, response_term, Payload::PreVoteResponse { granted });
        // A member that asks for pre-votes follows no leader. If its log is too old to win, this
        // member may win. Its own earlier request may have been ignored because the other still
        // followed a leader.
        let waits = matches!(self.role, Role::Follower { .. } | Role::PreCandidate { .. });
        if free && !granted && waits && self.leader() == 0 {
            self.campaign_soon(from);
        }
    }

    pub(super) fn handle_vote(&mut self, from: NodeId, (last_index, last_term): (Index, Term)) {
        // A learner responds too: it may have been promoted without knowing yet. The candidate
        // counts only whom it knows as a voter.
        let up_to_date = self.is_up_to_date(last_index, last_term);
        if up_to_date && self.could_vote_for(from) {
            self.vote = from;
            self.election_elapsed = 0;
            self.send_after_write(from, Payload::VoteResponse { granted: true });
        } else {
            self.tell_committed(from, last_index);
            self.send(from, Payload::VoteResponse { granted: false });
        }
    }

    /// Tells a candidate which entry of the candidate's log is committed, as far as this member
    /// knows.
    fn tell_committed(&mut self, candidate: NodeId, last_index: Index) {
        let index = self.log.commit().min(last_index);
        if let Some(term) = self.log.term(index)
            && index > 0
        {
            self.send(candidate, Payload::Committed { index, term });
        }
    }

    /// Another member knows that the entry at `index` is committed if it has this term.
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
