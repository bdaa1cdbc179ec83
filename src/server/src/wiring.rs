//! Builds the handles of a member once, and gives each task and service those that it uses.

use super::checkpoints::checkpoint_dir;
use super::handle::{Handle, Internals, wire};
use super::peer_service::PeerService;
use crate::admission::Admission;
use crate::authenticator::{Authenticator, Tokens};
use crate::checkpoints::checkpointer::{CheckpointHandles, Checkpointer};
use crate::checkpoints::hint_writer::HintWriter;
use crate::checkpoints::snapshots::Snapshots;
use crate::compaction::auto_compactor::AutoCompactor;
use crate::compaction::compactor::Compactor;
use crate::consensus::{Consensus, Event, PendingTable, RaftStatus};
use crate::data_files::table::DataFileTable;
use crate::integrity::compare::{Rebuild, StateChecker};
use crate::integrity::quarantine::Quarantine;
use crate::integrity::repair::Repairer;
use crate::integrity::scrub::Scrubber;
use crate::integrity::{self, saved_copies};
use crate::lifecycle::{Findings, HaltFile, Lifecycle};
use crate::membership::auto_promote::AutoPromoter;
use crate::membership::publish::Publisher;
use crate::membership::quorum::QuorumLog;
use crate::membership::versions::VersionMonitor;
use crate::metrics::Metrics;
use crate::migration::{self, front::Front, migrator::Migrator};
use crate::node::applier::Applier;
use crate::node::leave::Leave;
use crate::node::log_scrub::LogScrubber;
use crate::node::log_writer::LogWriter;
use crate::node::raft_node::{Node, NodeHandles, Outputs, election_ticks};
use crate::node::ticker::{TICKS_PER_HEARTBEAT, Ticker};
use crate::node::violations::Violations;
use crate::pacing::{Checkpointing, Throttler};
use crate::rng::SharedRng;
use crate::service::space_alarm::SpaceAlarm;
use crate::service::{
    Abandoned, AuthService, Backups, ClusterService, Defragmenter, ElectionService, KeepAlives,
    KeyQueues, KvService, LeaseDriver, LeaseService, LockService, MaintenanceService, Permissions,
    Proposer, WatchService,
};
use crate::settings::Settings;
use crate::space::driver::SpaceDriver;
use crate::space::volume::Volume;
use crate::space::{Space, SpaceOptions};
use crate::startup::first_state::first_state;
use crate::startup::recovery::Recovery;
use crate::startup::server_config::ServerConfig;
use crate::state::{
    Everything, LeaseDeadlines, Records, Removal, Repairs, State, Watchers, Writer,
};
use crate::transport::peer::PeerHandles;
use crate::transport::peer_log;
use crate::transport::prober::Prober;
use crate::transport::source::Source;
use crate::transport::streams::Peers;
use detcd_config::settings::Automation;
use detcd_env::Threshold;
use detcd_env::locks::Mutex;
use detcd_env::recorder::Recorder;
use detcd_env::{Clock, Disk, Env, Passwords, RateLimiter, Secrets, Signal, wakes};
use detcd_raft::{Config, RaftCore};
use detcd_state::membership::{Members, cluster_id};
use detcd_state::watch::{Hub, HubOptions};
use detcd_storage::{DataDir, SetAside, Wal};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The most events that wait for the consensus task.
const INBOX_EVENTS: Threshold = Threshold::new("wiring/inbox-events", 4096, 8);

/// The parts of a member whose tasks have been spawned.
pub(crate) struct Running {
    pub(crate) handle: Handle,
    pub(crate) peer_service: PeerService,
    pub(crate) quorum_log: QuorumLog,
    pub(crate) tasks: Vec<JoinHandle<()>>,
    /// Keeps the data directory locked while the server lives.
    pub(crate) data_dir: DataDir,
}

