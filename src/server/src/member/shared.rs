//! The state that the tasks of one server share with its callers, and the limits on callers.

use super::authenticator::Authenticator;
use super::budget::Budget;
use super::checkpointing::{CheckpointOptions, Checkpointing};
use super::event::Event;
use super::hash_history::HashHistory;
use super::lock_order::{Lock, Ordered};
use super::pending::Pending;
use super::removal::Removal;
use super::space::Space;
use super::state::{Change, Lifecycle};
use super::watchers::Watchers;
use crate::data_files::table::DataFileTable;
use crate::metrics::Metrics;
use detcd_env::Env;
use detcd_env::clock::{Clock, Mono};
use detcd_env::locks::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use detcd_env::recorder::{self, Integrity};
use detcd_env::signal::Signal;
use detcd_env::yield_now;
use detcd_proto::error::{Error, Result};
use detcd_proto::etcdserverpb::ResponseHeader;
use detcd_raft::message::{Index, NodeId, Term};
use detcd_state::apply::machine::StateMachine;
use detcd_state::lease::LeaderOptions;
use detcd_state::membership::Members;
use detcd_state::watch::hub::Hub;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

/// Limits on requests and their answers.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The most operations in one list of a transaction.
    pub max_txn_ops: usize,
    /// The most keys in the ranges that the compares of one transaction read. Its largest range
    /// does not count.
    pub max_compared_keys: u64,
    /// The most bytes of one request, as encoded in the log.
    pub max_request_bytes: usize,
    /// The most requests on this member that may wait for their outcome at once.
    pub max_pending_requests: usize,
    /// The most bytes of these waiting requests.
    pub max_pending_bytes: usize,
    /// The most linearizable reads on this member that may wait for their read index at once.
    pub max_waiting_reads: usize,
    /// The most entries that may be committed and not yet applied. Beyond it, requests are refused.
    pub max_apply_lag: u64,
    /// The most keys read or changed in one step, while the state is locked.
    pub apply_step_keys: usize,
    /// The most bytes of keys and values in one answer.
    pub max_response_bytes: usize,
    /// The most bytes of answers that clients have not read yet, over all calls.
    pub max_unsent_bytes: usize,
    /// The most bytes of JSON requests that are being read or answered, over all clients.
    pub max_json_bytes: usize,
    /// The most bytes of long gRPC requests that are still arriving, over all calls.
    pub max_arriving_bytes: usize,
    /// The most bytes for open calls. The first few of each connection do not count.
    pub max_open_call_bytes: usize,
    /// The most revisions queued in a watch stream, beside a few for each of its watchers.
    pub watch_queue_items: usize,
    /// Changes read from history in one step, for watchers that lag behind.
    pub catch_up_changes: usize,
    /// Records of a backup that are read in one step, while the state is locked.
    pub backup_chunk_records: usize,
    /// Bytes of one piece of a backup.
    pub backup_chunk_bytes: usize,
    /// Unary requests that take longer are logged.
    pub slow_request: Duration,
    /// Applies that take longer are logged, and counted.
    pub slow_apply: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_txn_ops: 128,
            max_compared_keys: 100_000,
            max_request_bytes: 1_572_864,
            max_pending_requests: 20_000,
            max_pending_bytes: 256 << 20,
            max_waiting_reads: 100_000,
            apply_step_keys: 4_096,
            // The longest message that etcd sends and that its clients accept.
            max_response_bytes: i32::MAX as usize,
            max_apply_lag: 50_000,
            max_unsent_bytes: 512 << 20,
            max_json_bytes: 64 << 20,
            max_arriving_bytes: 512 << 20,
            max_open_call_bytes: 1 << 30,
            watch_queue_items: 1_024,
            catch_up_changes: 250,
            backup_chunk_records: 128,
            // The size of the pieces that etcd sends.
            backup_chunk_bytes: 32 << 10,
            slow_request: Duration::from_millis(300),
            slow_apply: Duration::from_millis(100),
        }
    }
}

