//! The handles that several tasks or services share.

use crate::admission::Admission;
use crate::authenticator::Authenticator;
use crate::consensus::{Consensus, Event, PendingTable, RaftStatus};
use crate::context::Context;
use crate::data_files::table::DataFileTable;
use crate::integrity;
use crate::integrity::quarantine::Quarantine;
use crate::lifecycle::{Conditions, Lifecycle};
use crate::metrics::Metrics;
use crate::pacing::{CheckpointSchedule, Throttler};
use crate::rng::SharedRng;
use crate::service::{
    Abandoned, Backups, FeatureVersions, KeepAlives, LeaseDriver, Permissions, Proposer,
    TrustedState, WriteAdmission,
};
use crate::settings::Settings;
use crate::space::Space;
use crate::startup::server_config::ServerConfig;
use crate::state::{
    FullAccess, LeaseDeadlines, Records, Repairs, State, SweepProgress, Watchers, Writer,
};
use crate::transport::copy_detector::CopyDetector;
use crate::transport::peer::PeerHandles;
use crate::transport::streams::Peers;
use detcd_env::locks::Mutex;
use detcd_env::{Disk, DiskMonitor, Env, Secrets, Signal};
use detcd_proto::raftpb::Member;
use detcd_state::watch::Hub;
use detcd_storage::DataDir;
use std::sync::Arc;
use tokio::sync::mpsc;

/// A member's shared handles. This struct exists only during startup, and each task gets clones of
/// the handles that it uses.
pub(super) struct Handles {
    pub(super) context: Arc<Context>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) disk_monitor: Option<Arc<DiskMonitor>>,
    pub(super) secrets: Arc<dyn Secrets>,
    pub(super) rng: Arc<SharedRng>,
    pub(super) state: Arc<State>,
    pub(super) deadlines: Writer<LeaseDeadlines>,
    pub(super) records: Writer<Records>,
    pub(super) repairs: Writer<Repairs>,
    pub(super) status: Arc<RaftStatus>,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) quarantine: Arc<Quarantine>,
    pub(super) inbox: mpsc::Sender<Event>,
    pub(super) pending: Arc<PendingTable>,
    pub(super) space: Arc<Space>,
    pub(super) authenticator: Arc<Authenticator>,
    pub(super) watchers: Arc<Watchers>,
    pub(super) sweep_progress: Arc<SweepProgress>,
    pub(super) checkpoints: Arc<CheckpointSchedule>,
    pub(super) files: Arc<DataFileTable>,
    pub(super) admission: Arc<Admission>,
    pub(super) peers: Arc<Peers>,
    /// Distinguishes this process from others with the same member ID.
    process_id: u64,
}

/// A member's storage components.
pub(super) struct Storage<'a> {
    pub(super) data_dir: &'a DataDir,
    pub(super) space: Space,
    pub(super) files: Arc<DataFileTable>,
}

impl Handles {
    /// Builds the shared handles around the recovered state. It spawns none of the member's tasks.
    pub(super) fn new(
        config: &ServerConfig,
        env: &Env,
        settings: Arc<Settings>,
        writer: &Writer<FullAccess>,
        conditions: Conditions,
        storage: Storage<'_>,
        inbox: mpsc::Sender<Event>,
    ) -> Handles {
        let Storage { data_dir, space, files } = storage;
        let context = Arc::new(new_context(config, env, settings));
        let Context { clock, settings, metrics, recorder } = &*context;

        let state = writer.reader();
        let repairs = writer.part::<Repairs>();
        let rng = Arc::new(SharedRng::new(env.seed));
        let pending = Arc::new(PendingTable::new(settings, rng.next_u64()));
        let status = Arc::new(RaftStatus::new(settings.clone(), state.clone()));
        let lifecycle = Arc::new(Lifecycle::new(conditions, metrics.clone(), recorder.clone()));

        let authenticator = Arc::new(config.authenticator(env.secrets.clone()));
        files.set_memory_limit(config.limits.memory());
        let admission = Admission::new(&config.limits, clock.clone(), &*env.secrets);
        let hub = Hub::new(config.hub_options(env.seed), state.revision());
        let watchers = Arc::new(Watchers::new(hub, clock.clone()));
        let sweep_progress = SweepProgress::new(state.read().store.compact_revision());
        let dir = data_dir.checkpoint_dir();
        let applied = status.view().applied;
        let checkpoints = Arc::new(CheckpointSchedule::new(config.checkpoints, dir, applied));

        let peers = PeerHandles {
            context: context.clone(),
            state: state.clone(),
            inbox: inbox.clone(),
            dialer: config.dialer.clone(),
        };
        let peers = Arc::new(Peers::new(peers));
        let policy = integrity::policy::Policy::new(conditions.data(), state.read().is_lost());
        let quarantine = Arc::new(Quarantine {
            context: context.clone(),
            state: state.clone(),
            repairs: repairs.clone(),
            status: status.clone(),
            lifecycle: lifecycle.clone(),
            watchers: watchers.clone(),
            policy: Mutex::new(policy),
        });

        Handles {
            context,
            disk: env.disk.clone(),
            disk_monitor: config.disk_monitor.clone(),
            secrets: env.secrets.clone(),
            process_id: rng.next_id(&*env.clock),
            rng,
            state,
            deadlines: writer.part::<LeaseDeadlines>(),
            records: writer.part::<Records>(),
            repairs,
            status,
            lifecycle,
            quarantine,
            inbox,
            pending,
            space: Arc::new(space),
            authenticator,
            watchers,
            sweep_progress,
            checkpoints,
            files,
            admission,
            peers,
        }
    }

