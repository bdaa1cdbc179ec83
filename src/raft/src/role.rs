//! Raft's roles and the transitions between them (Raft paper, figure 4).
//!
//! Each role is a type that holds its own state. Its handlers also get the shared [`State`], and
//! return a [`Transition`] to request another role. Only this module changes the role.
//!
//! ```text
//!           election timeout                pre-vote won              election won
//! Follower -----------------> PreCandidate -------------> Candidate --------------> Leader
//! ```
//!
//! - Without pre-vote, and in a leadership transfer, a campaign starts as a `Candidate`.
//! - A campaign that times out starts over. The new `PreCandidate` can still become the leader if
//!   late votes complete the old campaign's quorum.
//! - Adopting a higher term makes any role a `Follower`, and another member's claim to lead the
//!   current term ends a campaign. `step` checks for both before it calls a handler.
//! - A lost election and a leader's loss of contact with a quorum also lead to `Follower`.
//! - A fatal [`Violation`] makes any role `Halted`, which is final.

use crate::candidate::{Candidate, PreCandidate};
use crate::follower::Follower;
use crate::leader::Leader;
use crate::message::{NodeId, Term};
use crate::ready::RoleKind;
use crate::state::State;
use crate::transition::Transition;
use crate::violation::Violation;

/// A member's role, with the state that exists only in that role.
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Box<Leader>),
    /// The log has proven untrustworthy, and the member never takes part in Raft again.
    Halted,
}

impl Role {
    /// A halted member counts as a follower.
    pub(crate) fn kind(&self) -> RoleKind {
        match self {
            Role::Follower(_) | Role::Halted => RoleKind::Follower,
            Role::PreCandidate(_) => RoleKind::PreCandidate,
            Role::Candidate(_) => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }

    pub(crate) fn transition(&mut self, state: &mut State, transition: Transition) {
        assert!(self.allows(&transition), "{transition:?} from {:?}", self.kind());
        match transition {
            Transition::Stay => {}
            Transition::ToFollower => self.become_follower(state, state.term(), None),
            Transition::ToPreCandidate => self.become_pre_candidate(state),
            Transition::ToCandidate { transfer } => {
                let candidate = Candidate::start(state, transfer);
                self.replace(state, Role::Candidate(candidate));
            }
            Transition::ToLeader => {
                state.election_timer.stop_awaiting_winner();
                let leader = Leader::start(state);
                self.replace(state, Role::Leader(Box::new(leader)));
            }
            Transition::Halt(violation) => self.halt(state, violation),
        }
    }

    fn allows(&self, transition: &Transition) -> bool {
        let is_campaigning = matches!(self, Role::PreCandidate(_) | Role::Candidate(_));
        match transition {
            Transition::Stay | Transition::Halt(_) => true,
            Transition::ToFollower => !matches!(self, Role::Halted),
            Transition::ToPreCandidate | Transition::ToCandidate { .. } => {
                is_campaigning || matches!(self, Role::Follower(_))
            }
            Transition::ToLeader => is_campaigning,
        }
    }

    /// Becomes a follower of `leader` in `term`.
    pub(crate) fn become_follower(
        &mut self,
        state: &mut State,
        term: Term,
        leader: Option<NodeId>,
    ) {
        assert!(leader != Some(state.id()), "{} follows itself in term {term}", state.id());

        // A candidate that has lost keeps waiting, because its rival may still win this term.
        let has_lost = matches!(self, Role::Candidate(_)) && term == state.term();
        if !has_lost || leader.is_some() {
            state.election_timer.stop_awaiting_winner();
        }

        let was_leader = matches!(self, Role::Leader(_));
        self.replace(state, Role::Follower(Follower::new(leader)));
        state.advance_term(term);

        // A new term alone does not reset the timer. Otherwise, a candidate that cannot win could
        // keep the others from campaigning by repeatedly incrementing the term.
        if leader.is_some() || was_leader {
            state.election_timer.reset(&mut state.rng);
        }
    }

    fn become_pre_candidate(&mut self, state: &mut State) {
        let earlier_votes = match self {
            Role::Candidate(candidate) => candidate.take_votes(),
            Role::PreCandidate(pre_candidate) => pre_candidate.take_earlier_votes(),
            Role::Follower(_) | Role::Leader(_) | Role::Halted => Default::default(),
        };
        let pre_candidate = PreCandidate::start(state, earlier_votes);

        // A sole voter has already won.
        let transition = pre_candidate.count_pre_votes(state);
        self.replace(state, Role::PreCandidate(pre_candidate));
        self.transition(state, transition);
    }

    /// Leaves the protocol for good, and withdraws the promises that are not yet in a `Write`.
    fn halt(&mut self, state: &mut State, violation: Violation) {
        assert!(violation.halts(), "{violation:?} is no reason to halt");
        self.replace(state, Role::Halted);
        state.output.violations.push(violation);
        state.output.messages_after_write.clear();
    }

    /// Rejects the pending reads of the old role, which the new one could not complete.
    fn replace(&mut self, state: &mut State, role: Role) {
        match std::mem::replace(self, role) {
            Role::Follower(follower) => follower.reject_all_reads(state),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => leader.reject_all_reads(state),
            Role::Halted => assert!(matches!(self, Role::Halted), "a halted member resumes"),
        }
    }
}
