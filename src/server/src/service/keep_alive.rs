//! The lease calls of clients: grant, revoke, keep alive, time to live and list. A client may send
//! them to any member.
//!
//! Keep-alives are frequent, so they are batched. All that wait on the leader share one
//! confirmation of leadership. On any other member they are forwarded to the leader in one call.

use super::handle::{Caller, Handle};
use super::lease_driver::{EXPIRING, renew_here, time_to_live_here};
use crate::service::keep_alive_queue::Link;
use detcd_env::clock::Mono;
use detcd_proto::error::{Error, Result};
use detcd_proto::etcdserverpb as api;
use detcd_proto::raftpb::peer_client::PeerClient;
use detcd_proto::raftpb::{LeaseRenewRequest, PeerHeader, PeerLeaseTimeToLiveRequest};
use detcd_state::apply::operations::Needs;
use detcd_state::apply::outcome::Response;
use detcd_state::apply::request::Op;
use std::time::Duration;
use tonic::transport::Channel;

/// The pause before a keep-alive is tried again: without a leader, or during a revocation.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How many random lease ids are tried before the client gets an error that the id exists.
const DRAWS_MAX: usize = 8;

/// Renews the waiting leases batch by batch; runs until the server stops.
pub async fn run(handle: Handle) {
    let keep_alives = &handle.queues().keep_alives;
    loop {
        keep_alives.wake.notified().await;
        loop {
            let batch = keep_alives.take_batch();
            if batch.is_empty() {
                break;
            }
            let ids: Vec<i64> = batch.iter().map(|(id, _)| *id).collect();
            let renewed = renew(&handle, &ids).await;
            for (n, (_, reply)) in batch.into_iter().enumerate() {
                let response = renewed.as_ref().map(|ttls| ttls[n]).map_err(Clone::clone);
                // The caller may be gone; then the answer is dropped.
                let _gone = reply.send(response);
            }
        }
    }
}

/// Renews leases on this member or through the leader, within two election timeouts.
async fn renew(handle: &Handle, ids: &[i64]) -> Result<Vec<i64>> {
    let (shared, view) = (handle.shared(), handle.view());
    let renewed = async {
        if view.is_leader {
            return renew_here(handle, ids).await;
        }
        let (mut client, header) = leader_client(handle)?;
        let request = LeaseRenewRequest { header: Some(header), ids: ids.to_vec() };
        let response = client.lease_renew(request).await.map_err(|_| unlink(handle))?;
        Ok(response.into_inner().ttls)
    };
    let ttls = tokio::select! {
        biased;
        renewed = renewed => renewed?,
        () = shared.env.clock.sleep(2 * shared.election_timeout) => return Err(unlink(handle)),
    };
    if ttls.len() == ids.len() { Ok(ttls) } else { Err(unlink(handle)) }
}

/// A connection to the leader, and the header for requests to it.
pub fn leader_client(handle: &Handle) -> Result<(PeerClient<Channel>, PeerHeader)> {
    let (leader, peers) = (handle.view().leader, handle.peers());
    let header = peers.header(leader);
    let mut link = handle.queues().keep_alives.link();
    if let Some(link) = link.as_ref().filter(|link| link.leader == leader) {
        return Ok((link.client.clone(), header));
    }
    let client = peers.client(leader).ok_or(Error::NoLeader)?;
    *link = Some(Link { leader, client: client.clone() });
    Ok((client, header))
}

/// Drops a failed connection, so that the next attempt chooses an address again.
fn unlink(handle: &Handle) -> Error {
    *handle.queues().keep_alives.link() = None;
    Error::LeaderChanged
}

impl Handle {
    /// Grants a lease. The id (if the client did not choose one) and the shortest TTL are decided
    /// here, before the request goes into the log, because they could differ between members.
    pub async fn lease_grant(
        &self,
        caller: &Caller,
        request: api::LeaseGrantRequest,
    ) -> Result<api::LeaseGrantResponse> {
        let ttl = self.shared().state().lessor.granted_ttl(request.ttl);
        for draw in 1.. {
            let id = match request.id {
                0 => (self.shared().draw() >> 1).max(1).cast_signed(),
                id => id,
            };
            let op = Op::LeaseGrant(api::LeaseGrantRequest { id, ttl });
            match self.propose(caller, op).await {
                Ok(Response::LeaseGrant(mut response)) => {
                    self.complete(&mut response.header);
                    return Ok(response);
                }
                Ok(other) => unreachable!("a grant was answered with {other:?}"),
                Err(Error::LeaseExists) if request.id == 0 && draw < DRAWS_MAX => {}
                Err(error) => return Err(error),
            }
        }
        unreachable!("the last draw returns")
    }

