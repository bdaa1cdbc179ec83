//! Ordinary clients beside a greedy one, which sends the largest requests allowed, one after the
//! other.

use crate::options::Options;
use crate::stats::Sample;
use crate::watches::puts_beside;
use crate::workload::{kv, open, value};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::request_op::Request;
use prost::bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tonic::Status;

/// The largest request that etcd allows by default, less what is around its values.
const REQUEST_BYTES: usize = (3 << 20) / 2 - 8192;
/// The largest number of operations that etcd allows in a transaction by default.
const OPERATIONS: usize = 128;

/// Puts of one client beside `clients` greedy ones.
pub(crate) async fn put_beside(options: &Options) -> Result<(Sample, Duration), Status> {
    let endpoints = options.endpoints.iter().cycle().take(options.clients).cloned().collect();
    let rounds = Arc::new(AtomicU64::new(0));
    let counted = rounds.clone();
    let greedy = move |endpoint: String| {
        let counted = counted.clone();
        async move { send_large(&endpoint, &counted).await }
    };
    let measured = puts_beside(options, endpoints, greedy).await;
    println!("    beside {} rounds of large requests", rounds.load(Ordering::Relaxed));
    measured
}

/// Writes one large value, then as many keys as a transaction may, reads all keys, and deletes and
/// compacts what it wrote. Does this again and again.
async fn send_large(endpoint: &str, rounds: &AtomicU64) -> Result<(), Status> {
    let mut client = kv(&open(endpoint).await.map_err(Status::unavailable)?);
    let put = |number: usize, size: usize| pb::PutRequest {
        key: Bytes::from(format!("/greedy/{number:03}")),
        value: value(size),
        ..Default::default()
    };
    let all = Bytes::from_static(&[0]);
    loop {
        client.put(put(0, REQUEST_BYTES)).await?;
        let puts = (0..OPERATIONS).map(|number| put(number, REQUEST_BYTES / OPERATIONS));
        let success = puts.map(|put| pb::RequestOp { request: Some(Request::RequestPut(put)) });
        client.txn(pb::TxnRequest { success: success.collect(), ..Default::default() }).await?;
        let everything =
            pb::RangeRequest { key: all.clone(), range_end: all.clone(), ..Default::default() };
        client.range(everything).await?;
        let (key, range_end) = ("/greedy/".into(), "/greedy0".into());
        let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: true };
        let header = client.delete_range(delete).await?.into_inner().header;
        let revision = header.map_or(0, |header| header.revision);
        client.compact(pb::CompactionRequest { revision, physical: true }).await?;
        rounds.fetch_add(1, Ordering::Relaxed);
    }
}
