//! Builds each service from the handles that it uses.

use super::handles::{Handles, ServiceHandles};
use crate::checkpoints::snapshots::Snapshots;
use crate::handle::{Handle, Internals};
use crate::peer_service::PeerService;
use crate::service::watch_loads::Loader;
use crate::service::{
    AuthService, ClusterService, Defragmenter, ElectionService, KeyQueues, KvService, LeaseService,
    LockService, MaintenanceService, WatchService,
};
use crate::transport::peer_log;
use detcd_env::RateLimiter;
use std::sync::Arc;

impl Handles {
    /// Builds the client-facing services and the peer service.
    pub(super) fn services(&self, shared: &ServiceHandles) -> (Handle, PeerService) {
        let kv = Arc::new(self.kv_service(shared));
        let lease = Arc::new(self.lease_service(shared));
        let watch = Arc::new(self.watch_service());
        let cluster = Arc::new(self.cluster_service(shared));
        let defragmenter = self.defragmenter(shared);
        let maintenance = Arc::new(self.maintenance_service(shared, defragmenter));
        let auth = Arc::new(self.auth_service(shared));

        let queues = Arc::new(KeyQueues {
            permissions: shared.permissions.clone(),
            abandoned: shared.abandoned.clone(),
            kv: kv.clone(),
            lease: lease.clone(),
            watch: watch.clone(),
        });
        let lock = Arc::new(LockService { kv: kv.clone(), queues: queues.clone() });
        let election = Arc::new(ElectionService {
            permissions: shared.permissions.clone(),
            queues: queues.clone(),
        });

        // The service for the other members.
        let snapshots = Arc::new(self.snapshots(shared));
        let peer_service = self.peer_service(shared, cluster.clone(), snapshots);

        let internals = Arc::new(self.internals(shared));
        let handle = Handle {
            clock: self.context.clock.clone(),
            settings: self.context.settings.clone(),
            metrics: self.context.metrics.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            consensus: shared.consensus.clone(),
            admission: self.admission.clone(),
            kv,
            lease,
            watch,
            cluster,
            maintenance,
            auth,
            lock,
            election,
            internals,
        };
        (handle, peer_service)
    }

    fn kv_service(&self, shared: &ServiceHandles) -> KvService {
        KvService {
            context: self.context.clone(),
            trusted: self.trusted_state(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            sweep_progress: self.sweep_progress.clone(),
            files: self.files.clone(),
            consensus: shared.consensus.clone(),
            proposer: shared.proposer.clone(),
        }
    }

    fn lease_service(&self, shared: &ServiceHandles) -> LeaseService {
        LeaseService {
            context: self.context.clone(),
            rng: self.rng.clone(),
            trusted: self.trusted_state(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            peers: self.peers.clone(),
            consensus: shared.consensus.clone(),
            permissions: shared.permissions.clone(),
            proposer: shared.proposer.clone(),
            keep_alives: shared.keep_alives.clone(),
            lease_driver: shared.lease_driver.clone(),
        }
    }

    fn watch_service(&self) -> WatchService {
        WatchService {
            context: self.context.clone(),
            trusted: self.trusted_state(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            watchers: self.watchers.clone(),
            loader: Arc::new(Loader {
                clock: self.context.clock.clone(),
                trusted: self.trusted_state(),
                files: self.files.clone(),
            }),
            cancellations: RateLimiter::default(),
        }
    }

    fn cluster_service(&self, shared: &ServiceHandles) -> ClusterService {
        ClusterService {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            peers: self.peers.clone(),
            consensus: shared.consensus.clone(),
            permissions: shared.permissions.clone(),
            proposer: shared.proposer.clone(),
        }
    }

    fn defragmenter(&self, shared: &ServiceHandles) -> Defragmenter {
        Defragmenter {
            context: self.context.clone(),
            state: self.state.clone(),
            lifecycle: self.lifecycle.clone(),
            sweep_progress: self.sweep_progress.clone(),
            checkpoints: self.checkpoints.clone(),
            consensus: shared.consensus.clone(),
        }
    }

    fn maintenance_service(
        &self,
        shared: &ServiceHandles,
        defragmenter: Defragmenter,
    ) -> MaintenanceService {
        MaintenanceService {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            space: self.space.clone(),
            consensus: shared.consensus.clone(),
            permissions: shared.permissions.clone(),
            proposer: shared.proposer.clone(),
            backups: shared.backups.clone(),
            defragmenter,
        }
    }

    fn auth_service(&self, shared: &ServiceHandles) -> AuthService {
        AuthService {
            context: self.context.clone(),
            secrets: self.secrets.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            authenticator: self.authenticator.clone(),
            consensus: shared.consensus.clone(),
            permissions: shared.permissions.clone(),
            proposer: shared.proposer.clone(),
            rejections: RateLimiter::default(),
        }
    }

    pub(super) fn snapshots(&self, shared: &ServiceHandles) -> Snapshots {
        Snapshots {
            context: self.context.clone(),
            disk: self.disk.clone(),
            lifecycle: self.lifecycle.clone(),
            inbox: self.inbox.clone(),
            status: self.status.clone(),
            space: self.space.clone(),
            checkpoints: self.checkpoints.clone(),
            files: self.files.clone(),
            throttler: shared.throttler.clone(),
            peers: self.peers.clone(),
        }
    }

    fn peer_service(
        &self,
        shared: &ServiceHandles,
        cluster: Arc<ClusterService>,
        snapshots: Arc<Snapshots>,
    ) -> PeerService {
        PeerService {
            context: self.context.clone(),
            state: self.state.clone(),
            status: self.status.clone(),
            lifecycle: self.lifecycle.clone(),
            files: self.files.clone(),
            peers: self.peers.clone(),
            lease_driver: shared.lease_driver.clone(),
            cluster,
            snapshots,
            copy_detector: shared.copy_detector.clone(),
            rejections: Arc::new(RateLimiter::every(peer_log::LOG_INTERVAL)),
        }
    }

    fn internals(&self, shared: &ServiceHandles) -> Internals {
        Internals {
            repairs: self.repairs.clone(),
            status: self.status.clone(),
            inbox: self.inbox.clone(),
            pending: self.pending.clone(),
            watchers: self.watchers.clone(),
            sweep_progress: self.sweep_progress.clone(),
            checkpoints: self.checkpoints.clone(),
            files: self.files.clone(),
            space: self.space.clone(),
            peers: self.peers.clone(),
            keep_alives: shared.keep_alives.clone(),
            abandoned: shared.abandoned.clone(),
            backups: shared.backups.clone(),
            proposer: shared.proposer.clone(),
            #[cfg(test)]
            quarantine: self.quarantine.clone(),
        }
    }
}
