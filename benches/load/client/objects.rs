//! Keys and requests shaped like those of Kubernetes, for `large`, `churn` and `breadth`.

use super::connections::{connect, kv};
use super::data::{mix, value};
use super::requests;
use anyhow::{Context, Result};
use bytes::Bytes;
use detcd_proto::etcdserverpb as pb;
use futures::{StreamExt, stream};
use pb::response_op::Response;
use std::ops::Range;
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::transport::Channel;

/// The first key of the range that holds all objects, and the first key after it.
pub(crate) const PREFIX: Bytes = Bytes::from_static(b"/registry/");
pub(crate) const PREFIX_END: Bytes = Bytes::from_static(b"/registry0");
/// The default page size of Kubernetes' clients.
pub(crate) const PAGE_KEYS: i64 = 500;

pub(crate) const NAMESPACES: u64 = 1000;
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Keeps preload transactions within the server's default limits.
const FILL_PUTS_MAX: usize = 128;
const FILL_BYTES_MAX: usize = 1 << 20;
const FILL_CLIENTS: usize = 24;
const FILL_RETRY_MAX: Duration = Duration::from_secs(60);

/// An object's 50-byte key. Consecutive objects belong to different namespaces, so keys that are
/// adjacent in a list are scattered on disk.
pub(crate) fn key(number: u64) -> Bytes {
    let namespace = number % NAMESPACES;
    let suffix = mix(number) >> 44;
    format!("/registry/pods/namespace-{namespace:04}/pod-{number:010}-{suffix:05x}").into()
}

/// Applies a timeout, so that a hung request counts as an error instead of blocking the run.
pub(crate) async fn with_timeout<T>(
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let outcome = tokio::time::timeout(CALL_TIMEOUT, call).await;
    outcome.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out")))
}

/// Creates the objects `0..count`, and returns the revision of each.
pub(crate) async fn fill(url: &str, count: u64, value_bytes: usize) -> Result<Vec<i64>> {
    let channel = connect(url).await?;
    let batch = (FILL_BYTES_MAX / value_bytes.max(1)).clamp(1, FILL_PUTS_MAX);
    let mut batches = stream::iter((0..count).step_by(batch))
        .map(|first| put_all(&channel, first..count.min(first + batch as u64), value_bytes))
        .buffered(FILL_CLIENTS);

    let begin = Instant::now();
    let mut revisions = Vec::new();
    while let Some(revision) = batches.next().await {
        revisions.extend(std::iter::repeat_n(revision?, batch));
        if revisions.len() % 1_000_000 < batch {
            println!("  {} keys after {:.1?}", revisions.len(), begin.elapsed());
        }
    }

    // The last batch may have been shorter.
    revisions.truncate(count as usize);
    Ok(revisions)
}

/// Writes an object as an API server does: a transaction puts it if it is still at `revision`
/// (0 for a new object), and otherwise reads it for another attempt. Returns its new revision.
pub(crate) async fn write(
    channel: &Channel,
    number: u64,
    mut revision: i64,
    value_bytes: usize,
) -> Result<i64, Status> {
    let key = key(number);
    loop {
        let put = requests::put(key.clone(), value(value_bytes));
        let request = requests::compare_and_put(put, revision);
        let mut response = kv(channel).txn(request).await?.into_inner();
        if response.succeeded {
            return Ok(response.header.unwrap_or_default().revision);
        }

        if let Some(Response::ResponseRange(range)) =
            response.responses.pop().and_then(|operation| operation.response)
            && let Some(current) = range.kvs.first()
        {
            if current.mod_revision < revision {
                return Err(Status::data_loss("an acknowledged update is lost"));
            }
            revision = current.mod_revision;
        } else {
            return Err(Status::data_loss("an object has disappeared"));
        }
    }
}

/// Reads a page that starts at `key`. Revision 0 is the latest.
pub(crate) async fn page(
    channel: &Channel,
    key: Bytes,
    revision: i64,
) -> Result<pb::RangeResponse> {
    let request = pb::RangeRequest { key, limit: PAGE_KEYS, ..all_at(revision) };
    Ok(with_timeout(kv(channel).range(request)).await?.into_inner())
}

/// Counts all objects. Revision 0 is the latest.
pub(crate) async fn count(channel: &Channel, revision: i64) -> Result<i64> {
    let request = pb::RangeRequest { count_only: true, ..all_at(revision) };
    Ok(with_timeout(kv(channel).range(request)).await?.into_inner().count)
}

/// The latest revision, by a linearizable read.
pub(crate) async fn revision(channel: &Channel) -> Result<i64> {
    let request = pb::RangeRequest { key: key(0), ..Default::default() };
    let response = with_timeout(kv(channel).range(request)).await?.into_inner();
    Ok(response.header.unwrap_or_default().revision)
}

/// One round of Kubernetes' compactor: waits, and then compacts the history from before the wait.
pub(crate) async fn compact_after(channel: &Channel, interval: Duration) -> Result<()> {
    let before = revision(channel).await;
    tokio::time::sleep(interval).await;

    let revision = before?;
    with_timeout(kv(channel).compact(pb::CompactionRequest { revision, physical: false })).await?;
    println!("  compacted up to revision {revision}");
    Ok(())
}

/// Puts these objects in one transaction, and returns its revision.
async fn put_all(channel: &Channel, numbers: Range<u64>, value_bytes: usize) -> Result<i64> {
    let begin = Instant::now();
    loop {
        let txn = requests::put_all(numbers.clone().map(key), value_bytes);
        match with_timeout(kv(channel).txn(txn)).await {
            Ok(response) => return Ok(response.into_inner().header.unwrap_or_default().revision),
            Err(status) if begin.elapsed() > FILL_RETRY_MAX => return Err(status).context("fill"),
            Err(status) => println!("  retrying preload of {numbers:?}: {}", status.message()),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// A request for all objects. Revision 0 is the latest.
pub(crate) fn all_at(revision: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: PREFIX, range_end: PREFIX_END, revision, ..Default::default() }
}
