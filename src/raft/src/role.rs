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
//! - A higher term or another member's claim to leadership makes any role a `Follower`. `step`
//!   checks for both before it calls a handler.
//! - So does a lost election, and a leader's loss of contact with a quorum.
//! - A fatal [`Violation`] makes any role `Halted`, which is final.
//!
//! [`State`]: crate::state::State

use crate::candidate::{Candidate, PreCandidate};
use crate::core::RaftCore;
use crate::follower::Follower;
use crate::leader::Leader;
use crate::message::{NodeId, Term};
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

/// The role change that a handler requests.
#[derive(Debug)]
#[must_use]
pub(crate) enum Transition {
    Stay,
    /// Become a follower without a leader, in the same term.
    ToFollower,
    ToPreCandidate,
    /// `transfer` marks a campaign that the leader has requested.
    ToCandidate {
        transfer: bool,
    },
    ToLeader,
    Halt(Violation),
}

impl Role {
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
}

impl RaftCore {
    pub(crate) fn transition(&mut self, transition: Transition) {
        assert!(self.role.allows(&transition), "{transition:?} from {:?}", self.role());
        match transition {
            Transition::Stay => {}
            Transition::ToFollower => self.become_follower(self.term(), None),
            Transition::ToPreCandidate => self.become_pre_candidate(),
            Transition::ToCandidate { transfer } => {
                let candidate = Candidate::start(&mut self.state, transfer);
                self.replace_role(Role::Candidate(candidate));
            }
            Transition::ToLeader => {
                let leader = Leader::start(&mut self.state);
                self.replace_role(Role::Leader(Box::new(leader)));
            }
            Transition::Halt(violation) => self.halt(violation),
        }
    }

    /// Becomes a follower of `leader` in `term`.
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(leader != Some(self.id()), "{} follows itself in term {term}", self.id());

        let was_leader = self.is_leader();
        self.replace_role(Role::Follower(Follower::new(leader)));
        self.state.advance_term(term);

        // A new term alone does not reset the timer. Otherwise, a candidate that cannot win could
        // keep the others from campaigning by repeatedly incrementing the term.
        let state = &mut self.state;
        state.election_timer.stop_awaiting_winner();
        if leader.is_some() || was_leader {
            state.election_timer.reset(&mut state.rng);
        }
    }

    fn become_pre_candidate(&mut self) {
        let earlier_votes = match &mut self.role {
            Role::Candidate(candidate) => candidate.take_votes(),
            Role::PreCandidate(pre_candidate) => pre_candidate.take_earlier_votes(),
            Role::Follower(_) | Role::Leader(_) | Role::Halted => Default::default(),
        };
        let pre_candidate = PreCandidate::start(&mut self.state, earlier_votes);

        // A sole voter has already won.
        let transition = pre_candidate.count_pre_votes(&self.state);
        self.replace_role(Role::PreCandidate(pre_candidate));
        self.transition(transition);
    }

    /// Leaves the protocol for good, and withdraws the promises that have not been sent yet.
    fn halt(&mut self, violation: Violation) {
        assert!(violation.halts(), "{violation:?} is no reason to halt");
        self.replace_role(Role::Halted);
        self.state.output.violations.push(violation);
        self.state.output.messages_after_write.clear();
    }

    /// Rejects the pending reads of the old role, which the new one could not complete.
    fn replace_role(&mut self, role: Role) {
        match std::mem::replace(&mut self.role, role) {
            Role::Follower(follower) => follower.reject_all_reads(&mut self.state),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => leader.reject_all_reads(&mut self.state),
            Role::Halted => assert!(matches!(self.role, Role::Halted), "a halted member resumes"),
        }
    }
}
