//! The Lease service: grant, revoke, keep-alive, time-to-live and list. Any member accepts these
//! requests.
//!
//! Keep-alives are frequent, so they are batched. On the leader, a batch shares one leadership
//! confirmation. Other members forward each batch to the leader in one RPC.

use super::keep_alive_queue::KeepAlives;
use super::lease_driver::{LeaseDriver, RETRY_LATER};
use super::permissions::{Caller, Permissions};
use super::proposer::Proposer;
use super::trusted_state::TrustedState;
use crate::admission::WorkKind;
use crate::consensus::{Consensus, RaftStatus};
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::rng::SharedRng;
use crate::transport::streams::Peers;
use bytes::Bytes;
use detcd_env::MonotonicTime;
use detcd_proto::raftpb::{LeaseRenewRequest, PeerLeaseTimeToLiveRequest};
use detcd_proto::{Error, Result, etcdserverpb as api};
use detcd_raft::NodeId;
use detcd_state::apply::Response;
use detcd_state::apply::operations::RequiredAccess;
use detcd_state::apply::request::Op;
use detcd_state::mvcc::ResponseSize;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The delay before retrying a keep-alive when there is no leader or a revocation is pending.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The number of random lease IDs to try before returning `LeaseExists`.
const ID_ATTEMPTS_MAX: usize = 8;

/// The remaining and the granted TTL of a lease, in seconds.
struct Ttls {
    remaining: i64,
    granted: i64,
}

impl Ttls {
    /// What etcd reports for a lease that does not exist.
    const NOT_FOUND: Ttls = Ttls { remaining: -1, granted: 0 };

    fn write_to(self, response: &mut api::LeaseTimeToLiveResponse) {
        response.ttl = self.remaining;
        response.granted_ttl = self.granted;
    }
}

/// The result of one attempt to list the keys of a lease.
enum AttachedKeys {
    /// The keys, or `None` if the lease does not exist.
    Listed(Option<Vec<Bytes>>),
    /// A deletion in progress may have detached only some of its keys.
    Changing,
}

/// Handles lease requests.
pub struct LeaseService {
    pub(crate) context: Arc<Context>,
    pub(crate) rng: Arc<SharedRng>,
    pub(crate) trusted: TrustedState,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) permissions: Arc<Permissions>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) keep_alives: Arc<KeepAlives>,
    pub(crate) lease_driver: Arc<LeaseDriver>,
}

