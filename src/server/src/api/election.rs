//! The Election service: elections for clients that have no library for them.

use crate::admission::Permit;
use crate::api::encoder::encoded;
use crate::api::interceptor::{Interceptor, permit};
use crate::handle::Handle;
use crate::metrics::Call;
use crate::service::{Caller, ElectionService};
use detcd_proto::to_codeless_status as to_status;
use detcd_proto::v3electionpb::election_server::Election;
use detcd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use detcd_state::mvcc::ResponseSize;
use futures::StreamExt;
use futures::stream::BoxStream;
use prost::Message;
use std::sync::Arc;
use tonic::{Request, Response, Status};

// etcd's texts for errors that have no code in its table (`concurrency/election.go` and
// `v3election/election.go`).
const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER_KEY: &str = "\"leader\" field must be provided";

/// The gRPC adapter of [`ElectionService`].
pub struct ElectionApi {
    interceptor: Arc<Interceptor>,
    service: Arc<ElectionService>,
    campaign: Call,
    proclaim: Call,
    leader: Call,
    observe: Call,
    resign: Call,
}

impl ElectionApi {
    /// Takes its service from `handle`.
    pub fn new(interceptor: Arc<Interceptor>, handle: &Handle) -> ElectionApi {
        let call = |name| interceptor.call("v3electionpb.Election", name);
        ElectionApi {
            campaign: call("Campaign"),
            proclaim: call("Proclaim"),
            leader: call("Leader"),
            observe: call("Observe"),
            resign: call("Resign"),
            service: handle.election.clone(),
            interceptor,
        }
    }
}

#[tonic::async_trait]
impl Election for ElectionApi {
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let record_wait = self.interceptor.wait_recorder(&self.campaign, &request);
        let work = move |caller: Caller, request| async move {
            let won = self.service.campaign(&caller, request, || record_wait(&caller.who)).await;
            won.map_err(to_status)?.ok_or_else(|| Status::unknown(NOT_LEADER))
        };
        self.interceptor.unary_status(&self.campaign, request, work).await
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let work = async move |caller: Caller, request: ProclaimRequest| {
            let leader = request.leader.ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
            match self.service.proclaim(&caller, leader, request.value).await.map_err(to_status)? {
                Some(header) => Ok(ProclaimResponse { header: Some(header) }),
                None => Err(Status::unknown(NOT_LEADER)),
            }
        };
        self.interceptor.unary_status(&self.proclaim, request, work).await
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let work = async move |caller: Caller, request: LeaderRequest| {
            let found = self.service.leader(&caller, &request.name).await.map_err(to_status)?;
            if found.kv.is_some() { Ok(found) } else { Err(Status::unknown(NO_LEADER)) }
        };
        self.interceptor.unary_status(&self.leader, request, work).await
    }

    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let open = |caller: Caller, request: LeaderRequest| async move {
            // Its reads pause while its client reads nothing, so they must hold no turn.
            let caller = Caller { permit: Default::default(), ..caller };
            self.service.observe(&caller, &request.name).await.map_err(to_status)
        };
        let permit = permit(request.extensions());
        self.observe.received(request.get_ref().encoded_len());
        let (observer, accepted) =
            self.interceptor.open_stream(&self.observe, request, open).await?;
        let states = futures::stream::unfold(Some(observer), |open| async {
            let mut observer = open?;
            match observer.next_if_permitted().await {
                Ok(response) => Some((Ok(response), Some(observer))),
                Err(error) => Some((Err(to_status(error)), None)),
            }
        });
        let states = states.then({
            let permit = permit.clone();
            move |state| with_memory(permit.clone(), state)
        });
        Ok(encoded(accepted.respond(states), permit))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let work = async move |caller: Caller, request: ResignRequest| {
            let leader = request.leader.ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
            let header = self.service.resign(&caller, leader).await.map_err(to_status)?;
            Ok(ResignResponse { header: Some(header) })
        };
        self.interceptor.unary_status(&self.resign, request, work).await
    }
}

/// Passes a response on once there is memory to encode it.
async fn with_memory(
    permit: Permit,
    response: Result<LeaderResponse, Status>,
) -> Result<LeaderResponse, Status> {
    let response = response?;
    let bytes = permit.response_bytes(ResponseSize::of(response.kv.as_slice()));
    permit.wait_for(bytes).await.map_err(to_status)?;
    Ok(response)
}
