//! Invalid bytes, invalid requests and members of another cluster: each gets a clear error, and the
//! member neither loses data nor panics.

use crate::binary;
use crate::support::client::{channel, get_request, host, kv, with_timeout};
use crate::support::client::{op, put, put_request, status, wait_writable};
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Member, eventually_async, http2, metrics};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use tonic::Code;

/// Timeout for startup or shutdown on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The defaults of `--max-txn-ops` and `--max-request-bytes`.
const MAX_TXN_OPS: usize = 128;
const MAX_REQUEST_BYTES: usize = 1_572_864;

/// Sends invalid bytes, and reads until the server closes the connection or stays silent.
fn send_invalid(url: &str, bytes: &[u8]) {
    let mut stream = TcpStream::connect(host(url)).unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();

    // The server may close the connection before it has read everything.
    let _ = stream.write_all(bytes);
    let mut response = [0_u8; 1024];
    while matches!(stream.read(&mut response), Ok(count) if count > 0) {}
}

/// Pseudo-random bytes, the same in every run.
fn random_bytes(length: usize) -> Vec<u8> {
    let mut state = 0x2545_F491_4F6C_DD1D_u64;
    let mut bytes = Vec::with_capacity(length);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.push(state as u8);
    }
    bytes
}

#[tokio::test]
async fn garbage_on_either_port_changes_nothing() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let Member { client_url, peer_url, .. } = &cluster.members[0];
    put(client_url, "key", "value").await.unwrap();

    let inputs: Vec<Vec<u8>> = vec![
        random_bytes(100_000),
        vec![0; 5000],
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        b"POST /etcdserverpb.KV/Put HTTP/1.1\r\ncontent-length: 3\r\n\r\nabc".to_vec(),
        [http2::PREFACE, &random_bytes(10_000)].concat(),
        // The start of a TLS handshake.
        vec![0x16, 0x03, 0x01, 0x00, 0xff, 0x01],
    ];
    for url in [client_url, peer_url] {
        for bytes in &inputs {
            send_invalid(url, bytes);
        }
    }

    let read = with_timeout(kv(client_url).range(get_request("key"))).await.unwrap();
    assert_eq!(read.kvs[0].value.as_ref(), b"value");
    assert_eq!(read.header.unwrap().revision, 2, "expected exactly one write");
    let log = cluster.log(0).unwrap();
    assert!(!log.contains("panicked"), "{log}");
}

#[tokio::test]
async fn peer_from_another_cluster_is_rejected() {
    let ours = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = ours.endpoints().remove(0);
    put(&url, "key", "value").await.unwrap();
    let term = status(&url).await.unwrap().raft_term;

    // Configure a separate two-member cluster that lists our member as its second peer.
    let mut foreign = Cluster::prepare(&binary(), 2, &[]).unwrap();
    foreign.members[1].peer_url.clone_from(&ours.members[0].peer_url);
    foreign.spawn(0).unwrap();
    eventually_async(TIMEOUT, "the peer is rejected", async || {
        foreign.log(0).unwrap().contains("cluster ID mismatch")
    })
    .await;

    // Our member never connects to that cluster, so only the rejection can raise its alert.
    let theirs = foreign.endpoints().remove(0);
    assert_eq!(metrics::value_async(&theirs, "detcd_foreign_members").await.unwrap(), 1.0);

    put(&url, "key", "again").await.unwrap();
    assert_eq!(status(&url).await.unwrap().raft_term, term, "term should not change");

    if let Ok(status) = status(&theirs).await {
        assert_eq!(status.leader, 0, "the other cluster should have no leader");
    }
    let log = ours.log(0).unwrap();
    assert!(!log.contains("panicked"), "{log}");
}

#[tokio::test]
async fn invalid_requests_return_etcd_error_messages() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, TIMEOUT).await, "member should accept writes");
    let mut client = kv(&url);

    // Write revisions 3 to 7, and compact up to revision 4.
    for number in 0..5 {
        client.put(put_request("key", &number.to_string())).await.unwrap();
    }
    let compaction = |revision| pb::CompactionRequest { revision, physical: false };
    client.compact(compaction(4)).await.unwrap();

    let no_key = "etcdserver: key is not provided";
    assert_fails(client.put(put_request("", "value")), Code::InvalidArgument, no_key).await;
    assert_fails(client.range(get_request("")), Code::InvalidArgument, no_key).await;

    let unknown_order = pb::RangeRequest { sort_order: 9, ..get_request("key") };
    let message = "etcdserver: invalid sort option";
    assert_fails(client.range(unknown_order), Code::InvalidArgument, message).await;

    let read_at = |revision| pb::RangeRequest { revision, ..get_request("key") };
    let future = "etcdserver: mvcc: required revision is a future revision";
    assert_fails(client.range(read_at(1_000_000)), Code::OutOfRange, future).await;
    assert_fails(client.compact(compaction(1_000_000)), Code::OutOfRange, future).await;
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_fails(client.range(read_at(2)), Code::OutOfRange, compacted).await;

    let put_op = |key: &str| op(pb::request_op::Request::RequestPut(put_request(key, "value")));
    let txn = |success| pb::TxnRequest { success, ..Default::default() };
    let too_many = (0..=MAX_TXN_OPS).map(|number| put_op(&format!("many-{number}"))).collect();
    let message = "etcdserver: too many operations in txn request";
    assert_fails(client.txn(txn(too_many)), Code::InvalidArgument, message).await;

    let duplicate = vec![put_op("same"), put_op("same")];
    let message = "etcdserver: duplicate key given in txn request";
    assert_fails(client.txn(txn(duplicate)), Code::InvalidArgument, message).await;

    let too_large = put_request("key", &"h".repeat(MAX_REQUEST_BYTES));
    let message = "etcdserver: request is too large";
    assert_fails(client.put(too_large), Code::InvalidArgument, message).await;

    let read = with_timeout(client.range(get_request("key"))).await.unwrap();
    let revision = read.header.unwrap().revision;
    assert_eq!(revision, read.kvs[0].mod_revision, "rejected request modified the store");

    let unimplemented = tonic::client::Grpc::new(channel(&url));
    let status = call_unknown_method(unimplemented).await;
    assert_eq!(status.code(), Code::Unimplemented, "{status:?}");
}

async fn assert_fails<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    code: Code,
    message: &str,
) {
    let status = with_timeout(call).await.map(drop).expect_err(message);
    assert_eq!((status.code(), status.message()), (code, message));
}

/// Calls a nonexistent method.
async fn call_unknown_method(
    mut client: tonic::client::Grpc<tonic::transport::Channel>,
) -> tonic::Status {
    client.ready().await.unwrap();
    let path = "/etcdserverpb.KV/Nonsense".parse().unwrap();
    let codec = tonic_prost::ProstCodec::<pb::PutRequest, pb::PutResponse>::default();
    let request = tonic::Request::new(put_request("key", "value"));
    let response = client.unary(request, path, codec).await;
    response.map(drop).expect_err("no such method")
}
