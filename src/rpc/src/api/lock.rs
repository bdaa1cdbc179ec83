//! Handlers for the Lock service, for clients without a client-side locking library.

use crate::api::handler::UnaryCall;
use detcd_proto::to_codeless_status as to_status;
use detcd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::Status;

/// etcd's message for a waiter whose lease expired. It has no code in etcd's error table.
const SESSION_EXPIRED: &str = "mutex: session is expired";

/// Waits until the caller holds the lock. Fails if its lease expires first.
pub(super) async fn lock(
    call: UnaryCall<'_>,
    request: LockRequest,
) -> Result<LockResponse, Status> {
    let locked = call.api.lock.lock(call.caller, request, || call.record_wait()).await;
    locked.map_err(to_status)?.ok_or_else(|| Status::unknown(SESSION_EXPIRED))
}

pub(super) async fn unlock(
    call: UnaryCall<'_>,
    request: UnlockRequest,
) -> Result<UnlockResponse, Status> {
    call.api.lock.unlock(call.caller, request.key).await.map_err(to_status)
}
