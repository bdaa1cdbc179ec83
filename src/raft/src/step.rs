//! The path of an incoming message: validation, the fork and term rules, and dispatch to the role.

use std::cmp::Ordering;

use crate::core::RaftCore;
use crate::election_restriction::Voter;
use crate::message::{Entry, EntryId, Message, NodeId, Payload, PreVoteRequest, RejectHint, Term};
use crate::role::Role;
use crate::transition::Transition;
use crate::violation::Violation;
use crate::voting::PreVoteOutcome;

/// Larger terms and indexes can only come from a faulty peer. Below this limit sums can't overflow.
const NUMBER_MAX: u64 = 1 << 62;

impl RaftCore {
    /// Handles a message from a peer. Stale and misaddressed messages are ignored, and messages
    /// that no correct member could send are reported in `Ready::violations`.
    pub fn step(&mut self, message: Message) {
        if message.to != self.id() || message.from == self.id() || message.from == 0 {
            return;
        }
        if !is_plausible(&message) {
            return self.state.report(Violation::Malformed { from: message.from });
        }
        if matches!(self.role, Role::Halted) {
            return self.step_halted(&message);
        }

        if self.state.reveals_forgotten_voters(&message) {
            let violation = Violation::UnknownLeader { leader: message.from };
            self.transition(Transition::Halt(violation));
            return self.step_halted(&message);
        }
        if self.state.is_foreign_vote_request(&message) {
            return;
        }

        if self.check_history(&message) && self.compare_terms(&message) {
            self.dispatch(message);
        }
    }

    /// Handles the messages that mean the same in several roles, and passes on the others.
    fn dispatch(&mut self, message: Message) {
        let Message { from, term, .. } = message;
        let stamp = message.stamp();
        match message.payload {
            Payload::Vote { last_index, last_term, .. } => {
                let last = EntryId { term: last_term, index: last_index };
                self.state.handle_vote(from, last, self.leader());
            }
            Payload::PreVote { last_index, last_term } => {
                let last = EntryId { term: last_term, index: last_index };
                self.handle_pre_vote(PreVoteRequest { from, term, last });
            }
            Payload::Committed { index, term } if !self.is_leader() => {
                self.state.commit_if_present(index, term, stamp);
            }
            Payload::ReadIndex { ctx } if !self.is_leader() => {
                self.state.respond_to_read(from, ctx, None);
            }
            Payload::Halted { last_index } => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.follower_halted(from);
                }
                self.state.report(Violation::FollowerHalted { follower: from, last_index });
            }
            Payload::Recover { nonce, loss } => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.handle_recover(&self.state, from, nonce, loss);
                }
                self.state.handle_recover(from, nonce);
            }
            Payload::RecoverResponse { nonce, loss, last: (index, term), voters } => {
                let sender = Voter { loss, last: EntryId { term, index } };
                self.state.handle_recover_response(from, nonce, sender, &voters);
            }
            Payload::Append { .. } | Payload::Heartbeat { .. } | Payload::Snapshot { .. } => {
                match self.accept_leader(from) {
                    Ok(()) => self.step_role(message),
                    Err(violation) => self.state.report(violation),
                }
            }
            Payload::PreVoteResponse { .. }
            | Payload::VoteResponse { .. }
            | Payload::AppendResponse { .. }
            | Payload::HeartbeatResponse { .. }
            | Payload::Committed { .. }
            | Payload::Propose { .. }
            | Payload::ReadIndex { .. }
            | Payload::ReadIndexResponse { .. }
            | Payload::TimeoutNow
            | Payload::BeyondLog { .. } => self.step_role(message),
            Payload::Forked { .. } => unreachable!("`check_history` handles it"),
        }
    }

    /// Passes a message to the current role, which ignores it if it was meant for an earlier one.
    fn step_role(&mut self, message: Message) {
        let state = &mut self.state;
        let transition = match &mut self.role {
            Role::Follower(follower) => follower.step(state, message),
            Role::PreCandidate(pre_candidate) => pre_candidate.step(state, message),
            Role::Candidate(candidate) => candidate.step(state, message),
            Role::Leader(leader) => leader.step(state, message),
            Role::Halted => unreachable!("`step` dispatches nothing once halted"),
        };
        self.transition(transition);
    }

    /// Adopts a higher term and rejects a lower one (paper, section 5.1). Returns whether to
    /// process the message.
    fn compare_terms(&mut self, message: &Message) -> bool {
        if is_term_neutral(&message.payload) {
            return true;
        }
        match message.term.cmp(&self.term()) {
            Ordering::Greater => self.handle_higher_term(message),
            Ordering::Equal => true,
            Ordering::Less => self.handle_lower_term(message),
        }
    }

    /// Becomes a follower in the message's term, except for pre-votes. Returns false if the message
    /// must be ignored instead, because it asks for a vote while the leader is alive.
    fn handle_higher_term(&mut self, message: &Message) -> bool {
        let Message { from, term, ref payload, .. } = *message;
        match *payload {
            Payload::Vote { transfer: false, .. } if self.is_in_leader_lease(from) => false,
            Payload::PreVote { last_index, last_term } if self.is_in_leader_lease(from) => {
                let last = EntryId { term: last_term, index: last_index };
                self.state.ignored_pre_vote = Some(PreVoteRequest { from, term, last });
                false
            }
            // These carry the term of a planned campaign, which no member has entered yet.
            Payload::PreVote { .. } | Payload::PreVoteResponse { granted: true } => true,
            _ => {
                self.role.become_follower(
                    &mut self.state,
                    term,
                    payload.asserts_leadership().then_some(from),
                );
                true
            }
        }
    }

    /// Tells a stale leader or pre-candidate the current term. Otherwise, a member with a higher
    /// term but a stale log would stay isolated, ignoring the leader yet unable to win an election.
    /// Returns whether to process the message anyway.
    fn handle_lower_term(&mut self, message: &Message) -> bool {
        let response = match message.payload {
            // A commit stays valid in all later terms.
            Payload::Committed { .. } => return true,
            // The response only has to carry the term; a rejection of index 0 changes no progress.
            Payload::Append { .. } | Payload::Heartbeat { .. } => {
                Payload::AppendResponse { index: 0, reject: Some(RejectHint { index: 0, term: 0 }) }
            }
            Payload::PreVote { .. } => Payload::PreVoteResponse { granted: false },
            _ => return false,
        };
        self.state.send(message.from, response);
        false
    }

    /// Whether to ignore `candidate` because the leader is alive (thesis, section 4.2.3). A leader
    /// that campaigns must have stepped down, so it is not ignored.
    fn is_in_leader_lease(&self, candidate: NodeId) -> bool {
        self.state.config.check_quorum && self.has_live_leader_besides(candidate)
    }

    /// Whether this member is the leader, or has recently heard from a leader other than `peer`.
    pub(crate) fn has_live_leader_besides(&self, peer: NodeId) -> bool {
        let has_other_leader = self.leader().is_some_and(|leader| leader != peer);
        has_other_leader && (self.is_leader() || self.state.election_timer.is_in_lease())
    }

    /// Makes this member a follower of `sender`, which claims to lead the current term.
    fn accept_leader(&mut self, sender: NodeId) -> Result<(), Violation> {
        let term = self.term();
        match self.leader() {
            None => self.role.become_follower(&mut self.state, term, Some(sender)),
            Some(leader) if leader == sender => self.state.election_timer.restart(),
            // A term can have two leaders only if some member voted twice.
            Some(_) => return Err(Violation::TwoLeaders { other: sender, term }),
        }
        Ok(())
    }

    /// Responds to a pre-vote, and campaigns soon if this member is the better candidate. It does
    /// so even as a pre-candidate, because the sender may have ignored its last request while the
    /// sender still had a leader.
    fn handle_pre_vote(&mut self, request: PreVoteRequest) {
        let from = request.from;
        let leader = self.leader();
        let outcome = self.state.handle_pre_vote(request, leader);

        let is_waiting = leader.is_none() && !matches!(self.role, Role::Candidate(_));
        if outcome == PreVoteOutcome::StaleLog && is_waiting {
            let delay = self.state.campaign_delay(from, self.state.config.heartbeat_ticks);
            self.state.election_timer.expire_within(delay);
        }
    }

    /// A halted member only tells the leader that it has halted, so that the leader can report it.
    pub(crate) fn step_halted(&mut self, message: &Message) {
        if matches!(message.payload, Payload::Heartbeat { .. }) {
            let last_index = self.last_index();
            self.state.send(message.from, Payload::Halted { last_index });
        }
    }
}