/// This member's view of consensus: its role, the leader, and the progress of the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct View {
    pub term: Term,
    /// 0 when no leader is known.
    pub leader: NodeId,
    pub is_leader: bool,
    pub is_learner: bool,
    pub last_index: Index,
    pub commit: Index,
    pub applied: Index,
    /// Linearizable reads that wait for their read index.
    pub readers: usize,
    /// Entries of the log that are in memory.
    pub log_entries: u64,
    /// Since when no leader has been known. Meaningless while a leader is known.
    pub leaderless_since: Mono,
}

/// Why a server stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// An operator or the process asked for it.
    Requested,
    /// This member was removed from the cluster.
    Removed,
    /// The disk failed. Writes that were not acknowledged may be lost; acknowledged writes are not.
    Disk(String),
    /// The log of this member can't be trusted or applied. The text gives the cause and the cure.
    Failed(String),
}

/// The lock on a member's state. When it is released, it reports the work done to the clock.
pub struct Held<'a, G: Deref<Target = StateMachine>> {
    state: G,
    clock: &'a dyn Clock,
}

/// The state, locked for reading.
pub type State<'a> = Held<'a, Ordered<RwLockReadGuard<'a, StateMachine>>>;
/// The state, locked for writing.
pub type StateMut<'a> = Held<'a, Ordered<RwLockWriteGuard<'a, StateMachine>>>;

impl<G: Deref<Target = StateMachine>> Deref for Held<'_, G> {
    type Target = StateMachine;

    fn deref(&self) -> &StateMachine {
        &self.state
    }
}

impl<G: DerefMut<Target = StateMachine>> DerefMut for Held<'_, G> {
    fn deref_mut(&mut self) -> &mut StateMachine {
        &mut self.state
    }
}

impl<G: Deref<Target = StateMachine>> Drop for Held<'_, G> {
    fn drop(&mut self) {
        let records = self.state.store.take_work();
        if records > 0 {
            self.clock.worked(records);
        }
    }
}

/// The data that the tasks of one member and its callers share: settings that never change, small
/// handles to what a task owns, and the state machine.
pub struct Shared {
    // Settings.
    pub env: Env,
    pub name: String,
    pub cluster_id: u64,
    pub member_id: NodeId,
    pub limits: Limits,
    pub election_timeout: Duration,
    /// The addresses at which the other members reach this one.
    pub peer_urls: Vec<String>,
    /// The operations that this member knows (`apply/operations.rs`).
    pub feature_version: u32,
    /// The members as the settings of this process name them, for log lines.
    pub configured: Members,
    /// The shortest TTL that a lease can get.
    pub lease_ttl_secs_min: i64,
    /// How often a leader replicates the remaining TTL of long leases.
    pub lease_checkpoint_interval: Duration,

    // Handles.
    pub metrics: Arc<Metrics>,
    /// The only inbox of the consensus task.
    pub inbox: mpsc::Sender<Event>,
    /// The quota, and the free space on the disk.
    pub space: Space,
    pub authenticator: Authenticator,
    pub watchers: Watchers,
    pub removal: Arc<Removal>,
    pub checkpoints: Checkpointing,
    /// The runs of the newest checkpoint, and their directory.
    pub files: Arc<DataFileTable>,
    /// The budget for answers that clients have not read yet.
    pub responses: Arc<Budget>,
    /// The budget for JSON requests that are being read or answered.
    pub json_requests: Arc<Budget>,
    /// The memory for gRPC requests that are still arriving (`http/arriving`).
    pub arriving_requests: Arc<Budget>,
    /// The memory for open calls (`http/calls`).
    pub open_calls: Arc<Budget>,

    // The state, and what is known about it.
    state: RwLock<StateMachine>,
    hashes: Mutex<HashHistory>,
    /// How often an installed snapshot has replaced the whole state.
    pub swaps: Signal<u64>,
    pub(super) lifecycle: Signal<Lifecycle>,
    /// Wakes the transfers that pause until an entry is applied.
    pub(super) next_apply: Notify,

    pending: Mutex<Pending>,
    view: Mutex<View>,
    rng: Mutex<StdRng>,
    stopped: Signal<Option<StopReason>>,
}

