//! Streams with `hasleader` metadata close when the member loses its leader; others stay open.

use crate::binary;
use crate::support::client::{RPC_TIMEOUT, channel, put, wait_writable, with_timeout};
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use detcd_proto::health::HealthCheckRequest;
use detcd_proto::health::health_client::HealthClient;
use detcd_proto::v3electionpb::LeaderRequest;
use detcd_proto::v3electionpb::election_client::ElectionClient;
use futures::{Stream, StreamExt, stream};
use harness::http::Connection;
use harness::{Cluster, http};
use std::fmt::Debug;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status, Streaming};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const NO_LEADER: &str = "etcdserver: no leader";

#[tokio::test]
async fn only_streams_that_require_a_leader_end_without_one() {
    let mut cluster = Cluster::start(&binary(), 2, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, RPC_TIMEOUT).await, "cluster should accept writes");
    put(&url, "election/1", "candidate").await.unwrap();

    let create = WatchCreateRequest { key: "key".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watches = WatchClient::new(channel(&url));
    let mut plain_watch = open(watches.watch(keep_open(create.clone()))).await;
    let watch = open(watches.watch(require_leader(keep_open(create)))).await;

    let request = require_leader(keep_open(LeaseKeepAliveRequest { id: 1 }));
    let keep_alive = open(LeaseClient::new(channel(&url)).lease_keep_alive(request)).await;

    let request = require_leader(LeaderRequest { name: "election".into() });
    let observe = open(ElectionClient::new(channel(&url)).observe(request)).await;

    let request = require_leader(HealthCheckRequest::default());
    let health = open(HealthClient::new(channel(&url)).watch(request)).await;

    let mut json = open_json_keep_alive(&url).await;

    let killed_at = Instant::now();
    cluster.kill(1).unwrap();
    expect_no_leader("watch", watch).await;
    assert!(killed_at.elapsed() >= 2 * ELECTION_TIMEOUT, "stream closed too early");
    expect_no_leader("keep-alive", keep_alive).await;
    expect_no_leader("observe", observe).await;
    expect_no_leader("health", health).await;
    expect_line(&mut json, NO_LEADER).await;

    timeout(ELECTION_TIMEOUT, plain_watch.message()).await.expect_err("watch should stay open");
}

fn require_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

/// One request, after which the client keeps its side of the stream open.
fn keep_open<T>(request: T) -> impl Stream<Item = T> {
    stream::iter([request]).chain(stream::pending())
}

/// Opens a stream, and reads its first response.
async fn open<T>(
    call: impl Future<Output = Result<Response<Streaming<T>>, Status>>,
) -> Streaming<T> {
    let mut responses = with_timeout(call).await.unwrap();
    let first = timeout(RPC_TIMEOUT, responses.message()).await.expect("timed out");
    first.unwrap().unwrap();
    responses
}

async fn expect_no_leader<T: Debug>(name: &str, mut responses: Streaming<T>) {
    let Ok(Err(status)) = timeout(RPC_TIMEOUT, responses.message()).await else {
        panic!("{name} stream did not end with an error");
    };
    assert_eq!((status.code(), status.message()), (Code::Unavailable, NO_LEADER), "{name}");
}

async fn open_json_keep_alive(url: &str) -> Connection {
    let request = http::Request::post(url, "/v3/lease/keepalive")
        .header("Grpc-Metadata-Hasleader", "true")
        .body(r#"{"ID":1}"#);
    let mut connection = Connection::open(url).await.unwrap();
    timeout(RPC_TIMEOUT, connection.send_streaming(&request)).await.expect("timed out").unwrap();

    expect_line(&mut connection, "\"result\"").await;
    connection
}

/// Asserts that the next line of a JSON stream contains `text`.
async fn expect_line(connection: &mut Connection, text: &str) {
    let line = timeout(RPC_TIMEOUT, connection.read_line()).await.expect("timed out");
    let line = String::from_utf8(line.unwrap()).unwrap();
    assert!(line.contains(text), "no {text} in {line}");
}
