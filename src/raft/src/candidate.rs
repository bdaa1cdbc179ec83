//! The candidate and pre-candidate roles: requesting and counting votes (Raft paper, section 5.2;
//! thesis, section 9.6).

use std::collections::BTreeMap;

use crate::message::{Loss, Message, NodeId, Payload};
use crate::quorum::{Tally, tally};
use crate::state::State;
use crate::transition::Transition;

/// Whether each member that has responded granted its vote.
type Votes = BTreeMap<NodeId, bool>;

/// Caps the factor by which a long election timeout increases a member's campaign delay.
const STAGGER_FACTOR_MAX: u64 = 10;

/// A member that has voted for itself in the current term, and requests the others' votes.
pub(crate) struct Candidate {
    /// Includes this member's own vote only once that vote is durable.
    votes: Votes,
    /// Whether this campaign is part of a leadership transfer.
    transfer: bool,
}

impl Candidate {
    /// Starts an election in the next term.
    pub(crate) fn start(state: &mut State, transfer: bool) -> Candidate {
        state.advance_term(state.term() + 1);
        state.vote_for(state.id());
        state.election_timer.reset(&mut state.rng);

        let candidate = Candidate { votes: Votes::new(), transfer };
        candidate.request_votes(state);
        candidate
    }

    pub(crate) fn step(&mut self, state: &mut State, message: Message) -> Transition {
        let Payload::VoteResponse { granted } = message.payload else { return Transition::Stay };
        self.votes.entry(message.from).or_insert(granted);
        self.count_votes(state)
    }

    pub(crate) fn tick(&self, state: &mut State) -> Transition {
        if !state.is_vote_durable() {
            state.election_timer.tick_during_own_vote();
            return Transition::Stay;
        }
        tick_campaign(state, |state| self.request_votes(state))
    }

    /// Counts this member's own vote, once it is durable.
    pub(crate) fn persisted(&mut self, state: &State) -> Transition {
        if state.is_vote_durable() {
            self.votes.insert(state.id(), true);
        }
        self.count_votes(state)
    }

    /// Returns the votes of a campaign that has timed out.
    pub(crate) fn take_votes(&mut self) -> Votes {
        std::mem::take(&mut self.votes)
    }

    /// The requests wait for the disk, because the term and last entry that they carry must survive
    /// a crash.
    fn request_votes(&self, state: &mut State) {
        let last_index = state.log.last_index();
        let last_term = state.log.last_term();
        let transfer = self.transfer;
        for voter in silent_voters(state, &self.votes) {
            state.send_after_write(voter, Payload::Vote { last_index, last_term, transfer });
        }
    }

    fn count_votes(&self, state: &State) -> Transition {
        match tally(&state.conf.voters, &self.votes) {
            // Even with a quorum of other votes, a leader's own vote must be durable.
            Tally::Won if self.votes.contains_key(&state.id()) => Transition::ToLeader,
            Tally::Won | Tally::Pending => Transition::Stay,
            Tally::Lost => Transition::ToFollower,
        }
    }
}

/// A member that asks whether it could win an election, before it increments its term.
pub(crate) struct PreCandidate {
    /// The responses to the pre-vote for the next term.
    pre_votes: Votes,
    /// The votes in the current term, if this member's campaign in it has timed out. A pre-vote
    /// changes neither the term nor the log, so late votes may still complete a quorum.
    earlier_votes: Votes,
}

impl PreCandidate {
    /// Starts a pre-vote for the next term.
    pub(crate) fn start(state: &mut State, earlier_votes: Votes) -> PreCandidate {
        state.election_timer.reset(&mut state.rng);

        // A pre-vote changes no persistent state, so this member's own counts without an fsync.
        let pre_votes = Votes::from([(state.id(), true)]);
        let pre_candidate = PreCandidate { pre_votes, earlier_votes };
        pre_candidate.request_pre_votes(state);
        pre_candidate
    }

