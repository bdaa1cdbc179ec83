//! Basic Raft types and the messages exchanged between members.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

use crate::stamp::{Origin, Stamp};

/// A member ID. It is never 0, which the wire and disk formats use for "none".
pub type NodeId = u64;

/// A period with at most one leader (Raft paper, section 5.1). 0 is before the first election.
pub type Term = u64;

/// A position in the log. The first entry has index 1; 0 is before the first entry.
pub type Index = u64;

/// Identifies an entry. Of two logs, the one whose last entry has the greater ID is more up to date
/// (paper, section 5.4.1), so `term` must stay the first field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    pub(crate) term: Term,
    pub(crate) index: Index,
}

/// The kind of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum EntryKind {
    /// A state machine command, or the first entry of a leader's term (see `Config::stamp_entry`).
    Normal,
    /// A membership change, which takes effect when applied.
    ConfChange,
}

/// A Raft log entry.
///
/// Invariant: two entries with the same index and term have the same kind and data, and all
/// entries before them are the same too (Log Matching, paper section 5.3).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The term in which the leader appended the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub index: Index,
    /// Determines how the entry is applied.
    pub kind: EntryKind,
    /// Opaque to the core.
    pub data: Bytes,
}

impl Entry {
    /// The per-entry overhead in a message or write.
    pub(crate) const OVERHEAD_BYTES: usize = 24;

    /// The size counted against the message and `Ready` size limits.
    pub fn size_bytes(&self) -> usize {
        self.data.len() + Self::OVERHEAD_BYTES
    }
}

/// The state, besides the log, that must survive a crash.
///
/// Term and vote are written atomically, because a crash between the two could let a member vote
/// twice. `commit` is written lazily, because the leader resends it after a crash. See
/// `RaftCore::persist_commit` for the exception.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The latest term that this member has seen.
    pub term: Term,
    /// The candidate it voted for in that term.
    pub vote: Option<NodeId>,
    /// The last entry that is known to be committed.
    pub commit: Index,
}

/// Data that a member has lost to disk corruption and not yet recovered. The driver must store this
/// as durably as the vote. Values are ordered by increasing severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Loss {
    /// Nothing is known to be lost.
    #[default]
    None,
    /// Entries are lost, but the term, vote and last entry ID are known. The member does not
    /// campaign, and votes as if it still had that entry.
    Entries {
        /// The term of the last entry before the loss.
        term: Term,
        /// The index of that entry.
        index: Index,
    },
    /// The log's tail or the vote is lost, so the member does not know what it has promised. It
    /// must never take part in Raft again under its ID, and `RaftCore::new` does not accept it.
    Unknown,
}

impl Loss {
    /// Whether this loss accounts for the absence of an entry that the member has acknowledged. The
    /// entry's `term` may be unknown.
    pub(crate) fn explains(self, index: Index, term: Option<Term>) -> bool {
        match self {
            Loss::Entries { term: last_term, index: last_index } => match term {
                Some(term) => (term, index) <= (last_term, last_index),
                None => index <= last_index,
            },
            Loss::None | Loss::Unknown => false,
        }
    }
}

/// The members of the group.
///
/// Invariant: no member is both a voter and a learner.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConfState {
    /// The members that vote and count toward quorums.
    pub voters: BTreeSet<NodeId>,
    /// The members that replicate the log but do not count toward quorums.
    pub learners: BTreeSet<NodeId>,
}

impl ConfState {
    /// Whether `node` is a voter or a learner.
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }

    /// The voters, followed by the learners.
    pub(crate) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }
}

/// A membership change. Only single-server changes are supported, so the majorities of successive
/// configurations always overlap (Ongaro's thesis, section 4.1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConfChange {
    /// Adds a voter, or promotes the member if it is a learner.
    AddVoter(NodeId),
    /// Adds a non-voting learner. Has no effect on an existing voter.
    AddLearner(NodeId),
    /// Promotes a learner to voter. Has no effect on any other node.
    Promote(NodeId),
    /// Removes a member. The last voter cannot be removed.
    Remove(NodeId),
}

impl ConfChange {
    /// The member that the change concerns.
    pub(crate) fn member(self) -> NodeId {
        let (Self::AddVoter(id) | Self::AddLearner(id) | Self::Promote(id) | Self::Remove(id)) =
            self;
        id
    }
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
    /// The message body.
    pub payload: Payload,
    /// `None` if the sender's version has no stamps.
    pub provenance: Option<Provenance>,
}

/// Names an entry across histories. `None` means unknown, which proves nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Anchor {
    /// The origin of the entry's history.
    pub origin: Option<Origin>,
    /// The entry's index.
    pub index: Index,
    /// The entry's term.
    pub term: Term,
    /// The stamp of that term.
    pub stamp: Option<Stamp>,
}

/// Which history a message belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Provenance {
    /// The sender's last committed entry, read together with the message's term.
    pub anchor: Anchor,
    /// The stamp of the entry that an `Append` follows, or that an acknowledgment, `Committed`,
    /// `Heartbeat` or `Snapshot` names. `None` if it is unknown.
    pub stamp: Option<Stamp>,
    /// Whether the sender is the only voter in its configuration.
    pub is_sole_voter: bool,
}

impl Message {
    /// The stamp of the entry that the payload names, if the sender knows it.
    pub(crate) fn stamp(&self) -> Option<Stamp> {
        self.provenance?.stamp
    }
}

