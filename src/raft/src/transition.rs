//! The result of a role's handler. The `role` module carries it out.

use crate::violation::Violation;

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
