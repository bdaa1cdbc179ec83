//! Health checks on voters and learners, and their metrics.

use super::script::WAIT;
use crate::binary;
use crate::support::client::{channel, get_request, kv, with_timeout};
use crate::support::members::{add_member, move_leader, start_three_members, wait_for_state};
use detcd_proto::health::health_check_response::ServingStatus;
use detcd_proto::health::health_client::HealthClient;
use detcd_proto::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest};
use harness::http2::{END_HEADERS, END_STREAM, HEADERS, frame, get_headers, preface_with};
use harness::{Cluster, eventually, http, metrics};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// Over HTTP/1, a check runs to its end even if the client disconnects. Over HTTP/2, it is dropped.
#[tokio::test]
async fn abandoned_checks_count_as_failed() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    move_leader(&urls, 0).await;

    // The counter of checks has no series until the first check.
    http::get(&urls[0], "/readyz");
    let count = |name| metrics::value(&urls[0], name).unwrap();
    let failures = count("etcd_server_health_failures");
    let checks = count("etcd_server_healthchecks_total");

    cluster.kill(1).unwrap();
    cluster.kill(2).unwrap();
    let mut bytes = preface_with(&[]);
    for (stream, path) in [(1, "/health"), (3, "/readyz/linearizable_read")] {
        bytes.extend(frame(HEADERS, END_HEADERS | END_STREAM, stream, &get_headers(path)));
    }

    let mut socket = TcpStream::connect(urls[0].trim_start_matches("http://")).await.unwrap();
    socket.write_all(&bytes).await.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
    drop(socket);

    eventually(WAIT, "a failed /health", || count("etcd_server_health_failures") > failures);
    eventually(WAIT, "a failed /readyz", || count("etcd_server_healthchecks_total") > checks);
}

/// Operators wait for a learner's `/health` before they promote it.
#[tokio::test]
async fn learner_is_healthy_but_not_ready() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let index = cluster.add().unwrap();
    let learner = cluster.members[index].client_url.clone();
    let peer_url = &cluster.members[index].peer_url;
    add_member(&cluster.members[0].client_url, peer_url, /* is_learner */ true).await;
    cluster.spawn_joining(index, &[0]).unwrap();
    wait_for_state(&learner, "serving").await;

    for (path, status) in [
        ("/health", 200),
        ("/health?serializable=false", 200),
        ("/health?serializable=true", 200),
        ("/health?exclude=NOSPACE", 200),
        ("/livez", 200),
        ("/livez/serializable_read", 200),
        ("/readyz", 503),
        ("/readyz?exclude=non_learner", 200),
        ("/readyz/data_corruption", 200),
        ("/readyz/serializable_read", 200),
        ("/readyz/linearizable_read", 200),
        ("/readyz/non_learner", 503),
        ("/readyz/non_learner?exclude=non_learner", 503),
    ] {
        let response = http::get_async(&learner, path).await;
        assert_eq!(response.status, status, "{path}: {}", response.body);
    }

    let mut health = HealthClient::new(channel(&learner));
    for rejection in [
        with_timeout(health.check(HealthCheckRequest::default())).await.unwrap_err(),
        with_timeout(health.list(HealthListRequest {})).await.unwrap_err(),
        with_timeout(health.watch(HealthCheckRequest::default())).await.unwrap_err(),
        with_timeout(kv(&learner).range(get_request("key"))).await.unwrap_err(),
    ] {
        assert_eq!(rejection.message(), "etcdserver: rpc not supported for learner");
    }

    // Only the checks of the local state pass without a leader.
    cluster.kill(0).unwrap();
    assert_eq!(http::get_async(&learner, "/health?serializable=true").await.status, 200);
    assert_eq!(http::get_async(&learner, "/health").await.status, 503);
}

#[tokio::test]
async fn grpc_health_lists_the_server_as_its_only_service() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let mut health = HealthClient::new(channel(&cluster.members[0].client_url));

    let listed = with_timeout(health.list(HealthListRequest {})).await.unwrap();
    let serving = HealthCheckResponse { status: ServingStatus::Serving.into() };
    assert_eq!(listed.statuses, [(String::new(), serving)].into());
}
