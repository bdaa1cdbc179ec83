//! The queue of keys behind a lock or an election, as in etcd's Go package `concurrency`.
//!
//! Each contender puts the key `NAME/LEASE`, and the owner of the oldest key holds the lock or is
//! the leader. All state is in these keys, so every function here can be retried on another member
//! after a failure. The server's Lock service does not allow that, because it deletes the key when
//! a request is interrupted.

use crate::client::Client;
use crate::error::Result;
use crate::prefix::prefix_range;
use crate::resuming_watch::ResumingWatch;
use crate::session::Session;
use detcd_proto::Error::{Compacted, LeaseNotFound};
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, WatchCreateRequest,
};
use prost::bytes::Bytes;
use std::convert::Infallible;
use std::time::Duration;

/// The delay after a member cancels a watch, to avoid flooding a member that always does so.
const WATCH_PAUSE: Duration = Duration::from_millis(100);

/// The keys of one lock or election.
pub struct KeyQueue {
    prefix: Bytes,
}

impl KeyQueue {
    /// The queue of the lock or election `name`.
    pub fn new(name: &[u8]) -> KeyQueue {
        KeyQueue { prefix: [name, b"/"].concat().into() }
    }

    /// Waits until `session` holds the lock or is the leader, for as long as that takes. Returns
    /// the range response for its key, whose value is `value`, or `None` if the lease is gone.
    ///
    /// The lock is held until the session is [lost](Session::lost) or
    /// [released](KeyQueue::release).
    ///
    /// # Errors
    /// Returns `Error::Status` or `Error::Login` if a member rejects a request.
    pub async fn acquire(
        &self,
        client: &mut Client,
        session: &mut Session,
        value: Bytes,
    ) -> Result<Option<RangeResponse>> {
        let key = match self.join(client, session.lease(), value).await {
            Err(error) if error.is(LeaseNotFound) => return Ok(None),
            key => key?,
        };
        let held = tokio::select! {
            biased;
            () = session.gone() => None,
            held = self.wait_until_first(client, &key) => held?,
        };

        // The response may be old. A waiter keeps its place through an outage, but must not act as
        // the holder while its lease may have expired.
        Ok(if held.is_some() && session.confirm().await { held } else { None })
    }

    /// Completes when the key in `held`, from [`KeyQueue::acquire`], is deleted. This reveals a
    /// revoked lease immediately, whereas the session learns of it only at its next renewal.
    ///
    /// # Errors
    /// Returns `Error::Status` or `Error::Login` if a member rejects a request.
    pub async fn deleted(mut client: Client, held: &RangeResponse) -> Result<()> {
        let own = &held.kvs[0];
        let mut revision = held.header.unwrap_or_default().revision;
        loop {
            wait_for_change(&mut client, (own.key.clone(), Bytes::new()), revision).await?;

            let read = RangeRequest { key: own.key.clone(), ..RangeRequest::default() };
            let found = client.call_persistently(read).await?;
            if found.kvs.first().is_none_or(|kv| kv.create_revision != own.create_revision) {
                return Ok(());
            }
            revision = found.header.unwrap_or_default().revision;
        }
    }

    /// Leaves the queue by revoking the lease. Returns whether the session's key existed until this
    /// call. If it did, a lock that the session acquired was held without interruption.
    ///
    /// # Errors
    /// Returns `Error::Timeout` after one TTL, and `Error::Status` or `Error::Login` if a member
    /// rejects a request.
    pub async fn release(&self, client: &mut Client, session: Session) -> Result<bool> {
        let key = self.key(session.lease());
        session.close(client, key).await
    }

    fn key(&self, lease: i64) -> Bytes {
        [&self.prefix[..], format!("{lease:x}").as_bytes()].concat().into()
    }

    /// Appends this lease's key to the queue unless it is already there, and returns the key. The
    /// condition makes the transaction idempotent, and therefore safe to resend.
    async fn join(&self, client: &mut Client, lease: i64, value: Bytes) -> Result<Bytes> {
        let key = self.key(lease);
        let is_absent = Compare {
            key: key.clone(),
            target: CompareTarget::Create.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        };
        let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
        let put = RequestOp { request: Some(Request::RequestPut(put)) };

        let txn = TxnRequest { compare: vec![is_absent], success: vec![put], failure: Vec::new() };
        client.call_persistently(txn).await?;
        Ok(key)
    }

