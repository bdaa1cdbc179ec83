//! `Ready`, the work the core hands to its driver, and the order in which to process it.

use crate::message::{Entry, HardState, Index, Loss, Message, NodeId, Term};
use crate::violation::Violation;

/// A member's role, without the role-specific state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub enum RoleKind {
    /// Replicates entries from the leader.
    #[default]
    Follower,
    /// Requests pre-votes to find out whether it could win an election.
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Appends and replicates entries.
    Leader,
}

/// Volatile state that does not need to be persisted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SoftState {
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// This member's role.
    pub role: RoleKind,
    /// The current term.
    pub term: Term,
}

/// The response to `RaftCore::read_index`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadState {
    /// The value passed to `read_index`.
    pub ctx: u64,
    /// The index that must be applied before serving the read. `None` means that the read was
    /// rejected and should be retried.
    pub index: Option<Index>,
}

/// A snapshot offer from a leader that has compacted the entries this member needs next.
///
/// The driver fetches a snapshot at `index` or later from `from`, verifies it, and calls
/// `RaftCore::prepare_install`. If that returns `true`, the driver swaps the state machine and
/// calls `install_snapshot`; no entries are handed out in the meantime. If it returns `false`, the
/// snapshot is not needed or not usable, and the driver discards it.
///
/// The leader repeats the offer every election timeout until the transfer is reported as finished,
/// so a driver that is already fetching from `from` should ignore it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotOffer {
    /// The leader.
    pub from: NodeId,
    /// The minimum acceptable snapshot index.
    pub index: Index,
    /// The term at that index.
    pub term: Term,
    /// Whether the leader's version has stamps, so that its snapshot can have a lineage.
    pub has_lineage: bool,
}

/// Data that must become durable together.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Write {
    /// The write's sequence number, starting at 1 for each `RaftCore`.
    pub seq: u64,
    /// If set, discard all entries on disk, and continue the log after this index and term. This
    /// follows the installation of a snapshot that the old log does not reach or match.
    pub reset_to: Option<(Index, Term)>,
    /// The new term, vote and commit index. `None` if they need not be written.
    pub hard_state: Option<HardState>,
    /// The new loss, if it has changed. It must not become durable before the rest of the write.
    pub loss: Option<Loss>,
    /// Contiguous entries to append. If they overlap previously written entries, they replace
    /// everything from their first index onward.
    pub entries: Vec<Entry>,
    /// Messages to send only after this write is durable.
    pub messages: Vec<Message>,
}

impl Write {
    /// Returns `true` if there is nothing to persist.
    pub fn is_empty(&self) -> bool {
        self.reset_to.is_none()
            && self.hard_state.is_none()
            && self.loss.is_none()
            && self.entries.is_empty()
    }
}

/// A batch of work for the driver. `RaftCore::ready` returns each item once.
///
/// The following order applies both within a `Ready` and across successive ones:
///
/// 1. `messages` may be sent immediately, before anything in this `Ready` is written. Most promise
///    no durability, such as appends, heartbeats, rejections and pre-votes. A vote or an
///    acknowledgment is among them only if everything is already durable. A leader may send an
///    append before its own fsync because it counts itself only after `persisted`.
/// 2. `write` goes to stable storage, in `seq` order. Several writes may share one fsync (group
///    commit). Within a write, `reset_to` comes first. The term and vote may become durable before
///    or after `entries`, but the commit index must not become durable before them: it could then
///    cover older entries that they replace. No part of a write counts until all of it is durable.
///    An empty write needs no fsync, but still completes only after the earlier ones.
/// 3. `write.messages` are sent only after that write and all earlier ones are durable. They are
///    vote requests, granted votes and append acknowledgments. If the process crashes first, they
///    are never sent.
/// 4. Once a write is durable, the driver calls `RaftCore::persisted(seq)`. Only then does a leader
///    count its own log or a candidate its own vote, and only then are entries handed out.
/// 5. `committed` is applied in order, each entry exactly once. Its entries are both committed and
///    locally durable. For a ConfChange entry, the driver calls `apply_conf_change` before calling
///    `applied` with the entry's index. Calls to `applied` may be deferred and batched.
/// 6. `read_states` are served once the state machine has applied their index.
/// 7. `snapshot` asks the driver to fetch the sender's state (see `SnapshotOffer`).
/// 8. `violations` are reported to the operator. The driver stops after one that `halts`.
///
/// The driver may take further `Ready`s before calling `persisted` and `applied` for an earlier
/// one; the core does not wait for those calls. An acknowledgment of entries that have since been
/// overwritten is ignored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ready {
    /// Messages to send immediately, without waiting for `write`.
    pub messages: Vec<Message>,
    /// Data to write and fsync.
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
