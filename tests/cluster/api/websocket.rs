//! The JSON gateway over WebSocket. Tests named `as_in_etcd_...` also pass on etcd 3.7.

use crate::binary;
use crate::support::client::{channel, put};
use base64::prelude::*;
use detcd_proto::etcdserverpb as pb;
use futures::{SinkExt, StreamExt};
use harness::{Cluster, eventually_async, http, metrics};
use pb::lease_client::LeaseClient;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

/// A step that takes this long is considered hung.
const TIMEOUT: Duration = Duration::from_secs(15);

type Socket = WebSocketStream<TcpStream>;
type Headers<'a> = &'a [(&'static str, &'a str)];

fn start(flags: &[&str]) -> (Cluster, String) {
    let cluster = Cluster::start(&binary(), 1, flags).unwrap();
    let url = cluster.members[0].client_url.clone();
    (cluster, url)
}

/// Opens a WebSocket, or returns the HTTP status if the handshake is rejected.
async fn open(url: &str, path: &str, headers: Headers<'_>) -> Result<Socket, u16> {
    let address = url.trim_start_matches("http://");
    let mut request = format!("ws://{address}/v3/{path}").into_client_request().unwrap();
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }

    match client_async(request, TcpStream::connect(address).await.unwrap()).await {
        Ok((socket, _)) => Ok(socket),
        Err(Error::Http(response)) => Err(response.status().as_u16()),
        Err(error) => panic!("the handshake failed: {error}"),
    }
}

async fn next(socket: &mut Socket) -> Message {
    tokio::time::timeout(TIMEOUT, socket.next()).await.expect("timed out").unwrap().unwrap()
}

async fn next_json(socket: &mut Socket) -> Value {
    let message = next(socket).await;
    let Message::Text(text) = message else { panic!("expected text, got {message:?}") };
    assert!(!text.ends_with('\n'));
    serde_json::from_str(&text).unwrap()
}

async fn close_code(socket: &mut Socket) -> CloseCode {
    let message = next(socket).await;
    let Message::Close(Some(frame)) = message else { panic!("no close frame: {message:?}") };
    frame.code
}

/// Pings the member. A pong also proves that it has read everything sent earlier.
async fn is_open(socket: &mut Socket) -> bool {
    if socket.send(Message::Ping("".into())).await.is_err() {
        return false;
    }
    let reply = tokio::time::timeout(TIMEOUT, socket.next()).await.expect("timed out");
    matches!(reply, Some(Ok(Message::Pong(_))))
}

/// Sends a request, and returns the next response.
async fn round_trip(socket: &mut Socket, request: Value) -> Value {
    socket.send(Message::text(request.to_string())).await.unwrap();
    next_json(socket).await
}

fn watch(key: &str) -> Value {
    json!({ "create_request": { "key": BASE64_STANDARD.encode(key) } })
}

async fn post(url: &str, path: &str, body: Value) -> Value {
    let request = http::Request::post(url, &format!("/v3/{path}")).body(body.to_string());
    let response = request.send_async().await.unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    serde_json::from_str(&response.body).unwrap()
}

/// Enables authentication and returns a token for `root`.
async fn enable_auth(url: &str) -> String {
    let root = json!({ "name": "root", "password": "secret" });
    post(url, "auth/user/add", root.clone()).await;
    post(url, "auth/user/grant", json!({ "user": "root", "role": "root" })).await;
    post(url, "auth/enable", json!({})).await;
    post(url, "auth/authenticate", root).await["token"].as_str().unwrap().to_string()
}

/// Whether a client with these headers can create a watcher.
async fn may_watch(url: &str, headers: Headers<'_>) -> bool {
    let mut socket = open(url, "watch", headers).await.unwrap();
    let response = round_trip(&mut socket, watch("a")).await;
    response["result"]["created"] == true && response["result"]["canceled"] != true
}

