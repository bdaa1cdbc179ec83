//! How RangeStream splits a range into chunks.
//!
//! As in etcd, a chunk is empty only if it is the whole stream. Kubernetes fails a list at an empty
//! chunk, and takes `count` and `more` from the chunk with the last key.

use crate::binary;
use crate::support::client::{kv, put, with_timeout};
use detcd_proto::etcdserverpb as pb;
use harness::Cluster;

/// A request for the keys from `start` up to `end`.
fn range(start: &'static str, end: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: start.into(), range_end: end.into(), ..Default::default() }
}

/// Returns the number of keys, `count` and `more` of each chunk.
async fn chunks(url: &str, request: pb::RangeRequest) -> Vec<(usize, i64, bool)> {
    let mut stream = with_timeout(kv(url).range_stream(request)).await.unwrap();
    let mut chunks = Vec::new();
    while let Some(response) = stream.message().await.unwrap() {
        let chunk = response.range_response.unwrap();
        chunks.push((chunk.kvs.len(), chunk.count, chunk.more));
    }
    chunks
}

/// Starts a member with the keys `k00` to `k49`, written at revisions 2 to 51.
async fn start() -> (Cluster, String) {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    for number in 0..50 {
        put(&url, &format!("k{number:02}"), "value").await.unwrap();
    }
    (cluster, url)
}

#[tokio::test]
async fn last_keys_of_a_page_arrive_with_the_count_as_in_etcd() {
    let (_cluster, url) = start().await;
    let page = |limit, revision| pb::RangeRequest { limit, revision, ..range("k", "l") };

    assert_eq!(chunks(&url, page(1, 2)).await, [(1, 1, false)]);
    assert_eq!(chunks(&url, page(1, 3)).await, [(1, 2, true)]);
    assert_eq!(chunks(&url, page(10, 0)).await, [(10, 50, true)]);
    assert_eq!(chunks(&url, range("k00", "k10")).await, [(10, 10, false)]);
}

#[tokio::test]
async fn deleted_keys_cause_no_empty_chunk_as_in_etcd() {
    let (_cluster, url) = start().await;
    let delete =
        pb::DeleteRangeRequest { key: "k00".into(), range_end: "k49".into(), prev_kv: false };
    let deleted = with_timeout(kv(&url).delete_range(delete)).await.unwrap();
    let revision = deleted.header.unwrap().revision;
    // A read of the past visits deleted keys, which a read of the latest revision skips.
    put(&url, "other", "value").await.unwrap();

    let one_key = pb::RangeRequest { revision, ..range("k", "l") };
    assert_eq!(chunks(&url, one_key).await, [(1, 1, false)]);
    let no_keys = pb::RangeRequest { revision, ..range("k", "k49") };
    assert_eq!(chunks(&url, no_keys).await, [(0, 0, false)]);
}