/// Whether a message is exempt from Raft's rule that the receiver adopts a higher term and rejects
/// a lower one (paper, section 5.1). If its term matters, its handler checks it.
fn is_term_neutral(payload: &Payload) -> bool {
    match payload {
        Payload::Propose { .. }
        | Payload::ReadIndex { .. }
        | Payload::ReadIndexResponse { .. }
        | Payload::Halted { .. }
        | Payload::BeyondLog { .. }
        | Payload::Forked { .. }
        | Payload::Recover { .. }
        | Payload::RecoverResponse { .. } => true,
        Payload::PreVote { .. }
        | Payload::PreVoteResponse { .. }
        | Payload::Vote { .. }
        | Payload::VoteResponse { .. }
        | Payload::Committed { .. }
        | Payload::Append { .. }
        | Payload::AppendResponse { .. }
        | Payload::Heartbeat { .. }
        | Payload::HeartbeatResponse { .. }
        | Payload::TimeoutNow
        | Payload::Snapshot { .. } => false,
    }
}

/// Whether a correct member could have sent this message, whatever the state of the receiver.
fn is_plausible(message: &Message) -> bool {
    let Message { term, payload, .. } = message;
    if *term > NUMBER_MAX {
        return false;
    }

    match payload {
        Payload::Append { prev_index, prev_term, entries, .. } => {
            let prev = EntryId { term: *prev_term, index: *prev_index };
            prev.index <= NUMBER_MAX && are_consecutive(prev, entries, *term)
        }
        Payload::AppendResponse { index, reject } => {
            *index <= NUMBER_MAX && reject.is_none_or(|hint| hint.index <= NUMBER_MAX)
        }
        Payload::Snapshot { index, term: snapshot_term, .. } => {
            *index <= NUMBER_MAX && snapshot_term <= term
        }
        Payload::PreVote { .. }
        | Payload::PreVoteResponse { .. }
        | Payload::Vote { .. }
        | Payload::VoteResponse { .. }
        | Payload::Heartbeat { .. }
        | Payload::HeartbeatResponse { .. }
        | Payload::Propose { .. }
        | Payload::ReadIndex { .. }
        | Payload::ReadIndexResponse { .. }
        | Payload::Committed { .. }
        | Payload::Halted { .. }
        | Payload::BeyondLog { .. }
        | Payload::Forked { .. }
        | Payload::Recover { .. }
        | Payload::RecoverResponse { .. }
        | Payload::TimeoutNow => true,
    }
}

/// Whether `entries` follow `prev` without a gap, with non-decreasing terms up to `term_max`.
fn are_consecutive(mut prev: EntryId, entries: &[Entry], term_max: Term) -> bool {
    for entry in entries {
        if entry.index != prev.index + 1 || entry.term < prev.term || entry.term > term_max {
            return false;
        }
        prev = EntryId { term: entry.term, index: entry.index };
    }
    true
}