async fn wait_for_watchers(url: &str, count: usize) {
    eventually_async(TIMEOUT, &format!("there are {count} watchers"), async || {
        let watchers = metrics::value_async(url, "etcd_debugging_mvcc_watcher_total").await;
        watchers.unwrap() == count as f64
    })
    .await;
}

#[tokio::test]
async fn as_in_etcd_a_watch_streams_both_ways_and_ends_with_its_client() {
    let (_cluster, url) = start(&[]);
    let mut socket = open(&url, "watch", &[]).await.unwrap();
    assert_eq!(round_trip(&mut socket, watch("a")).await["result"]["created"], true);
    socket.send(Message::binary(watch("b").to_string())).await.unwrap();
    assert_eq!(next_json(&mut socket).await["result"]["watch_id"], "1");

    // Each event arrives as a single message, regardless of size.
    for length in [1, 1_000_000, 2] {
        let value = "v".repeat(length);
        put(&url, "b", &value).await.unwrap();
        let response = next_json(&mut socket).await;
        assert!(response["result"]["events"][0]["kv"]["value"] == BASE64_STANDARD.encode(value));
    }

    socket.send(Message::Ping("hello".into())).await.unwrap();
    assert_eq!(next(&mut socket).await, Message::Pong("hello".into()));

    let cancel = json!({ "cancel_request": { "watch_id": 1 } });
    assert_eq!(round_trip(&mut socket, cancel).await["result"]["canceled"], true);
    wait_for_watchers(&url, 1).await;

    socket.close(None).await.unwrap();
    assert!(next(&mut socket).await.is_close());
    wait_for_watchers(&url, 0).await;
}

#[tokio::test]
async fn as_in_etcd_each_renewal_of_a_lease_gets_a_response() {
    let (_cluster, url) = start(&[]);
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 7 };
    LeaseClient::new(channel(&url)).lease_grant(grant).await.unwrap();

    let mut socket = open(&url, "lease/keepalive", &[]).await.unwrap();
    for _ in 0..3 {
        assert_eq!(round_trip(&mut socket, json!({ "ID": 7 })).await["result"]["TTL"], "60");
    }
}

#[tokio::test]
async fn as_in_etcd_token_is_accepted_as_subprotocol_or_cookie() {
    let (_cluster, url) = start(&["--bcrypt-cost=4"]);
    let token = enable_auth(&url).await;

    assert!(may_watch(&url, &[("sec-websocket-protocol", &format!("Bearer, {token}"))]).await);
    assert!(may_watch(&url, &[("cookie", &format!("a=b; token={token}"))]).await);
    assert!(!may_watch(&url, &[("sec-websocket-protocol", "Bearer, wrong.1")]).await);
    assert!(!may_watch(&url, &[]).await);
}

#[tokio::test]
async fn as_in_etcd_unlisted_host_and_unknown_version_are_rejected() {
    let (_cluster, url) = start(&["--host-whitelist=127.0.0.1"]);
    assert_eq!(open(&url, "watch", &[("host", "evil.example")]).await.err(), Some(421));
    assert_eq!(open(&url, "watch", &[("sec-websocket-version", "8")]).await.err(), Some(400));
}

#[tokio::test]
async fn cross_origin_requests_cannot_authenticate_with_a_cookie() {
    let (_cluster, url) = start(&["--bcrypt-cost=4", "--cors=*"]);
    let token = enable_auth(&url).await;
    let cookie = format!("token={token}");
    let foreign = ("origin", "http://evil.example");

    assert!(may_watch(&url, &[("origin", &url), ("cookie", &cookie)]).await);
    assert!(!may_watch(&url, &[foreign, ("cookie", &cookie)]).await);
    assert!(may_watch(&url, &[foreign, ("authorization", &token)]).await);
}