    /// Waits until `key` is the oldest in the queue. Returns the range response for the key, or
    /// `None` if it is gone because its lease expired.
    async fn wait_until_first(
        &self,
        client: &mut Client,
        key: &Bytes,
    ) -> Result<Option<RangeResponse>> {
        loop {
            let own = client
                .call_persistently(RangeRequest { key: key.clone(), ..Default::default() })
                .await?;
            let Some(own_key) = own.kvs.first() else { return Ok(None) };
            let revision = own.header.unwrap_or_default().revision;

            // Each contender watches only its predecessor, so that a release wakes only one.
            let older = RangeRequest {
                max_create_revision: own_key.create_revision - 1,
                ..self.first_by_age(SortOrder::Descend, revision)
            };
            let older = match client.call_persistently(older).await {
                Err(error) if error.is(Compacted) => continue,
                older => older?,
            };
            let Some(predecessor) = older.kvs.first() else { return Ok(Some(own)) };

            wait_for_change(client, (predecessor.key.clone(), Bytes::new()), revision).await?;
        }
    }

    /// Calls `on_leader` with the key and value of the current leader, and of each later one.
    ///
    /// # Errors
    /// Returns `Error::Status` or `Error::Login` if a member rejects a request.
    pub async fn observe(
        &self,
        client: &mut Client,
        mut on_leader: impl FnMut(&RangeResponse),
    ) -> Result<Infallible> {
        let mut last_leader = Vec::new();
        let mut report_if_new = |oldest: RangeResponse| {
            if !oldest.kvs.is_empty() && oldest.kvs != last_leader {
                let leader = RangeResponse { count: 0, more: false, ..oldest };
                on_leader(&leader);
                last_leader = leader.kvs;
            }
        };

        loop {
            self.follow(client, &mut report_if_new).await?;
        }
    }

    /// Calls `each` with the oldest key (if any), initially and after every change to the queue.
    /// Returns when changes can no longer be followed. Calling it again resumes from the current
    /// state.
    async fn follow(&self, client: &mut Client, mut each: impl FnMut(RangeResponse)) -> Result<()> {
        let mut oldest = client.call_persistently(self.first_by_age(SortOrder::Ascend, 0)).await?;
        let mut revision = oldest.header.unwrap_or_default().revision;
        loop {
            each(oldest);

            let changed = wait_for_change(client, prefix_range(&self.prefix), revision).await?;
            let Some(changed) = changed else { return Ok(()) };
            revision = changed;

            // Read at that revision, so that even a short-lived leader is reported.
            oldest = match client
                .call_persistently(self.first_by_age(SortOrder::Ascend, revision))
                .await
            {
                Err(error) if error.is(Compacted) => return Ok(()),
                oldest => oldest?,
            };
        }
    }

    /// Builds a request for the queue's oldest or newest key at `revision` (0 for the latest).
    fn first_by_age(&self, order: SortOrder, revision: i64) -> RangeRequest {
        let (key, range_end) = prefix_range(&self.prefix);
        RangeRequest {
            key,
            range_end,
            revision,
            limit: 1,
            sort_target: SortTarget::Create.into(),
            sort_order: order.into(),
            ..RangeRequest::default()
        }
    }
}

/// Waits for the first change to a key range after revision `after`, and returns its revision.
/// Returns `None` if the member cancels the watch first, for example after a compaction.
async fn wait_for_change(
    client: &mut Client,
    (key, range_end): (Bytes, Bytes),
    after: i64,
) -> Result<Option<i64>> {
    let start_revision = after + 1;
    let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let mut watch = ResumingWatch::new(client.clone(), create);

    loop {
        let response = watch.next().await?;
        if response.canceled {
            break;
        }
        if let Some(changed) = response.events.first().and_then(|event| event.kv.as_ref()) {
            // The watch may have failed over, and its member is known to work.
            *client = watch.into_client();
            return Ok(Some(changed.mod_revision));
        }
    }

    tokio::time::sleep(WATCH_PAUSE).await;
    Ok(None)
}