    pub(crate) fn step(&mut self, state: &mut State, message: Message) -> Transition {
        match message.payload {
            Payload::PreVoteResponse { granted } => {
                // A grant carries the term of the planned campaign.
                let expected_term = if granted { state.term() + 1 } else { state.term() };
                if message.term == expected_term {
                    self.pre_votes.entry(message.from).or_insert(granted);
                }
                self.count_pre_votes(state)
            }
            Payload::VoteResponse { granted } if self.earlier_votes.contains_key(&state.id()) => {
                self.earlier_votes.entry(message.from).or_insert(granted);
                match tally(&state.conf.voters, &self.earlier_votes) {
                    Tally::Won => Transition::ToLeader,
                    Tally::Pending | Tally::Lost => Transition::Stay,
                }
            }
            _ => Transition::Stay,
        }
    }

    pub(crate) fn tick(&self, state: &mut State) -> Transition {
        tick_campaign(state, |state| self.request_pre_votes(state))
    }

    pub(crate) fn count_pre_votes(&self, state: &State) -> Transition {
        match tally(&state.conf.voters, &self.pre_votes) {
            Tally::Won => Transition::ToCandidate { transfer: false },
            Tally::Pending => Transition::Stay,
            Tally::Lost => Transition::ToFollower,
        }
    }

    /// Returns the votes in the current term, for the next pre-vote to keep.
    pub(crate) fn take_earlier_votes(&mut self) -> Votes {
        std::mem::take(&mut self.earlier_votes)
    }

    fn request_pre_votes(&self, state: &mut State) {
        let last_index = state.log.last_index();
        let last_term = state.log.last_term();
        for voter in silent_voters(state, &self.pre_votes) {
            state.send_in_term(voter, state.term() + 1, Payload::PreVote { last_index, last_term });
        }
    }
}

/// The other voters that have not responded yet.
fn silent_voters(state: &State, votes: &Votes) -> Vec<NodeId> {
    let voters = state.conf.voters.iter().copied();
    voters.filter(|voter| *voter != state.id() && !votes.contains_key(voter)).collect()
}

/// Starts a new campaign if this one has timed out. Until then, calls `resend` once per heartbeat
/// interval, because requests may be lost.
fn tick_campaign(state: &mut State, resend: impl FnOnce(&mut State)) -> Transition {
    if !state.election_timer.tick(!state.is_vote_durable()) {
        return Transition::Stay;
    }

    if state.election_timer.is_expired() {
        state.election_timer.reset(&mut state.rng);
        return if state.may_campaign() { state.first_campaign_phase() } else { Transition::Stay };
    }
    if state.election_timer.elapsed().is_multiple_of(state.config.heartbeat_ticks) {
        resend(state);
    }
    Transition::Stay
}

impl State {
    /// Whether this member is eligible to start a campaign.
    pub(crate) fn may_campaign(&self) -> bool {
        // A leader needs a complete log, and must be able to apply it.
        let can_lead = self.recovery.loss == Loss::None && !self.is_installing;
        // The voter set is stale until all committed membership changes are applied.
        let knows_voters = !self.log.has_committed_conf_change();
        self.is_voter() && can_lead && knows_voters
    }

    /// The role in which a campaign starts, unless it is part of a leadership transfer.
    pub(crate) fn first_campaign_phase(&self) -> Transition {
        if self.config.pre_vote {
            Transition::ToPreCandidate
        } else {
            Transition::ToCandidate { transfer: false }
        }
    }

    /// Returns the ticks to wait before campaigning in place of `excluded`, which cannot lead. To
    /// avoid a split vote, the other voters campaign in turn, `stagger_ticks` apart.
    ///
    /// Operators give a member a long election timeout to keep it from becoming leader, so voters
    /// are ordered by timeout, then by ID. A member with five times another's timeout gives that
    /// member five times as long to win.
    pub(crate) fn campaign_delay(&self, excluded: NodeId, stagger_ticks: u32) -> u32 {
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
}