#[tokio::test]
async fn cross_origin_websocket_is_rejected_by_default() {
    let (_cluster, url) = start(&[]);
    assert!(may_watch(&url, &[]).await);
    assert!(may_watch(&url, &[("origin", &url)]).await);
    assert!(may_watch(&url, &[("origin", &url.replace("http:", "https:"))]).await);
    assert_eq!(open(&url, "watch", &[("origin", "http://evil.example")]).await.err(), Some(403));
}

#[tokio::test]
async fn only_allowed_cors_origins_can_connect() {
    let (_cluster, url) = start(&["--cors=http://good.example:8080"]);
    assert!(may_watch(&url, &[]).await);
    assert!(may_watch(&url, &[("origin", &url)]).await);
    assert!(may_watch(&url, &[("origin", "http://good.example:8080")]).await);

    for origin in ["http://evil.example", "http://127.0.0.1:1", "null"] {
        assert_eq!(open(&url, "watch", &[("origin", origin)]).await.err(), Some(403), "{origin}");
    }
}

#[tokio::test]
async fn socket_closes_after_a_unary_response_or_an_error() {
    let (_cluster, url) = start(&[]);
    let mut socket = open(&url, "kv/put", &[]).await.unwrap();
    let put = json!({ "key": "YQ==", "value": "dnZ2".repeat(300_000) });
    let response = round_trip(&mut socket, put).await;
    assert_eq!(response["header"]["revision"], "2", "{response}");
    assert_eq!(close_code(&mut socket).await, CloseCode::Normal);

    let mut socket = open(&url, "watch", &[]).await.unwrap();
    // 3 is the gRPC code `InvalidArgument`.
    assert_eq!(round_trip(&mut socket, json!("no object")).await["code"], 3);
    assert_eq!(close_code(&mut socket).await, CloseCode::Normal);
}

#[tokio::test]
async fn oversized_frame_is_rejected_before_its_payload_arrives() {
    let (_cluster, url) = start(&[]);
    let mut socket = open(&url, "watch", &[]).await.unwrap();

    // A masked text frame of 5 MiB. The library's default would accept it.
    let header = [&[0x81, 0xff][..], &(5_u64 << 20).to_be_bytes(), &[0; 4]].concat();
    socket.get_mut().write_all(&header).await.unwrap();
    assert_eq!(close_code(&mut socket).await, CloseCode::Size);
}

#[tokio::test]
async fn unfinished_messages_count_against_the_memory_of_their_client() {
    // Unauthenticated clients together get less than half of this.
    let (_cluster, url) = start(&["--memory-limit-bytes=134217728"]);

    let mut sockets = Vec::new();
    for _ in 0..40 {
        let mut socket = open(&url, "watch", &[]).await.unwrap();
        let fragment = Frame::message(vec![b' '; 1 << 20], OpCode::Data(Data::Binary), false);
        let _may_be_rejected = socket.send(Message::Frame(fragment)).await;
        if is_open(&mut socket).await {
            sockets.push(socket);
        }
    }

    // The member either rejects new connections or closes old ones.
    let mut held = 0;
    for socket in &mut sockets {
        held += usize::from(is_open(socket).await);
    }
    assert!((1..=20).contains(&held), "the member holds {held} of 40 unfinished messages");
}

#[tokio::test]
async fn shutdown_closes_websockets() {
    let (mut cluster, url) = start(&[]);
    let mut idle = open(&url, "watch", &[]).await.unwrap();
    let mut watching = open(&url, "watch", &[]).await.unwrap();
    assert_eq!(round_trip(&mut watching, watch("a")).await["result"]["created"], true);

    cluster.terminate(0).unwrap();
    assert_eq!(close_code(&mut idle).await, CloseCode::Away);
    assert_eq!(next_json(&mut watching).await["error"]["code"], tonic::Code::Unavailable as i32);
    assert_eq!(close_code(&mut watching).await, CloseCode::Normal);
    assert!(cluster.wait_exit(0, TIMEOUT).unwrap().is_some());
}
