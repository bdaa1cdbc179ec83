//! The consensus task's input events.

use bytes::Bytes;
use detcd_proto::{Result, raftpb};
use detcd_raft::{ConfState, Continuity, Index, Lineage, Message, NodeId, Term};
use detcd_state::apply::{Position, StateMachine};
use detcd_state::auth::Identity;
use detcd_storage::data_file::DataFileMeta;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::path::PathBuf;
use tokio::sync::oneshot;

/// Finds an open WAL segment or vote file that another program has deleted or replaced.
pub(crate) type FileCheck = BoxFuture<'static, Option<PathBuf>>;

/// When a linearizable read gets its response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadWait {
    /// Once a quorum has confirmed the leader.
    UntilConfirmed,
    /// Once this member has also applied everything committed before the read arrived.
    UntilApplied,
}

/// An event for the consensus task.
pub(crate) enum Event {
    /// An encoded request from a local caller. The applier delivers the result.
    Propose {
        id: u64,
        data: Bytes,
        /// Whether to resend the request to the next leader if the first one loses it.
        may_resend: bool,
    },
    /// A membership change. The applier delivers the result, unless the change is rejected up
    /// front.
    ProposeConfChange(Box<MemberChange>),
    /// A linearizable read.
    Read {
        wait: ReadWait,
        reply: oneshot::Sender<Result<Index>>,
    },
    /// Messages from one peer, in order.
    Peer(Vec<Message>),
    /// A message to this peer could not be sent.
    Unreachable(NodeId),
    /// The addresses of this peer refuse connections.
    Down(NodeId),
    /// A peer has reported its `--election-timeout`.
    ElectionTimeout {
        peer: NodeId,
        timeout_ms: u64,
    },
    /// A peer reports that this member was removed.
    Removed,
    /// A clock tick.
    Tick,
    /// All log writes up to and including this sequence number are durable.
    Persisted {
        seq: u64,
    },
    /// Entries up to this index are applied. `conf_changes` are the membership changes among them.
    Applied {
        index: Index,
        conf_changes: Vec<raftpb::ConfChange>,
    },
    /// The newest durable checkpoint covers the log up to `index`, and all retained checkpoints
    /// cover it up to `releasable`.
    Checkpointed {
        index: Index,
        releasable: Index,
    },
    /// The WAL is corrupt and must be rewritten from memory.
    RewriteLog,
    /// Requests a check of the files that are open once any earlier `RewriteLog` has finished.
    CheckFiles(oneshot::Sender<FileCheck>),
    /// Stop applying entries, because a peer's state will replace the local one. The response is
    /// the minimum index that the new state must include. A leader responds with `None` and keeps
    /// applying. Followed by `Install` or `AbortInstall`.
    HoldApply {
        reply: oneshot::Sender<Option<Index>>,
    },
    /// A snapshot up to the entry `last` is arriving. The response says whether it continues this
    /// member's history.
    CheckLineage {
        last: Position,
        lineage: Lineage,
        reply: oneshot::Sender<Continuity>,
    },
    /// The membership in this leader's snapshot proves that it leads another history.
    ForkedLeader(NodeId),
    /// A complete snapshot up to this entry was received. The response says whether to install it;
    /// if so, `Install` or `AbortInstall` follows.
    PrepareInstall {
        last: Position,
        lineage: Lineage,
        reply: oneshot::Sender<bool>,
    },
    AbortInstall,
    /// Replace the state machine, once all entries that were passed to apply are done.
    Install(Box<Replacement>),
    /// The state machine was replaced.
    Installed(Box<Installed>),
    /// A snapshot transfer to this peer has finished.
    SnapshotSent {
        peer: NodeId,
        ok: bool,
    },
    /// Transfer leadership to `target`, or to a member chosen by Raft if there is none.
    TransferLeader {
        target: Option<NodeId>,
        done: oneshot::Sender<Result<()>>,
    },
}

/// A membership change and the caller that requested it.
pub(crate) struct MemberChange {
    /// The change, whose ID is the caller's key in `Pending`.
    pub(crate) change: raftpb::ConfChange,
    pub(crate) identity: Identity,
}

/// A replacement for the current state machine.
pub(crate) struct Replacement {
    pub(crate) state: StateMachine,
    /// The data files that hold its records. They are already open in the data file table.
    pub(crate) files: Vec<DataFileMeta>,
    /// The Raft term of the member that sent it.
    pub(crate) sender_term: Term,
    pub(crate) done: oneshot::Sender<()>,
}

/// What Raft must know about a state machine that was installed from a snapshot.
pub(crate) struct Installed {
    pub(crate) applied: Position,
    pub(crate) lineage: Lineage,
    pub(crate) conf_state: ConfState,
    pub(crate) removed: BTreeSet<NodeId>,
    pub(crate) members: Vec<raftpb::Member>,
    pub(crate) sender_term: Term,
    pub(crate) done: oneshot::Sender<()>,
}
