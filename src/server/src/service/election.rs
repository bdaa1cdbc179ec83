//! The Election service. The first key in an election's queue is the leader.

use super::key_queues::{KeyQueues, queue_prefix};
use super::permissions::{Caller, Permissions};
use super::queue_key::QueueKey;
use bytes::Bytes;
use detcd_proto::etcdserverpb::ResponseHeader;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::v3electionpb::{CampaignRequest, CampaignResponse, LeaderKey, LeaderResponse};
use detcd_proto::{Error, Result, prefix_end};
use detcd_state::apply::Authorizer;
use std::sync::Arc;

/// Runs elections among clients.
pub struct ElectionService {
    pub(crate) permissions: Arc<Permissions>,
    pub(crate) queues: Arc<KeyQueues>,
}

impl ElectionService {
    /// Waits until the caller is elected, calling `on_wait` if there is already another leader.
    /// Returns `None` if the lease expires or is revoked first.
    ///
    /// # Errors
    /// Fails if the lease does not exist, the caller lacks or loses permission for the election's
    /// keys, or an underlying lease, KV or watch request fails.
    pub async fn campaign(
        &self,
        caller: &Caller,
        CampaignRequest { name, lease, value }: CampaignRequest,
        on_wait: impl FnOnce(),
    ) -> Result<Option<CampaignResponse>> {
        let prefix = queue_prefix(&name);
        let lease = self.queues.session_lease(caller, lease, &prefix, &prefix_end(&prefix)).await?;
        let entry = self.queues.join_and_wait(caller, &prefix, lease, value, on_wait).await?;
        Ok(entry.map(|entry| {
            let leader =
                LeaderKey { name, key: entry.queue_key.key, rev: entry.queue_key.revision, lease };
            CampaignResponse { header: Some(entry.header), leader: Some(leader) }
        }))
    }

    /// Updates the leader's value. Returns `None` if `leader` is no longer the leader.
    ///
    /// # Errors
    /// Fails if the caller lacks permission for the key, or the underlying lease grant or
    /// transaction fails.
    pub async fn proclaim(
        &self,
        caller: &Caller,
        leader: LeaderKey,
        value: Bytes,
    ) -> Result<Option<ResponseHeader>> {
        let lease = self.queues.session_lease(caller, leader.lease, &leader.key, &[]).await?;
        let queue_key = QueueKey { key: leader.key, revision: leader.rev };
        self.queues.proclaim(caller, &queue_key, value, lease).await
    }

    /// Returns an election's leader. The response's `kv` is `None` if there is no leader.
    ///
    /// # Errors
    /// Fails like `KvService::range`.
    pub async fn leader(&self, caller: &Caller, name: &Bytes) -> Result<LeaderResponse> {
        let found = self.queues.first_in_queue(caller, &queue_prefix(name)).await?;
        Ok(LeaderResponse { header: found.header, kv: found.kvs.into_iter().next() })
    }

    /// Starts observing an election's leaders.
    ///
    /// # Errors
    /// Fails if the caller's permission to read the election's keys is denied or can't be checked.
    pub async fn observe(self: &Arc<Self>, caller: &Caller, name: &Bytes) -> Result<Observer> {
        let prefix = queue_prefix(name);
        self.permissions.check(caller, |authorizer| may_observe(authorizer, &prefix)).await?;
        Ok(Observer { service: self.clone(), caller: caller.long_lived(), prefix, leader: None })
    }

    /// Resigns leadership or leaves the queue.
    ///
    /// # Errors
    /// Fails like `KvService::txn`.
    pub async fn resign(&self, caller: &Caller, leader: LeaderKey) -> Result<ResponseHeader> {
        self.queues.leave(caller, &QueueKey { key: leader.key, revision: leader.rev }).await
    }
}

/// Follows the leader of an election and the values that it proclaims.
pub struct Observer {
    service: Arc<ElectionService>,
    caller: Caller,
    prefix: Bytes,
    /// The last reported leader, and the revision up to which its values were reported.
    leader: Option<(QueueKey, i64)>,
}

fn may_observe(authorizer: &Authorizer, prefix: &[u8]) -> Result<()> {
    authorizer.auth.may_read(authorizer.identity, prefix, &prefix_end(prefix))
}

impl Observer {
    /// Waits for the next value proclaimed by a leader.
    ///
    /// # Errors
    /// Fails as soon as the caller loses read permission, or if an underlying read or watch fails.
    pub async fn next_if_permitted(&mut self) -> Result<LeaderResponse> {
        let permissions = self.service.permissions.clone();
        let identity = self.caller.identity.clone();
        let prefix = self.prefix.clone();
        let rejected =
            permissions.rejected(&identity, |authorizer| may_observe(authorizer, &prefix));
        tokio::select! {
            biased;
            rejection = rejected => Err(rejection),
            next = self.next() => next,
        }
    }

    /// Waits for the next value proclaimed by a leader.
    async fn next(&mut self) -> Result<LeaderResponse> {
        if let Some((queue_key, seen)) = self.leader.take()
            && let Some((header, kv)) = self.next_proclamation(&queue_key.key, seen + 1).await?
        {
            let seen = kv.mod_revision;
            return Ok(self.report(header, kv, seen));
        }

        // No leader was reported yet, or the last one is gone. Find the current one.
        loop {
            let first = self.service.queues.first_in_queue(&self.caller, &self.prefix).await?;
            let header = first.header.expect("the KV service fills in the header");
            if let Some(kv) = first.kvs.into_iter().next() {
                // The next watch starts after this read, not after the revision of the key, which
                // may be compacted.
                let seen = header.revision;
                return Ok(self.report(header, kv, seen));
            }

            // There is no leader. The next key in the queue becomes the leader, unless it is
            // deleted first.
            let mut session =
                self.service.queues.watch_queue(&self.caller, &self.prefix, header.revision + 1)?;
            while let Some(response) = session.next().await {
                let response = response?;
                if response.canceled || !response.events.is_empty() {
                    break;
                }
            }
        }
    }

    /// Waits for the leader's next value. Returns `None` once it is no longer the leader.
    async fn next_proclamation(
        &self,
        key: &Bytes,
        from: i64,
    ) -> Result<Option<(ResponseHeader, KeyValue)>> {
        let mut session = self.service.queues.watch_key(&self.caller, key, from)?;
        while let Some(response) = session.next().await {
            let response = response?;
            if response.canceled {
                return Ok(None);
            }
            // Several values may arrive together. Report the first, and start the next watch after
            // its revision.
            if let Some(event) = response.events.into_iter().next() {
                if event.r#type() != EventType::Put {
                    return Ok(None);
                }
                return Ok(response.header.zip(event.kv));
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
