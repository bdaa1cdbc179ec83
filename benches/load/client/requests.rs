//! The requests that several benchmarks send.

use super::connections::{connect_leader_first, kv};
use super::data::{key, value};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use detcd_proto::etcdserverpb as pb;
use futures::{StreamExt, TryStreamExt, stream};
use harness::Cluster;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use tonic::transport::Channel;

/// The number of transactions in flight while a store is filled.
const FILL_CLIENTS: usize = 200;

/// Requests a lease that outlasts the run, with a server-assigned ID.
pub(crate) const LEASE_GRANT: pb::LeaseGrantRequest = pb::LeaseGrantRequest { ttl: 3600, id: 0 };

pub(crate) fn put(key: Bytes, value: Bytes) -> pb::PutRequest {
    pb::PutRequest { key, value, ..Default::default() }
}

/// A transaction that gives each of the keys a random value.
pub(crate) fn put_all(keys: impl Iterator<Item = Bytes>, value_bytes: usize) -> pb::TxnRequest {
    txn(keys.map(|key| Request::RequestPut(put(key, value(value_bytes)))))
}

/// A transaction without comparisons.
pub(crate) fn txn(requests: impl Iterator<Item = Request>) -> pb::TxnRequest {
    pb::TxnRequest { success: requests.map(operation).collect(), ..Default::default() }
}

/// The Kubernetes compare-and-swap: puts the key if it is still at `revision`, and otherwise reads
/// it.
pub(crate) fn compare_and_put(put: pb::PutRequest, revision: i64) -> pb::TxnRequest {
    let compare = pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: put.key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let read = pb::RangeRequest { key: put.key.clone(), ..Default::default() };

    pb::TxnRequest {
        compare: vec![compare],
        success: vec![operation(Request::RequestPut(put))],
        failure: vec![operation(Request::RequestRange(read))],
    }
}

pub(crate) fn watch(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Writes the keys numbered `0..keys`, and returns the revision of each transaction.
///
/// etcd keeps its last 5,000 log entries in memory, whatever their size. Where memory is measured,
/// `keys_per_txn` must be small, or the fill would count against etcd.
pub(crate) async fn fill(
    cluster: &Cluster,
    keys: u64,
    value_bytes: usize,
    keys_per_txn: u64,
) -> Result<Vec<i64>> {
    let channels = connect_leader_first(cluster, cluster.members.len()).await?;
    let transactions = (0..keys).step_by(keys_per_txn as usize).map(|first| {
        let numbers = first..keys.min(first + keys_per_txn);
        let txn = put_all(numbers.map(key), value_bytes);
        let mut client = kv(&channels[0]);
        async move { commit(&mut client, txn).await }
    });
    let revisions = stream::iter(transactions).buffered(FILL_CLIENTS).try_collect().await?;

    // Wait for each member to apply all the writes by sending it a linearizable read.
    for channel in &channels {
        read(&mut kv(channel), key(0), false).await?;
    }
    Ok(revisions)
}

/// Ages a store by creating, deleting and compacting `count` keys, whose names include `round`.
pub(crate) async fn churn_keys(channel: &Channel, round: u64, count: u64) -> Result<()> {
    const KEYS_PER_TXN: u64 = 100;
    const VALUE_BYTES: usize = 16;
    const TXNS_IN_FLIGHT: usize = 8;

    let txns = (0..count).step_by(KEYS_PER_TXN as usize).map(|first| async move {
        let numbers = first..count.min(first + KEYS_PER_TXN);
        let keys = numbers.map(|number| format!("/events/default/{round:08}/{number:016}").into());
        kv(channel).txn(put_all(keys, VALUE_BYTES)).await.map(drop)
    });
    stream::iter(txns).buffer_unordered(TXNS_IN_FLIGHT).try_collect::<()>().await?;

    let events = pb::DeleteRangeRequest {
        key: "/events/".into(),
        range_end: "/events0".into(),
        prev_kv: false,
    };
    kv(channel).delete_range(events).await?;
    compact(channel).await
}

/// Compacts all history, and waits until the member has removed it. The preceding put lets the
/// compaction remove the latest tombstones.
pub(crate) async fn compact(channel: &Channel) -> Result<()> {
    let response = kv(channel).put(put("compacted".into(), "".into())).await?;
    let revision = response.into_inner().header.context("a response has no header")?.revision;
    kv(channel).compact(pb::CompactionRequest { revision, physical: true }).await?;
    Ok(())
}

/// Reads one key. It is an error if the key does not exist.
pub(crate) async fn read(
    client: &mut KvClient<Channel>,
    key: Bytes,
    serializable: bool,
) -> Result<()> {
    let request = pb::RangeRequest { key, serializable, ..Default::default() };
    let response = client.range(request).await?.into_inner();
    ensure!(response.kvs.len() == 1, "key not found");
    Ok(())
}

/// Puts as Kubernetes does: only if the key still has `revision`, which is 0 for a new key.
/// Returns the new revision. It is an error if the comparison fails.
pub(crate) async fn update(
    client: &mut KvClient<Channel>,
    put: pb::PutRequest,
    revision: i64,
) -> Result<i64> {
    commit(client, compare_and_put(put, revision)).await
}

/// Receives a whole backup and discards it. Returns its size in bytes.
pub(crate) async fn receive_backup(channel: Channel) -> Result<usize> {
    let response = MaintenanceClient::new(channel).snapshot(pb::SnapshotRequest {}).await?;
    let mut chunks = response.into_inner();

    let mut size_bytes = 0;
    while let Some(chunk) = chunks.message().await? {
        size_bytes += chunk.blob.len();
    }
    Ok(size_bytes)
}

async fn commit(client: &mut KvClient<Channel>, txn: pb::TxnRequest) -> Result<i64> {
    let response = client.txn(txn).await?.into_inner();
    ensure!(response.succeeded, "transaction compare failed");
    Ok(response.header.context("a response has no header")?.revision)
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}
