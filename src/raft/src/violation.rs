//! Violations of Raft's guarantees. Delayed, duplicated or lost messages never cause one.
//!
//! Raft assumes that stable storage retains what was written to it. A disk that is rolled back to
//! an earlier copy breaks this assumption, and a member that keeps running on it can make the
//! cluster lose committed entries. etcd/raft panics in these cases (`raftLog.commitTo`).

use crate::message::{Index, NodeId, Term};

/// A violation of Raft's guarantees, detected by this member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // Each variant explains its fields.
pub enum Violation {
    /// The log is missing entries up to `acknowledged`, which this member had acknowledged to
    /// `leader`, and no recorded `Loss` accounts for that. It may have lost a vote too.
    LostEntries { leader: NodeId, acknowledged: Index, last_index: Index },
    /// This member's committed entries, up to `commit`, conflict with those of `other`: the
    /// cluster's history has forked. `other` is the leader of the other history, or `None` for a
    /// snapshot.
    Diverged { other: Option<NodeId>, commit: Index },
    /// `peer` holds another history, and its message was dropped.
    Forked { peer: NodeId },
    /// `peer` runs a version without stamps, which this history does not admit. Its message was
    /// dropped.
    Unstamped { peer: NodeId },
    /// This member's log lists it as the sole voter, yet `leader` is leading or campaigning in the
    /// same cluster. Only an entry that this member committed could have added a second voter, so
    /// that entry must have been lost from its log.
    UnknownLeader { leader: NodeId },
    /// So many voters have a `Loss` that none can be elected. Only an operator can decide which
    /// data to give up.
    MajorityCorrupt,
    /// `follower` has halted and no longer participates.
    FollowerHalted { follower: NodeId, last_index: Index },
    /// `follower` has committed entries up to `index`, beyond the end of this leader's log.
    FollowerAhead { follower: NodeId, index: Index },
    /// `other` is a second leader in `term`.
    TwoLeaders { other: NodeId, term: Term },
    /// `from` sent an internally inconsistent message, which was ignored.
    Malformed { from: NodeId },
}

impl Violation {
    /// Whether the core stops voting, acknowledging and campaigning. The driver must then keep the
    /// member from starting again, because the damage may go undetected under a later leader.
    pub fn halts(self) -> bool {
        match self {
            Violation::LostEntries { .. }
            | Violation::Diverged { .. }
            | Violation::UnknownLeader { .. } => true,
            Violation::MajorityCorrupt
            | Violation::Forked { .. }
            | Violation::Unstamped { .. }
            | Violation::FollowerHalted { .. }
            | Violation::FollowerAhead { .. }
            | Violation::TwoLeaders { .. }
            | Violation::Malformed { .. } => false,
        }
    }
}
