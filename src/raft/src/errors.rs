//! The reasons for which the core rejects a driver's request.

use std::fmt;

/// The reason a proposal or read was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProposeRejected {
    /// No leader is known.
    NoLeader,
    /// The limit on uncommitted data would be exceeded.
    Overloaded,
    /// A leadership transfer is in progress.
    Transferring,
    /// An earlier membership change is still unapplied, or the leader has not yet committed an
    /// entry in its term.
    ConfChangePending,
}

impl fmt::Display for ProposeRejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoLeader => "no leader is known",
            Self::Overloaded => "too much uncommitted data",
            Self::Transferring => "a leadership transfer is in progress",
            Self::ConfChangePending => "an earlier membership change may still be pending",
        })
    }
}

impl std::error::Error for ProposeRejected {}

/// The reason a leadership transfer was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferRejected {
    /// No leader is known, or this member is not the leader.
    NoLeader,
    /// The target is not a voter.
    NotAVoter,
    /// The leader has not heard from any other voter recently.
    NoTransferee,
}

impl fmt::Display for TransferRejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoLeader => "this member is not the leader",
            Self::NotAVoter => "the transfer target is not a voter",
            Self::NoTransferee => "no other voter has been active recently",
        })
    }
}

impl std::error::Error for TransferRejected {}
