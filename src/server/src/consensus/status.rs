//! This member's Raft status, and the response headers that report it.

use super::revocations::PendingRevocations;
use crate::settings::Settings;
use crate::state::State;
use detcd_env::locks::Mutex;
use detcd_env::{Clock, MonotonicTime, Signal};
use detcd_proto::etcdserverpb::ResponseHeader;
use detcd_proto::raftpb::ConfChange;
use detcd_proto::{Error, Result};
use detcd_raft::{Index, NodeId, Term};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The polling interval while the WAL is replayed at startup.
const REPLAY_POLL: Duration = Duration::from_millis(50);

/// This member's view of consensus: its role, the leader, and the progress of the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct View {
    pub term: Term,
    pub leader: Option<NodeId>,
    pub is_leader: bool,
    /// Whether this member is a learner, which does not vote.
    pub is_learner: bool,
    pub last_index: Index,
    /// The term of the entry at `last_index`.
    pub(crate) last_term: Term,
    pub commit: Index,
    /// When the commit index last advanced, or had no entry to advance to.
    pub committed_at: MonotonicTime,
    pub applied: Index,
    /// The number of linearizable reads waiting for their read index.
    pub pending_reads: usize,
    /// The number of log entries in memory.
    pub(crate) log_entries: u64,
    /// When this member lost its leader. Meaningless while a leader is known.
    pub(crate) leaderless_since: MonotonicTime,
    /// Whether `leaderless_since` was at least an election timeout ago, as of the last tick.
    pub(crate) is_election_overdue: bool,
}

/// The latest `View`. The consensus task and the applier update it.
pub struct RaftStatus {
    settings: Arc<Settings>,
    state: Arc<State>,
    view: Mutex<View>,
    /// Wakes tasks waiting for the next entry to be applied, such as a throttled backup.
    pub(crate) next_apply: Notify,
    pub(crate) revocations: PendingRevocations,
    /// The members that hold another history, with their commit indexes.
    pub(crate) forked_peers: Mutex<BTreeMap<NodeId, Index>>,
    /// The last membership change that this process has applied.
    pub(crate) last_change: Signal<ConfChange>,
}

impl RaftStatus {
    pub(crate) fn new(settings: Arc<Settings>, state: Arc<State>) -> RaftStatus {
        let view = Mutex::new(View { applied: state.read().applied().index, ..View::default() });
        let revocations = PendingRevocations::default();
        RaftStatus {
            settings,
            state,
            view,
            next_apply: Notify::new(),
            revocations,
            forked_peers: Mutex::new(BTreeMap::new()),
            last_change: Signal::default(),
        }
    }

    /// A copy of the latest view.
    #[inline]
    pub fn view(&self) -> View {
        *self.view.lock()
    }

    pub(crate) fn update(&self, update: impl FnOnce(&mut View)) {
        update(&mut self.view.lock());
    }

    /// Waits at startup until the committed entries in the WAL have been applied.
    pub(crate) async fn wait_for_replay(&self, clock: &dyn Clock) {
        // Let the consensus task publish the commit index first.
        clock.sleep(REPLAY_POLL).await;

        let committed = self.view().commit;
        while self.view().applied < committed {
            clock.sleep(REPLAY_POLL).await;
        }
    }

    /// The members that are known to hold another history, with their commit indexes.
    pub fn forked_peers(&self) -> BTreeMap<NodeId, Index> {
        self.forked_peers.lock().clone()
    }

    /// Whether a leader is known.
    #[inline]
    pub fn has_leader(&self) -> bool {
        self.view().leader.is_some()
    }

    /// Checks for a leader on behalf of a client that requires one (`hasleader` metadata).
    ///
    /// A short election does not fail this check. A detcd follower drops a dead leader within
    /// milliseconds, whereas an etcd follower keeps it for an election timeout. etcd clients rely
    /// on that delay: they reconnect immediately and abandon their watches on the first `no
    /// leader`.
    ///
    /// # Errors
    /// Returns `NoLeader` if no leader has been known for an election timeout.
    #[inline]
    pub fn check_leader(&self) -> Result<()> {
        let view = self.view();
        if view.leader.is_none() && view.is_election_overdue {
            Err(Error::NoLeader)
        } else {
            Ok(())
        }
    }

    /// Checks that this member is not a learner.
    ///
    /// # Errors
    /// Returns `NotSupportedForLearner` on a learner.
    #[inline]
    pub fn check_voter(&self) -> Result<()> {
        if self.view().is_learner { Err(Error::NotSupportedForLearner) } else { Ok(()) }
    }

    /// The response header for the current revision.
    #[inline]
    pub fn header(&self) -> ResponseHeader {
        self.header_at(self.state.revision())
    }

    /// The response header for this revision.
    #[inline]
    pub fn header_at(&self, revision: i64) -> ResponseHeader {
        let Settings { cluster_id, member_id, .. } = *self.settings;
        ResponseHeader { cluster_id, member_id, revision, raft_term: self.view().term }
    }

    /// Fills in the fields that the apply path does not know: this member's ID and the term.
    #[inline]
    pub(crate) fn complete(&self, header: &mut Option<ResponseHeader>) {
        *header = Some(self.header_at(header.map_or(0, |header| header.revision)));
    }
}