/// All shared handles of a member. This exists only during the start: each task gets clones of the
/// ones that it uses.
struct Handles {
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
    secrets: Arc<dyn Secrets>,
    recorder: Arc<dyn Recorder>,
    settings: Arc<Settings>,
    metrics: Arc<Metrics>,
    rng: Arc<SharedRng>,
    state: Arc<State>,
    deadlines: Writer<LeaseDeadlines>,
    records: Writer<Records>,
    repairs: Writer<Repairs>,
    status: Arc<RaftStatus>,
    lifecycle: Arc<Lifecycle>,
    quarantine: Arc<Quarantine>,
    inbox: mpsc::Sender<Event>,
    pending: Arc<PendingTable>,
    space: Arc<Space>,
    authenticator: Arc<Authenticator>,
    watchers: Arc<Watchers>,
    removal: Arc<Removal>,
    checkpoints: Arc<Checkpointing>,
    files: Arc<DataFileTable>,
    admission: Arc<Admission>,
    throttler: Arc<Throttler>,
    peers: Arc<Peers>,
    consensus: Arc<Consensus>,
    permissions: Arc<Permissions>,
    proposer: Arc<Proposer>,
    keep_alives: Arc<KeepAlives>,
    abandoned: Arc<Abandoned>,
    backups: Arc<Backups>,
    lease_driver: Arc<LeaseDriver>,
}

/// The parts of a member that are about its disk.
struct Storage<'a> {
    data_dir: &'a DataDir,
    space: Space,
    files: Arc<DataFileTable>,
}

/// Builds and spawns the tasks of a member. Changing the order of the spawns, or of the random
/// draws, changes the trace of every simulation.
pub(crate) fn start(config: ServerConfig, env: Env, recovery: Recovery) -> Running {
    let settings = Arc::new(config.settings(&recovery));
    let findings = first_state(&recovery, &config, &*env.recorder);
    let Recovery { data_dir, wal, votes: (votes, vote), state, core, files, next, remotes, .. } =
        recovery;
    let (inbox, events) = mpsc::channel(INBOX_EVENTS.get());
    let writer = Writer::new(state, env.clock.clone(), settings.clone());
    let space = config.space(&env, &data_dir, &wal);
    let storage = Storage { data_dir: &data_dir, space, files };
    let handles = Handles::new(&config, &env, settings, &writer, findings, storage, inbox);

    let peers = &handles.peers;
    peers.set_all(&handles.state.read().members.iter().cloned().collect::<Vec<_>>());
    for remote in remotes {
        peers.set(remote.id, &remote.peer_urls);
    }
    let core = RaftCore::new(config.core_config(handles.settings.member_id, env.seed), core);
    let (services, peer_service) = handles.services(&data_dir);

    // The queues between the tasks.
    let (log, jobs) = mpsc::unbounded_channel();
    let (apply, apply_jobs) = mpsc::unbounded_channel();
    let (offers, offered) = mpsc::channel(1);
    let (rebuilds, rebuild_requests) = mpsc::channel(1);

    let checkpointer = wire!(CheckpointHandles from handles: clock, disk, recorder, settings,
        metrics, state, records, status, lifecycle, quarantine, inbox, space, removal, checkpoints,
        files, peers; set_aside: SetAside::new(&data_dir));
    let checkpointer = Checkpointer::new(Arc::new(checkpointer), next);

    // The consensus task, and what it drives.
    let file = HaltFile::new(&data_dir.beside_wal());
    let logged = RateLimiter::default();
    let violations = wire!(Violations from handles: clock, disk, settings, metrics, state,
        lifecycle; file, logged);
    let leave = wire!(Leave from handles: clock, settings, state, lifecycle, peers);
    let violations = Arc::new(violations);
    let log_scrubber = wire!(LogScrubber from handles: clock, disk, recorder, metrics, status,
        checkpoints, inbox; log: log.downgrade());
    let outputs = Outputs { peers: peers.clone(), log, apply, offers, violations, leave };
    let node = wire!(NodeHandles from handles: clock, recorder, settings, metrics, rng, state,
        deadlines, status, lifecycle, pending, space, checkpoints);
    let node = Node::new(core, node, outputs, config.membership);

    let log_writer = wire!(LogWriter from handles: clock, disk, recorder, settings, metrics,
        lifecycle, inbox, space, peers; wal, votes, vote, jobs,
        put_off: Default::default(), has_backlog: false,
        full_warnings: RateLimiter::every(std::time::Duration::from_secs(60)),
        damaged_dirs: vec![data_dir.wal_dir(), data_dir.checkpoint_dir()]);
    let applier = wire!(Applier from handles: clock, recorder, settings, metrics, state, status,
        lifecycle, quarantine, inbox, pending, space, authenticator, watchers, removal, checkpoints,
        files; writer);
    let compactor = wire!(Compactor from handles: clock, metrics, records, removal, files);

    let mut tasks = vec![
        tokio::spawn(wakes::batched(Box::pin(node.run(events)))),
        tokio::spawn(log_writer.run()),
        tokio::spawn(applier.run(apply_jobs)),
        tokio::spawn(compactor.run()),
        tokio::spawn(log_scrubber.run()),
        tokio::spawn(checkpoint_dir::run(checkpointer, offered, rebuild_requests)),
    ];
    if config.automation >= Automation::Promote {
        let promoter = wire!(AutoPromoter from services: clock, settings, status, lifecycle,
            cluster);
        tasks.push(tokio::spawn(promoter.run()));
    }
    tasks.extend(handles.spawn_background(config, &services, rebuilds, &data_dir));
    tasks.extend(services.migrator.iter().flat_map(migration::spawn));

    let quorum_log = wire!(QuorumLog from handles: clock, settings, state, status, lifecycle,
        peers);
    Running { handle: services, peer_service, quorum_log, tasks, data_dir }
}

