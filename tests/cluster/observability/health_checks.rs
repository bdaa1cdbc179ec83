//! The metrics of health checks.

use super::script::WAIT;
use crate::support::members::{move_leader, start_three_members};
use harness::http2::{END_HEADERS, END_STREAM, HEADERS, frame, get_headers, preface_with};
use harness::{eventually, http, metrics};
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
