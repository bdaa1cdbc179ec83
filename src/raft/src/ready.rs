//! `Ready`: what the driver must do for the core, and in which order.

use crate::message::{Entry, HardState, Index, Loss, Message, NodeId, Term};
use crate::violation::Violation;

/// The role of a member, without the role's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub enum RoleKind {
    /// Takes entries from a leader.
    #[default]
    Follower,
    /// Asks whether it could win an election.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Appends and replicates entries.
    Leader,
}

/// State that changes often and need not be durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SoftState {
    /// 0 if no leader is known.
    pub leader: NodeId,
    /// This member's role.
    pub role: RoleKind,
    /// The current term.
    pub term: Term,
}

/// The response to `RaftCore::read_index`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadState {
    /// As given to `read_index`.
    pub ctx: u64,
    /// Serve the read once this index is applied. None means refused: ask again.
    pub index: Option<Index>,
}

/// The leader offers its state, because its log no longer contains the entries that this member
/// needs next.
///
/// The driver fetches a snapshot at `index` or later from `from`, verifies it, and calls
/// `RaftCore::prepare_install`. On true, it swaps the state machine and calls `install_snapshot`
/// with the index, term and configuration of the snapshot that it installed; until then no entries
/// are handed out for applying. On false, it drops the snapshot, because the log has caught up by
/// itself.
///
/// The leader repeats an offer once in an election timeout until the transfer is reported as ended.
/// A driver that is already fetching from `from` therefore ignores it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotOffer {
    /// The leader.
    pub from: NodeId,
    /// The lowest index that the snapshot must reach.
    pub index: Index,
    /// The term at that index.
    pub term: Term,
}

/// Data that must become durable together.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Write {
    /// Rises by one with each write, and starts at 1 with each `RaftCore`.
    pub seq: u64,
    /// If set, discard all entries on disk, and continue the log after this index and term. This
    /// follows the installation of a snapshot that the old log does not reach or match.
    pub restart: Option<(Index, Term)>,
    /// The new term, vote and commit index. None if they need not be written.
    pub hard_state: Option<HardState>,
    /// The new loss, if it has changed. It must not become durable before `hard_state`.
    pub loss: Option<Loss>,
    /// Contiguous. The first index may be at or below the last one written: then these entries
    /// replace everything from that index on.
    pub entries: Vec<Entry>,
    /// Messages that leave only once this write is durable.
    pub messages: Vec<Message>,
}

impl Write {
    /// Whether there is anything to sync.
    pub fn is_empty(&self) -> bool {
        self.restart.is_none()
            && self.hard_state.is_none()
            && self.loss.is_none()
            && self.entries.is_empty()
    }
}

/// Everything that the driver must do at one moment. `RaftCore::ready` returns each item once.
///
/// This order holds for each `Ready`, and from one `Ready` to the next:
///
/// 1. `messages` may leave at once, before anything of this `Ready` is written. They are the
///    leader's appends and heartbeats, rejections, pre-votes and read confirmations: none of them
///    promises that something is durable. A leader may send an append before its own sync, because
///    it counts itself only after `persisted`.
/// 2. `write` goes to stable storage. Writes are made in the order of `seq`; several may be joined
///    into one sync. Within one write, `restart` comes first, then `hard_state` and `entries`. A
///    crash may leave any prefix of a write; no part of it counts until all of it is durable. A
///    write that is empty needs no sync, but still completes only after the earlier ones.
/// 3. `write.messages` leave only after that write and all before it are durable. They are requests
///    for votes, granted votes and acknowledged appends. If the process crashes first, they never
///    leave.
/// 4. When a write is durable, the driver calls `RaftCore::persisted(seq)`. Only then does a leader
///    count its own log, and a candidate its own vote, and only then are entries handed out.
/// 5. `committed` is applied in order, each entry exactly once. Every entry in it is committed, and
///    durable on this member. For a ConfChange entry the driver calls `apply_conf_change` before it
///    calls `applied` with the entry's index. It may call `applied` at any later time, for any
///    number of entries at once.
/// 6. `read_states` are served once the state machine has applied their index.
/// 7. `snapshot` asks the driver to fetch the sender's state (see `SnapshotOffer`).
/// 8. `violations` are reported to the operator. After one that `halts`, the driver stops.
///
/// The driver may take later `Ready`s before it calls `persisted` and `applied` for an earlier one:
/// the core does not wait for them. An acknowledgement of entries that have been overwritten since
/// counts for nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ready {
    /// Messages to send at once, without waiting for `write`.
    pub messages: Vec<Message>,
    /// Data to write and sync.
    pub write: Option<Write>,
    /// Committed entries to apply, in order.
    pub committed: Vec<Entry>,
    /// Results of `RaftCore::read_index`.
    pub read_states: Vec<ReadState>,
    /// The leader, role and term, if they have changed since the last `Ready`.
    pub soft_state: Option<SoftState>,
    /// A snapshot to fetch from the leader.
    pub snapshot: Option<SnapshotOffer>,
    /// Broken guarantees to report to the operator.
    pub violations: Vec<Violation>,
}
