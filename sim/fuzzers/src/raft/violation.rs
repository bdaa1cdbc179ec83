//! The invariant violations that the fuzzer detects.

/// A violated guarantee. Each variant carries a description of what happened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// One term has two leaders, or a leader lacks a quorum of votes.
    #[error("ElectionSafety: {0}")]
    ElectionSafety(String),
    /// A leader lacks a committed entry, or a member has dropped one.
    #[error("LeaderCompleteness: {0}")]
    LeaderCompleteness(String),
    /// Two logs differ at or before an entry with the same index and term.
    #[error("LogMatching: {0}")]
    LogMatching(String),
    /// Members commit or apply different entries, or do so out of order.
    #[error("StateMachineSafety: {0}")]
    StateMachineSafety(String),
    /// An entry counts as persisted, committed or applied before it is on the required disks.
    #[error("CommittedIsDurable: {0}")]
    CommittedIsDurable(String),
    /// A member commits an entry, or tells a peer to, in violation of Raft's commit rules.
    #[error("CommitRule: {0}")]
    CommitRule(String),
    /// A member campaigns with an outdated configuration, or accepts concurrent changes.
    #[error("MembershipSafety: {0}")]
    MembershipSafety(String),
    /// A member's term has decreased.
    #[error("MonotonicTerm: {0}")]
    MonotonicTerm(String),
    /// A member has changed or forgotten its vote.
    #[error("MonotonicVote: {0}")]
    MonotonicVote(String),
    /// A running member's commit index has decreased.
    #[error("MonotonicCommit: {0}")]
    MonotonicCommit(String),
    /// A read misses an entry that was committed before the read began.
    #[error("LinearizableRead: {0}")]
    LinearizableRead(String),
    /// A read was answered twice, or not in time.
    #[error("ReadOnce: {0}")]
    ReadOnce(String),
    /// Leadership changes unnecessarily, or fails to change when it should.
    #[error("StableLeadership: {0}")]
    StableLeadership(String),
    /// The group makes no progress although it could.
    #[error("Liveness: {0}")]
    Liveness(String),
    /// A timer fires too early or too late, or for the wrong members.
    #[error("Timing: {0}")]
    Timing(String),
    /// A leader exceeds a limit on the data that it sends to a follower.
    #[error("FlowControl: {0}")]
    FlowControl(String),
    /// A member accepts an entry, snapshot, vote or acknowledgment from another history, or
    /// replaces an entry that it knows to be committed.
    #[error("HistoriesMerge: {0}")]
    HistoriesMerge(String),
    /// A core reports a broken invariant that no injected fault explains.
    #[error("NoFalseProof: {0}")]
    NoFalseProof(String),
    /// A core or the fuzzer has panicked.
    #[error("NoPanic: {0}")]
    NoPanic(String),
    /// A member's log lacks an entry at or below its own commit index.
    #[error("{0}")]
    MissingEntry(String),
}

impl Violation {
    /// The name of the variant, such as `Liveness`.
    pub fn guarantee(&self) -> String {
        format!("{self:?}").chars().take_while(char::is_ascii_alphabetic).collect()
    }
}