impl Handles {
    /// Builds the shared handles around the recovered state. It spawns none of the member's tasks.
    fn new(
        config: &ServerConfig,
        env: &Env,
        settings: Arc<Settings>,
        writer: &Writer<Everything>,
        findings: Findings,
        storage: Storage<'_>,
        inbox: mpsc::Sender<Event>,
    ) -> Handles {
        let Storage { data_dir, space, files } = storage;
        let Env { clock, disk, secrets, recorder, seed } = env;
        let metrics = Arc::new(Metrics::new());
        metrics.quota_backend_bytes.set(config.quota_bytes);

        let state = writer.reader();
        let space = Arc::new(space);
        let deadlines = writer.part::<LeaseDeadlines>();
        let records = writer.part::<Records>();
        let repairs = writer.part::<Repairs>();
        let rng = Arc::new(SharedRng::new(*seed));
        let pending = Arc::new(PendingTable::new(&settings, rng.draw()));
        let status = Arc::new(RaftStatus::new(settings.clone(), state.clone()));
        let lifecycle = Arc::new(Lifecycle::new(findings, metrics.clone(), recorder.clone()));

        let authenticator = Arc::new(config.authenticator());
        files.limit_cache(config.limits.memory().cache_bytes());
        let admission = Admission::new(&config.limits, clock.clone());
        let hub = Hub::new(config.hub_options(*seed), state.revision());
        let watchers = Arc::new(Watchers::new(hub));
        let removal = Removal::new(state.read().store.compact_revision());
        let dir = data_dir.checkpoint_dir();
        let applied = status.view().applied;
        let checkpoints = Arc::new(Checkpointing::new(config.checkpoints, dir, applied));
        let keep_alives = Arc::<KeepAlives>::default();
        let abandoned = Arc::<Abandoned>::default();

        let peers = wire!(PeerHandles: clock, recorder, settings, metrics, state, inbox;
            dialer: config.dialer.clone());
        let peers = Arc::new(Peers::new(peers));
        let policy = integrity::policy::Policy::new(findings.data(), state.read().is_lost());
        let quarantine = Arc::new(wire!(Quarantine: clock, recorder, metrics, state, repairs,
            status, lifecycle, watchers; policy: Mutex::new(policy)));
        let throttler = Arc::new(wire!(Throttler: clock, status, checkpoints));

        // What the services share.
        let consensus = Arc::new(wire!(Consensus: lifecycle, inbox));
        let permissions = Arc::new(wire!(Permissions: clock, state, status, authenticator,
            consensus; follows: config.source.is_some()));
        let source = config.source.clone().map(|to| Arc::new(Source::new(to, settings.cluster_id)));
        let proposer = wire!(Proposer: clock, settings, metrics, state, status, lifecycle,
            pending, space, checkpoints, peers, consensus, permissions; source);
        let proposer = Arc::new(proposer);
        let lease_driver = Arc::new(wire!(LeaseDriver: clock, metrics, state, deadlines, status,
            lifecycle, consensus, proposer));
        let backups = Arc::new(wire!(Backups: clock, settings, state, lifecycle, removal, files,
            throttler; running: Signal::new(0)));

        wire!(Handles: clock, disk, secrets, recorder, settings, metrics, rng, state, deadlines,
            records, repairs, status, lifecycle, quarantine, inbox, pending, space, authenticator,
            watchers, removal, checkpoints, files, admission, throttler, peers, consensus,
            permissions, proposer, keep_alives, abandoned, backups, lease_driver)
    }

