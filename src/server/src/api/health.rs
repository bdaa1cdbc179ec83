//! The gRPC health service: whether this server accepts requests.

use crate::api::interceptor::{Interceptor, permit};
use crate::member::{Calls, Lifecycle};
use crate::metrics::Call;
use detcd_proto::health::health_check_response::ServingStatus;
use detcd_proto::health::health_server::Health;
use detcd_proto::health::{HealthCheckRequest, HealthCheckResponse};
use detcd_state::auth::Identity;
use futures::stream::{self, BoxStream, StreamExt};
use prost::Message;
use std::sync::Arc;
use tonic::{Request, Response, Status};

pub(crate) struct HealthApi {
    interceptor: Arc<Interceptor>,
    check: Call,
    watch: Call,
}

impl HealthApi {
    pub(crate) fn new(interceptor: Arc<Interceptor>) -> HealthApi {
        let call = |name| interceptor.call("grpc.health.v1.Health", name);
        HealthApi { check: call("Check"), watch: call("Watch"), interceptor }
    }
}

/// As in etcd, only the empty name is known. It stands for the whole server.
fn is_known(request: &HealthCheckRequest) -> bool {
    request.service.is_empty()
}

fn to_response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status as i32 }
}

fn status_of(lifecycle: &Lifecycle) -> ServingStatus {
    match lifecycle.member_state().rules().calls {
        Calls::Served => ServingStatus::Serving,
        Calls::Delayed | Calls::Drained | Calls::Refused => ServingStatus::NotServing,
    }
}

#[tonic::async_trait]
impl Health for HealthApi {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let work = async move |_, request| {
            if !is_known(&request) {
                return Err(Status::not_found("unknown service"));
            }
            Ok(to_response(status_of(&self.interceptor.lifecycle)))
        };
        self.interceptor.unary_status(&self.check, request, work).await
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    /// Sends the current status, and another message when the member goes out of service. Its
    /// connections end then.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let call = self.watch.begin(self.interceptor.clock.now());
        self.watch.received(request.get_ref().encoded_len());
        self.interceptor.identify(&permit(request.extensions()), &Identity::Anonymous)?;
        let accepted = self.interceptor.accept_stream(call, request.metadata());

        let lifecycle = self.interceptor.lifecycle.clone();
        if !is_known(request.get_ref()) {
            let unknown = stream::iter([Ok(to_response(ServingStatus::ServiceUnknown))]);
            let closing = async move { lifecycle.closing().await };
            return Ok(accepted.respond(unknown.chain(stream::pending().take_until(closing))));
        }
        let first = to_response(status_of(&lifecycle));
        let stopped = stream::once(async move {
            lifecycle.closing().await;
            Ok(to_response(ServingStatus::NotServing))
        });
        Ok(accepted.respond(stream::iter([Ok(first)]).chain(stopped)))
    }
}