/// The arguments of [`Shared::new`].
pub struct Parts {
    pub env: Env,
    pub name: String,
    pub cluster_id: u64,
    pub member_id: NodeId,
    pub limits: Limits,
    pub election_timeout: Duration,
    pub space: Space,
    pub peer_urls: Vec<String>,
    pub feature_version: u32,
    pub authenticator: Authenticator,
    pub configured: Members,
    pub inbox: mpsc::Sender<Event>,
    pub state: StateMachine,
    pub lifecycle: Lifecycle,
    pub checkpoints: CheckpointOptions,
    pub files: Arc<DataFileTable>,
    pub checkpoint_dir: PathBuf,
    pub lease_ttl_secs_min: i64,
    pub lease_checkpoint_interval: Duration,
    pub hub: Hub,
    pub metrics: Arc<Metrics>,
}

impl Shared {
    pub fn new(parts: Parts) -> Shared {
        parts.lifecycle.state().report(&parts.metrics);
        let mut rng = StdRng::seed_from_u64(parts.env.seed);
        // The high bits hold the member's id, so that two members never use the same request id.
        // The rest is random, so that it differs after each restart.
        let first_id = (parts.member_id << 48) | (rng.random::<u64>() >> 17) | 1;
        let pending = Pending::new(
            first_id,
            parts.limits.max_pending_requests,
            parts.limits.max_pending_bytes,
        );
        // Loading the state blocked no other task, so this work is not reported to the clock.
        parts.state.store.take_work();
        let compacted = parts.state.store.compact_revision();
        // The state was just recovered from the newest checkpoint.
        let applied = parts.state.applied().index;
        let mut hashes = HashHistory::default();
        if !parts.state.is_lost() && applied > 0 {
            hashes.note(applied, parts.state.state_hash());
        }
        Shared {
            name: parts.name,
            cluster_id: parts.cluster_id,
            member_id: parts.member_id,
            election_timeout: parts.election_timeout,
            peer_urls: parts.peer_urls,
            feature_version: parts.feature_version,
            configured: parts.configured,
            lease_ttl_secs_min: parts.lease_ttl_secs_min,
            lease_checkpoint_interval: parts.lease_checkpoint_interval,
            metrics: parts.metrics,
            inbox: parts.inbox,
            space: parts.space,
            authenticator: parts.authenticator,
            watchers: Watchers::new(parts.hub),
            removal: Removal::new(compacted),
            checkpoints: Checkpointing::new(parts.checkpoints, parts.checkpoint_dir, applied),
            files: parts.files,
            responses: Budget::new(parts.limits.max_unsent_bytes),
            json_requests: Budget::new(parts.limits.max_json_bytes),
            arriving_requests: Budget::new(parts.limits.max_arriving_bytes),
            open_calls: Budget::new(parts.limits.max_open_call_bytes),
            limits: parts.limits,
            state: RwLock::new(parts.state),
            hashes: Mutex::new(hashes),
            swaps: Signal::new(0),
            lifecycle: Signal::new(parts.lifecycle),
            next_apply: Notify::new(),
            pending: Mutex::new(pending),
            view: Mutex::new(View { applied, ..View::default() }),
            rng: Mutex::new(rng),
            stopped: Signal::new(None),
            env: parts.env,
        }
    }

