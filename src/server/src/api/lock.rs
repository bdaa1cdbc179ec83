//! The Lock service: locks for clients that have no library for them.

use crate::api::interceptor::Interceptor;
use crate::handle::Handle;
use crate::metrics::Call;
use crate::service::{Caller, LockService};
use detcd_proto::to_codeless_status as to_status;
use detcd_proto::v3lockpb::lock_server::Lock;
use detcd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// etcd's text for a caller whose lease expired while it waited. etcd's table has no code for it.
const SESSION_EXPIRED: &str = "mutex: session is expired";

/// The gRPC adapter of [`LockService`].
pub struct LockApi {
    interceptor: Arc<Interceptor>,
    service: Arc<LockService>,
    lock: Call,
    unlock: Call,
}

impl LockApi {
    /// Takes its service from `handle`.
    pub fn new(interceptor: Arc<Interceptor>, handle: &Handle) -> LockApi {
        let call = |name| interceptor.call("v3lockpb.Lock", name);
        LockApi {
            lock: call("Lock"),
            unlock: call("Unlock"),
            service: handle.lock.clone(),
            interceptor,
        }
    }
}

#[tonic::async_trait]
impl Lock for LockApi {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let record_wait = self.interceptor.wait_recorder(&self.lock, &request);
        let work = move |caller: Caller, request| async move {
            let locked = self.service.lock(&caller, request, || record_wait(&caller.who)).await;
            locked.map_err(to_status)?.ok_or_else(|| Status::unknown(SESSION_EXPIRED))
        };
        self.interceptor.unary_status(&self.lock, request, work).await
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let work = async move |caller: Caller, request: UnlockRequest| {
            self.service.unlock(&caller, request.key).await.map_err(to_status)
        };
        self.interceptor.unary_status(&self.unlock, request, work).await
    }
}
