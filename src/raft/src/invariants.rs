//! Checks that a member's role agrees with the state that it keeps in every role.

use crate::core::RaftCore;
use crate::message::Loss;
use crate::role::Role;

impl RaftCore {
    /// If debug assertions are enabled, checks the role and the log. Called for every `Ready`.
    pub(crate) fn debug_assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        let state = &self.state;
        let (durable_term, _) = state.durable_vote;
        assert!(durable_term <= state.term(), "term {durable_term} is durable too early");
        state.log.debug_assert_cursors();

        match &self.role {
            Role::Follower(_) | Role::Halted => return,
            Role::PreCandidate(_) => assert!(state.is_voter(), "a non-voter requests pre-votes"),
            Role::Candidate(_) => {
                assert!(state.is_voter(), "a non-voter requests votes");
                assert_eq!(state.vote(), Some(state.id()), "a candidate votes for itself");
            }
            Role::Leader(leader) => leader.debug_assert_invariants(state),
        }
        assert_eq!(state.recovery.loss, Loss::None, "a {:?} needs a complete log", self.role());
    }
}
