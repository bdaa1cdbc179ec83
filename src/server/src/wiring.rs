//! Builds the handles of a member once, and gives each task and service those that it uses.

mod handles;
mod services;
mod tasks;

use crate::authenticator::{Authenticator, Tokens};
use crate::checkpoints::checkpoint_dir;
use crate::checkpoints::checkpointer::Checkpointer;
use crate::handle::Handle;
use crate::membership::quorum::QuorumLog;
use crate::node::log_scrub::LogScrubber;
use crate::node::log_writer::LogWriter;
use crate::node::raft_node::{Node, Outputs, election_ticks};
use crate::node::ticker::TICKS_PER_HEARTBEAT;
use crate::peer_service::PeerService;
use crate::settings::Settings;
use crate::space::volume::Volume;
use crate::space::{Space, SpaceOptions};
use crate::startup::initial_state::initial_state;
use crate::startup::recovery::Recovery;
use crate::startup::server_config::ServerConfig;
use crate::state::Writer;
use detcd_config::settings::Automation;
use detcd_env::Threshold;
use detcd_env::{Env, Passwords, RateLimiter, Secrets, wakeups};
use detcd_raft::{Config, RaftCore};
use detcd_state::membership::{Members, cluster_id};
use detcd_state::watch::HubOptions;
use detcd_storage::{DataDir, Wal};
use handles::{Handles, ServiceHandles, Storage};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// No further revisions are added to a watch response once it reaches this size.
const WATCH_RESPONSE_BYTES: Threshold = Threshold::new("watch/response-bytes", 1 << 20, 256);
/// A watch response fragment is limited to the gRPC message size: the request limit plus this.
const FRAGMENT_OVERHEAD_BYTES: Threshold = Threshold::new("watch/fragment-overhead", 512 << 10, 1);
/// The capacity of the consensus task's inbox.
const INBOX_EVENTS: Threshold = Threshold::new("wiring/inbox-events", 4096, 8);
/// The maximum bytes of events across all watch streams. In the daemon, only the memory limit
/// lowers this.
const WATCH_QUEUES_BYTES: Threshold = Threshold::new("watch/all-queues-bytes", usize::MAX, 256);
/// The maximum bytes of entries per append message.
const APPEND_BYTES: Threshold = Threshold::new("wiring/append-bytes", 1 << 20, 64);
/// The maximum number of unacknowledged append messages per follower.
const INFLIGHT_MESSAGES: Threshold = Threshold::new("wiring/inflight-messages", 512, 1);
/// The maximum unacknowledged bytes per follower, unless the memory limit is low.
const INFLIGHT_BYTES: Threshold = Threshold::new("wiring/inflight-bytes", 64 << 20, 512);
/// The leader rejects proposals while this many bytes are uncommitted.
const UNCOMMITTED_BYTES: Threshold = Threshold::new("wiring/uncommitted-bytes", 512 << 20, 2048);
/// The maximum bytes of entries per applier job, unless the memory limit is low.
const READY_BYTES: Threshold = Threshold::new("wiring/ready-bytes", 16 << 20, 64);

/// The parts of a member whose tasks have been spawned.
pub(crate) struct Running {
    pub(crate) handle: Handle,
    pub(crate) peer_service: PeerService,
    pub(crate) quorum_log: QuorumLog,
    pub(crate) tasks: Vec<JoinHandle<()>>,
    /// Keeps the data directory locked while the server lives.
    pub(crate) data_dir: DataDir,
}

/// Builds and spawns the tasks of a member. Changing the order of the spawns, or of the random
/// draws, changes the trace of every simulation.
pub(crate) fn start(config: ServerConfig, env: Env, recovery: Recovery) -> Running {
    let settings = Arc::new(config.settings(&recovery));
    let conditions = initial_state(&recovery, &config, &*env.recorder);
    let Recovery { data_dir, wal, votes: (votes, vote), state, core, files, next, remotes, .. } =
        recovery;
    let (inbox, events) = mpsc::channel(INBOX_EVENTS.get());
    let writer = Writer::new(state, env.clock.clone(), settings.clone());
    let space = config.space(&env, &data_dir, &wal);
    let storage = Storage { data_dir: &data_dir, space, files };
    let handles = Handles::new(&config, &env, settings, &writer, conditions, storage, inbox);
    let shared = ServiceHandles::new(&handles);

    handles.add_peers(&remotes);
    let core = RaftCore::new(config.core_config(&handles.context.settings, env.seed), core);
    let (services, peer_service) = handles.services(&shared);

    // The queues between the tasks.
    let (log, jobs) = mpsc::unbounded_channel();
    let (apply, apply_jobs) = mpsc::unbounded_channel();
    let (offers, offered) = mpsc::channel(1);
    let (rebuilds, rebuild_requests) = mpsc::channel(1);

    let checkpointer = handles.checkpoint_handles(&data_dir);
    let checkpointer = Checkpointer::new(Arc::new(checkpointer), next);

    // The consensus task, and what it drives.
    let violations = Arc::new(handles.violations(&data_dir));
    let leave = handles.leave();
    let log_scrubber = LogScrubber {
        context: handles.context.clone(),
        disk: handles.disk.clone(),
        status: handles.status.clone(),
        checkpoints: handles.checkpoints.clone(),
        inbox: handles.inbox.clone(),
        log: log.downgrade(),
    };
    let peers = handles.peers.clone();
    let outputs = Outputs { peers, log, apply, offers, violations, leave };
    let node = handles.node_handles(&shared);
    let node = Node::new(core, node, outputs, config.membership, handles.health_monitor(&config));

    let log_writer = LogWriter {
        context: handles.context.clone(),
        disk: handles.disk.clone(),
        lifecycle: handles.lifecycle.clone(),
        inbox: handles.inbox.clone(),
        space: handles.space.clone(),
        peers: handles.peers.clone(),
        wal,
        votes,
        vote,
        jobs,
        deferred: Default::default(),
        has_backlog: false,
        full_warnings: RateLimiter::every(Duration::from_secs(60)),
        damaged_dirs: vec![data_dir.wal_dir(), data_dir.checkpoint_dir()],
    };
    let applier = handles.applier(writer);

    let mut tasks = vec![
        tasks::spawn(wakeups::batched(Box::pin(node.run(events)))),
        tasks::spawn(log_writer.run()),
        tasks::spawn(applier.run(apply_jobs)),
        tasks::spawn(handles.compactor().run()),
        tasks::spawn(log_scrubber.run()),
        tasks::spawn(shared.copy_detector.clone().run()),
        tasks::spawn(checkpoint_dir::run(checkpointer, offered, rebuild_requests)),
    ];
    if config.automation >= Automation::Promote {
        let promoter = handles.auto_promoter(&services);
        tasks.push(tasks::spawn(promoter.run()));
    }
    tasks.extend(handles.spawn_background(&shared, &config, &services, rebuilds, &data_dir));

    let quorum_log = handles.quorum_log();
    Running { handle: services, peer_service, quorum_log, tasks, data_dir }
}