    /// The services for clients, and the one for the other members.
    fn services(&self, data_dir: &DataDir) -> (Handle, PeerService) {
        let kv = Arc::new(wire!(KvService from self: clock, settings, metrics, state, status,
            lifecycle, removal, files, consensus, proposer));
        let lease = Arc::new(wire!(LeaseService from self: clock, settings, rng, state, status,
            lifecycle, peers, consensus, permissions, proposer, keep_alives, lease_driver));
        let watch = Arc::new(wire!(WatchService from self: clock, settings, metrics, state,
            status, lifecycle, watchers, files, admission; cancellations: RateLimiter::default()));
        let cluster = Arc::new(wire!(ClusterService from self: clock, settings, metrics, state,
            status, lifecycle, peers, consensus, permissions, proposer));
        let defragmenter = wire!(Defragmenter from self: clock, settings, metrics, state, lifecycle,
            removal, checkpoints, consensus);
        let maintenance = Arc::new(wire!(MaintenanceService from self: clock, metrics, state,
            status, space, consensus, permissions, proposer, backups; defragmenter));
        let auth = Arc::new(wire!(AuthService from self: clock, secrets, state, status,
            authenticator, consensus, permissions, proposer; refusals: RateLimiter::default()));

        let queues = Arc::new(wire!(KeyQueues from self: permissions, abandoned; kv: kv.clone(),
            lease: lease.clone(), watch: watch.clone()));
        let lock = Arc::new(LockService { kv: kv.clone(), queues: queues.clone() });
        let election = Arc::new(wire!(ElectionService from self: permissions;
            queues: queues.clone()));

        // The service for the other members.
        let snapshots = Arc::new(wire!(Snapshots from self: clock, disk, settings, metrics,
            lifecycle, inbox, space, checkpoints, files, throttler, peers));
        let refusals = Arc::new(RateLimiter::every(peer_log::LOG_INTERVAL));
        let front = self.proposer.source.as_ref().map(|_| Arc::<Front>::default());
        let peer_service = wire!(PeerService from self: clock, settings, state, status, lifecycle,
            files, peers, lease_driver; cluster: cluster.clone(), snapshots, refusals,
            front: front.clone());

        let internals = Arc::new(wire!(Internals from self: repairs, status, inbox, pending,
            watchers, removal, checkpoints, files, space, peers, keep_alives, abandoned, backups;
            #[cfg(all(test, feature = "shuttle"))] quarantine: self.quarantine.clone()));
        let migrator = self.proposer.source.clone().zip(front).map(|(source, front)| {
            Arc::new(wire!(Migrator from self: clock, disk, settings, metrics, rng, inbox, space,
                state, status, peers,
                lifecycle, files, consensus, permissions, proposer; kv: kv.clone(), source,
                front, observed: Signal::default(), wal_dir: data_dir.beside_wal(),
                data_dir: data_dir.root().into()))
        });
        let handle = wire!(Handle from self: clock, settings, metrics, state, status, lifecycle,
            consensus, admission; kv, lease, watch, cluster, maintenance, auth, lock, election,
            internals, migrator);
        (handle, peer_service)
    }

    /// Spawns the tasks that are not on the path of a write.
    fn spawn_background(
        &self,
        config: ServerConfig,
        services: &Handle,
        rebuilds: mpsc::Sender<Rebuild>,
        data_dir: &DataDir,
    ) -> Vec<JoinHandle<()>> {
        let hint_writer =
            wire!(HintWriter from self: clock, disk, state, space, checkpoints, files);
        let repairer = wire!(Repairer from self: clock, recorder, settings, metrics, state, repairs,
            status, lifecycle, quarantine, watchers, checkpoints, files, peers);
        let scrubber = wire!(Scrubber from self: clock, disk, recorder, metrics, checkpoints,
            files);
        let ticker = wire!(Ticker from self: clock, metrics, status, inbox);
        let prober = wire!(Prober from self: clock, settings, metrics, state, lifecycle, peers);
        let checker = wire!(StateChecker from self: clock, settings, state, status, lifecycle,
            quarantine, inbox, peers, consensus, proposer; rebuilds, progress: Default::default());
        let space_driver = wire!(SpaceDriver from self: clock, recorder, settings, metrics, state,
            status, lifecycle, inbox, space, peers);
        let space_alarm = wire!(SpaceAlarm from self: clock, recorder, settings, state, status,
            lifecycle, space, proposer, metrics, admission, checkpoints);
        let publisher = wire!(Publisher from self: clock, settings, state, status, lifecycle,
            consensus, proposer; client_urls: config.advertise_client_urls);
        let versions = wire!(VersionMonitor from self: clock, settings, state, status, lifecycle,
            peers, proposer);

        let compactor = wire!(AutoCompactor from self: clock, recorder, state, status, lifecycle;
            kv: services.kv.clone());
        let copies = saved_copies::measure(
            SetAside::new(data_dir),
            self.clock.clone(),
            self.metrics.clone(),
        );

        let tick = Duration::from_millis(config.heartbeat_ms) / TICKS_PER_HEARTBEAT;
        vec![
            tokio::spawn(hint_writer.run()),
            tokio::spawn(repairer.run()),
            tokio::spawn(scrubber.run()),
            tokio::spawn(copies),
            tokio::spawn(ticker.run(tick)),
            tokio::spawn(prober.run()),
            tokio::spawn(checker.run()),
            tokio::spawn(services.watch.clone().catch_up()),
            tokio::spawn(self.lease_driver.clone().run()),
            tokio::spawn(space_driver.run()),
            tokio::spawn(space_alarm.run()),
            tokio::spawn(services.lease.clone().run()),
            tokio::spawn(services.lock.queues.clone().run()),
            tokio::spawn(publisher.clone().run()),
            tokio::spawn(publisher.catch_up()),
            tokio::spawn(self.quarantine.clone().recheck(config.flags.corrupt_check_time)),
            tokio::spawn(self.admission.clone().run()),
            tokio::spawn(versions.run(config.rollback_time)),
            tokio::spawn(compactor.run(config.auto_compaction)),
        ]
    }
}

impl ServerConfig {
    /// The options of the hub that distributes events to watchers.
    fn hub_options(&self, seed: u64) -> HubOptions {
        HubOptions {
            queue_items: self.limits.watch_queue_items,
            all_queues_bytes: self.limits.memory().queue_bytes(),
            // The longest gRPC message: a request and 512 KiB of overhead.
            fragment_bytes: self.limits.max_request_bytes + (512 << 10),
            progress_interval: self.progress_notify_interval,
            seed,
            ..HubOptions::default()
        }
    }

    /// Builds the tracker of the quota and of the free disk space, for the log and the data files.
    fn space(&self, env: &Env, data_dir: &DataDir, wal: &Wal) -> Space {
        let options = SpaceOptions {
            quota_bytes: self.quota_bytes,
            segment_bytes: self.segment_bytes,
            reserve_bytes: self.reserve_bytes,
            reserve_bytes_min: self.reserve_bytes_min,
            checkpoints: self.checkpoints,
        };
        let log = Volume::new(&env.disk, data_dir.wal_dir(), data_dir.reserve_path());
        let data_reserve = data_dir.data_reserve_path();
        let data = data_reserve.map(|path| Volume::new(&env.disk, data_dir.checkpoint_dir(), path));
        Space::new(options, log, data, wal.next_segment_bytes())
    }

    /// The settings of the running member, with the ids that recovery has found.
    fn settings(&self, recovery: &Recovery) -> Settings {
        let configured = Members::bootstrap(&self.initial_cluster, &self.initial_cluster_token);
        Settings {
            name: self.name.clone(),
            cluster_id: recovery.cluster_id,
            member_id: recovery.member_id,
            is_sole_founder: !recovery.was_forced
                && recovery.cluster_id == cluster_id([recovery.member_id]),
            limits: self.limits.clone(),
            election_timeout: Duration::from_millis(self.election_ms),
            peer_urls: self.advertise_peer_urls.clone(),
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

    fn authenticator(&self) -> Authenticator {
        Authenticator {
            tokens: Tokens::new(Duration::from_secs(self.flags.auth_token_ttl)),
            signer: self.signer.clone(),
            passwords: Passwords::new(self.bcrypt_cost),
            changes: Default::default(),
        }
    }

    /// The Raft configuration of the member `id`.
    fn core_config(&self, id: u64, seed: u64) -> Config {
        Config {
            id,
            election_ticks: election_ticks(self.election_ms, self.heartbeat_ms),
            heartbeat_ticks: TICKS_PER_HEARTBEAT,
            max_append_bytes: 1 << 20,
            max_inflight_messages: 512,
            max_inflight_bytes: self.limits.memory().queue_bytes().min(64 << 20),
            pre_vote: self.flags.pre_vote,
            initial_tick_advance: self.flags.initial_election_tick_advance,
            check_quorum: true,
            seed: seed ^ id,
            max_uncommitted_bytes: 512 << 20,
            max_ready_bytes: self.limits.memory().queue_bytes().min(16 << 20),
        }
    }
}
