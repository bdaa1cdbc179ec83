//! What is known about one member.

use sim_machine::time::{MILLISECOND, Nanos};
use sim_plan::options::Options;

/// The current process of a member, mostly from the events that it has reported.
#[derive(Clone, Debug, Default)]
pub struct MemberView {
    /// Whether the member's process is running.
    pub up: bool,
    /// The member has reported that it lost part of its log or its vote, and has not recovered yet.
    pub is_recovering: bool,
    /// The member never starts again: it has lost its disk, or was removed from the cluster.
    pub is_retired: bool,
    /// Whether the member believes that it is the leader.
    pub is_leader: bool,
    pub term: u64,
    /// The leader that this member knows.
    pub leader: Option<usize>,
    /// When the process last became the leader, or 0 if it never has.
    pub elected_at: Nanos,
    pub(crate) election_timeout: Nanos,
    /// The index of the last durable entry of its log.
    pub persisted: u64,
    /// The index of the last entry that it has applied.
    pub applied: u64,
    /// The member is downloading a snapshot.
    pub is_receiving_snapshot: bool,
    /// Index of the most recently installed snapshot, or 0 if none.
    pub(crate) installed: u64,
    /// The applied index of its newest checkpoint.
    pub checkpoint_index: u64,
    /// The revision of its newest checkpoint.
    pub checkpoint_revision: i64,
    /// When its newest checkpoint was written or installed.
    pub checkpointed_at: Nanos,
    /// How often it has rewritten or merged data files.
    pub rewrites: u64,
    /// The process has found corruption in its state at some time.
    pub was_quarantined: bool,
    /// The term of the last message from a leader.
    pub leader_message_term: u64,
    /// When a peer last received a message from it, which may be long after it has exited.
    pub delivered_at: Nanos,
    /// When its state was last loaded: at a start, or from a snapshot.
    pub loaded_at: Nanos,
    /// When its role, its term or its leader last changed.
    pub role_since: Nanos,
}

impl MemberView {
    pub(super) fn started(at: Nanos, options: &Options) -> MemberView {
        MemberView {
            up: true,
            loaded_at: at,
            role_since: at,
            election_timeout: options.election_ms * MILLISECOND,
            ..MemberView::default()
        }
    }

    pub(super) fn set_checkpoint(&mut self, index: u64, revision: i64, at: Nanos) {
        self.checkpoint_index = index;
        self.checkpoint_revision = revision;
        self.checkpointed_at = at;
    }
}

/// The corruption that a fault caused in one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Corruption {
    /// The time since which its state is corrupt.
    pub since: Option<Nanos>,
    /// The time at which its state was intact again.
    until: Nanos,
    /// When the member entered quarantine, either because it detected corruption or because it has
    /// yet to compare its state with its peers.
    pub(crate) quarantined_at: Option<Nanos>,
}

impl Corruption {
    /// Whether a call that began at `called_at` may have read a corrupt state.
    pub fn taints(&self, called_at: Nanos) -> bool {
        self.since.is_some() || called_at < self.until
    }

    /// Whether the state is intact, and the member knows that.
    pub fn is_over(&self) -> bool {
        self.since.is_none() && self.quarantined_at.is_none()
    }

    pub(super) fn end(&mut self, at: Nanos) {
        if self.since.take().is_some() {
            self.until = at;
        }
    }
}
