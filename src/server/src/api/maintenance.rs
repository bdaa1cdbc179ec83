//! The Maintenance service: status, alarms, hashes, backups, leadership transfers and downgrades.

use crate::api::interceptor::Interceptor;
use crate::metrics::Call;
use crate::service::backup::{Piece, Pieces};
use crate::service::handle::{Caller, Handle};
use detcd_proto::error::Error;
use detcd_proto::etcdserverpb::maintenance_server::Maintenance;
use detcd_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use detcd_proto::status::to_status;
use futures::StreamExt;
use futures::future::Either;
use futures::stream::BoxStream;
use prost::Message;
use tonic::{Request, Response, Status};

/// The storage version of a backup, which the client prints.
const BACKUP_VERSION: &str = "3.5.0";
/// Records hashed in one step, while the state is locked.
const HASH_STEP_RECORDS: usize = 2_000;

pub struct MaintenanceService {
    interceptor: Interceptor,
    alarm: Call,
    status: Call,
    defragment: Call,
    hash: Call,
    hash_kv: Call,
    snapshot: Call,
    move_leader: Call,
    downgrade: Call,
}

impl MaintenanceService {
    pub fn new(interceptor: Interceptor) -> MaintenanceService {
        let call = |name| interceptor.call("etcdserverpb.Maintenance", name);
        MaintenanceService {
            alarm: call("Alarm"),
            status: call("Status"),
            defragment: call("Defragment"),
            hash: call("Hash"),
            hash_kv: call("HashKV"),
            snapshot: call("Snapshot"),
            move_leader: call("MoveLeader"),
            downgrade: call("Downgrade"),
            interceptor,
        }
    }
}

/// A backup that is being sent to a client.
struct SnapshotSession {
    handle: Handle,
    /// Must have the role `root` for each piece.
    caller: Caller,
    pieces: Pieces,
    call: Call,
    code: i32,
}

impl SnapshotSession {
    async fn next(mut self) -> Option<(Result<SnapshotResponse, Status>, SnapshotSession)> {
        let piece = self.pieces.recv().await.filter(|_| self.code == 0)?;
        let is_permitted = self.handle.shared().state().auth.is_admin(&self.caller.who);
        let response = match is_permitted.and(piece) {
            Ok(Piece { remaining, bytes }) => {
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

/// Like `Handle::hash_kv`, but in steps, so that writes can run in between.
async fn hash_kv(handle: &Handle, revision: i64) -> Result<HashKvResponse, Error> {
    let shared = handle.shared();
    let begun = shared.env.clock.now();
    // The header has the revision at the start, not one that is reached during the hash.
    let (header, hash) = {
        let state = shared.state();
        let hash = match state.store.hash_before_compaction(revision) {
            Some(kept) => Either::Left(kept),
            None => Either::Right(state.store.open_hash(revision)?),
        };
        (Some(shared.header_at(state.store.revision())), hash)
    };
    let result = match hash {
        Either::Left(kept) => kept,
        Either::Right(mut cursor) => loop {
            let step = shared.state().store.hash_step(&mut cursor, HASH_STEP_RECORDS)?;
            if let Some(result) = step {
                break result;
            }
            detcd_env::yield_now().await;
        },
    };
    let took = (shared.env.clock.now() - begun).as_secs_f64();
    handle.metrics().mvcc_hash_rev_duration_seconds.observe(took);
    Ok(HashKvResponse {
        header,
        hash: result.hash,
        compact_revision: result.compact_revision,
        hash_revision: result.hash_revision,
    })
}

async fn move_leader(
    handle: &Handle,
    caller: &Caller,
    target: u64,
) -> Result<MoveLeaderResponse, Error> {
    handle.check_admin(caller).await?;
    if !handle.view().is_leader {
        return Err(Error::NotLeader);
    }
    if !handle.shared().state().members.voters().contains(&target) {
        return Err(Error::BadLeaderTransferee);
    }
    handle.move_leader(caller, target).await?;
    Ok(MoveLeaderResponse::default())
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    type SnapshotStream = BoxStream<'static, Result<SnapshotResponse, Status>>;

    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let work = |caller: Caller, request: AlarmRequest| async move {
            self.interceptor.handle.check_voter()?;
            self.interceptor.handle.alarm(&caller, request).await
        };
        self.interceptor.unary(&self.alarm, request, work).await
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let work = |caller: Caller, _: StatusRequest| async move {
            self.interceptor.handle.status(&caller)
        };
        self.interceptor.unary(&self.status, request, work).await
    }

    /// Does nothing: files are written once and merged in the background, so there is no
    /// fragmentation.
    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        let work = |caller: Caller, _: DefragmentRequest| async move {
            self.interceptor.handle.check_voter()?;
            self.interceptor.handle.check_admin(&caller).await?;
            Ok(DefragmentResponse::default())
        };
        self.interceptor.unary(&self.defragment, request, work).await
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let work = |caller: Caller, _: HashRequest| async move {
            self.interceptor.handle.check_voter()?;
            self.interceptor.handle.hash(&caller).await
        };
        self.interceptor.unary(&self.hash, request, work).await
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        let work = |caller: Caller, request: HashKvRequest| async move {
            self.interceptor.handle.check_voter()?;
            self.interceptor.handle.check_admin(&caller).await?;
            hash_kv(&self.interceptor.handle, request.revision).await
        };
        self.interceptor.unary(&self.hash_kv, request, work).await
    }

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let open = |caller: Caller, _| async move {
            Ok((
                self.interceptor.handle.backup(&caller).await.map_err(to_status)?,
                caller.for_long(),
            ))
        };
        let (pieces, caller) = self.interceptor.open_stream(&self.snapshot, request, open).await?;
        self.snapshot.begin();
        self.snapshot.received(0);
        let handle = self.interceptor.handle.clone();
        let session =
            SnapshotSession { handle, caller, pieces, call: self.snapshot.clone(), code: 0 };
        Ok(Response::new(futures::stream::unfold(session, SnapshotSession::next).boxed()))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let work = |caller: Caller, request: MoveLeaderRequest| async move {
            move_leader(&self.interceptor.handle, &caller, request.target_id).await
        };
        self.interceptor.unary(&self.move_leader, request, work).await
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        let work = |caller: Caller, request: DowngradeRequest| async move {
            self.interceptor.handle.check_voter()?;
            self.interceptor.handle.downgrade(&caller, &request).await
        };
        self.interceptor.unary(&self.downgrade, request, work).await
    }
}
