//! The Election service: the first key in the queue of a name is the leader.

use super::lock::session_lease;
use crate::api::front::Front;
use crate::metrics::Call;
use crate::service::handle::{Caller, Handle};
use crate::service::place::Place;
use crate::service::recipes::queue_prefix;
use bytes::Bytes;
use detcd_proto::error::Error;
use detcd_proto::etcdserverpb::ResponseHeader;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::prefix_end;
use detcd_proto::status::to_codeless_status as to_status;
use detcd_proto::v3electionpb::election_server::Election;
use detcd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use detcd_state::apply::permission::Judge;
use futures::stream::{BoxStream, StreamExt};
use prost::Message;
use tonic::{Request, Response, Status};

// etcd's texts for errors that have no code in its table (`concurrency/election.go` and
// `v3election/election.go`).
const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER_KEY: &str = "\"leader\" field must be provided";

pub struct ElectionService {
    front: Front,
    campaign: Call,
    proclaim: Call,
    leader: Call,
    observe: Call,
    resign: Call,
}

impl ElectionService {
    pub fn new(front: Front) -> ElectionService {
        let call = |name| front.call("v3electionpb.Election", name);
        ElectionService {
            campaign: call("Campaign"),
            proclaim: call("Proclaim"),
            leader: call("Leader"),
            observe: call("Observe"),
            resign: call("Resign"),
            front,
        }
    }
}

async fn campaign(
    handle: &Handle,
    caller: &Caller,
    request: CampaignRequest,
    on_wait: impl FnOnce(),
) -> Result<CampaignResponse, Status> {
    let CampaignRequest { name, lease, value } = request;
    let prefix = queue_prefix(&name);
    let lease = session_lease(handle, caller, lease, (&prefix, &prefix_end(&prefix))).await;
    let lease = lease.map_err(to_status)?;
    let entered = handle.take_turn_with(caller, &prefix, lease, value, on_wait).await;
    let entered = entered.map_err(to_status)?.ok_or_else(|| Status::unknown(NOT_LEADER))?;
    let (header, place) = (entered.header, entered.place);
    let leader = LeaderKey { name, key: place.key, rev: place.revision, lease };
    Ok(CampaignResponse { header: Some(header), leader: Some(leader) })
}

/// The place in the queue that belongs to a leader key.
fn place_of(leader: Option<LeaderKey>) -> Result<(Place, i64), Status> {
    let leader = leader.ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
    Ok((Place { key: leader.key, revision: leader.rev }, leader.lease))
}

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let handle = &self.front.handle;
        let record_wait = self.front.wait_recorder(&self.campaign, &request);
        let work = move |caller: Caller, request| async move {
            campaign(handle, &caller, request, || record_wait(&caller.who)).await
        };
        self.front.unary_status(&self.campaign, request, work).await
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let handle = &self.front.handle;
        let work = async move |caller: Caller, request: ProclaimRequest| {
            let (place, lease) = place_of(request.leader)?;
            let lease = session_lease(handle, &caller, lease, (&place.key, &[])).await;
            let lease = lease.map_err(to_status)?;
            let proclaimed = handle.proclaim(&caller, &place, request.value, lease).await;
            match proclaimed.map_err(to_status)? {
                (true, header) => Ok(ProclaimResponse { header: Some(header) }),
                (false, _) => Err(Status::unknown(NOT_LEADER)),
            }
        };
        self.front.unary_status(&self.proclaim, request, work).await
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let handle = &self.front.handle;
        let work = async move |caller: Caller, request: LeaderRequest| {
            let prefix = queue_prefix(&request.name);
            let found = handle.first_in_queue(&caller, &prefix).await.map_err(to_status)?;
            let kv = found.kvs.into_iter().next().ok_or_else(|| Status::unknown(NO_LEADER))?;
            Ok(LeaderResponse { header: found.header, kv: Some(kv) })
        };
        self.front.unary_status(&self.leader, request, work).await
    }

    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let open = |caller: Caller, request: LeaderRequest| async move {
            let prefix = queue_prefix(&request.name);
            let checked = self.front.handle.check(&caller, |judge| may_observe(judge, &prefix));
            checked.await.map_err(to_status)?;
            Ok((caller.for_long(), prefix))
        };
        let (caller, prefix) = self.front.open_stream(&self.observe, request, open).await?;
        let handle = self.front.handle.clone();
        let ended = Ended(self.observe.clone());
        ended.0.begin();
        let observer = Observer { handle, caller, prefix, leader: None, ended };
        let states = futures::stream::unfold(Some(observer), |observer| async {
            let mut observer = observer?;
            match observer.next_if_permitted().await {
                Ok(response) => {
                    observer.ended.0.sent(response.encoded_len());
                    Some((Ok(response), Some(observer)))
                }
                Err(error) => Some((Err(to_status(error)), None)),
            }
        });
        Ok(Response::new(states.boxed()))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let handle = &self.front.handle;
        let work = async move |caller: Caller, request: ResignRequest| {
            let (place, _) = place_of(request.leader)?;
            let header = handle.leave(&caller, &place).await.map_err(to_status)?;
            Ok(ResignResponse { header: Some(header) })
        };
        self.front.unary_status(&self.resign, request, work).await
    }
}

