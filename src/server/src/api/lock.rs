//! The Lock service: the first key in the queue of a name holds the lock.

use crate::api::interceptor::Interceptor;
use crate::metrics::Call;
use crate::service::handle::{Caller, Handle};
use crate::service::recipes::queue_prefix;
use bytes::Bytes;
use detcd_proto::error::Error;
use detcd_proto::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest};
use detcd_proto::prefix_end;
use detcd_proto::status::to_codeless_status as to_status;
use detcd_proto::v3lockpb::lock_server::Lock;
use detcd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

/// The TTL in seconds of the lease for a caller that has none (etcd, `concurrency/session.go`).
pub const SESSION_TTL_SECS: i64 = 60;

/// etcd's text for a caller whose lease expired while it waited. etcd's table has no code for it.
const SESSION_EXPIRED: &str = "mutex: session is expired";

pub struct LockService {
    interceptor: Interceptor,
    lock: Call,
    unlock: Call,
}

impl LockService {
    pub fn new(interceptor: Interceptor) -> LockService {
        let call = |name| interceptor.call("v3lockpb.Lock", name);
        LockService { lock: call("Lock"), unlock: call("Unlock"), interceptor }
    }
}

/// The caller's lease, or a new one if it has none. A caller who may not read the keys that the
/// lease is meant for gets none.
pub async fn session_lease(
    handle: &Handle,
    caller: &Caller,
    lease: i64,
    (key, range_end): (&[u8], &[u8]),
) -> Result<i64, Error> {
    if lease != 0 {
        return Ok(lease);
    }
    handle
        .check(caller, |authorizer| authorizer.auth.may_read(authorizer.who, key, range_end))
        .await?;
    let request = LeaseGrantRequest { ttl: SESSION_TTL_SECS, id: 0 };
    Ok(handle.lease_grant(caller, request).await?.id)
}

async fn lock(
    handle: &Handle,
    caller: &Caller,
    request: LockRequest,
    on_wait: impl FnOnce(),
) -> Result<LockResponse, Status> {
    let prefix = queue_prefix(&request.name);
    let lease = session_lease(handle, caller, request.lease, (&prefix, &prefix_end(&prefix))).await;
    let lease = lease.map_err(to_status)?;
    let entered = handle.take_turn_with(caller, &prefix, lease, Bytes::new(), on_wait).await;
    let entered = entered.map_err(to_status)?;
    let entered = entered.ok_or_else(|| Status::unknown(SESSION_EXPIRED))?;
    Ok(LockResponse { header: Some(entered.header), key: entered.queue_key.key })
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let handle = &self.interceptor.handle;
        let record_wait = self.interceptor.wait_recorder(&self.lock, &request);
        let work = move |caller: Caller, request| async move {
            lock(handle, &caller, request, || record_wait(&caller.who)).await
        };
        self.interceptor.unary_status(&self.lock, request, work).await
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let handle = &self.interceptor.handle;
        let work = async move |caller: Caller, request: UnlockRequest| {
            let request = DeleteRangeRequest { key: request.key, ..Default::default() };
            let response = handle.delete_range(&caller, request).await.map_err(to_status)?;
            Ok(UnlockResponse { header: response.header })
        };
        self.interceptor.unary_status(&self.unlock, request, work).await
    }
}
