//! The Lock service. The first key in a lock's queue holds the lock.

use super::key_queues::{KeyQueues, queue_prefix};
use super::kv::KvService;
use super::permissions::Caller;
use bytes::Bytes;
use detcd_proto::etcdserverpb::DeleteRangeRequest;
use detcd_proto::v3lockpb::{LockRequest, LockResponse, UnlockResponse};
use detcd_proto::{Result, prefix_end};
use std::sync::Arc;

/// Acquires and releases locks.
pub struct LockService {
    pub(crate) kv: Arc<KvService>,
    /// The queues of waiting keys, which tests drive directly.
    pub queues: Arc<KeyQueues>,
}

impl LockService {
    /// Acquires the lock, calling `on_wait` if another caller holds it. Returns `None` if the lease
    /// expires or is revoked first.
    ///
    /// # Errors
    /// Fails if the lease does not exist, the caller lacks or loses permission for the lock's keys,
    /// or an underlying lease, KV or watch request fails.
    pub async fn lock(
        &self,
        caller: &Caller,
        request: LockRequest,
        on_wait: impl FnOnce(),
    ) -> Result<Option<LockResponse>> {
        let prefix = queue_prefix(&request.name);
        let lease =
            self.queues.session_lease(caller, request.lease, &prefix, &prefix_end(&prefix)).await?;
        let entry =
            self.queues.join_and_wait(caller, &prefix, lease, Bytes::new(), on_wait).await?;
        Ok(entry.map(|entry| LockResponse { header: Some(entry.header), key: entry.queue_key.key }))
    }

    /// Releases the lock that `key` holds, or leaves its queue.
    ///
    /// # Errors
    /// Fails like `KvService::delete_range`.
    pub async fn unlock(&self, caller: &Caller, key: Bytes) -> Result<UnlockResponse> {
        let request = DeleteRangeRequest { key, ..Default::default() };
        Ok(UnlockResponse { header: self.kv.delete_range(caller, request).await?.header })
    }
}
