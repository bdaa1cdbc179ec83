//! The basic types of consensus, and the messages between members.

use std::collections::BTreeSet;

use bytes::Bytes;

/// The id of a member. 0 means no member.
pub type NodeId = u64;

/// A period with at most one leader (Raft paper, section 5.1). 0 is before the first election.
pub type Term = u64;

/// A position in the log. The first entry has index 1; 0 is before the first entry.
pub type Index = u64;

/// Identifies an entry. Of two logs, the one whose last entry has the greater id is more up to date
/// (paper, section 5.4.1), so `term` must stay the first field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    pub(crate) term: Term,
    pub(crate) index: Index,
}

/// The kind of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum EntryKind {
    /// Bytes for the state machine. Empty data is the leader's first entry of its term.
    Normal,
    /// A change of membership, which takes effect when it is applied.
    ConfChange,
}

/// One position of the log with its content.
///
/// Invariant: two entries with the same index and term have the same kind and data, and all
/// entries before them are the same too (Log Matching, paper section 5.3).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The term of the leader that appended it.
    pub term: Term,
    /// Its position in the log.
    pub index: Index,
    /// How it is applied.
    pub kind: EntryKind,
    /// Opaque to the core.
    pub data: Bytes,
}

impl Entry {
    /// The size of an entry in a message or a write, apart from its data.
    pub(crate) const OVERHEAD_BYTES: usize = 24;

    /// The size that counts against the limits of messages and of a `Ready`.
    pub fn size_bytes(&self) -> usize {
        self.data.len() + Self::OVERHEAD_BYTES
    }
}

/// The data that a member must remember after a crash, besides its log.
///
/// Term and vote are written together: a crash between the two could let a member vote twice.
/// `commit` only speeds up recovery; losing its last advances is harmless.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The latest term that this member has seen.
    pub term: Term,
    /// Its vote in that term, or 0.
    pub vote: NodeId,
    /// The last entry that is known to be committed.
    pub commit: Index,
}

/// Data that a member has lost through disk damage, and has not recovered yet. The driver must
/// store this as durably as the vote. A greater value is a worse loss.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Loss {
    /// Nothing is known to be lost.
    #[default]
    None,
    /// Entries are lost, but term, vote and the position of the last entry are certain. The member
    /// does not campaign, and votes as if it still had that entry.
    Entries {
        /// The term of the last entry before the loss.
        term: Term,
        /// Its index.
        index: Index,
    },
    /// The end of the log or the vote is lost, so the member does not know what it has promised. It
    /// does not campaign or vote, and counts for no quorum.
    Unknown,
}

/// The members of the group.
///
/// Invariant: no member is both a voter and a learner.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConfState {
    /// The members that vote and count for quorums.
    pub voters: BTreeSet<NodeId>,
    /// The members that receive the log, but count for no quorum.
    pub learners: BTreeSet<NodeId>,
}

impl ConfState {
    /// Whether `node` is a voter or a learner.
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }
}

/// One change of membership. Only single-server changes exist, so that the majorities of two
/// successive configurations always share a member (Ongaro's thesis, section 4.1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConfChange {
    /// The member votes from then on. A learner is promoted.
    AddVoter(NodeId),
    /// The member receives the log without voting. A voter remains a voter.
    AddLearner(NodeId),
    /// A learner becomes a voter. Any other node remains what it is.
    Promote(NodeId),
    /// The member leaves. The last voter can't leave.
    Remove(NodeId),
}

/// A message from one member to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term. A pre-vote and its granted response carry the term of the planned
    /// campaign.
    pub term: Term,
    /// The content.
    pub payload: Payload,
}

/// A hint in a refused append. It helps the leader to find the last entry that both logs share.
///
/// It is the follower's last entry, not after the refused `prev_index`, whose term is at most the
/// refused `prev_term`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RejectHint {
    /// The last entry that may match; 0 for an empty log.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
}

/// The content of a message.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // The variants and figure 2 of the paper explain the fields.
pub enum Payload {
    /// Asks whether the receiver would vote for the sender. Changes nothing at the receiver
    /// (thesis, section 9.6).
    PreVote { last_index: Index, last_term: Term },
    /// The response to `PreVote`.
    PreVoteResponse { granted: bool },
    /// RequestVote. `transfer` marks a campaign that the leader asked for: the receiver grants its
    /// vote even if it still hears from that leader.
    Vote { last_index: Index, last_term: Term, transfer: bool },
    /// The response to `Vote`.
    VoteResponse { granted: bool },
    /// The sender knows that this entry is committed. That holds in any term, and there is no
    /// response. A leader sends it to followers that already have all entries. A member that
    /// refuses its vote sends it to the candidate, for an entry of the candidate's log: a candidate
    /// that has not applied the last change of membership could otherwise ask a removed member
    /// forever.
    Committed { index: Index, term: Term },
    /// AppendEntries. An append without `entries` carries a commit index, or probes where the logs
    /// agree.
    Append { prev_index: Index, prev_term: Term, commit: Index, entries: Vec<Entry> },
    /// `index` is the last entry that matches the leader's log and is durable at the sender. With
    /// `reject`, it is the `prev_index` that did not match.
    AppendResponse { index: Index, reject: Option<RejectHint> },
    /// `AppendResponse` from a member with `Loss::Unknown`. It counts for no quorum.
    RecoveringAppendResponse { index: Index, reject: Option<RejectHint> },
    /// Sent by a member that recovers from `loss`. Each voter responds with its term, and the
    /// leader forgets what the sender had acknowledged. `nonce` identifies the attempt to recover.
    Recover { nonce: u64, loss: Loss },
    /// The response to `Recover`. A leader appends an empty entry for each `nonce`, and returns its
    /// `index`; other members return 0. `loss`, `last` (entry) and `voters` are the sender's own,
    /// and tell the receiver whom the sender would vote for.
    RecoverResponse {
        nonce: u64,
        index: Index,
        loss: Loss,
        last: (Index, Term),
        voters: BTreeSet<NodeId>,
    },
    /// `commit` never exceeds what the receiver has acknowledged. `read_seq` is the leader's newest
    /// ReadIndex round. `matched` is the last entry that the receiver has acknowledged, with its
    /// term; the term is 0 if the leader has compacted that entry.
    Heartbeat { commit: Index, read_seq: u64, matched: (Index, Term) },
    /// The response to a heartbeat from a member that has halted (`Violation::halts`). It counts
    /// for no quorum.
    Halted { last_index: Index },
    /// Tells a follower that the `index` it acknowledged is beyond the end of the leader's log, so
    /// their logs have diverged. An `Append` can't show that, because it may be partial or late.
    BeyondLog { index: Index },
    /// Echoes the heartbeat's ReadIndex round, so that a late response never confirms a newer read.
    HeartbeatResponse { read_seq: u64 },
    /// A follower forwards proposals to the leader. There is no response.
    Propose { entries: Vec<Bytes> },
    /// A follower asks for an index that makes a read linearizable.
    ReadIndex { ctx: u64 },
    /// `index` 0 means refused: the receiver of the request does not lead, or no entry of its term
    /// was committed in time.
    ReadIndexResponse { ctx: u64, index: Index },
    /// The leader asks the receiver to campaign at once.
    TimeoutNow,
    /// The receiver needs entries that the leader's log no longer has, so it needs the leader's
    /// state. This message is metadata only: the driver transfers any snapshot at `index` or later.
    Snapshot { index: Index, term: Term, conf_state: ConfState },
}
