//! Copies keys to another cluster, and then every change, like etcdctl's `make-mirror`.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::prefix::prefix_range;
use crate::resuming_watch::{ResumingWatch, cancel_reason};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::mvccpb::{Event, KeyValue};
use prost::bytes::Bytes;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of keys per range request during the initial copy.
const PAGE_KEYS: i64 = 1000;

/// A one-way copy of the keys with a prefix.
///
/// It waits for as long as either cluster is unavailable. However, a write with an unknown outcome
/// stops the mirror, because the write could still be applied after later ones.
pub struct Mirror {
    /// The cluster to read from.
    pub source: Client,
    /// The cluster to write to.
    pub destination: Client,
    /// Selects the keys to copy. The empty prefix selects all keys.
    pub source_prefix: Bytes,
    /// Replaces `source_prefix` at the destination.
    pub dest_prefix: Bytes,
    /// The maximum number of operations per transaction, at least 1.
    pub ops_max: usize,
    /// The first revision that has not been copied. With 0, all existing keys are copied first.
    pub next_revision: i64,
    /// The number of puts and deletes so far.
    pub copied: Arc<AtomicU64>,
}

/// Why a mirror stopped.
#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    /// A read from the source failed.
    #[error(transparent)]
    Source(Error),
    /// A write to the destination failed.
    #[error(transparent)]
    Destination(Error),
    /// The source canceled the watch with this reason, for example after a compaction.
    #[error("{0}")]
    Canceled(String),
}

impl Mirror {
    /// Copies changes until an error occurs. The changes of one revision share a transaction, up to
    /// `ops_max`.
    ///
    /// # Errors
    /// Fails if either cluster rejects a request, or if the outcome of a write is unknown.
    pub async fn run(&mut self) -> Result<Infallible, MirrorError> {
        if self.next_revision == 0 {
            self.next_revision = self.copy_all().await? + 1;
        }

        let (key, range_end) = prefix_range(&self.source_prefix);
        let start_revision = self.next_revision;
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };

        // As in etcdctl. A new stream would start after the last event, which may be compacted.
        let mut watch = ResumingWatch::new(self.source.clone(), create).waiting_for_leader();
        loop {
            let response = watch.next().await.map_err(MirrorError::Source)?;
            if response.canceled {
                return Err(MirrorError::Canceled(cancel_reason(&response)));
            }

            for events in response.events.chunk_by(|left, right| revision(left) == revision(right))
            {
                self.replay(events).await.map_err(MirrorError::Destination)?;
                self.next_revision = revision(&events[0]) + 1;
            }
        }
    }

    /// Copies all keys at a single revision, and returns that revision.
    async fn copy_all(&mut self) -> Result<i64, MirrorError> {
        let (key, range_end) = prefix_range(&self.source_prefix);
        let mut request = RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() };
        loop {
            let page = self.source.call_persistently(request.clone()).await;
            let page = page.map_err(MirrorError::Source)?;
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }

            // One put per key, because a batch could exceed the destination's unknown limits.
            for kv in &page.kvs {
                let put = self.put(kv);
                self.destination
                    .call_without_timeout(put)
                    .await
                    .map_err(MirrorError::Destination)?;
                self.copied.fetch_add(1, Ordering::Relaxed);
            }

            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(request.revision),
            }
        }
    }

    /// Applies the events of one revision to the destination.
    async fn replay(&mut self, events: &[Event]) -> Result<()> {
        for part in events.chunks(self.ops_max) {
            let success = part.iter().map(|event| self.operation(event)).collect();
            let txn = TxnRequest { success, ..TxnRequest::default() };
            self.destination.call_without_timeout(txn).await?;
            self.copied.fetch_add(part.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    fn operation(&self, event: &Event) -> RequestOp {
        let kv = event.kv.clone().unwrap_or_default();
        let request = match event.r#type() {
            EventType::Put => Request::RequestPut(self.put(&kv)),
            EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
                key: self.dest_key(&kv.key),
                ..DeleteRangeRequest::default()
            }),
        };
        RequestOp { request: Some(request) }
    }

    fn put(&self, kv: &KeyValue) -> PutRequest {
        PutRequest { key: self.dest_key(&kv.key), value: kv.value.clone(), ..PutRequest::default() }
    }

    fn dest_key(&self, key: &[u8]) -> Bytes {
        let suffix = key.strip_prefix(&self.source_prefix[..]).unwrap_or(key);
        [&self.dest_prefix[..], suffix].concat().into()
    }
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
