//! Builds each task from the handles that it uses.

use super::handles::{Handles, ServiceHandles};
use crate::checkpoints::checkpointer::CheckpointHandles;
use crate::checkpoints::hint_writer::HintWriter;
use crate::checkpoints::pusher;
use crate::compaction::auto_compactor::AutoCompactor;
use crate::compaction::compactor::Compactor;
use crate::compaction::sample_file::{self, SampleFile};
use crate::handle::Handle;
use crate::integrity::compare::{Rebuild, StateChecker};
use crate::integrity::repair::Repairer;
use crate::integrity::scrub::Scrubber;
use crate::integrity::set_aside_copies;
use crate::lifecycle::HaltFile;
use crate::membership::auto_promote::AutoPromoter;
use crate::membership::publish::Publisher;
use crate::membership::quorum::QuorumLog;
use crate::membership::versions::VersionMonitor;
use crate::node::applier::Applier;
use crate::node::health::{HealthHandles, HealthMonitor};
use crate::node::raft_node::NodeHandles;
use crate::node::removal_shutdown::RemovalShutdown;
use crate::node::ticker::{TICKS_PER_HEARTBEAT, Ticker};
use crate::node::violations::Violations;
use crate::service::space_alarm::SpaceAlarm;
use crate::space::driver::SpaceDriver;
use crate::startup::server_config::ServerConfig;
use crate::state::{FullAccess, Writer};
use crate::transport::prober::Prober;
use detcd_config::url;
use detcd_env::RateLimiter;
use detcd_storage::{DataDir, SetAside};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

impl Handles {
    /// Spawns the tasks that are not on the write path.
    pub(super) fn spawn_background(
        &self,
        shared: &ServiceHandles,
        config: &ServerConfig,
        services: &Handle,
        rebuilds: mpsc::Sender<Rebuild>,
        data_dir: &DataDir,
    ) -> Vec<JoinHandle<()>> {
        let hint_writer = self.hint_writer();
        let repairer = self.repairer();
        let scrubber = self.scrubber();
        let ticker = self.ticker();
        let prober = self.prober();
        let checker = self.state_checker(shared, rebuilds);
        let space_driver = self.space_driver();
        let space_alarm = self.space_alarm(shared);
        let publisher = self.publisher(shared, url::texts(&config.advertise_client_urls));
        let versions = self.version_monitor(shared);

        let compactor = self.auto_compactor(services);
        let copies = set_aside_copies::measure(
            SetAside::new(data_dir),
            self.context.clock.clone(),
            self.context.metrics.clone(),
        );

        let tick = Duration::from_millis(config.heartbeat_ms) / TICKS_PER_HEARTBEAT;
        vec![
            spawn(hint_writer.run()),
            spawn(repairer.run()),
            spawn(scrubber.run()),
            spawn(copies),
            spawn(self.files.clone().expire_blocks(self.context.clock.clone())),
            spawn(ticker.run(tick)),
            spawn(prober.run()),
            spawn(checker.run()),
            spawn(services.watch.clone().catch_up()),
            spawn(shared.lease_driver.clone().run()),
            spawn(space_driver.run()),
            spawn(space_alarm.run()),
            spawn(services.lease.clone().run()),
            spawn(services.lock.queues.clone().run()),
            spawn(publisher.clone().run()),
            spawn(publisher.catch_up()),
            spawn(self.quarantine.clone().recheck(config.flags.corrupt_check_time)),
            spawn(self.admission.clone().run()),
            spawn(versions.run(config.rollback_time)),
            spawn(compactor.run(config.auto_compaction)),
            spawn(pusher::run(Arc::new(self.snapshots(shared)))),
        ]
    }

    pub(super) fn checkpoint_handles(&self, data_dir: &DataDir) -> CheckpointHandles {
        CheckpointHandles {
            context: self.context.clone(),
            disk: self.disk.clone(),
            rng: self.rng.clone(),
            state: self.state.clone(),
            records: self.records.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            quarantine: self.quarantine.clone(),
            inbox: self.inbox.clone(),
            space: self.space.clone(),
            sweep_progress: self.sweep_progress.clone(),
            checkpoints: self.checkpoints.clone(),
            files: self.files.clone(),
            peers: self.peers.clone(),
            set_aside: SetAside::new(data_dir),
        }
    }

    pub(super) fn violations(&self, data_dir: &DataDir) -> Violations {
        Violations {
            context: self.context.clone(),
            disk: self.disk.clone(),
            state: self.state.clone(),
            lifecycle: self.lifecycle.clone(),
            file: HaltFile::new(&data_dir.vote_dir()),
            logged: RateLimiter::default(),
        }
    }

    pub(super) fn leave(&self) -> RemovalShutdown {
        RemovalShutdown {
            context: self.context.clone(),
            state: self.state.clone(),
            lifecycle: self.lifecycle.clone(),
            peers: self.peers.clone(),
        }
    }