impl LeaseService {
    /// Grants a lease. The ID (unless the client chose one) and the minimum TTL are resolved before
    /// proposing, because they could differ between members.
    ///
    /// # Errors
    /// Fails if the ID is in use, the TTL is too large, the caller lacks permission, the quota is
    /// exceeded, or the proposal fails. After `Timeout`, the outcome is unknown.
    pub async fn grant(
        &self,
        caller: &Caller,
        request: api::LeaseGrantRequest,
    ) -> Result<api::LeaseGrantResponse> {
        let ttl = self.trusted.read()?.lessor.granted_ttl(request.ttl);
        for attempt in 1.. {
            let id = match request.id {
                // A random positive ID.
                0 => (self.rng.next_id(&*self.context.clock) >> 1).max(1).cast_signed(),
                id => id,
            };
            let op = Op::LeaseGrant(api::LeaseGrantRequest { id, ttl });
            match self.proposer.propose(caller, op).await {
                Ok(Response::LeaseGrant(mut response)) => {
                    self.status.complete(&mut response.header);
                    return Ok(response);
                }
                Ok(other) => unreachable!("unexpected lease grant response: {other:?}"),
                Err(Error::LeaseExists) if request.id == 0 && attempt < ID_ATTEMPTS_MAX => {}
                Err(error) => return Err(error),
            }
        }
        unreachable!("the last attempt always returns")
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// Fails if the lease does not exist, the caller lacks permission, or the proposal fails. After
    /// `Timeout`, the outcome is unknown.
    pub async fn revoke(
        &self,
        caller: &Caller,
        request: api::LeaseRevokeRequest,
    ) -> Result<api::LeaseRevokeResponse> {
        match self.proposer.propose(caller, Op::LeaseRevoke(request)).await? {
            Response::LeaseRevoke(mut response) => {
                self.status.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("unexpected lease revoke response: {other:?}"),
        }
    }

    /// Renews a lease and returns its TTL in seconds. Returns 0 if the lease does not exist, or if
    /// it expired while the client waited.
    ///
    /// # Errors
    /// Returns `NoLeader` or `Timeout` if no leader responds within the request timeout. Returns
    /// `TimeoutConnectionLost`, much sooner, if this member receives messages from the leader but
    /// can't dial it. Also fails if the caller lacks permission.
    pub async fn renew(&self, caller: &Caller, id: i64) -> Result<i64> {
        self.with_timeout(pin!(self.renew_until_decided(caller, id))).await
    }

    /// Retries a renewal until the leader returns a TTL, the lease is known to be gone (TTL 0), or
    /// a permanent error occurs. The caller applies the timeout.
    async fn renew_until_decided(&self, caller: &Caller, id: i64) -> Result<i64> {
        self.permissions
            .check(caller, |authorizer| authorizer.check(&RequiredAccess::Lease(id)))
            .await?;

        let started = self.context.clock.now();
        let first_leader = self.status.view().leader;
        loop {
            self.lifecycle.check_running()?;
            let response = self.keep_alives.enqueue(id, caller.permit.queue(WorkKind::Renewal, 1));
            match response.await.map_err(|_| Error::Stopped)? {
                // The leader can't tell a missing lease from one whose grant it has yet to apply.
                Ok(RETRY_LATER) if Box::pin(self.is_provably_absent(id)).await? => return Ok(0),
                Ok(RETRY_LATER) => {}
                Ok(ttl) => return Ok(ttl),
                Err(Error::LeaderChanged) if self.is_unreachable(first_leader, started) => {
                    return Err(Error::TimeoutConnectionLost);
                }
                Err(error) if !is_transient(&error) => return Err(error),
                Err(_) => {}
            }
            self.context.clock.sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether RPCs to `leader` have failed for an election timeout since `started`, even though it
    /// is still the leader and its messages arrive. That means dialing works only from the leader
    /// to this member. No election will fix this, so the client must switch members before its
    /// lease expires.
    fn is_unreachable(&self, leader: Option<NodeId>, started: MonotonicTime) -> bool {
        self.context.clock.now() - started >= self.context.settings.election_timeout
            && self.status.view().leader == leader
            && leader.is_some_and(|leader| self.peers.is_in_contact(leader))
    }

    /// Returns a lease's remaining TTL and, if requested, its attached keys.
    ///
    /// # Errors
    /// Fails if the caller lacks permission, no leader responds in time, the keys exceed a memory
    /// limit, or this member is not serving. An unknown lease is not an error, and has a TTL of -1.
    pub async fn time_to_live(
        &self,
        caller: &Caller,
        request: api::LeaseTimeToLiveRequest,
    ) -> Result<api::LeaseTimeToLiveResponse> {
        self.permissions.check_user(caller).await?;

        let found = self.with_timeout(pin!(self.find_time_to_live(request.id))).await?;
        let mut response = api::LeaseTimeToLiveResponse { id: request.id, ..Default::default() };
        found.unwrap_or(Ttls::NOT_FOUND).write_to(&mut response);

        if request.keys && response.granted_ttl > 0 {
            // A lease's attached keys are replicated, so this member can list them once it has
            // caught up.
            let caller = &self.permissions.catch_up(caller).await?;
            match self.await_attached_keys(caller, request.id).await? {
                Some(keys) => response.keys = keys,
                // The lease has expired or been revoked since the leader responded.
                None => Ttls::NOT_FOUND.write_to(&mut response),
            }
        }

        response.header = Some(self.status.header());
        Ok(response)
    }

    /// Asks the leader, which alone knows the remaining time, until there is an answer.
    async fn find_time_to_live(&self, id: i64) -> Result<Option<Ttls>> {
        loop {
            self.lifecycle.check_running()?;
            let found = tokio::select! {
                biased;
                found = self.forward_time_to_live(id) => found,
                () = self.leader_timeout(self.status.view().leader) => Err(Error::LeaderChanged),
            };
            if !found.as_ref().is_err_and(is_transient) {
                return found;
            }

            let exists_locally = self.trusted.read()?.lessor.exists(id);
            if !exists_locally && self.is_provably_absent(id).await? {
                return Ok(None);
            }
            self.context.clock.sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether a lease provably does not exist, which only a member that has applied all committed
    /// entries can tell. Either this member's disk or the leader's may be slow or hung, so the
    /// first answer counts. Returns false if the caller should retry.
    async fn is_provably_absent(&self, id: i64) -> Result<bool> {
        let leader = self.status.view().leader;
        let forward_to_leader = async {
            // Catching up is usually quick, and saves one RPC per lease.
            self.context.clock.sleep(RETRY_PAUSE).await;
            self.forward_time_to_live(id).await
        };

        let is_provably_absent = tokio::select! {
            biased;
            caught_up = self.consensus.linearizable_barrier() => {
                caught_up.and_then(|()| Ok(!self.trusted.read()?.lessor.exists(id)))
            }
            Ok(found) = forward_to_leader => Ok(found.is_none()),
            () = self.leader_replaced(leader) => Ok(false),
        };
        if is_provably_absent.as_ref().is_err_and(is_transient) {
            Ok(false)
        } else {
            is_provably_absent
        }
    }

    /// The keys of a lease between two entries, or `None` if it does not exist.
    async fn await_attached_keys(&self, caller: &Caller, id: i64) -> Result<Option<Vec<Bytes>>> {
        loop {
            match caller.permit.build_response(|| self.attached_keys(caller, id)).await? {
                AttachedKeys::Listed(keys) => return Ok(keys),
                // Wait for the partly applied entry to finish, and try again.
                AttachedKeys::Changing => drop(self.trusted.read_between_entries().await?),
            }
        }
    }

    /// The current keys of a lease, and their size in a response.
    fn attached_keys(&self, caller: &Caller, id: i64) -> Result<(AttachedKeys, ResponseSize)> {
        let state = self.trusted.read()?;
        if state.is_within_entry() {
            return Ok((AttachedKeys::Changing, ResponseSize::default()));
        }
        state.authorizer(&caller.identity).check_lease_keys(id)?;

        let keys = state.lessor.list_keys(id);
        let bytes = keys.iter().flatten().map(|key| size_of_val(key) + key.len()).sum();
        Ok((AttachedKeys::Listed(keys), ResponseSize { keys: 0, bytes }))
    }

    /// Asks the leader, which may be this member, for the TTLs of a lease; `None` if it is unknown.
    async fn forward_time_to_live(&self, id: i64) -> Result<Option<Ttls>> {
        if self.status.view().is_leader {
            let found = self.lease_driver.time_to_live_as_leader(id).await?;
            return Ok(found.map(|found| Ttls {
                remaining: found.remaining.unwrap_or(0),
                granted: found.granted,
            }));
        }

        let leader = self.status.view().leader.ok_or(Error::NoLeader)?;
        let (mut client, header) = self.peers.client(leader).ok_or(Error::NoLeader)?;
        let request = PeerLeaseTimeToLiveRequest { header: Some(header), id };
        let response = client.lease_time_to_live(request).await;
        let response = response.map_err(|_| Error::LeaderChanged)?.into_inner();
        if !response.found {
            return Ok(None);
        }
        Ok(Some(Ttls { remaining: response.ttl, granted: response.granted_ttl }))
    }

    /// Lists all leases.
    ///
    /// # Errors
    /// Fails if the caller may not read the keys of every lease, the response exceeds a memory
    /// limit, or this member is not serving or can't catch up with the leader.
    pub async fn list(&self, caller: &Caller) -> Result<api::LeaseLeasesResponse> {
        let caller = &self.permissions.catch_up(caller).await?;

        let ids = caller.permit.build_response(|| self.lease_ids(caller)).await?;
        let leases = ids.into_iter().map(|id| api::LeaseStatus { id }).collect();
        Ok(api::LeaseLeasesResponse { header: Some(self.status.header()), leases })
    }

    /// The IDs of all leases, and their size in a response. The caller must be permitted to read
    /// the keys of each.
    fn lease_ids(&self, caller: &Caller) -> Result<(Vec<i64>, ResponseSize)> {
        let state = self.trusted.read()?;
        let ids = state.lessor.leases_by_expiry();

        let authorizer = state.authorizer(&caller.identity);
        authorizer.check(&RequiredAccess::User)?;
        if state.auth.is_enabled() {
            for id in &ids {
                authorizer.check_lease_keys(*id)?;
            }
        }

        // Each ID is held twice: in this list, and in the response.
        let bytes = 2 * size_of_val(&ids[..]);
        Ok((ids, ResponseSize { keys: 0, bytes }))
    }

    /// Processes queued keep-alives in batches until the server stops.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.keep_alives.wake.notified().await;
            loop {
                let batch = self.keep_alives.take_batch();
                if batch.is_empty() {
                    break;
                }

                let ids: Vec<i64> = batch.iter().map(|keep_alive| keep_alive.lease).collect();
                let renewed = self.renew_batch(&ids).await;
                for (i, keep_alive) in batch.into_iter().enumerate() {
                    let response = renewed.as_ref().map(|ttls| ttls[i]).map_err(Clone::clone);
                    // The response is dropped if the caller is gone.
                    let _gone = keep_alive.reply.send(response);
                }
            }
        }
    }

    /// Renews leases on this member or through the leader, within two election timeouts.
    async fn renew_batch(&self, ids: &[i64]) -> Result<Vec<i64>> {
        let view = self.status.view();
        let renewed = async {
            if view.is_leader {
                return self.lease_driver.renew_as_leader(ids).await;
            }

            let leader = view.leader.ok_or(Error::NoLeader)?;
            let (mut client, header) = self.peers.client(leader).ok_or(Error::NoLeader)?;
            let request = LeaseRenewRequest { header: Some(header), ids: ids.to_vec() };
            let response = client.lease_renew(request).await.map_err(|_| Error::LeaderChanged)?;
            Ok(response.into_inner().ttls)
        };

        let ttls = tokio::select! {
            biased;
            renewed = renewed => renewed?,
            () = self.leader_timeout(view.leader) => return Err(Error::LeaderChanged),
        };
        // Callers match TTLs to leases by position, so treat a malformed response as retryable.
        if ttls.len() == ids.len() { Ok(ttls) } else { Err(Error::LeaderChanged) }
    }

    /// Completes when a call to `leader` should be abandoned: after two election timeouts, or soon
    /// after another member has become the leader.
    async fn leader_timeout(&self, leader: Option<NodeId>) {
        let limit = 2 * self.context.settings.election_timeout;
        self.context.clock.within(limit, self.leader_replaced(leader)).await;
    }

    /// Completes soon after a member other than `leader` has become the leader.
    async fn leader_replaced(&self, leader: Option<NodeId>) {
        while [None, leader].contains(&self.status.view().leader) {
            self.context.clock.sleep(RETRY_PAUSE).await;
        }
    }

    /// Fails `request` after the request timeout, whether it waits for a leader or for a disk.
    async fn with_timeout<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        match self.context.clock.within(self.context.settings.request_timeout(), request).await {
            Some(result) => result,
            None if self.status.has_leader() => Err(Error::Timeout),
            None => Err(Error::NoLeader),
        }
    }
}

/// Whether the error only means that no leader could be reached at that moment.
fn is_transient(error: &Error) -> bool {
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
