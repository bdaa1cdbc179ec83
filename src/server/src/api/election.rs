//! The Election service: the first key in the queue of a name is the leader.

use super::lock::session_lease;
use crate::api::interceptor::Interceptor;
use crate::metrics::Call;
use crate::service::handle::{Caller, Handle};
use crate::service::queue_key::QueueKey;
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
use detcd_state::apply::permission::Authorizer;
use futures::stream::{BoxStream, StreamExt};
use prost::Message;
use tonic::{Request, Response, Status};

// etcd's texts for errors that have no code in its table (`concurrency/election.go` and
// `v3election/election.go`).
const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER_KEY: &str = "\"leader\" field must be provided";

pub struct ElectionService {
    interceptor: Interceptor,
    campaign: Call,
    proclaim: Call,
    leader: Call,
    observe: Call,
    resign: Call,
}

impl ElectionService {
    pub fn new(interceptor: Interceptor) -> ElectionService {
        let call = |name| interceptor.call("v3electionpb.Election", name);
        ElectionService {
            campaign: call("Campaign"),
            proclaim: call("Proclaim"),
            leader: call("Leader"),
            observe: call("Observe"),
            resign: call("Resign"),
            interceptor,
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
    let (header, queue_key) = (entered.header, entered.queue_key);
    let leader = LeaderKey { name, key: queue_key.key, rev: queue_key.revision, lease };
    Ok(CampaignResponse { header: Some(header), leader: Some(leader) })
}

/// The place in the queue that belongs to a leader key.
fn queue_key_of(leader: Option<LeaderKey>) -> Result<(QueueKey, i64), Status> {
    let leader = leader.ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
    Ok((QueueKey { key: leader.key, revision: leader.rev }, leader.lease))
}

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let handle = &self.interceptor.handle;
        let record_wait = self.interceptor.wait_recorder(&self.campaign, &request);
        let work = move |caller: Caller, request| async move {
            campaign(handle, &caller, request, || record_wait(&caller.who)).await
        };
        self.interceptor.unary_status(&self.campaign, request, work).await
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let handle = &self.interceptor.handle;
        let work = async move |caller: Caller, request: ProclaimRequest| {
            let (queue_key, lease) = queue_key_of(request.leader)?;
            let lease = session_lease(handle, &caller, lease, (&queue_key.key, &[])).await;
            let lease = lease.map_err(to_status)?;
            let proclaimed = handle.proclaim(&caller, &queue_key, request.value, lease).await;
            match proclaimed.map_err(to_status)? {
                (true, header) => Ok(ProclaimResponse { header: Some(header) }),
                (false, _) => Err(Status::unknown(NOT_LEADER)),
            }
        };
        self.interceptor.unary_status(&self.proclaim, request, work).await
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let handle = &self.interceptor.handle;
        let work = async move |caller: Caller, request: LeaderRequest| {
            let prefix = queue_prefix(&request.name);
            let found = handle.first_in_queue(&caller, &prefix).await.map_err(to_status)?;
            let kv = found.kvs.into_iter().next().ok_or_else(|| Status::unknown(NO_LEADER))?;
            Ok(LeaderResponse { header: found.header, kv: Some(kv) })
        };
        self.interceptor.unary_status(&self.leader, request, work).await
    }

    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let open = |caller: Caller, request: LeaderRequest| async move {
            let prefix = queue_prefix(&request.name);
            let checked = self
                .interceptor
                .handle
                .check(&caller, |authorizer| may_observe(authorizer, &prefix));
            checked.await.map_err(to_status)?;
            Ok((caller.for_long(), prefix))
        };
        let (caller, prefix) = self.interceptor.open_stream(&self.observe, request, open).await?;
        let handle = self.interceptor.handle.clone();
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
        let handle = &self.interceptor.handle;
        let work = async move |caller: Caller, request: ResignRequest| {
            let (queue_key, _) = queue_key_of(request.leader)?;
            let header = handle.leave(&caller, &queue_key).await.map_err(to_status)?;
            Ok(ResignResponse { header: Some(header) })
        };
        self.interceptor.unary_status(&self.resign, request, work).await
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
    leader: Option<(QueueKey, i64)>,
    ended: Ended,
}

fn may_observe(authorizer: &Authorizer, prefix: &[u8]) -> Result<(), Error> {
    authorizer.auth.may_read(authorizer.who, prefix, &prefix_end(prefix))
}

impl Observer {
    async fn next_if_permitted(&mut self) -> Result<LeaderResponse, Error> {
        let (handle, who) = (self.handle.clone(), self.caller.who.clone());
        let prefix = self.prefix.clone();
        tokio::select! {
            biased;
            refusal = handle.refused(&who, |authorizer| may_observe(authorizer, &prefix)) => Err(refusal),
            next = self.next() => next,
        }
    }

    /// The next value of a leader.
    async fn next(&mut self) -> Result<LeaderResponse, Error> {
        if let Some((queue_key, seen)) = self.leader.take()
            && let Some((header, kv)) = self.announcement(&queue_key.key, seen + 1).await?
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
        let queue_key = QueueKey { key: kv.key.clone(), revision: kv.create_revision };
        self.leader = Some((queue_key, seen));
        LeaderResponse { header: Some(header), kv: Some(kv) }
    }
}
