//! Proofs that a guarantee of Raft is broken. Late, repeated and lost messages never cause one.
//!
//! Raft assumes that stable storage keeps what was written to it. A disk that goes back to an
//! earlier copy breaks this assumption, and a member that goes on with such a disk can make the
//! cluster lose committed entries. etcd/raft panics in these cases (`raftLog.commitTo`).

use crate::message::{Index, NodeId, Term};

/// A broken guarantee, as one member has found it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // Each variant explains its fields.
pub enum Violation {
    /// This member has acknowledged the entries up to `acknowledged` to `leader`, and its log no
    /// longer has them. It may have lost a vote too, so it has `Loss::Unknown` from now on.
    LostEntries { leader: NodeId, acknowledged: Index, last_index: Index },
    /// The entries that this member has committed, up to `commit`, are not those of the member
    /// `other`. So the cluster has two histories.
    Diverged { other: NodeId, commit: Index },
    /// This member's log says that it is the only voter, but `leader` leads or campaigns in the
    /// same cluster. An only voter must itself commit the addition of another, so its log has lost
    /// that entry.
    UnknownLeader { leader: NodeId },
    /// So many voters have a `Loss` that none can be elected. Only an operator can decide what to
    /// give up.
    MajorityDamaged,
    /// `follower` has halted, and takes no part any more.
    FollowerHalted { follower: NodeId, last_index: Index },
    /// `follower` has committed entries up to `index`, and the log of this leader ends before.
    FollowerAhead { follower: NodeId, index: Index },
    /// `other` is a second leader of `term`.
    TwoLeaders { other: NodeId, term: Term },
    /// A message of `from` contradicts itself. It is ignored.
    Malformed { from: NodeId },
}

impl Violation {
    /// Whether the core stops voting, acknowledging and campaigning. The driver must then keep the
    /// member from starting again, because the damage may go undetected under a later leader.
    pub fn halts(self) -> bool {
        match self {
            Violation::Diverged { .. } | Violation::UnknownLeader { .. } => true,
            Violation::LostEntries { .. }
            | Violation::MajorityDamaged
            | Violation::FollowerHalted { .. }
            | Violation::FollowerAhead { .. }
            | Violation::TwoLeaders { .. }
            | Violation::Malformed { .. } => false,
        }
    }
}
