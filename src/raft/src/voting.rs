//! Granting votes and pre-votes, which follows the same rules in every role (Raft paper, sections
//! 5.2 and 5.4.1; thesis, section 9.6).

use crate::election_restriction::Voter;
use crate::message::{EntryId, Index, NodeId, Payload, PreVoteRequest};
use crate::state::State;

/// How a member has handled a pre-vote request.
#[derive(PartialEq, Eq)]
pub(crate) enum PreVoteOutcome {
    /// An election may still be in progress, and the sender will retry.
    Ignored,
    Granted,
    /// This member already has a leader or another candidate in that term.
    TermTaken,
    /// This member's log is more up to date, so it is the better candidate.
    StaleLog,
}

impl State {
    /// Handles a vote request for the current term from a candidate whose log ends with `last`.
    /// `leader` is this term's leader, if known.
    ///
    /// Learners also respond, because a learner may not yet know that it has been promoted. If it
    /// is still a learner, the candidate ignores its vote.
    pub(crate) fn handle_vote(&mut self, from: NodeId, last: EntryId, leader: Option<NodeId>) {
        if self.is_vote_available(from, leader) && self.as_voter().may_vote_for(last) {
            self.vote_for(from);
            self.election_timer.restart();
            self.election_timer.await_winner();
            self.send_after_write(from, Payload::VoteResponse { granted: true });
        } else {
            self.send_commit_index(from, last.index);
            self.send(from, Payload::VoteResponse { granted: false });
        }
    }

    /// Tells the sender whether this member would vote for it, without changing term or vote.
    pub(crate) fn handle_pre_vote(
        &mut self,
        request: PreVoteRequest,
        leader: Option<NodeId>,
    ) -> PreVoteOutcome {
        let PreVoteRequest { from, term, last } = request;
        if self.is_election_in_progress(from) {
            return PreVoteOutcome::Ignored;
        }

        let is_available = term > self.term() || self.is_vote_available(from, leader);
        if is_available && self.as_voter().may_vote_for(last) {
            self.send_in_term(from, term, Payload::PreVoteResponse { granted: true });
            return PreVoteOutcome::Granted;
        }

        // The rejection carries our term, so that a candidate with a stale term adopts it instead
        // of retrying forever.
        self.send_commit_index(from, last.index);
        self.send(from, Payload::PreVoteResponse { granted: false });
        if is_available { PreVoteOutcome::StaleLog } else { PreVoteOutcome::TermTaken }
    }

    pub(crate) fn as_voter(&self) -> Voter {
        let last = EntryId { term: self.log.last_term(), index: self.log.last_index() };
        Voter { loss: self.recovery.loss, last }
    }

    /// Whether `candidate` can have this term's vote: it already has it, or this member has neither
    /// voted nor found a leader.
    fn is_vote_available(&self, candidate: NodeId, leader: Option<NodeId>) -> bool {
        match self.vote() {
            Some(vote) => vote == candidate,
            None => leader.is_none(),
        }
    }

    /// Whether a new campaign by `candidate` could preempt an election that is only waiting for
    /// disks. See rules 2 and 4 in the `election_timer` module.
    fn is_election_in_progress(&self, candidate: NodeId) -> bool {
        !self.is_vote_durable()
            || self.election_timer.awaits_slow_voters()
            || (self.election_timer.awaits_winner() && self.vote() != Some(candidate))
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
}
