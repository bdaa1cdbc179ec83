//! Handlers for the gRPC health service, which reports whether this server accepts requests.
//!
//! As in etcd, a learner rejects all of these RPCs, so that load balancers send it no clients.

use crate::api::handler::{Responses, StreamCall, UnaryCall};
use crate::api::interceptor::permit;
use detcd_proto::health::health_check_response::ServingStatus;
use detcd_proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use detcd_proto::to_status;
use detcd_server::{Lifecycle, RequestPolicy};
use detcd_state::auth::Identity;
use futures::stream::{self, StreamExt};
use prost::Message;
use tonic::{Request, Status};

pub(super) async fn check(
    call: UnaryCall<'_>,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    if !is_known(&request) {
        return Err(Status::not_found("unknown service"));
    }
    Ok(to_response(status_of(&call.api.interceptor.lifecycle)))
}

pub(super) async fn list(
    call: UnaryCall<'_>,
    _request: HealthListRequest,
) -> Result<HealthListResponse, Status> {
    let server = to_response(status_of(&call.api.interceptor.lifecycle));
    Ok(HealthListResponse { statuses: [(String::new(), server)].into() })
}

/// Sends the current status, then `NotServing` when the member stops serving. This must work in
/// every member state, so it skips the interceptor's checks and the audit log.
pub(super) async fn watch(
    call: StreamCall<'_, HealthCheckRequest>,
    request: Request<HealthCheckRequest>,
) -> Result<Responses<HealthCheckResponse>, Status> {
    let interceptor = &call.api.interceptor;
    let mut call_metrics = call.method.counters.begin(interceptor.clock.now());
    call.method.counters.received(request.get_ref().encoded_len());
    interceptor.identify(&permit(request.extensions()), &Identity::Anonymous)?;
    if let Err(rejection) = interceptor.status.check_voter().map_err(to_status) {
        call_metrics.code = rejection.code();
        return Err(rejection);
    }
    let accepted = interceptor.accept_stream(call_metrics, request.metadata());

    let lifecycle = interceptor.lifecycle.clone();
    // gRPC's health protocol keeps the stream open after reporting an unknown service.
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

/// As in etcd, the only known service name is the empty one, which refers to the whole server.
fn is_known(request: &HealthCheckRequest) -> bool {
    request.service.is_empty()
}

fn to_response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status as i32 }
}

fn status_of(lifecycle: &Lifecycle) -> ServingStatus {
    match lifecycle.member_state().rules().calls {
        RequestPolicy::Served => ServingStatus::Serving,
        RequestPolicy::Delayed | RequestPolicy::Drained | RequestPolicy::Rejected => {
            ServingStatus::NotServing
        }
    }
}