    /// How long a request may wait for consensus: etcd's `ServerConfig.ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    pub fn state(&self) -> State<'_> {
        let lock = || self.state.read().expect("no holder of the state panics and goes on");
        Held { state: Ordered::take(Lock::State, lock), clock: &*self.env.clock }
    }

    /// Whether this member has applied its own removal.
    pub fn is_removed(&self) -> bool {
        self.state().members.is_removed(self.member_id)
    }

    /// The state between two entries, for a checkpoint or a comparison. An entry that touches many
    /// keys is applied in several steps, and between those steps the state is half changed.
    pub async fn state_between_entries(&self) -> State<'_> {
        loop {
            {
                let state = self.state();
                if !state.is_within_entry() {
                    return state;
                }
            }
            yield_now().await;
        }
    }

    /// The state, locked for writing. Most changes come from the log (`applier`). Leases,
    /// compaction, repair and checkpoints change the parts that are not replicated.
    pub fn state_mut(&self) -> StateMut<'_> {
        let lock = || self.state.write().expect("no holder of the state panics and goes on");
        Held { state: Ordered::take(Lock::State, lock), clock: &*self.env.clock }
    }

    pub fn pending(&self) -> Ordered<MutexGuard<'_, Pending>> {
        let lock = || self.pending.lock().expect("no holder of the pending table panics");
        Ordered::take(Lock::Pending, lock)
    }

    pub fn hashes(&self) -> Ordered<MutexGuard<'_, HashHistory>> {
        let lock = || self.hashes.lock().expect("no holder of the hashes panics and goes on");
        Ordered::take(Lock::Hashes, lock)
    }

    pub fn view(&self) -> View {
        *self.view.lock().expect("no holder of the view panics and goes on")
    }

    pub fn update_view(&self, update: impl FnOnce(&mut View)) {
        update(&mut self.view.lock().expect("no holder of the view panics and goes on"));
    }

    /// Whether a caller or a watcher on this member waits for the next commit.
    pub fn awaits_commit(&self) -> bool {
        let has_callers = !self.pending().is_empty() || self.view().readers > 0;
        has_callers || self.watchers.hub().watchers() > 0
    }

    /// Notes that the entries up to `index` are applied. `bytes` is the size of those added by this
    /// call.
    pub fn applied(&self, index: Index, bytes: u64) {
        self.update_view(|view| view.applied = index);
        self.next_apply.notify_waiters();
        self.checkpoints.applied(index, bytes);
        if self.is_checkpoint_due() {
            self.checkpoints.wake();
        }
    }

    /// Whether to take a checkpoint now. A state that is known to be damaged gets none.
    pub fn is_checkpoint_due(&self) -> bool {
        self.integrity() != Integrity::Quarantined && self.checkpoints.is_due()
    }

    /// A random number from this member's own generator.
    pub fn draw(&self) -> u64 {
        self.rng.lock().expect("no holder of chance panics and goes on").random()
    }

    /// The response header for the current revision.
    pub fn header(&self) -> ResponseHeader {
        let revision = self.state().store.revision();
        self.header_at(revision)
    }

    /// The response header for this revision.
    pub fn header_at(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: self.view().term,
        }
    }

    /// Starts the expiry of leases. Only a leader does this.
    pub fn start_deadlines(&self) {
        let now = self.env.clock.now().since_start();
        let (extend, checkpoint_interval) = (self.election_timeout, self.lease_checkpoint_interval);
        self.state_mut().lessor.promote(now, LeaderOptions { extend, checkpoint_interval });
    }

    /// Waits until a repair round after `round` has brought back damaged values, or until `until`.
    pub async fn repaired_since(&self, round: u64, until: Mono) {
        tokio::select! {
            biased;
            () = self.files.corruption.repaired_since(round) => {}
            () = self.env.clock.sleep_until(until) => {}
        }
    }

    /// Stops the server. The first reason is kept.
    pub fn stop(&self, reason: StopReason) {
        self.stopped.update(|stopped| {
            if stopped.is_none() {
                let event = recorder::Event::Stopped { reason: format!("{reason:?}") };
                self.env.recorder.record(&event);
                *stopped = Some(reason);
            }
        });
        self.change_state(Change::Stopped);
    }

    pub fn stop_reason(&self) -> Option<StopReason> {
        self.stopped.get()
    }

    /// Completes once the server has stopped.
    pub async fn stopped(&self) -> StopReason {
        let stopped = self.stopped.wait_for(Option::is_some).await;
        stopped.expect("waited for a reason")
    }

    /// Returns an error if the server has stopped.
    pub fn check_running(&self) -> Result<()> {
        if self.stopped.get().is_some() { Err(Error::Stopped) } else { Ok(()) }
    }
}
