//! The requests that the tests of a switch send. Each must succeed.

use crate::support::client::{op, put_request};
use detcd_client::Client;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::request_op::Request;

/// Puts a key with this lease, or with none if it is 0. Returns the revision.
pub(super) async fn put(client: &mut Client, key: &str, lease: i64) -> i64 {
    let response = client.call(pb::PutRequest { lease, ..put_request(key, "v") }).await;
    response.expect("a put").header.expect("a header").revision
}

pub(super) async fn delete(client: &mut Client, key: &str, range_end: &str) {
    let key = key.to_string().into();
    let range_end = range_end.to_string().into();
    client.call(pb::DeleteRangeRequest { key, range_end, prev_kv: false }).await.expect("a delete");
}

pub(super) async fn compact(client: &mut Client, revision: i64) {
    client.call(pb::CompactionRequest { revision, physical: true }).await.expect("a compaction");
}

/// Puts 300 keys; every second one has the lease.
pub(super) async fn put_many(client: &mut Client, prefix: &str, lease: i64) {
    for batch in 0..3 {
        let mut requests = Vec::new();
        for number in 0..100 {
            let put = put_request(&format!("{prefix}{:03}", batch * 100 + number), "v");
            requests
                .push(Request::RequestPut(pb::PutRequest { lease: lease * (number % 2), ..put }));
        }
        client.call(txn(requests)).await.expect("a transaction");
    }
}

pub(super) async fn grant(client: &mut Client, id: i64, ttl: i64) {
    client.call(pb::LeaseGrantRequest { id, ttl }).await.expect("a lease");
}

/// The TTL with which a lease was granted, or 0 if it does not exist.
pub(super) async fn ttl(client: &mut Client, id: i64) -> i64 {
    client.call(pb::LeaseTimeToLiveRequest { id, keys: false }).await.expect("a TTL").granted_ttl
}

/// A transaction of these operations, without a compare.
pub(super) fn txn(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let success = requests.into_iter().map(op).collect();
    pb::TxnRequest { success, ..Default::default() }
}

/// A transaction that puts `count` keys with this prefix.
pub(super) fn puts(prefix: &str, count: usize) -> pb::TxnRequest {
    txn((0..count).map(|n| Request::RequestPut(put_request(&format!("{prefix}{n}"), "v"))))
}