/// Counts the end of a stream.
struct Ended(Call);

impl Drop for Ended {
    fn drop(&mut self) {
        self.0.end(0);
    }
}

/// Follows the leader of an election and the values that it proclaims.
struct Observer {
    handle: Handle,
    caller: Caller,
    prefix: Bytes,
    /// The last reported leader, and the revision up to which its values were reported.
    leader: Option<(Place, i64)>,
    ended: Ended,
}

fn may_observe(judge: &Judge, prefix: &[u8]) -> Result<(), Error> {
    judge.access.may_read(judge.who, prefix, &prefix_end(prefix))
}

impl Observer {
    async fn next_if_permitted(&mut self) -> Result<LeaderResponse, Error> {
        let (handle, who) = (self.handle.clone(), self.caller.who.clone());
        let prefix = self.prefix.clone();
        tokio::select! {
            biased;
            refusal = handle.refused(&who, |judge| may_observe(judge, &prefix)) => Err(refusal),
            next = self.next() => next,
        }
    }

    /// The next value of a leader.
    async fn next(&mut self) -> Result<LeaderResponse, Error> {
        if let Some((place, seen)) = self.leader.take()
            && let Some((header, kv)) = self.announcement(&place.key, seen + 1).await?
        {
            let seen = kv.mod_revision;
            return Ok(self.report(header, kv, seen));
        }
        loop {
            let first = self.handle.first_in_queue(&self.caller, &self.prefix).await?;
            let header = first.header.expect("the handle fills in the header");
            if let Some(kv) = first.kvs.into_iter().next() {
                // The revision of the key itself may be compacted, and then no watch could start
                // there.
                let seen = header.revision;
                return Ok(self.report(header, kv, seen));
            }
            // There is no leader. The next key in the queue becomes the leader, unless it is
            // deleted first.
            let mut session =
                self.handle.watch_queue(&self.caller, &self.prefix, header.revision + 1)?;
            while let Some(response) = session.next().await {
                let response = response?;
                if response.canceled || !response.events.is_empty() {
                    break;
                }
            }
        }
    }

    /// Waits for the leader's next value. Returns `None` once it is no longer the leader.
    async fn announcement(
        &self,
        key: &Bytes,
        from: i64,
    ) -> Result<Option<(ResponseHeader, KeyValue)>, Error> {
        let mut session = self.handle.watch_key(&self.caller, key, from)?;
        while let Some(response) = session.next().await {
            let response = response?;
            if response.canceled {
                return Ok(None);
            }
            // Several values may arrive at once. The first one is reported, and the next watch
            // starts after its revision.
            if let Some(event) = response.events.into_iter().next() {
                let is_put = event.r#type() == EventType::Put;
                return Ok(response.header.zip(event.kv).filter(|_| is_put));
            }
        }
        Err(Error::Stopped)
    }

    /// Reports a leader. `seen` is the revision up to which its values are known.
    fn report(&mut self, header: ResponseHeader, kv: KeyValue, seen: i64) -> LeaderResponse {
        let place = Place { key: kv.key.clone(), revision: kv.create_revision };
        self.leader = Some((place, seen));
        LeaderResponse { header: Some(header), kv: Some(kv) }
    }
}