    /// The state handle for client-facing services.
    pub(super) fn trusted_state(&self) -> TrustedState {
        TrustedState::new(self.state.clone(), self.lifecycle.clone())
    }

    fn proposer(&self, consensus: &Arc<Consensus>, permissions: &Arc<Permissions>) -> Proposer {
        let admission = WriteAdmission {
            context: self.context.clone(),
            trusted: self.trusted_state(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            pending: self.pending.clone(),
            space: self.space.clone(),
            checkpoints: self.checkpoints.clone(),
            disk_monitor: self.disk_monitor.clone(),
        };
        let feature_versions = FeatureVersions {
            context: self.context.clone(),
            state: self.state.clone(),
            peers: self.peers.clone(),
        };

        Proposer {
            context: self.context.clone(),
            trusted: self.trusted_state(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            pending: self.pending.clone(),
            space: self.space.clone(),
            consensus: consensus.clone(),
            permissions: permissions.clone(),
            admission,
            feature_versions,
        }
    }

    /// Tells the transport about the members in the state, and about `remotes`, which a joining
    /// member has learned from the cluster.
    pub(super) fn add_peers(&self, remotes: &[Member]) {
        self.peers.set_all(&self.state.read().members.iter().cloned().collect::<Vec<_>>());
        for remote in remotes {
            self.peers.set(remote.id, &remote.peer_urls);
        }
    }
}

/// The handles through which services and background tasks make requests, such as proposals. They
/// are built on top of [`Handles`].
pub(super) struct ServiceHandles {
    pub(super) consensus: Arc<Consensus>,
    pub(super) permissions: Arc<Permissions>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) lease_driver: Arc<LeaseDriver>,
    pub(super) throttler: Arc<Throttler>,
    pub(super) backups: Arc<Backups>,
    pub(super) keep_alives: Arc<KeepAlives>,
    pub(super) abandoned: Arc<Abandoned>,
    pub(super) copy_detector: Arc<CopyDetector>,
}

impl ServiceHandles {
    pub(super) fn new(handles: &Handles) -> ServiceHandles {
        let consensus = Arc::new(Consensus {
            lifecycle: handles.lifecycle.clone(),
            inbox: handles.inbox.clone(),
        });
        let permissions = Arc::new(Permissions {
            state: handles.state.clone(),
            status: handles.status.clone(),
            authenticator: handles.authenticator.clone(),
            consensus: consensus.clone(),
        });

        let proposer = Arc::new(handles.proposer(&consensus, &permissions));

        let lease_driver = Arc::new(LeaseDriver {
            saving_ttls: Default::default(),
            context: handles.context.clone(),
            trusted: handles.trusted_state(),
            deadlines: handles.deadlines.clone(),
            status: handles.status.clone(),
            lifecycle: handles.lifecycle.clone(),
            consensus: consensus.clone(),
            proposer: proposer.clone(),
        });

        let throttler = Arc::new(Throttler {
            context: handles.context.clone(),
            status: handles.status.clone(),
            checkpoints: handles.checkpoints.clone(),
        });
        let backups = Arc::new(Backups {
            context: handles.context.clone(),
            trusted: handles.trusted_state(),
            lifecycle: handles.lifecycle.clone(),
            sweep_progress: handles.sweep_progress.clone(),
            files: handles.files.clone(),
            throttler: throttler.clone(),
            running: Signal::new(0),
        });
        let copy_detector = Arc::new(CopyDetector {
            context: handles.context.clone(),
            state: handles.state.clone(),
            status: handles.status.clone(),
            lifecycle: handles.lifecycle.clone(),
            peers: handles.peers.clone(),
            process_id: handles.process_id,
            is_superseded: Signal::new(false),
        });

        ServiceHandles {
            copy_detector,
            consensus,
            permissions,
            proposer,
            lease_driver,
            throttler,
            backups,
            keep_alives: Arc::default(),
            abandoned: Arc::default(),
        }
    }
}

fn new_context(config: &ServerConfig, env: &Env, settings: Arc<Settings>) -> Context {
    let metrics = Arc::new(Metrics::new());
    metrics.quota_backend_bytes.set(config.quota_backend_bytes);
    metrics.unsafe_no_fsync.set(config.flags.unsafe_no_fsync.into());
    Context { clock: env.clock.clone(), settings, metrics, recorder: env.recorder.clone() }
}
