//! The Election service: the first key in the queue of a name is the leader.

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
    /// Waits until the caller leads, and calls `on_wait` if another one does. Returns `None` if the
    /// lease has ended meanwhile.
    pub async fn campaign(
        &self,
        caller: &Caller,
        CampaignRequest { name, lease, value }: CampaignRequest,
        on_wait: impl FnOnce(),
    ) -> Result<Option<CampaignResponse>> {
        let prefix = queue_prefix(&name);
        let lease = self.queues.session_lease(caller, lease, &prefix, &prefix_end(&prefix)).await?;
        let entered = self.queues.take_turn(caller, &prefix, lease, value, on_wait).await?;
        Ok(entered.map(|entered| {
            let leader = LeaderKey {
                name,
                key: entered.queue_key.key,
                rev: entered.queue_key.revision,
                lease,
            };
            CampaignResponse { header: Some(entered.header), leader: Some(leader) }
        }))
    }

    /// Changes the value of a leader. Returns `None` if it does not lead any more.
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

    /// The leader of an election; its `kv` is `None` if there is none.
    pub async fn leader(&self, caller: &Caller, name: &Bytes) -> Result<LeaderResponse> {
        let found = self.queues.first_in_queue(caller, &queue_prefix(name)).await?;
        Ok(LeaderResponse { header: found.header, kv: found.kvs.into_iter().next() })
    }

    /// Begins to follow the leaders of an election.
    pub async fn observe(self: &Arc<Self>, caller: &Caller, name: &Bytes) -> Result<Observer> {
        let prefix = queue_prefix(name);
        self.permissions.check(caller, |authorizer| may_observe(authorizer, &prefix)).await?;
        Ok(Observer { service: self.clone(), caller: caller.for_long(), prefix, leader: None })
    }

    /// Gives up leadership, or a place in the queue.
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
    authorizer.auth.may_read(authorizer.who, prefix, &prefix_end(prefix))
}

impl Observer {
    /// The next value of a leader, or the refusal once the caller may no longer read it.
    pub async fn next_if_permitted(&mut self) -> Result<LeaderResponse> {
        let permissions = self.service.permissions.clone();
        let who = self.caller.who.clone();
        let prefix = self.prefix.clone();
        let refused = permissions.refused(&who, |authorizer| may_observe(authorizer, &prefix));
        tokio::select! {
            biased;
            refusal = refused => Err(refusal),
            next = self.next() => next,
        }
    }

    /// The next value of a leader.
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
            // Several values may arrive at once. The first one is reported, and the next watch
            // starts after its revision.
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
