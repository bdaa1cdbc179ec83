//! Elections, from both sides: asking for votes and giving them (paper, section 5.2; thesis,
//! section 9.6 for the pre-vote).
//!
//! An election takes two syncs in a row: the candidate's vote, and then those of the voters. On
//! slow disks that is longer than an election timeout, and each new campaign would end the previous
//! one just before it is won. Four rules let an election take as long as its syncs do:
//!
//! 1. While a member waits for its own term or vote to become durable, its election timer stands
//!    still.
//! 2. Meanwhile it also ignores requests for a pre-vote. So the next election can begin only when a
//!    quorum has done its part in this one. A voter goes on ignoring other members than its
//!    candidate for half an election timeout, while its vote and the winner's first message travel.
//! 3. A candidate that has timed out, and asks for pre-votes again, still counts late votes.
//! 4. Among five members, that quorum may include a rival that has lost, while the deciding vote is
//!    still being synced. So a voter also waits for as long as its own sync has taken.

use std::collections::BTreeMap;

use crate::message::{EntryId, Index, Loss, NodeId, Payload, Term};
use crate::quorum::{Tally, tally};
use crate::state::{PreVoteRequest, Role, State};

/// The longest wait of a voter for the winner, in election timeouts. A disk that has hung for
/// minutes says nothing about the others.
const AWAITED_TIMEOUTS_MAX: u32 = 4;

impl State {
    /// Starts an election, if this member is eligible. `transfer` means that the leader has asked
    /// it to take over, which skips the pre-vote.
    pub(super) fn campaign(&mut self, transfer: bool) {
        if matches!(self.role, Role::Leader(_)) || !self.is_promotable() || self.halted {
            return;
        }
        // A leader needs a complete log, and must be able to apply it.
        if self.loss != Loss::None || self.installing {
            return;
        }
        // Until a committed change of membership is applied, the set of voters is out of date.
        if self.log.has_unapplied_conf_change() {
            return;
        }

        if self.config.pre_vote && !transfer {
            self.become_pre_candidate();
        } else {
            self.become_candidate(transfer);
        }
    }

    fn become_pre_candidate(&mut self) {
        let real_votes = match &mut self.role {
            Role::Candidate { votes: real_votes, .. } | Role::PreCandidate { real_votes, .. } => {
                std::mem::take(real_votes)
            }
            Role::Follower { .. } | Role::Leader(_) => BTreeMap::new(),
        };
        self.leave_role();

        // A pre-vote changes neither term nor vote, so this member's own counts without a sync.
        let votes = BTreeMap::from([(self.id(), true)]);
        self.role = Role::PreCandidate { votes, real_votes };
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

    /// Notes that this member's vote for another has waited for the disk for one more tick. The
    /// votes of the others may take that long too.
    pub(super) fn prolong_wait_for_winner(&mut self) {
        if self.awaits_winner_ticks > 0 {
            let ticks_max = self.config.election_ticks.saturating_mul(AWAITED_TIMEOUTS_MAX);
            self.awaits_winner_ticks = ticks_max.min(self.awaits_winner_ticks + 1);
        }
    }

    /// Whether this member's sync was so slow that those of other voters may still be under way. It
    /// then helps nobody to begin the next election, not even its own candidate.
    pub(super) fn awaits_slow_voters(&self) -> bool {
        self.awaits_winner_ticks > self.config.election_ticks
    }

    pub(super) fn handle_vote_response(&mut self, from: NodeId, granted: bool) {
        let id = self.id();
        match &mut self.role {
            Role::Candidate { votes, .. } => {
                votes.entry(from).or_insert(granted);
                self.count_votes();
            }
            // The pre-vote has changed neither term nor log, so the vote is as good as a timely
            // one.
            Role::PreCandidate { real_votes, .. } if real_votes.contains_key(&id) => {
                real_votes.entry(from).or_insert(granted);
                if matches!(tally(&self.conf.voters, real_votes), Tally::Won) {
                    let votes = std::mem::take(real_votes);
                    self.role = Role::Candidate { votes, transfer: false };
                    self.become_leader();
                }
            }
            Role::PreCandidate { .. } | Role::Follower { .. } | Role::Leader(_) => {}
        }
    }

    /// Handles the response to a pre-vote. A granted one carries the term of the planned campaign.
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
    /// makes this member leader, and losing either makes it a follower without a leader (id 0).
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

    /// Whether this member ignores `candidate` because the current leader is alive: it is this
    /// member, or was heard from recently (thesis, section 4.2.3). If the leader itself is the
    /// candidate, it has stepped down, and is not ignored.
    pub(super) fn has_lease_against(&self, candidate: NodeId) -> bool {
        let leader = self.leader();
        self.config.check_quorum
            && leader != 0
            && leader != candidate
            && (leader == self.id() || self.election_elapsed < self.config.election_ticks)
    }

    /// Tells the sender whether this member would vote for it, without changing term or vote.
    pub(super) fn handle_pre_vote(&mut self, request: PreVoteRequest) {
        // The sender repeats its request. If this disk never syncs, no vote could follow anyway.
        if self.is_vote_unsynced() {
            return;
        }

        let PreVoteRequest { from, term, last } = request;
        if self.awaits_slow_voters() {
            return;
        }
        if self.awaits_winner_ticks > 0 && from != self.vote {
            return;
        }

        let can_vote = term > self.term || self.could_vote_for(from);
        if can_vote && self.is_up_to_date(last) {
            self.send_in_term(from, term, Payload::PreVoteResponse { granted: true });
            return;
        }

        // A refusal carries this member's own term, so that a candidate with an older term adopts
        // it instead of asking forever.
        self.tell_committed(from, last.index);
        self.send(from, Payload::PreVoteResponse { granted: false });

        // If the sender was refused only for its outdated log, and neither of the two has a leader,
        // this member is the better candidate. Even a pre-candidate tries again: the sender may
        // have ignored its last request while it still had a leader.
        let is_waiting = matches!(self.role, Role::Follower { .. } | Role::PreCandidate { .. });
        if can_vote && is_waiting && self.leader() == 0 {
            let delay = self.campaign_delay(from, self.config.heartbeat_ticks);
            self.election_timeout = self.election_timeout.min(self.election_elapsed + delay);
        }
    }

    /// Handles a vote request of the current term, from a candidate whose log ends with `last`.
    pub(super) fn handle_vote(&mut self, from: NodeId, last: EntryId) {
        // A learner responds too: it may have been promoted without knowing yet. If not, the
        // candidate does not count its vote.
        if self.is_up_to_date(last) && self.could_vote_for(from) {
            self.vote = from;
            // A candidate repeats its request while this vote is being synced.
            self.awaits_winner_ticks = self.awaits_winner_ticks.max(self.config.election_ticks / 2);
            self.election_elapsed = 0;
            self.send_after_write(from, Payload::VoteResponse { granted: true });
        } else {
            self.tell_committed(from, last.index);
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