/// Formats the term and payload on one line. Entry data is omitted, since it holds user values.
impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.payload {
            Payload::Append { prev_index, prev_term, commit, entries } => f
                .debug_struct("Append")
                .field("prev_index", prev_index)
                .field("prev_term", prev_term)
                .field("commit", commit)
                .field("entries", &entries.len())
                .finish()?,
            Payload::Propose { entries } => write!(f, "Propose {{ entries: {} }}", entries.len())?,
            payload => write!(f, "{payload:?}")?,
        }
        write!(f, " in term {}", self.term)
    }
}

/// A pre-vote request.
pub(crate) struct PreVoteRequest {
    pub(crate) from: NodeId,
    /// The term in which the sender plans to campaign.
    pub(crate) term: Term,
    /// The last entry of the sender's log.
    pub(crate) last: EntryId,
}

/// A hint sent with an append rejection to help the leader find the last matching entry.
///
/// It identifies the follower's last entry whose index is at most the rejected `prev_index` and
/// whose term is at most the rejected `prev_term`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RejectHint {
    /// The last entry that may match; 0 for an empty log.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
}

/// A message body.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // The variants and figure 2 of the paper explain the fields.
pub enum Payload {
    /// Asks whether the receiver would vote for the sender. Changes neither the receiver's term nor
    /// its vote (thesis, section 9.6).
    PreVote { last_index: Index, last_term: Term },
    /// The response to `PreVote`.
    PreVoteResponse { granted: bool },
    /// RequestVote. `transfer` marks a leadership transfer, in which the receiver may grant its
    /// vote even though the current leader is still active.
    Vote { last_index: Index, last_term: Term, transfer: bool },
    /// The response to `Vote`.
    VoteResponse { granted: bool },
    /// Announces that this entry is committed. It has no response. A receiver in a later term
    /// accepts it too, and one in an earlier term adopts the sender's.
    ///
    /// A leader sends it to caught-up followers. A member that rejects a vote request also sends
    /// it, for an entry in the candidate's log; otherwise, a candidate that has not applied the
    /// latest membership change could wait forever for a removed member's vote.
    Committed { index: Index, term: Term },
    /// AppendEntries. An empty append carries a commit index or probes for a matching entry.
    Append { prev_index: Index, prev_term: Term, commit: Index, entries: Vec<Entry> },
    /// `index` is the last entry that matches the leader's log and is durable at the sender. With
    /// `reject`, it is the `prev_index` that did not match.
    AppendResponse { index: Index, reject: Option<RejectHint> },
    /// Sent by a member recovering from `loss`. The leader discards the sender's acknowledgments,
    /// once for each `nonce`, if `loss` accounts for all of them.
    Recover { nonce: u64, loss: Loss },
    /// The response to `Recover`. `loss`, `last` (entry) and `voters` are the sender's own, and
    /// tell the receiver whom the sender would vote for.
    RecoverResponse { nonce: u64, loss: Loss, last: (Index, Term), voters: BTreeSet<NodeId> },
    /// `commit` never exceeds what the receiver has acknowledged. `read_seq` is the leader's newest
    /// ReadIndex round. `matched` is the last entry that the receiver has acknowledged, with its
    /// term unless the leader had already compacted that entry when it was acknowledged.
    Heartbeat { commit: Index, read_seq: u64, matched: (Index, Option<Term>) },
    /// The heartbeat response of a halted member (`Violation::halts`). It does not count toward a
    /// quorum.
    Halted { last_index: Index },
    /// Tells a follower that the `index` it acknowledged is beyond the end of the leader's log, so
    /// their logs have diverged. An `Append` can't show that, because it may be partial or late.
    /// A follower that sends anchors gets `Forked` instead.
    BeyondLog { index: Index },
    /// Answers a message whose anchor, `echo`, belongs to another history. `is_leader` says that
    /// the sender leads a configuration that lists the receiver. It changes no term, and has no
    /// response.
    Forked { echo: Anchor, is_leader: bool },
    /// Echoes the heartbeat's ReadIndex round, so that a late response never confirms a newer read.
    HeartbeatResponse { read_seq: u64 },
    /// Proposals forwarded from a follower to the leader. There is no response. If the network
    /// duplicates this message, its entries are appended and applied twice.
    Propose { entries: Vec<Bytes> },
    /// A follower's request for the read index of a linearizable read.
    ReadIndex { ctx: u64 },
    /// The response to `ReadIndex`. `index` is `None` if the responder is not the leader, or
    /// could not confirm its leadership in time.
    ReadIndexResponse { ctx: u64, index: Option<Index> },
    /// The leader's request that the receiver campaign immediately.
    TimeoutNow,
    /// Offers a snapshot to a follower that needs entries the leader has compacted. The message
    /// carries only metadata; the driver transfers any snapshot at `index` or later.
    Snapshot { index: Index, term: Term, conf_state: ConfState },
}

impl Payload {
    /// Whether the sender claims to lead its term, so that the receiver becomes its follower.
    pub(crate) fn asserts_leadership(&self) -> bool {
        matches!(self, Self::Append { .. } | Self::Heartbeat { .. } | Self::Snapshot { .. })
    }

    /// The index of the entry whose stamp travels in `Provenance::stamp`.
    pub(crate) fn named_index(&self) -> Option<Index> {
        match *self {
            Self::Append { prev_index: index, .. }
            | Self::AppendResponse { index, reject: None }
            | Self::Committed { index, .. }
            | Self::Heartbeat { matched: (index, _), .. }
            | Self::Snapshot { index, .. } => Some(index),
            _ => None,
        }
    }
}