impl ServerConfig {
    /// The options of the hub that distributes events to watchers.
    fn hub_options(&self, seed: u64) -> HubOptions {
        HubOptions {
            queue_items: self.limits.watch_queue_items,
            all_queues_bytes: self.limits.memory().queue_bytes().min(WATCH_QUEUES_BYTES.get()),
            response_bytes: WATCH_RESPONSE_BYTES.get(),
            fragment_bytes: self.limits.max_request_bytes + FRAGMENT_OVERHEAD_BYTES.get(),
            progress_interval: self.watch_progress_notify_interval,
            seed,
            ..HubOptions::default()
        }
    }

    /// Builds the quota and free space tracker for the WAL and data files.
    fn space(&self, env: &Env, data_dir: &DataDir, wal: &Wal) -> Space {
        let options = SpaceOptions {
            quota_bytes: self.quota_backend_bytes,
            segment_bytes: self.segment_bytes,
            reserve_bytes: self.reserve_bytes,
            reserve_bytes_min: self.disk_reserve_bytes_min,
            checkpoints: self.checkpoints,
        };
        let log = Volume::new(&env.disk, data_dir.wal_dir(), data_dir.reserve_path());
        let data_reserve = data_dir.data_reserve_path();
        let data = data_reserve.map(|path| Volume::new(&env.disk, data_dir.checkpoint_dir(), path));
        Space::new(options, log, data, wal.next_segment_bytes())
    }

    /// The settings of the running member, with the IDs that recovery has found.
    fn settings(&self, recovery: &Recovery) -> Settings {
        let configured = Members::bootstrap(&self.initial_cluster, &self.initial_cluster_token);
        Settings {
            name: self.name.clone(),
            cluster_id: recovery.cluster_id,
            member_id: recovery.member_id,
            is_sole_founder: !recovery.was_forced
                && recovery.cluster_id == cluster_id([recovery.member_id]),
            is_initial_member: configured.get(recovery.member_id).is_some(),
            is_first_start: recovery.is_first_start,
            limits: self.limits.clone(),
            election_timeout: Duration::from_millis(self.election_ms),
            peer_urls: self.peer_urls(),
            version: self.version,
            feature_version: self.feature_version,
            // A joining member has also learned of members from the cluster.
            configured: Members::of(configured.iter().chain(&recovery.remotes).cloned()),
            automation: self.automation,
            flags: self.flags.clone(),
            lease_ttl_secs_min: self.lease_ttl_secs_min(),
            lease_checkpoint_interval: self.lease_checkpoint_interval,
        }
    }

    fn authenticator(&self, secrets: Arc<dyn Secrets>) -> Authenticator {
        Authenticator {
            tokens: Tokens::new(Duration::from_secs(self.flags.auth_token_ttl)),
            signer: self.signer.clone(),
            passwords: Passwords::new(secrets, self.bcrypt_cost, self.limits.concurrent_logins()),
            changes: Default::default(),
        }
    }

    /// The Raft configuration of this member.
    fn core_config(&self, settings: &Settings, seed: u64) -> Config {
        let id = settings.member_id;
        Config {
            id,
            election_ticks: election_ticks(self.election_ms, self.heartbeat_ms),
            heartbeat_ticks: TICKS_PER_HEARTBEAT,
            max_append_bytes: APPEND_BYTES.get(),
            max_inflight_messages: INFLIGHT_MESSAGES.get(),
            max_inflight_bytes: self.limits.memory().queue_bytes().min(INFLIGHT_BYTES.get()),
            pre_vote: self.flags.pre_vote,
            initial_tick_advance: self.flags.initial_election_tick_advance,
            check_quorum: true,
            is_sole_founder: settings.is_sole_founder,
            seed: seed ^ id,
            stamp_entry: detcd_state::apply::lineage::stamp_entry,
            max_uncommitted_bytes: UNCOMMITTED_BYTES.get(),
            max_ready_bytes: self.limits.memory().queue_bytes().min(READY_BYTES.get()),
        }
    }
}
