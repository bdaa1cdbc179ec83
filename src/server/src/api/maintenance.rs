//! The Maintenance service: status, alarms, hashes, backups, leadership transfers and downgrades.

use crate::api::interceptor::Interceptor;
use crate::handle::Handle;
use crate::metrics::Call;
use crate::service::{BackupChunk, BackupChunks, Caller, MaintenanceService};
use detcd_env::Mono;
use detcd_proto::etcdserverpb::maintenance_server::Maintenance;
use detcd_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use detcd_proto::to_status;
use futures::stream::BoxStream;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The storage version of a backup, which the client prints.
const BACKUP_VERSION: &str = "3.5.0";

/// The gRPC adapter of [`MaintenanceService`].
pub struct MaintenanceApi {
    interceptor: Arc<Interceptor>,
    service: Arc<MaintenanceService>,
    alarm: Call,
    status: Call,
    defragment: Call,
    hash: Call,
    hash_kv: Call,
    snapshot: Call,
    move_leader: Call,
    downgrade: Call,
}

impl MaintenanceApi {
    /// Takes its service from `handle`.
    pub fn new(interceptor: Arc<Interceptor>, handle: &Handle) -> MaintenanceApi {
        let call = |name| interceptor.call("etcdserverpb.Maintenance", name);
        MaintenanceApi {
            alarm: call("Alarm"),
            status: call("Status"),
            defragment: call("Defragment"),
            hash: call("Hash"),
            hash_kv: call("HashKV"),
            snapshot: call("Snapshot"),
            move_leader: call("MoveLeader"),
            downgrade: call("Downgrade"),
            service: handle.maintenance.clone(),
            interceptor,
        }
    }
}

/// A backup that is being sent to a client.
struct SnapshotSession {
    service: Arc<MaintenanceService>,
    begun: Mono,
    /// Must have the role `root` for each chunk.
    caller: Caller,
    pieces: BackupChunks,
    has_failed: bool,
}

impl SnapshotSession {
    async fn next(mut self) -> Option<(Result<SnapshotResponse, Status>, SnapshotSession)> {
        let piece = self.pieces.recv().await.filter(|_| !self.has_failed)?;
        let is_permitted = self.service.state.read().auth.is_admin(&self.caller.who);
        let response = is_permitted.and(piece).map(|BackupChunk { remaining, bytes }| {
            // Without a header, as in etcd.
            SnapshotResponse {
                header: None,
                remaining_bytes: remaining,
                blob: bytes,
                version: BACKUP_VERSION.to_string(),
            }
        });
        self.has_failed = response.is_err();
        Some((response.map_err(to_status), self))
    }
}

impl Drop for SnapshotSession {
    fn drop(&mut self) {
        let took = self.service.clock.now() - self.begun;
        self.service.metrics.backend_snapshot_duration_seconds.observe(took.as_secs_f64());
    }
}

#[tonic::async_trait]
impl Maintenance for MaintenanceApi {
    type SnapshotStream = BoxStream<'static, Result<SnapshotResponse, Status>>;

    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let work = |caller: Caller, request: AlarmRequest| async move {
            self.interceptor.status.check_voter()?;
            self.service.alarm(&caller, request).await
        };
        self.interceptor.unary(&self.alarm, request, work).await
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let work = |caller: Caller, _: StatusRequest| async move { self.service.status(&caller) };
        self.interceptor.unary(&self.status, request, work).await
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        let work = |caller: Caller, _: DefragmentRequest| async move {
            self.interceptor.status.check_voter()?;
            self.service.defragment(&caller).await?;
            Ok(DefragmentResponse::default())
        };
        self.interceptor.unary(&self.defragment, request, work).await
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let work = |caller: Caller, _: HashRequest| async move {
            self.interceptor.status.check_voter()?;
            self.service.hash(&caller).await
        };
        self.interceptor.unary(&self.hash, request, work).await
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        let work = |caller: Caller, request: HashKvRequest| async move {
            self.interceptor.status.check_voter()?;
            self.service.permissions.check_admin(&caller).await?;
            self.service.hash_kv(request.revision).await
        };
        self.interceptor.unary(&self.hash_kv, request, work).await
    }

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let open = |caller: Caller, _| async move {
            Ok((self.service.backup(&caller).await.map_err(to_status)?, caller.for_long()))
        };
        self.snapshot.received(0);
        let ((pieces, caller), accepted) =
            self.interceptor.open_stream(&self.snapshot, request, open).await?;
        let service = self.service.clone();
        let begun = accepted.call.begun;
        let session = SnapshotSession { service, begun, caller, pieces, has_failed: false };
        Ok(accepted.respond(futures::stream::unfold(session, SnapshotSession::next)))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let work = |caller: Caller, request: MoveLeaderRequest| async move {
            self.service.move_leader(&caller, request.target_id).await?;
            Ok(MoveLeaderResponse::default())
        };
        self.interceptor.unary(&self.move_leader, request, work).await
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        let work = |caller: Caller, request: DowngradeRequest| async move {
            self.interceptor.status.check_voter()?;
            self.service.downgrade(&caller, &request).await
        };
        self.interceptor.unary(&self.downgrade, request, work).await
    }
}