    /// Revokes a lease and deletes its keys.
    pub async fn lease_revoke(
        &self,
        caller: &Caller,
        request: api::LeaseRevokeRequest,
    ) -> Result<api::LeaseRevokeResponse> {
        match self.propose(caller, Op::LeaseRevoke(request)).await? {
            Response::LeaseRevoke(mut response) => {
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a revocation was answered with {other:?}"),
        }
    }

    /// Renews a lease and returns its TTL. Returns 0 if the lease does not exist, or if it expired
    /// while the client waited.
    ///
    /// # Errors
    /// `NoLeader` or `Timeout` when no leader has answered within the request timeout.
    pub async fn lease_renew(&self, caller: &Caller, id: i64) -> Result<i64> {
        self.check(caller, |authorizer| authorizer.check(&Needs::Lease(id))).await?;
        let shared = self.shared();
        let deadline = shared.env.clock.now() + shared.request_timeout();
        loop {
            shared.check_running()?;
            shared.check_trusted()?;
            let response = self.queues().keep_alives.enter(id)?;
            match response.await.map_err(|_| Error::Stopped)? {
                // A member that lags behind can't tell whether the lease was revoked or is not
                // granted here yet, so it catches up first.
                Ok(EXPIRING) => match self.linearizable_barrier().await {
                    Ok(()) if !shared.state().lessor.exists(id) => return Ok(0),
                    Err(error) if !may_pass(&error) => return Err(error),
                    Ok(()) | Err(_) => {}
                },
                Ok(ttl) => return Ok(ttl),
                Err(error) if !may_pass(&error) => return Err(error),
                Err(_) => {}
            }
            self.pause_for_leader(deadline).await?;
        }
    }

    /// The remaining time of a lease and, if requested, the keys attached to it.
    pub async fn lease_time_to_live(
        &self,
        caller: &Caller,
        request: api::LeaseTimeToLiveRequest,
    ) -> Result<api::LeaseTimeToLiveResponse> {
        self.check_user(caller).await?;
        let shared = self.shared();
        let deadline = shared.env.clock.now() + shared.request_timeout();
        let mut response = api::LeaseTimeToLiveResponse { id: request.id, ..Default::default() };
        loop {
            shared.check_running()?;
            shared.check_trusted()?;
            match self.ask_time_to_live(request.id).await {
                Ok(found) => {
                    (response.ttl, response.granted_ttl) = found.unwrap_or((-1, 0));
                    break;
                }
                Err(error) if !may_pass(&error) => return Err(error),
                Err(_) => self.pause_for_leader(deadline).await?,
            }
        }
        if request.keys && response.granted_ttl > 0 {
            // The attachments are replicated, so this member knows them all once it has caught up.
            self.linearizable_barrier().await?;
            shared.check_trusted()?;
            let state = shared.state();
            state.authorizer(&caller.who).check_lease_keys(request.id)?;
            match state.lessor.time_to_live(request.id, Duration::ZERO) {
                Some(found) => response.keys = found.keys,
                // The lease has ended since the leader answered.
                None => (response.ttl, response.granted_ttl) = (-1, 0),
            }
        }
        response.header = Some(self.header());
        Ok(response)
    }

    /// Gets the remaining and the granted TTL in seconds from the leader, which may be this member.
    async fn ask_time_to_live(&self, id: i64) -> Result<Option<(i64, i64)>> {
        let shared = self.shared();
        if shared.view().is_leader {
            let found = time_to_live_here(self, id).await?;
            return Ok(found.map(|found| (found.remaining.unwrap_or(0), found.granted)));
        }
        let (mut client, header) = leader_client(self)?;
        let request = PeerLeaseTimeToLiveRequest { header: Some(header), id };
        let response = tokio::select! {
            biased;
            response = client.lease_time_to_live(request) => response,
            () = shared.env.clock.sleep(2 * shared.election_timeout) => return Err(unlink(self)),
        };
        let found = response.map_err(|_| unlink(self))?.into_inner();
        Ok(found.found.then_some((found.ttl, found.granted_ttl)))
    }

    /// Lists all leases.
    pub async fn lease_leases(&self, caller: &Caller) -> Result<api::LeaseLeasesResponse> {
        self.linearizable_barrier().await?;
        self.shared().check_trusted()?;
        let ids = {
            let state = self.shared().state();
            let ids = state.lessor.leases();
            let authorizer = state.authorizer(&caller.who);
            authorizer.check(&Needs::User)?;
            // Nobody needs to be asked about each lease if permissions are not checked.
            let asked = if state.auth.is_enabled() { &ids[..] } else { &[] };
            asked.iter().try_for_each(|id| authorizer.check_lease_keys(*id))?;
            ids
        };
        let leases = ids.into_iter().map(|id| api::LeaseStatus { id }).collect();
        Ok(api::LeaseLeasesResponse { header: Some(self.header()), leases })
    }

    /// Waits before the leader is asked again. Returns an error once the deadline has passed.
    async fn pause_for_leader(&self, deadline: Mono) -> Result<()> {
        let shared = self.shared();
        if shared.env.clock.now() >= deadline {
            let known = shared.view().leader != 0;
            return Err(if known { Error::Timeout } else { Error::NoLeader });
        }
        shared.env.clock.sleep(RETRY_PAUSE).await;
        Ok(())
    }
}

/// Whether the error only means that no leader could be reached at that moment.
fn may_pass(error: &Error) -> bool {
    matches!(
        error,
        Error::NoLeader
            | Error::NotLeader
            | Error::LeaderChanged
            | Error::Timeout
            | Error::TimeoutLeaderFail
            | Error::TimeoutConnectionLost
            | Error::TooManyRequests
    )
}
