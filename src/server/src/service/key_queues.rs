//! Key queues, the building block for locks and elections.
//!
//! A caller joins a queue by creating a key under its prefix, attached to the caller's lease. Keys
//! are ordered by creation revision, and a key reaches the front once no older key remains. Each
//! caller watches only its predecessor, so a deletion wakes a single caller. The creation revision
//! also serves as a fencing token, because it differs each time the same lease joins the queue.
//! (etcd, `client/v3/concurrency`, `mutex.go` and `election.go`.)

use super::kv::KvService;
use super::lease::LeaseService;
use super::permissions::{Caller, Permissions};
use super::queue_key::{Abandoned, Claim, QueueKey};
use super::watch::{WatchService, WatchSession};
use bytes::{BufMut, Bytes, BytesMut};
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse, WatchCreateRequest, response_op,
};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::{Error, LeaseId, Result, etcdserverpb as api, prefix_end};
use detcd_state::apply::Authorizer;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The TTL of the lease granted to a caller that has none (etcd, `concurrency/session.go`).
const SESSION_TTL_SECS: i64 = 60;

/// How many of the latest abandoned claims `KeyQueues::run` remembers.
const ABANDONED_MAX: Threshold = Threshold::new("key-queues/given-up-max", 256, 1);

/// Abandons a claim on drop unless `disarm` was called. When a caller disconnects, its future is
/// dropped along with this guard.
struct ClaimGuard {
    abandoned: Arc<Abandoned>,
    claim: Option<Claim>,
}

impl ClaimGuard {
    fn disarm(mut self) {
        self.claim = None;
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        let Some(claim) = self.claim.take() else { return };
        self.abandoned.push(claim);
    }
}

/// The result of entering a queue.
pub struct QueueEntry {
    pub header: ResponseHeader,
    pub queue_key: QueueKey,
    pub(crate) claim: Claim,
    /// Whether another key is ahead in the queue.
    pub must_wait: bool,
}

/// The key queues behind locks and elections.
pub struct KeyQueues {
    pub(crate) permissions: Arc<Permissions>,
    pub abandoned: Arc<Abandoned>,
    pub kv: Arc<KvService>,
    pub lease: Arc<LeaseService>,
    pub watch: Arc<WatchService>,
}

impl KeyQueues {
    /// Deletes the keys of callers that disconnected; runs until the server stops.
    ///
    /// If an earlier request with the same key may have been told that it holds the lock, the key
    /// stays until its lease expires or is revoked, which is safer than risking two holders.
    pub async fn run(self: Arc<Self>) {
        // The most recently abandoned claims. A retried request's key is deleted only if the
        // previous request is among them, because otherwise that request may hold the lock.
        let mut abandoned: VecDeque<Claim> = VecDeque::new();
        loop {
            self.abandoned.wake.notified().await;
            for claim in self.abandoned.take() {
                if let Some(before) = claim.before
                    && !abandoned
                        .iter()
                        .any(|other| other.key == claim.key && other.revision == before)
                {
                    continue;
                }

                // Without a quorum, the key stays for the lifetime of its lease.
                if let Err(error) = self.release_claim(&claim).await {
                    tracing::debug!(%error, "abandoned lock key remains until its lease expires");
                }
                abandoned.push_back(claim);
                if abandoned.len() > ABANDONED_MAX.get() {
                    abandoned.pop_front();
                }
            }
        }
    }

