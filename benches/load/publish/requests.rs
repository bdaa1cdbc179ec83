//! The connections and requests that several parts of the benchmark use.

use crate::failover::leader;
use crate::workload::{key, kv, open, value};
use anyhow::{Context, Error, Result, ensure};
use bytes::Bytes;
use detcd_proto::etcdserverpb as pb;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use harness::Cluster;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::kv_client::KvClient;
use pb::request_op::Request;
use std::time::Duration;
use tonic::transport::Channel;

/// The number of transactions in flight while a store is filled.
const FILL_CLIENTS: usize = 200;

/// The client URLs, with the leader's first.
pub(super) async fn endpoints(cluster: &Cluster) -> Result<Vec<String>> {
    let mut urls = cluster.endpoints();
    let first = leader(&urls, Duration::from_secs(30)).await.map_err(Error::msg)?;
    urls.rotate_left(first);
    Ok(urls)
}

/// Opens connections to the members in turn. The first goes to the leader.
pub(super) async fn connect(cluster: &Cluster, count: usize) -> Result<Vec<Channel>> {
    let urls = endpoints(cluster).await?;
    let attempts = urls.iter().cycle().take(count).map(|url| open(url));
    try_join_all(attempts).await.map_err(Error::msg)
}

/// Writes the keys numbered `0..keys`, and returns the revision of each transaction.
///
/// etcd keeps its last 5,000 log entries in memory, whatever their size. Where memory is measured,
/// `keys_per_txn` must be small, or the fill would count against etcd.
pub(super) async fn fill(
    cluster: &Cluster,
    keys: u64,
    value_bytes: usize,
    keys_per_txn: u64,
) -> Result<Vec<i64>> {
    let channels = connect(cluster, cluster.members.len()).await?;
    let transactions = (0..keys).step_by(keys_per_txn as usize).map(|first| {
        let numbers = first..keys.min(first + keys_per_txn);
        let puts = numbers.map(|number| Request::RequestPut(put(key(number), value(value_bytes))));
        let txn = pb::TxnRequest { success: puts.map(operation).collect(), ..Default::default() };
        let mut client = kv(&channels[0]);
        async move { commit(&mut client, txn).await }
    });
    let revisions = stream::iter(transactions).buffered(FILL_CLIENTS).try_collect().await?;

    // A linearizable read returns once its member has applied all of this.
    for channel in &channels {
        read(&mut kv(channel), key(0), false).await?;
    }
    Ok(revisions)
}

pub(super) fn put(key: Bytes, value: Bytes) -> pb::PutRequest {
    pb::PutRequest { key, value, ..Default::default() }
}

/// Reads one key. It is an error if the key does not exist.
pub(super) async fn read(
    client: &mut KvClient<Channel>,
    key: Bytes,
    serializable: bool,
) -> Result<()> {
    let request = pb::RangeRequest { key, serializable, ..Default::default() };
    let response = client.range(request).await?.into_inner();
    ensure!(response.kvs.len() == 1, "a read has not found its key");
    Ok(())
}

/// Puts as Kubernetes does: only if the key still has `revision`, which is 0 for a new key.
/// Returns the new revision. It is an error if the comparison fails.
pub(super) async fn update(
    client: &mut KvClient<Channel>,
    put: pb::PutRequest,
    revision: i64,
) -> Result<i64> {
    let compare = pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: put.key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let read = pb::RangeRequest { key: put.key.clone(), ..Default::default() };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![operation(Request::RequestPut(put))],
        failure: vec![operation(Request::RequestRange(read))],
    };
    commit(client, txn).await
}

async fn commit(client: &mut KvClient<Channel>, txn: pb::TxnRequest) -> Result<i64> {
    let response = client.txn(txn).await?.into_inner();
    ensure!(response.succeeded, "the comparison of a transaction has failed");
    Ok(response.header.context("a response has no header")?.revision)
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}
