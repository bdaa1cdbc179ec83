//! Handlers for the Election service, for clients without a client-side election library.

use crate::api::handler::{Responses, StreamCall, UnaryCall};
use crate::api::interceptor::permit;
use detcd_proto::to_codeless_status as to_status;
use detcd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use detcd_server::Caller;
use detcd_server::admission::Permit;
use detcd_state::mvcc::ResponseSize;
use futures::StreamExt;
use tonic::{Request, Status};

// etcd's messages for errors that have no code in its error table (`concurrency/election.go` and
// `v3election/election.go`).
const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER_KEY: &str = "\"leader\" field must be provided";

/// Waits until the caller wins the election. If it has to queue, that is recorded in the audit log.
pub(super) async fn campaign(
    call: UnaryCall<'_>,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let won = call.api.election.campaign(call.caller, request, || call.record_wait()).await;
    won.map_err(to_status)?.ok_or_else(|| Status::unknown(NOT_LEADER))
}

pub(super) async fn proclaim(
    call: UnaryCall<'_>,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, Status> {
    let leader = request.leader.ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
    match call.api.election.proclaim(call.caller, leader, request.value).await.map_err(to_status)? {
        Some(header) => Ok(ProclaimResponse { header: Some(header) }),
        None => Err(Status::unknown(NOT_LEADER)),
    }
}

pub(super) async fn leader(
    call: UnaryCall<'_>,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let response = call.api.election.leader(call.caller, &request.name).await.map_err(to_status)?;
    if response.kv.is_some() { Ok(response) } else { Err(Status::unknown(NO_LEADER)) }
}

pub(super) async fn resign(
    call: UnaryCall<'_>,
    request: ResignRequest,
) -> Result<ResignResponse, Status> {
    let leader = request.leader.ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
    let header = call.api.election.resign(call.caller, leader).await.map_err(to_status)?;
    Ok(ResignResponse { header: Some(header) })
}

/// Streams an election's leader changes and proclaimed values.
pub(super) async fn observe(
    call: StreamCall<'_, LeaderRequest>,
    request: Request<LeaderRequest>,
) -> Result<Responses<LeaderResponse>, Status> {
    let service = &call.api.election;
    let permit = permit(request.extensions());
    let (observer, accepted) = call
        .open(request, |caller, request| async move {
            // The observer is not polled while its client is not reading, so its reads bypass
            // admission control, where a suspended read would block other requests.
            let caller = Caller { permit: Default::default(), ..caller };
            service.observe(&caller, &request.name).await.map_err(to_status)
        })
        .await?;

    // The stream ends after its first error.
    let leaders = futures::stream::unfold(Some(observer), |observer| async {
        let mut observer = observer?;
        match observer.next_if_permitted().await {
            Ok(response) => Some((Ok(response), Some(observer))),
            Err(error) => Some((Err(to_status(error)), None)),
        }
    });
    let leaders = leaders.then(move |response| with_memory(permit.clone(), response));
    Ok(accepted.respond(leaders))
}

/// Returns the response once there is memory to encode it.
async fn with_memory(
    permit: Permit,
    response: Result<LeaderResponse, Status>,
) -> Result<LeaderResponse, Status> {
    let response = response?;
    let bytes = permit.response_bytes(ResponseSize::of(response.kv.as_slice()));
    permit.wait_for(bytes).await.map_err(to_status)?;
    Ok(response)
}
