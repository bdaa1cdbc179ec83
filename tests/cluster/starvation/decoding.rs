//! Unauthenticated requests that are cheap to send but expensive to decode.

use super::greedy::{self, flood_size};
use super::target::Target;
use crate::support::auth::enable_auth;
use bytes::Bytes;
use detcd_proto::etcdserverpb::MemberAddRequest;
use detcd_rpc::http::rpc_paths;
use futures::future::{join_all, poll_fn};
use harness::{grpc, http};
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost_reflect::DescriptorPool;
use std::io::Write;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;
use tonic::{Code, Status};

const TOO_LARGE: &str = "etcdserver: request is too large";

/// Sends a gRPC request body verbatim, and returns the final status.
async fn call(channel: &Channel, path: &str, body: &[u8]) -> Status {
    let mut request = hyper::Request::post(path).header("content-type", "application/grpc");
    // The first byte of a gRPC message says whether it is compressed.
    if body.first() == Some(&1) {
        request = request.header("grpc-encoding", "gzip");
    }
    let request = request.body(Body::new(Full::new(Bytes::copy_from_slice(body)))).unwrap();

    let mut channel = channel.clone();
    poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
    let (head, body) = match channel.call(request).await {
        Ok(response) => response.into_parts(),
        Err(error) => return Status::unavailable(error.to_string()),
    };
    let body = body.collect().await.unwrap();
    Status::from_header_map(body.trailers().unwrap_or(&head.headers)).unwrap()
}

fn gzipped(bytes: &[u8]) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    gzip.write_all(bytes).unwrap();
    grpc::compressed_message(&gzip.finish().unwrap())
}

/// Sends concurrent `MemberAdd` requests with these URLs, and checks that some reach `expected`.
/// The others may be evicted, depending on the available memory.
async fn flood_with_urls(target: &Target, urls: Vec<String>, count: usize, expected: &str) {
    let body = gzipped(&MemberAddRequest { peer_ur_ls: urls, is_learner: true }.encode_to_vec());
    let channel = greedy::channel(&target.url);
    let calls = (0..count).map(|_| call(&channel, "/etcdserverpb.Cluster/MemberAdd", &body));

    let statuses = target.serves_during(join_all(calls)).await;
    assert!(statuses.iter().any(|status| status.message() == expected), "{statuses:?}");
}

async fn check_compressed_url_flood(mut target: Target) {
    target.token = Some(enable_auth(&target.url).await);
    flood_with_urls(&target, vec!["http://a:1".into(); 125_000], flood_size(60, 120), TOO_LARGE)
        .await;

    // These requests are within every limit, so only the fair queues protect the leader.
    let long_urls = vec![format!("http://{}:1", "a".repeat(120)); 1000];
    flood_with_urls(&target, long_urls, flood_size(120, 1000), "etcdserver: user name is empty")
        .await;
}

#[tokio::test]
async fn compressed_flood_keeps_the_leader_with_a_memory_limit() {
    check_compressed_url_flood(Target::start(&[]).await).await;
}

#[tokio::test]
async fn compressed_flood_keeps_the_leader_without_a_memory_limit() {
    check_compressed_url_flood(Target::start_without_memory_limit(&[]).await).await;
}

#[tokio::test]
async fn every_rpc_on_every_port_rejects_too_many_fields() {
    let target = Target::start_without_memory_limit(&[]).await;
    // Field 100 is unknown in every message.
    let fields = b"\xa0\x06\0".repeat(17_000);
    let bodies = [grpc::message(&fields), gzipped(&fields)];
    let json = format!(r#"{{"unknown":[{}0]}}"#, "0,".repeat(17_000));

    let channel = greedy::channel(&target.url);
    for (path, json_paths) in rpc_paths() {
        let expected = if path.ends_with("/Txn") { "too many operations" } else { TOO_LARGE };
        for body in &bodies {
            let status = call(&channel, path, body).await;
            assert!(status.message().contains(expected), "{path}: {status:?}");
        }
        for path in json_paths {
            let request = http::Request::post(&target.url, &format!("/v3/{path}")).body(&json);
            let response = request.send_async().await.unwrap();
            assert!(response.body.contains(expected), "{path}: {response:?}");
        }
    }

    let channel = greedy::channel(&target.cluster.members[target.member].peer_url);
    let pool = DescriptorPool::decode(detcd_proto::DESCRIPTORS).unwrap();
    for rpc in pool.get_service_by_name("detcd.raft.Peer").unwrap().methods() {
        let path = format!("/detcd.raft.Peer/{}", rpc.name());
        assert_eq!(call(&channel, &path, &bodies[0]).await.message(), TOO_LARGE, "{path}");

        // A second message has no such limit, so it must not be decoded for an unknown sender.
        let then_malformed = [grpc::message(b""), grpc::message(b"\xff")].concat();
        assert_ne!(call(&channel, &path, &then_malformed).await.code(), Code::Internal, "{path}");
    }
}

/// etcd 3.7.5 returns these errors for an empty DATA frame.
#[tokio::test]
async fn empty_body_is_rejected_as_a_missing_request() {
    let target = Target::start_without_memory_limit(&[]).await;
    let channel = greedy::channel(&target.url);

    let unary = call(&channel, "/etcdserverpb.KV/Put", b"").await;
    assert_eq!((unary.code(), unary.message()), (Code::Unknown, "EOF"));

    let streaming = call(&channel, "/etcdserverpb.Maintenance/Snapshot", b"").await;
    assert_eq!(streaming.code(), Code::Internal);
    assert!(streaming.message().contains("received no request message"), "{streaming:?}");
}
