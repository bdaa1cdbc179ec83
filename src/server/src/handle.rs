//! The interface to a running server, used by its ports, the daemon, the simulator and tests.

use crate::admission::Admission;
use crate::consensus::{Consensus, Event, PendingTable, RaftStatus};
use crate::data_files::table::DataFileTable;
use crate::lifecycle::Lifecycle;
use crate::metrics::Metrics;
use crate::pacing::CheckpointSchedule;
use crate::service::{
    Abandoned, AuthService, Backups, ClusterService, ElectionService, KeepAlives, KvService,
    LeaseService, LockService, MaintenanceService, Proposer, WatchService,
};
use crate::settings::Settings;
use crate::space::Space;
use crate::state::{Repairs, State, SweepProgress, Watchers, Writer};
use crate::transport::streams::Peers;
use detcd_env::Clock;
use detcd_proto::Error;
use detcd_state::apply::request::Op;
use detcd_state::auth::Identity;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// A server's services and observable state. Tasks and services never hold a `Handle`, and the
/// ports keep only the parts that they use.
#[derive(Clone)]
pub struct Handle {
    /// Ranges, puts, deletions, transactions and compactions.
    pub kv: Arc<KvService>,
    /// Grants, renews and revokes leases.
    pub lease: Arc<LeaseService>,
    /// Opens watch streams.
    pub watch: Arc<WatchService>,
    /// Lists and changes cluster members.
    pub cluster: Arc<ClusterService>,
    /// Status, alarms, hashes, backups and leadership transfers.
    pub maintenance: Arc<MaintenanceService>,
    /// Users, roles and tokens.
    pub auth: Arc<AuthService>,
    /// Acquires and releases locks.
    pub lock: Arc<LockService>,
    /// Elections among clients.
    pub election: Arc<ElectionService>,
    /// The server's clock.
    pub clock: Arc<dyn Clock>,
    /// IDs, timeouts and limits.
    pub settings: Arc<Settings>,
    /// Prometheus metrics.
    pub metrics: Arc<Metrics>,
    /// Read access to the state machine.
    pub state: Arc<State>,
    /// The Raft role, leader and log progress.
    pub status: Arc<RaftStatus>,
    /// Whether the member is serving clients, or why it stopped.
    pub lifecycle: Arc<Lifecycle>,
    /// Linearizable barriers and leadership transfers.
    pub consensus: Arc<Consensus>,
    /// Admission control, which shares memory and processing capacity among clients.
    pub admission: Arc<Admission>,
    /// Internal state for metrics, checkers and the simulator's fault injection.
    pub internals: Arc<Internals>,
}

/// The queues and files of a server.
pub struct Internals {
    /// Lets the simulator corrupt the member's memory.
    pub repairs: Writer<Repairs>,
    pub(crate) status: Arc<RaftStatus>,
    #[cfg(test)]
    pub(crate) quarantine: Arc<crate::integrity::quarantine::Quarantine>,
    /// The inbox of the consensus task.
    pub(crate) inbox: mpsc::Sender<Event>,
    /// Requests awaiting their results.
    pub pending: Arc<PendingTable>,
    /// The watchers of this member.
    pub watchers: Arc<Watchers>,
    /// The readers that keep compacted records in memory.
    pub sweep_progress: Arc<SweepProgress>,
    /// The newest checkpoint, and when the next is due.
    pub checkpoints: Arc<CheckpointSchedule>,
    /// The open data files, and the corruption found in them.
    pub files: Arc<DataFileTable>,
    /// The quota, and the free space on the disk.
    pub space: Arc<Space>,
    /// The connections to the other members.
    pub peers: Arc<Peers>,
    pub(crate) keep_alives: Arc<KeepAlives>,
    pub(crate) abandoned: Arc<Abandoned>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) proposer: Arc<Proposer>,
}

/// Current queue lengths. Without any requests, all are 0 except `log_entries`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Requests awaiting their results.
    pub pending_requests: usize,
    /// The encoded size of the pending requests, in bytes.
    pub pending_bytes: usize,
    /// Events in the inbox of the consensus task.
    pub inbox: usize,
    /// Linearizable reads waiting for their read index.
    pub pending_reads: usize,
    /// Lease keep-alives waiting for the leader.
    pub keep_alives: usize,
    /// Lock and election queue entries whose callers have disconnected.
    pub abandoned: usize,
    /// Entries that are committed and not yet applied.
    pub apply_lag: u64,
    /// Open watch streams.
    pub watch_streams: usize,
    /// Watchers in these streams.
    pub watchers: usize,
    /// Revisions queued in watch streams.
    pub watch_items: usize,
    /// Log entries in memory.
    pub log_entries: u64,
    /// The number of checkpoints that are being sent to other members.
    pub sent: usize,
    /// Backups being created or hashed.
    pub backups: usize,
}

impl Internals {
    /// Queues a tick for the consensus task, unless its inbox is full.
    pub fn queue_tick(&self) {
        let _full = self.inbox.try_send(Event::Tick);
    }

    /// Proposes an anonymous request without validation, and waits until it is applied.
    ///
    /// # Errors
    /// Fails if the request times out, the member stops, or the state machine rejects the request.
    pub async fn propose_unchecked(&self, op: Op) -> Result<(), Error> {
        let now = self.proposer.context.clock.now();
        self.proposer.send_and_await_apply(&Identity::Anonymous, op, None, now).await?;
        Ok(())
    }

    /// Asks the consensus task to rewrite the WAL. Returns false if the member has stopped.
    pub async fn rewrite_log(&self) -> bool {
        self.inbox.send(Event::RewriteLog).await.is_ok()
    }

    /// Returns the path of an open WAL segment or vote file that another program has deleted or
    /// replaced. `rewrite_log` repairs both.
    pub async fn find_replaced_file(&self) -> Option<PathBuf> {
        // The member itself may release a segment during one check, but not the same one twice.
        let mut suspect = self.check_open_files().await?;
        loop {
            let found = self.check_open_files().await?;
            if found == suspect {
                return Some(found);
            }
            suspect = found;
        }
    }

    async fn check_open_files(&self) -> Option<PathBuf> {
        let (reply, check) = oneshot::channel();
        self.inbox.send(Event::CheckFiles(reply)).await.ok()?;
        check.await.ok()?.await
    }

    /// The current queue lengths of this member.
    pub fn load(&self) -> Load {
        let (pending_requests, pending_bytes) = {
            let pending = self.pending.lock();
            (pending.len(), pending.bytes())
        };
        let watch = self.watchers.hub().stats();
        let view = self.status.view();
        Load {
            pending_requests,
            pending_bytes,
            inbox: self.inbox.max_capacity() - self.inbox.capacity(),
            pending_reads: view.pending_reads,
            keep_alives: self.keep_alives.count(),
            abandoned: self.abandoned.count(),
            apply_lag: view.commit.saturating_sub(view.applied),
            watch_streams: watch.streams,
            watchers: watch.watchers,
            watch_items: watch.pending,
            log_entries: view.log_entries,
            sent: self.peers.transfers.count(),
            backups: self.backups.running.get(),
        }
    }
}
