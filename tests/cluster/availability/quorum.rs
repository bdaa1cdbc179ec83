//! Behavior of the only running member in a three-member cluster.

use crate::binary;
use crate::support::client::{bounded, get_request, kv, put, put_request, status, wait_writable};
use crate::support::members::wait_state;
use harness::{Cluster, eventually_async};
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// Five seconds plus two election timeouts, as in etcd.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// Margin added to the server's timeouts to allow for a busy machine.
const SLACK: Duration = Duration::from_secs(4);
/// The limit for an immediate response on a busy machine.
const IMMEDIATE: Duration = Duration::from_secs(1);

/// Waits until the member reports no leader.
async fn without_leader(url: &str) {
    eventually_async(Duration::from_secs(15), &format!("{url} has no leader"), async || {
        status(url).await.is_ok_and(|status| status.leader == 0)
    })
    .await;
}

/// Checks a response's status code and message, and that its latency is within `between`.
fn expect<T: std::fmt::Debug>(
    what: &str,
    response: Result<T, Status>,
    texts: &[&str],
    took: Duration,
    between: std::ops::Range<Duration>,
) {
    let status = response.expect_err(what);
    assert_eq!(status.code(), Code::Unavailable, "{what}: {status:?}");
    assert!(texts.contains(&status.message()), "{what}: {status:?}");
    assert!(between.contains(&took), "{what} took {took:?}, not {between:?}");
}

#[tokio::test]
async fn member_without_quorum_rejects_requests_and_logs_missing_peers() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let urls = cluster.endpoints();
    let url = urls[0].clone();
    assert!(wait_writable(&url, SLACK + REQUEST_TIMEOUT).await, "cluster should accept writes");
    put(&url, "kept", "value").await.unwrap();

    cluster.kill(1).unwrap();
    cluster.kill(2).unwrap();
    without_leader(&url).await;

    let begin = Instant::now();
    let read = bounded(kv(&url).range(get_request("kept", true))).await;
    assert_eq!(read.expect("reads should still work").kvs.len(), 1);
    let errors = status(&url).await.expect("status should still work").errors;
    assert!(errors.iter().any(|text| text == "etcdserver: no leader"), "{errors:?}");
    assert!(begin.elapsed() < 2 * IMMEDIATE, "local requests should not wait for quorum");

    // Requests that require a leader are rejected once an election outlasts the election timeout.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    let begin = Instant::now();
    let mut request = tonic::Request::new(put_request("key", "value"));
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let response = bounded(kv(&url).put(request)).await;
    let at_once = Duration::ZERO..IMMEDIATE;
    expect("hasleader", response, &["etcdserver: no leader"], begin.elapsed(), at_once);

    let mut reader = kv(&url);
    let begin = Instant::now();
    let waited = REQUEST_TIMEOUT - IMMEDIATE..REQUEST_TIMEOUT + SLACK;
    let (written, read) = futures::join!(
        put(&url, "key", "value"),
        bounded(reader.range(get_request("kept", false)))
    );
    let took = begin.elapsed();
    expect("a put", written, &["etcdserver: no leader"], took, waited.clone());
    let texts = ["etcdserver: no leader", "etcdserver: request timed out"];
    expect("a linearizable read", read, &texts, took, waited);

    let log = cluster.log(0).unwrap();
    let missing = format!("waiting for m1 {}", cluster.members[1].peer_url);
    assert!(log.contains(&missing), "{missing}: {log}");

    cluster.spawn(1).unwrap();
    assert!(wait_writable(&url, REQUEST_TIMEOUT + SLACK).await, "quorum should accept writes");
}

#[tokio::test]
async fn first_member_logs_missing_peers_and_becomes_ready_with_quorum() {
    let mut cluster = Cluster::prepare(&binary(), 3, &[]).unwrap();
    cluster.spawn(0).unwrap();
    cluster.wait_for_log(0, "no quorum yet: waiting for m1 http://", REQUEST_TIMEOUT + SLACK).await;
    wait_state(&cluster.members[0].client_url, "catching-up").await;
    let log = cluster.log(0).unwrap();
    assert!(!log.contains("ready to serve client requests"), "{log}");

    cluster.spawn(1).unwrap();
    cluster.wait_ready(0, REQUEST_TIMEOUT + SLACK).expect("two members should form a quorum");
    put(&cluster.members[0].client_url, "key", "value")
        .await
        .expect("ready member should accept writes");
}
