//! The Maintenance service: status, alarms, hashes, backups, leadership transfers and downgrades.

use crate::api::interceptor::Interceptor;
use crate::handle::Handle;
use crate::member::State;
use crate::metrics::Call;
use crate::service::{BackupChunk, BackupChunks, Caller, MaintenanceService};
use detcd_proto::etcdserverpb::maintenance_server::Maintenance;
use detcd_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use detcd_proto::to_status;
use futures::StreamExt;
use futures::stream::BoxStream;
use prost::Message;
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
    state: Arc<State>,
    /// Must have the role `root` for each chunk.
    caller: Caller,
    pieces: BackupChunks,
    call: Call,
    code: i32,
}

impl SnapshotSession {
    async fn next(mut self) -> Option<(Result<SnapshotResponse, Status>, SnapshotSession)> {
        let piece = self.pieces.recv().await.filter(|_| self.code == 0)?;
        let is_permitted = self.state.read().auth.is_admin(&self.caller.who);
        let response = match is_permitted.and(piece) {
            Ok(BackupChunk { remaining, bytes }) => {
                // Without a header, as in etcd.
                let response = SnapshotResponse {
                    header: None,
                    remaining_bytes: remaining,
                    blob: bytes,
                    version: BACKUP_VERSION.to_string(),
                };
                self.call.sent(response.encoded_len());
                Ok(response)
            }
            Err(error) => {
                let status = to_status(error);
                self.code = status.code() as i32;
                Err(status)
            }
        };
        Some((response, self))
    }
}

impl Drop for SnapshotSession {
    fn drop(&mut self) {
        self.call.end(self.code);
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

    /// Does nothing: files are written once and merged in the background, so there is no
    /// fragmentation.
    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        let work = |caller: Caller, _: DefragmentRequest| async move {
            self.interceptor.status.check_voter()?;
            self.service.permissions.check_admin(&caller).await?;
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
        let (pieces, caller) = self.interceptor.open_stream(&self.snapshot, request, open).await?;
        self.snapshot.begin();
        self.snapshot.received(0);
        let state = self.service.state.clone();
        let session =
            SnapshotSession { state, caller, pieces, call: self.snapshot.clone(), code: 0 };
        Ok(Response::new(futures::stream::unfold(session, SnapshotSession::next).boxed()))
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