    pub(super) fn health_monitor(&self, config: &ServerConfig) -> HealthMonitor {
        HealthMonitor::new(HealthHandles {
            context: self.context.clone(),
            state: self.state.clone(),
            lifecycle: self.lifecycle.clone(),
            space: self.space.clone(),
            checkpoints: self.checkpoints.clone(),
            peers: self.peers.clone(),
            disk: config.disk_monitor.clone(),
        })
    }

    pub(super) fn node_handles(&self, shared: &ServiceHandles) -> NodeHandles {
        NodeHandles {
            context: self.context.clone(),
            rng: self.rng.clone(),
            copy_detector: shared.copy_detector.clone(),
            state: self.state.clone(),
            deadlines: self.deadlines.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            pending: self.pending.clone(),
            space: self.space.clone(),
            checkpoints: self.checkpoints.clone(),
        }
    }

    pub(super) fn applier(&self, writer: Writer<FullAccess>) -> Applier {
        Applier {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            quarantine: self.quarantine.clone(),
            inbox: self.inbox.clone(),
            pending: self.pending.clone(),
            space: self.space.clone(),
            authenticator: self.authenticator.clone(),
            watchers: self.watchers.clone(),
            sweep_progress: self.sweep_progress.clone(),
            checkpoints: self.checkpoints.clone(),
            files: self.files.clone(),
            writer,
        }
    }

    pub(super) fn compactor(&self) -> Compactor {
        Compactor {
            context: self.context.clone(),
            records: self.records.clone(),
            sweep_progress: self.sweep_progress.clone(),
            files: self.files.clone(),
        }
    }

    pub(super) fn auto_promoter(&self, services: &Handle) -> AutoPromoter {
        AutoPromoter {
            context: self.context.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            cluster: services.cluster.clone(),
        }
    }

    pub(super) fn quorum_log(&self) -> QuorumLog {
        QuorumLog {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            peers: self.peers.clone(),
        }
    }

    fn hint_writer(&self) -> HintWriter {
        HintWriter {
            context: self.context.clone(),
            disk: self.disk.clone(),
            state: self.state.clone(),
            space: self.space.clone(),
            checkpoints: self.checkpoints.clone(),
            files: self.files.clone(),
        }
    }

    fn repairer(&self) -> Repairer {
        Repairer {
            context: self.context.clone(),
            state: self.state.clone(),
            repairs: self.repairs.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            quarantine: self.quarantine.clone(),
            checkpoints: self.checkpoints.clone(),
            files: self.files.clone(),
            peers: self.peers.clone(),
        }
    }

    fn scrubber(&self) -> Scrubber {
        Scrubber {
            origin: self.rng.next_u64(),
            context: self.context.clone(),
            disk: self.disk.clone(),
            checkpoints: self.checkpoints.clone(),
            files: self.files.clone(),
        }
    }

    fn ticker(&self) -> Ticker {
        Ticker {
            context: self.context.clone(),
            status: self.status.clone(),
            inbox: self.inbox.clone(),
        }
    }

    fn prober(&self) -> Prober {
        Prober {
            context: self.context.clone(),
            state: self.state.clone(),
            lifecycle: self.lifecycle.clone(),
            peers: self.peers.clone(),
        }
    }

    fn state_checker(
        &self,
        shared: &ServiceHandles,
        rebuilds: mpsc::Sender<Rebuild>,
    ) -> StateChecker {
        StateChecker {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            quarantine: self.quarantine.clone(),
            inbox: self.inbox.clone(),
            peers: self.peers.clone(),
            consensus: shared.consensus.clone(),
            proposer: shared.proposer.clone(),
            rebuilds,
            progress: Default::default(),
        }
    }

    fn space_driver(&self) -> SpaceDriver {
        SpaceDriver {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            inbox: self.inbox.clone(),
            space: self.space.clone(),
            peers: self.peers.clone(),
        }
    }

    fn space_alarm(&self, shared: &ServiceHandles) -> SpaceAlarm {
        SpaceAlarm {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            space: self.space.clone(),
            proposer: shared.proposer.clone(),
            admission: self.admission.clone(),
            checkpoints: self.checkpoints.clone(),
        }
    }

    fn publisher(&self, shared: &ServiceHandles, client_urls: Vec<String>) -> Publisher {
        Publisher {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            consensus: shared.consensus.clone(),
            proposer: shared.proposer.clone(),
            client_urls,
        }
    }

    fn version_monitor(&self, shared: &ServiceHandles) -> VersionMonitor {
        VersionMonitor {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            peers: self.peers.clone(),
            proposer: shared.proposer.clone(),
        }
    }

    fn auto_compactor(&self, services: &Handle) -> AutoCompactor {
        let sample_file = SampleFile {
            disk: self.disk.clone(),
            path: self.checkpoints.checkpoint_dir.with_file_name(sample_file::NAME),
            cluster_id: self.context.settings.cluster_id,
        };
        AutoCompactor {
            sample_file,
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            kv: services.kv.clone(),
        }
    }
}

/// Spawns a task. The box lets all tasks share one copy of the runtime's generic code.
pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(futures::FutureExt::boxed(task))
}