    /// Returns `lease`, or grants a new lease if it is 0. Granting requires read permission on the
    /// range from `key` to `range_end`, for which the lease is intended.
    pub(crate) async fn session_lease(
        &self,
        caller: &Caller,
        lease: i64,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<i64> {
        if lease != 0 {
            return Ok(lease);
        }
        self.permissions
            .check(caller, |authorizer| {
                authorizer.auth.may_read(authorizer.identity, key, range_end)
            })
            .await?;
        let request = api::LeaseGrantRequest { ttl: SESSION_TTL_SECS, id: 0 };
        Ok(self.lease.grant(caller, request).await?.id)
    }

    /// Joins a queue, or reclaims the position that the lease already has in it.
    ///
    /// Unlike in etcd, the key is written in both cases. The write tells the task cleaning up after
    /// an earlier request with the same lease that the position is in use again.
    async fn join_queue(
        &self,
        caller: &Caller,
        prefix: &Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<QueueEntry> {
        let mut key = BytesMut::from(prefix.as_ref());
        key.put_slice(format!("{:x}", LeaseId(lease)).as_bytes());
        let key = key.freeze();

        // One transaction writes the key, and reads the first key of the queue.
        let put =
            PutRequest { key: key.clone(), value, lease, prev_kv: true, ..Default::default() };
        let first = Request::RequestRange(oldest_key_request(prefix));
        let success = [Request::RequestPut(put), first].map(op).into();
        let response = self.kv.txn(caller, TxnRequest { success, ..Default::default() }).await?;
        let header = response.header.expect("the KV service fills in the header");

        // An existing key keeps its creation revision, and therefore its position in the queue.
        let previous = kv_at(&response, 0);
        let revision = previous.as_ref().map_or(header.revision, |kv| kv.create_revision);
        let first_revision = kv_at(&response, 1).map(|kv| kv.create_revision);
        let before = previous.map(|kv| kv.mod_revision);
        let claim = Claim { key: key.clone(), revision: header.revision, before };
        Ok(QueueEntry {
            header,
            queue_key: QueueKey { key, revision },
            claim,
            must_wait: first_revision != Some(revision),
        })
    }

    /// Adds the caller's key to a queue and waits until it is first, calling `on_wait` if it has to
    /// wait. Returns `None` if the lease expires or is revoked in the meantime. If the caller
    /// disconnects before it is first, its key is handed to `run` for deletion.
    ///
    /// # Errors
    /// Fails if the lease does not exist, the caller lacks or loses permission for the queue, or an
    /// underlying transaction or watch fails.
    pub async fn join_and_wait(
        self: &Arc<Self>,
        caller: &Caller,
        prefix: &Bytes,
        lease: i64,
        value: Bytes,
        on_wait: impl FnOnce(),
    ) -> Result<Option<QueueEntry>> {
        let (reply, response) = oneshot::channel();
        let queues = self.clone();
        let queue = prefix.clone();
        let identity = caller.clone();

        // Write the key in a separate task, so that it is not leaked if the caller disconnects
        // during the write. The guard is either returned with the response or dropped here.
        tokio::spawn(async move {
            let entry = queues.join_queue(&identity, &queue, lease, value).await;
            let guarded = entry.map(|entry| {
                let claim = Some(entry.claim.clone());
                (entry, ClaimGuard { abandoned: queues.abandoned.clone(), claim })
            });
            let _gone = reply.send(guarded);
        });
        let (mut entry, guard) = response.await.map_err(|_| Error::Stopped)??;

        if entry.must_wait {
            on_wait();
            let caller = &caller.long_lived();
            let queue_key = &entry.queue_key;
            let rejected = self.permissions.rejected(&caller.identity, |authorizer| {
                authorize_waiter(authorizer, prefix, queue_key)
            });
            let first = tokio::select! {
                biased;
                rejection = rejected => return Err(rejection),
                first = self.await_first(caller, prefix, queue_key) => {
                    first.map_err(to_indeterminate)?
                }
            };
            match first {
                Some(header) => entry.header = header,
                None => return Ok(None),
            }
        }

        guard.disarm();
        Ok(Some(entry))
    }

    /// Waits until no older key is left in the queue. Returns `None` if this caller's own key is
    /// gone by then.
    async fn await_first(
        &self,
        caller: &Caller,
        prefix: &Bytes,
        queue_key: &QueueKey,
    ) -> Result<Option<ResponseHeader>> {
        let own = RangeRequest { key: queue_key.key.clone(), ..Default::default() };
        let before = predecessor_request(prefix, queue_key.revision);
        let both = TxnRequest {
            success: [own, before].map(|range| op(Request::RequestRange(range))).into(),
            ..Default::default()
        };
        loop {
            let response = self.kv.txn(caller, both.clone()).await?;
            let header = response.header.expect("the KV service fills in the header");

            // Both keys are read at one revision. It is the caller's turn only if no older key
            // exists while its own still does.
            let own = kv_at(&response, 0).filter(|kv| kv.create_revision == queue_key.revision);
            match (own, kv_at(&response, 1)) {
                (None, _) => return Ok(None),
                (Some(_), None) => return Ok(Some(header)),
                (Some(own), Some(before)) => {
                    self.wait_for_delete(caller, [own.key, before.key], header.revision).await?;
                }
            }
        }
    }

    /// Waits until either of two keys, both seen at `revision`, is deleted. One is the caller's own
    /// key, so that a caller whose lease expires gets an error immediately.
    async fn wait_for_delete(
        &self,
        caller: &Caller,
        keys: [Bytes; 2],
        revision: i64,
    ) -> Result<()> {
        let mut session = self.watch.open()?;
        for key in keys {
            let request =
                WatchCreateRequest { key, start_revision: revision + 1, ..Default::default() };
            session.create(&caller.identity, &request);
        }

        while let Some(response) = session.next().await {
            let response = response?;
            let is_deleted =
                response.events.iter().any(|event| event.r#type() == EventType::Delete);
            // Also reread the keys if the watch was canceled by a compaction.
            if response.canceled || is_deleted {
                return Ok(());
            }
        }
        Err(Error::Stopped)
    }

    /// Leaves a queue, unless the key has been deleted and recreated since joining.
    ///
    /// # Errors
    /// Fails like `KvService::txn`.
    pub async fn leave(&self, caller: &Caller, queue_key: &QueueKey) -> Result<ResponseHeader> {
        self.delete_if(caller, created_at(&queue_key.key, queue_key.revision)).await
    }

    /// Leaves a queue, unless the key was written again after the claim.
    async fn release_claim(&self, claim: &Claim) -> Result<ResponseHeader> {
        let written = Compare {
            target: CompareTarget::Mod as i32,
            target_union: Some(TargetUnion::ModRevision(claim.revision)),
            ..created_at(&claim.key, 0)
        };
        self.delete_if(&Caller::server(), written).await
    }

    /// Deletes the compared key if the comparison succeeds.
    async fn delete_if(&self, caller: &Caller, compare: Compare) -> Result<ResponseHeader> {
        let delete = DeleteRangeRequest { key: compare.key.clone(), ..Default::default() };
        let request = TxnRequest {
            compare: vec![compare],
            success: vec![op(Request::RequestDeleteRange(delete))],
            failure: Vec::new(),
        };
        let response = self.kv.txn(caller, request).await?;
        Ok(response.header.expect("the KV service fills in the header"))
    }

    /// Changes the value of a key in a queue. Returns `None` if that key was deleted meanwhile.
    ///
    /// # Errors
    /// Fails like `KvService::txn`.
    pub async fn proclaim(
        &self,
        caller: &Caller,
        queue_key: &QueueKey,
        value: Bytes,
        lease: i64,
    ) -> Result<Option<ResponseHeader>> {
        let put = PutRequest { key: queue_key.key.clone(), value, lease, ..Default::default() };
        let request = TxnRequest {
            compare: vec![created_at(&queue_key.key, queue_key.revision)],
            success: vec![op(Request::RequestPut(put))],
            failure: Vec::new(),
        };
        let response = self.kv.txn(caller, request).await?;
        let header = response.header.expect("the KV service fills in the header");
        if response.succeeded { Ok(Some(header)) } else { Ok(None) }
    }

    /// The first key in a queue.
    pub(crate) async fn first_in_queue(
        &self,
        caller: &Caller,
        prefix: &Bytes,
    ) -> Result<api::RangeResponse> {
        self.kv.range(caller, oldest_key_request(prefix)).await
    }

    /// Watches one key, starting at revision `from`.
    pub(crate) fn watch_key(
        &self,
        caller: &Caller,
        key: &Bytes,
        from: i64,
    ) -> Result<WatchSession> {
        let session = self.watch.open()?;
        let key = key.clone();
        let request = WatchCreateRequest { key, start_revision: from, ..Default::default() };
        session.create(&caller.identity, &request);
        Ok(session)
    }

    /// Watches a whole queue, starting at revision `from`.
    ///
    /// # Errors
    /// Fails like `WatchService::open`.
    pub fn watch_queue(&self, caller: &Caller, prefix: &Bytes, from: i64) -> Result<WatchSession> {
        let session = self.watch.open()?;
        let request = WatchCreateRequest {
            key: prefix.clone(),
            range_end: prefix_end(prefix),
            start_revision: from,
            ..Default::default()
        };
        session.create(&caller.identity, &request);
        Ok(session)
    }
}

/// Checks that a waiting caller may still write its key and read the queue.
fn authorize_waiter(authorizer: &Authorizer, prefix: &[u8], queue_key: &QueueKey) -> Result<()> {
    authorizer.auth.may_write(authorizer.identity, &queue_key.key, &[])?;
    authorizer.auth.may_read(authorizer.identity, prefix, &prefix_end(prefix))
}

/// Maps an error that occurs after the key was written, so that it does not imply that the request
/// had no effect.
fn to_indeterminate(error: Error) -> Error {
    match error {
        Error::NoLeader | Error::TooManyRequests => Error::Timeout,
        Error::NotServing => Error::Stopped,
        error => error,
    }
}

/// The key prefix of a queue.
pub fn queue_prefix(name: &Bytes) -> Bytes {
    let mut prefix = BytesMut::from(name.as_ref());
    prefix.put_u8(b'/');
    prefix.freeze()
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// A compare that holds if `key` was created at `revision`.
fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

/// Builds a range request for the oldest key in a queue.
fn oldest_key_request(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        limit: 1,
        ..Default::default()
    }
}

/// Builds a range request for the newest key in a queue that was created before `revision`.
fn predecessor_request(prefix: &Bytes, revision: i64) -> RangeRequest {
    RangeRequest {
        sort_order: SortOrder::Descend as i32,
        max_create_revision: revision - 1,
        ..oldest_key_request(prefix)
    }
}

/// The key that a range in the transaction found, or the previous value that a put returned.
fn kv_at(response: &TxnResponse, op: usize) -> Option<KeyValue> {
    match response.responses.get(op)?.response.as_ref()? {
        response_op::Response::ResponseRange(range) => range.kvs.first().cloned(),
        response_op::Response::ResponsePut(put) => put.prev_kv.clone(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_prefix_appends_a_slash() {
        assert_eq!(queue_prefix(&Bytes::from("lock")), Bytes::from("lock/"));
    }
}
