//! Tests plain HTTP and gRPC on the same port, using one in-process server and a real socket.

use crate::fixture::Machine;
use detcd_config::Origins;
use detcd_config::url::Url;
use detcd_env::ManualClock;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RangeResponse,
};
use detcd_proto::raftpb::peer_client::PeerClient;
use detcd_proto::raftpb::{PeerBatch, PeerHeader};
use detcd_rpc::http;
use detcd_rpc::http::{HostPolicy, HttpListener, Options, Threads};
use detcd_server::{Limits, Server, ServerConfig};
use futures::StreamExt;
use harness::forwarder::Forwarder;
use harness::http::{Connection, Request, Response};
use harness::http2::{
    ACK, CANCEL, DATA, END_HEADERS, END_STREAM, FRAME_HEAD_BYTES, HEADERS, PING, PREFACE,
    REFUSED_STREAM, RST_STREAM, SETTINGS, WINDOW_UPDATE, authority, data_frames, frame,
    get_headers, grpc_headers, header, preface_with, read_frame_of,
};
use harness::{Wait, eventually_async, grpc, metrics};
use serde_json::{Value, json};
use sim_machine::heap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

/// A step that takes this long is considered hung.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A server that serves clients on its own port.
struct Member {
    server: Server,
    address: String,
    /// Dropping it closes the port.
    listening: oneshot::Sender<()>,
}

impl Member {
    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    fn stop(self) {
        drop(self.listening);
        self.server.stop();
    }
}

async fn start() -> Member {
    start_with(options()).await
}

/// Starts a member whose connections are served by this many threads.
async fn start_with_threads(count: usize) -> Member {
    let threads = Threads::start(count).unwrap();
    start_with(Options { threads: Some(Arc::new(threads)), ..options() }).await
}

async fn start_with(options: Options) -> Member {
    start_with_limits(Limits::default(), options).await
}

async fn start_with_limits(limits: Limits, options: Options) -> Member {
    let config = ServerConfig { segment_bytes: 1 << 20, limits, ..ServerConfig::default() };
    let server = Machine::with_real_clock().start(config).await;

    let listener = HttpListener::clients(&server.handle(), options);
    let (address, listening) = listen(listener).await;
    Member { server, address, listening }
}

/// Typical client port options: the JSON gateway is enabled and any hostname is allowed.
fn options() -> Options {
    Options {
        descriptors: 1024,
        max_concurrent_streams: 100,
        gateway: true,
        policy: HostPolicy::default(),
        audit: None,
        threads: None,
        keepalive_interval: Duration::from_secs(7200),
        keepalive_timeout: Duration::from_secs(20),
        observes_process: true,
        disk_monitor: None,
        flight: None,
        ready_deadline: Default::default(),
    }
}

/// Serves a listener on its own port until the returned sender is dropped.
async fn listen(port: Arc<HttpListener>) -> (String, oneshot::Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();

    let (stop, stopped) = oneshot::channel();
    let shutdown = async move { drop(stopped.await) };
    tokio::spawn(http::serve(
        Box::new(detcd_net::tls::Listener::from(listener)),
        port,
        Box::pin(shutdown),
    ));
    (address, stop)
}

/// Sends these bytes, and returns everything that the server sends until it closes the connection.
async fn exchange(address: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();

    let mut response = Vec::new();
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await;
    // After invalid input, the server may also reset the connection.
    drop(read.expect("server should close the connection"));
    String::from_utf8_lossy(&response).into_owned()
}

async fn send_request(address: &str, method: &str, path: &str) -> Response {
    send_with_body(address, method, path, "").await
}

async fn send_with_body(address: &str, method: &str, path: &str, body: &str) -> Response {
    send(Request::new(method, address, path).host("x").body(body)).await
}

async fn send(request: Request) -> Response {
    tokio::time::timeout(TIMEOUT, request.send_async()).await.expect("timed out").unwrap()
}

#[tokio::test]
async fn health_probes_are_served_on_the_grpc_port() {
    let member = start().await;
    let get = |path| send_request(&member.address, "GET", path);

    let health = get("/health").await;
    assert_eq!(health.status, 200);
    assert_eq!(health.body, "{\"health\":\"true\",\"reason\":\"\"}");
    assert!(health.head.contains("content-type: text/plain"));
    assert_eq!(get("/livez").await.body, "ok\n");

    let verbose = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n\
                   [+]non_learner ok\nok\n";
    assert_eq!(get("/readyz?verbose").await.body, verbose);
    let single = get("/readyz/non_learner?verbose").await;
    assert_eq!((single.status, single.body.as_str()), (200, "[+]non_learner ok\nok\n"));
    let excluded = get("/readyz?verbose&exclude=linearizable_read&exclude=nonsense").await.body;
    assert!(!excluded.contains("linearizable") && excluded.ends_with("ok\n"));

    member.stop();
}

#[tokio::test]
async fn version_and_debug_vars_are_served_on_the_grpc_port() {
    let member = start().await;
    let get = |path| send_request(&member.address, "GET", path);

    let version = get("/version").await.body;
    assert!(version.starts_with("{\"etcdserver\":\"3.7.5\",\"etcdcluster\":\"3.7.0\""));
    assert!(get("/debug/vars").await.body.contains("\"raftState\":\"StateLeader\""));

    member.stop();
}

#[tokio::test]
async fn unknown_http_path_or_method_is_rejected() {
    let member = start().await;

    assert_eq!(send_request(&member.address, "GET", "/nonsense").await.status, 404);
    assert_eq!(send_request(&member.address, "POST", "/health").await.status, 405);

    member.stop();
}

#[tokio::test]
async fn metrics_count_both_grpc_and_http_requests() {
    let member = start().await;
    let get = |path| send_request(&member.address, "GET", path);

    assert_eq!(get("/health").await.status, 200);
    let put = PutRequest { key: "a".into(), value: "b".into(), ..PutRequest::default() };
    let client = KvClient::connect(member.url()).await;
    let mut client = client.unwrap();
    let header = client.put(put).await.unwrap().into_inner().header;
    assert_eq!(header.unwrap().revision, 2);

    let page = metrics::scrape_async(&member.address).await.unwrap();
    assert_eq!(page.value("etcd_server_has_leader"), Ok(1.0));
    assert_eq!(page.value("etcd_debugging_mvcc_current_revision"), Ok(2.0));
    assert_eq!(page.value("etcd_server_health_success"), Ok(1.0));
    let puts = "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\",\
                grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
    assert_eq!(page.value(puts), Ok(1.0));

    member.stop();
}

#[tokio::test]
async fn invalid_input_closes_only_its_own_connection() {
    let member = start().await;

    // A HEADERS frame that declares 16 MiB, and one whose payload is not valid HPACK.
    let long_frame = [PREFACE, &[0xff, 0xff, 0xff, 1, 4, 0, 0, 0, 1, 7, 7, 7]].concat();
    let bad_headers = [PREFACE, &[0, 0, 3, 1, 4, 0, 0, 0, 1, 0xff, 0xff, 0xff]].concat();
    for bytes in [&b"\0\x01\x02\xff\r\n\r\n"[..], b"GET\r\n\r\n", &long_frame, &bad_headers] {
        exchange(&member.address, bytes).await;
    }
    assert_eq!(send_request(&member.address, "GET", "/livez").await.status, 200);

    member.stop();
}

#[tokio::test]
async fn idle_connections_are_closed_with_their_listener() {
    let member = start().await;
    send_request(&member.address, "GET", "/livez").await;

    let mut idle = TcpStream::connect(&member.address).await.unwrap();
    idle.write_all(PREFACE).await.unwrap();
    drop(member.listening);
    let mut rest = Vec::new();
    let end = tokio::time::timeout(TIMEOUT, idle.read_to_end(&mut rest)).await;
    assert!(end.is_ok(), "idle connection outlived its listener");
    member.server.stop();
}

/// Sends a JSON request and returns the HTTP status and response object.
async fn post(address: &str, path: &str, body: &str) -> (u16, Value) {
    let Response { status: code, head, body } = send_with_body(address, "POST", path, body).await;
    assert!(head.contains("content-type: application/json"), "{head}");
    assert!(!head.contains("access-control-allow-origin"), "{head}");
    (code, serde_json::from_str(&body).unwrap())
}

#[tokio::test]
async fn disabled_json_gateway_responds_with_404() {
    let member = start_with(Options { gateway: false, ..options() }).await;
    let response = send_with_body(&member.address, "POST", "/v3/kv/range", "{}").await;
    assert_eq!((response.status, response.body.as_str()), (404, "404 page not found\n"));
    member.stop();
}

#[tokio::test]
async fn json_gateway_mirrors_the_grpc_api() {
    let member = start().await;
    let address = &member.address;

    // In base64, `Zm9v` is foo and `YmFy` is bar.
    let (code, put) = post(address, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
    assert_eq!((code, &put["header"]["revision"]), (200, &json!("2")));

    let (_, range) = post(address, "/v3beta/kv/range", r#"{"key":"Zm9v","unknown":[1]}"#).await;
    let kv = json!({
        "key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy"
    });
    assert_eq!(range["kvs"], json!([kv]));
    assert_eq!(range["count"], json!("1"));
    assert!(range.get("more").is_none(), "default values should be omitted");

    let swap = r#"{"compare":[{"target":"VERSION","key":"Zm9v","version":"0"}],
        "failure":[{"requestRange":{"key":"Zm9v","limit":1}}]}"#;
    let (_, txn) = post(address, "/v3/kv/txn", swap).await;
    assert_eq!(txn["responses"][0]["response_range"]["kvs"], json!([kv]));
    assert!(txn.get("succeeded").is_none());

    member.stop();
}

#[tokio::test]
async fn json_gateway_errors_match_etcd() {
    let member = start().await;
    let address = &member.address;

    let (code, rejected) = post(address, "/v3/kv/range", "").await;
    let text = "etcdserver: key is not provided";
    assert_eq!((code, rejected), (400, json!({ "code": 3, "error": text, "message": text })));
    assert_eq!(post(address, "/v3/lease/revoke", r#"{"ID":7}"#).await.0, 404);

    // etcd responds to this call through an internal client, which loses the status code.
    let (code, rejected) = post(address, "/v3/lock/lock", r#"{"name":"Zm9v","lease":7}"#).await;
    assert_eq!((code, &rejected["code"]), (500, &json!(2)), "{rejected}");
    assert_eq!(post(address, "/v3/nonsense", "{}").await.0, 404);

    let bodies = ["{", "[]", "null", r#"{"key":"!"}"#, r#"{"key":"Zm9v","limit":"x"}"#, "{}{}"];
    for malformed in bodies {
        let (code, rejected) = post(address, "/v3/kv/range", malformed).await;
        assert_eq!((code, &rejected["code"]), (400, &json!(3)), "{malformed}");
    }

    let response = send_request(address, "GET", "/v3/kv/range").await;
    assert_eq!(response.status, 501);
    assert!(response.body.contains("Method Not Allowed"), "{response:?}");

    member.stop();
}

#[tokio::test]
async fn large_json_messages_round_trip() {
    let member = start().await;
    let address = &member.address;

    // These messages are large enough to be transcoded on the blocking pool in both directions.
    let value = "QUJD".repeat(100_000);
    let put = format!(r#"{{"key":"bG9uZw==","value":"{value}"}}"#);
    assert_eq!(post(address, "/v3/kv/put", &put).await.0, 200);
    let (_, range) = post(address, "/v3/kv/range", r#"{"key":"bG9uZw=="}"#).await;
    assert_eq!(range["kvs"][0]["value"], value);

    member.stop();
}

#[tokio::test]
async fn oversized_json_requests_are_rejected() {
    let member = start().await;
    let address = &member.address;

    // The first body exceeds the gRPC message limit, and the second exceeds the HTTP body limit.
    for (bytes, limit) in [(3_000_000, "vs. 2097152"), (5_000_000, "vs. 4194304")] {
        let long = format!(r#"{{"key":"Zm9v","value":"{}"}}"#, "AAAA".repeat(bytes / 4));
        let response = send_with_body(address, "POST", "/v3/kv/put", &long).await;
        assert_eq!(response.status, 429, "{bytes}: {response:?}");
        assert!(response.body.contains(limit), "{bytes}: {response:?}");
    }

    member.stop();
}

#[tokio::test]
async fn idle_http1_connection_stays_open() {
    let member = start().await;
    let clock = ManualClock::new();
    let mut handle = member.server.handle();
    handle.clock = Arc::new(clock.clone());
    let (address, _listening) = listen(HttpListener::clients(&handle, options())).await;

    let mut connection = Connection::open(&address).await.unwrap();
    let request = Request::get(&address, "/version");
    for _ in 0..3 {
        let head = connection.send(&request).await.expect("connection should still be open");
        assert_eq!(head.status, 200);
        connection.read_body().await.unwrap();

        // A request on another connection gives any expired timer a chance to fire.
        clock.advance(Duration::from_secs(3600));
        assert_eq!(send_request(&address, "GET", "/version").await.status, 200);
    }
    member.stop();
}

#[tokio::test]
async fn host_whitelist_and_cors_apply_to_http1() {
    let origins = Url::parse_list("http://pages.example:8080").unwrap();
    let policy = HostPolicy::new(&Origins::Listed(origins), &["known.example".to_string()]);
    let member = start_with(Options { policy, ..options() }).await;
    let send_request = async |method: &str, path: &str, host: &str, origin: &str| {
        let request = Request::new(method, &member.address, path);
        send(request.host(host).header("origin", origin)).await
    };

    for (method, path) in [("GET", "/health"), ("POST", "/v3/cluster/member/list")] {
        let foreign = send_request(method, path, "foreign.example:2379", "x").await;
        assert_eq!(foreign.status, 421, "{foreign:?}");

        let known =
            send_request(method, path, "known.example:2379", "http://pages.example:8080").await;
        assert_eq!(known.status, 200, "{known:?}");
        assert!(known.head.contains("access-control-allow-origin: http://pages.example:8080"));

        let elsewhere = send_request(method, path, "known.example", "http://other.example").await;
        assert_eq!(elsewhere.status, if method == "GET" { 200 } else { 403 });
        assert!(!elsewhere.head.contains("access-control"));
    }

    member.stop();
}

/// Sends a chunked JSON request on a new connection, and leaves both directions open.
async fn open_stream(address: &str, request: Request) -> Connection {
    let mut connection = Connection::open(address).await.unwrap();
    let head = tokio::time::timeout(TIMEOUT, connection.send_streaming(&request)).await;
    assert_eq!(head.expect("timed out").unwrap().status, 200);
    connection
}

/// The next line of JSON in a stream.
async fn next_line(stream: &mut Connection) -> Value {
    let line = tokio::time::timeout(TIMEOUT, stream.read_line()).await.expect("timed out");
    serde_json::from_slice(&line.unwrap()).expect("stream should have another message")
}

#[tokio::test]
async fn a_streaming_call_sends_one_line_for_each_message() {
    let member = start().await;
    let request = Request::post(&member.address, "/v3/watch")
        .header("grpc-metadata-hasleader", "true")
        .body(r#"{"create_request":{"key":"Zm9v","watch_id":"7"}}"#);
    let mut stream = open_stream(&member.address, request).await;

    let created = next_line(&mut stream).await;
    assert_eq!(created["result"]["created"], json!(true));
    assert_eq!(created["result"]["watch_id"], json!("7"));

    post(&member.address, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
    let event = &next_line(&mut stream).await["result"]["events"][0];
    assert_eq!((&event["kv"]["value"], &event["kv"]["version"]), (&json!("YmFy"), &json!("1")));

    // The client sends another request in the same stream.
    let cancel = r#"{"cancel_request":{"watch_id":7}}"#;
    stream.send_chunk(cancel).await.unwrap();
    assert_eq!(next_line(&mut stream).await["result"]["canceled"], json!(true));
    drop(stream);

    member.stop();
}

#[tokio::test]
async fn rejected_json_stream_returns_an_http_error_and_a_single_line() {
    let member = start().await;

    // The API version is not valid UTF-8.
    let odd = b"POST /v3/watch HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
                grpc-metadata-client-api-version: \xe9\r\ncontent-length: 2\r\n\r\n{}";
    let rejected = exchange(&member.address, odd).await;
    assert!(rejected.starts_with("HTTP/1.1 400 "), "{rejected}");
    assert_eq!(rejected.matches("invalid client api version").count(), 1, "{rejected}");

    // Unparsable input is rejected before the response begins.
    let response = send_with_body(&member.address, "POST", "/v3/watch", "{]").await;
    assert_eq!(response.status, 400, "{response:?}");
    assert!(response.body.contains("\"code\":3"), "{response:?}");

    member.stop();
}

#[tokio::test]
async fn watch_ends_when_its_client_disconnects_mid_body() {
    let member = start().await;
    let create = r#"{"create_request":{"key":"Zm9v"}}"#;

    for sends_malformed_json in [false, true] {
        let request = Request::post(&member.address, "/v3/watch").body(create);
        let mut stream = open_stream(&member.address, request).await;
        assert_eq!(next_line(&mut stream).await["result"]["created"], json!(true));

        if sends_malformed_json {
            stream.send_chunk("{]").await.unwrap();
        }
        drop(stream);
        eventually_async(TIMEOUT, "the stream ends", async || {
            let streams = "etcd_debugging_mvcc_watch_stream_total";
            metrics::value_async(&member.address, streams).await.unwrap() == 0.0
        })
        .await;
    }

    member.stop();
}

#[tokio::test]
async fn proclaim_without_a_lease_grants_a_new_one() {
    let member = start().await;
    let address = &member.address;

    let campaign = json!({ "name": "Zm9v", "value": "YmFy" }).to_string();
    let (_, mut elected) = post(address, "/v3/election/campaign", &campaign).await;
    let mut leader = elected["leader"].take();
    // Proclaim with a leader key that names no lease.
    let lease = leader.as_object_mut().unwrap().remove("lease");

    let proclaim = json!({ "leader": leader, "value": "YmF6" }).to_string();
    assert_eq!(post(address, "/v3/election/proclaim", &proclaim).await.0, 200);

    let get = json!({ "key": leader["key"] }).to_string();
    let (_, range) = post(address, "/v3/kv/range", &get).await;
    let kv = &range["kvs"][0];
    assert_eq!(kv["value"], "YmF6");
    assert!(kv["lease"].is_string() && kv.get("lease") != lease.as_ref(), "{kv}");

    member.stop();
}

const PING_FRAME_BYTES: usize = FRAME_HEAD_BYTES + 8;

/// An empty gRPC message: the compression flag and a zero length.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

/// Opens an HTTP/2 connection and sends these frames.
async fn send_frames(address: &str, frames: &[Vec<u8>]) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let sent = [preface_with(&[]), frames.concat()].concat();
    stream.write_all(&sent).await.unwrap();
    stream
}

async fn first_data(stream: &mut TcpStream) -> Vec<u8> {
    let data = tokio::time::timeout(TIMEOUT, read_frame_of(stream, DATA)).await;
    data.unwrap().expect("connection should stay open")
}

/// etcdctl 3.4 sends a full URL as `:authority` for endpoints taken from the member list.
#[tokio::test]
async fn authority_header_may_be_a_full_url() {
    let member = start().await;
    for path in ["/etcdserverpb.KV/Txn", "/etcdserverpb.Maintenance/Status"] {
        let head = [authority("http://host:123"), grpc_headers(path)].concat();
        let frames =
            [frame(HEADERS, END_HEADERS, 1, &head), frame(DATA, END_STREAM, 1, EMPTY_MESSAGE)];
        let mut stream = send_frames(&member.address, &frames).await;
        assert!(first_data(&mut stream).await.len() > EMPTY_MESSAGE.len(), "{path}");
    }

    member.stop();
}

/// A client disconnect must not be recorded as `Unavailable`, because alerts count those calls.
#[tokio::test]
async fn watch_counts_as_canceled_when_its_client_disconnects() {
    let member = start().await;
    let head = frame(HEADERS, END_HEADERS, 1, &grpc_headers("/etcdserverpb.Watch/Watch"));

    // A gRPC message of five bytes, which creates a watch of the key `k`.
    let create = frame(DATA, 0, 1, b"\0\0\0\0\x05\x0a\x03\x0a\x01k");
    first_data(&mut send_frames(&member.address, &[head, create]).await).await;

    let handled = async |selector| metrics::value_async(&member.address, selector).await.unwrap();
    eventually_async(TIMEOUT, "the watch ends", async || {
        handled("grpc_server_handled_total").await == 1.0
    })
    .await;
    assert_eq!(handled(r#"grpc_server_handled_total{grpc_code="Canceled"}"#).await, 1.0);

    member.stop();
}

#[tokio::test]
async fn host_whitelist_applies_to_http2_endpoints() {
    let policy = HostPolicy::new(&Origins::All, &["good".to_string()]);
    let member = start_with(Options { policy, ..options() }).await;

    for (host, begin) in [("good:1", "{\"etcdserver\""), ("evil:1", "This server does not")] {
        let head = [get_headers("/version"), authority(host)].concat();
        let frames = [frame(HEADERS, END_HEADERS | END_STREAM, 1, &head)];
        let page = first_data(&mut send_frames(&member.address, &frames).await).await;
        assert!(page.starts_with(begin.as_bytes()), "{}", String::from_utf8_lossy(&page));
    }

    member.stop();
}

#[tokio::test]
async fn http2_authority_overrides_the_host_header() {
    let policy = HostPolicy::new(&Origins::All, &["good".to_string()]);
    let member = start_with(Options { policy, ..options() }).await;

    let head = [get_headers("/version"), authority("evil"), header("host", "good")].concat();
    let frames = [frame(HEADERS, END_HEADERS | END_STREAM, 1, &head)];
    let page = first_data(&mut send_frames(&member.address, &frames).await).await;
    assert!(page.starts_with(b"This server does not"), "{}", page.escape_ascii());

    member.stop();
}

#[tokio::test]
async fn grpc_path_with_a_query_is_unimplemented() {
    let member = start().await;
    let endpoint = tonic::transport::Endpoint::from_shared(member.url()).unwrap();
    let mut client = tonic::client::Grpc::new(endpoint.connect().await.unwrap());
    client.ready().await.unwrap();

    let request = tonic::Request::new(RangeRequest { key: "a".into(), ..Default::default() });
    let path = "/etcdserverpb.KV/Range?x".parse().unwrap();
    let codec = tonic_prost::ProstCodec::<RangeRequest, RangeResponse>::default();
    let error = client.unary(request, path, codec).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::Unimplemented);

    member.stop();
}

#[tokio::test]
async fn json_field_cannot_be_set_twice() {
    let member = start().await;

    for (path, body) in [
        ("/v3/kv/range", r#"{"key":"YQ==","key":"Yg=="}"#),
        ("/v3/kv/range", r#"{"key":"YQ==","range_end":"Yg==","rangeEnd":"AA=="}"#),
        ("/v3/kv/txn", r#"{"success":[{"request_put":{"key":"YQ==","k\u0065y":"Yg=="}}]}"#),
    ] {
        let (status, error) = post(&member.address, path, body).await;
        assert_eq!(status, 400, "{body}");
        assert!(error["message"].as_str().unwrap().contains("duplicate field"), "{error}");
    }

    // Unknown fields may repeat.
    let unknown = r#"{"success":[{"request_range":{"key":"YQ==","x":1,"x":2}}],"failure":null}"#;
    assert_eq!(post(&member.address, "/v3/kv/txn", unknown).await.0, 200);

    member.stop();
}

/// A proxy that ends the trailers at a bare LF sees a second request to `/nothing`, whose body must
/// not be served as a request.
#[tokio::test]
async fn chunked_trailers_cannot_smuggle_a_request() {
    let member = start().await;
    let chunked = "POST /v3/kv/txn HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n\
                   2\r\n{}\r\n0\r\n";
    let version = "GET /version HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let cover = format!("POST /nothing HTTP/1.1\r\ncontent-length: {}\r\n\r\n", version.len());

    // Only the response to `/version` contains `etcdserver`.
    let smuggled = format!("{chunked}\n{cover}{version}");
    let responses = exchange(&member.address, smuggled.as_bytes()).await;
    assert!(!responses.contains("etcdserver"), "{responses}");

    // As a control, a properly pipelined request is served.
    let pipelined = format!("{chunked}\r\n{version}");
    let responses = exchange(&member.address, pipelined.as_bytes()).await;
    assert!(responses.contains("etcdserver"), "{responses}");

    member.stop();
}

#[tokio::test]
async fn ambiguous_http1_headers_are_rejected() {
    let member = start().await;

    for (header, status) in [("host: b", 400), ("transfer-encoding: gzip, chunked", 501)] {
        let head = format!("GET /version HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{header}");
        let response = exchange(&member.address, format!("{head}\r\n\r\n").as_bytes()).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{header}: {response}");
    }

    member.stop();
}

#[tokio::test]
async fn connection_is_closed_after_an_unanswered_ping() {
    let keepalive_interval = TIMEOUT / 40;
    let keepalive_timeout = TIMEOUT / 10;
    let options = Options { keepalive_interval, keepalive_timeout, ..options() };
    let member = start_with(options).await;
    let mut stream = send_frames(&member.address, &[]).await;

    let respond_three = async {
        // The server sends its own settings, then acknowledges the client's.
        for _ in 0..2 {
            read_frame_of(&mut stream, SETTINGS).await.unwrap();
        }

        for _ in 0..3 {
            let mut ping = [0; PING_FRAME_BYTES];
            stream.read_exact(&mut ping).await.unwrap();
            let payload = &ping[FRAME_HEAD_BYTES..];
            assert_eq!(ping[..], frame(PING, 0, 0, payload));
            stream.write_all(&frame(PING, ACK, 0, payload)).await.unwrap();
        }

        // The fourth ping gets no response.
        stream.read_to_end(&mut Vec::new()).await.expect("server should close the connection")
    };

    let rest = tokio::time::timeout(TIMEOUT, respond_three).await.unwrap();
    assert_eq!(rest, PING_FRAME_BYTES, "expected exactly one unanswered ping");

    member.stop();
}

#[tokio::test]
async fn connection_survives_thousands_of_canceled_rpcs() {
    check_mass_cancellation(start().await).await;
    check_mass_cancellation(start_with_threads(2).await).await;
}

async fn check_mass_cancellation(member: Member) {
    const CALLS: usize = 5_000;
    let mut stream = TcpStream::connect(&member.address).await.unwrap();

    // Cancel each RPC immediately. The ping shows whether the connection survives.
    let mut sent = preface_with(&[]);
    for n in 0..CALLS {
        sent.extend(frame(
            HEADERS,
            END_HEADERS,
            2 * n + 1,
            &grpc_headers("/etcdserverpb.KV/Range"),
        ));
        sent.extend(frame(RST_STREAM, 0, 2 * n + 1, &CANCEL.to_be_bytes()));
    }
    sent.extend(frame(PING, 0, 0, b"are you?"));
    stream.write_all(&sent).await.unwrap();

    let pong = tokio::time::timeout(TIMEOUT, read_frame_of(&mut stream, PING)).await.unwrap();
    assert_eq!(pong.expect("connection should stay open"), b"are you?");

    member.stop();
}

/// Limits with a budget of 2.25 MiB for clients.
fn small_limits() -> Limits {
    Limits { memory_bytes: 4 << 20, ..Limits::default() }
}

/// A client opens more streams than its memory budget allows, without sending their bodies. The
/// server resets the excess with REFUSED_STREAM, and releases all memory when the client
/// disconnects.
#[tokio::test]
async fn excess_streams_are_rejected_and_their_memory_is_released() {
    let member = start_with_limits(small_limits(), unlimited_streams()).await;
    let admission = member.server.handle().admission;

    // HPACK can encode a whole header in one byte. With many headers, fewer RPCs reach the limit.
    const INDEXED_HEADER: u8 = 0x90;
    for (headers, calls) in [(0, 600), (250, 100)] {
        for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"] {
            // Complete one call first, so that the connection does not count as unauthenticated.
            let first = frame(HEADERS, END_HEADERS, 1, &grpc_headers("/etcdserverpb.KV/Txn"));
            let mut stream =
                send_frames(&member.address, &[first, frame(DATA, END_STREAM, 1, EMPTY_MESSAGE)])
                    .await;
            first_data(&mut stream).await;

            let head = [grpc_headers(path), vec![INDEXED_HEADER; headers]].concat();
            let opens = (1..=calls).flat_map(|n| frame(HEADERS, END_HEADERS, 2 * n + 1, &head));
            stream.write_all(&opens.collect::<Vec<u8>>()).await.unwrap();
            let reset = tokio::time::timeout(TIMEOUT, read_frame_of(&mut stream, RST_STREAM)).await;
            let reset =
                reset.expect("a request should be rejected").expect("connection should stay open");
            assert_eq!(reset, REFUSED_STREAM.to_be_bytes(), "{path}");

            let budget = admission.budget_bytes();
            assert!((budget * 2 / 3..budget).contains(&admission.held_bytes()));
            drop(stream);
            eventually_async(TIMEOUT, "all memory is released", async || {
                admission.held_bytes() == 0
            })
            .await;
        }
    }

    let rejected = r#"detcd_limited_total{action="rejected"}"#;
    assert!(metrics::value_async(&member.address, rejected).await.unwrap() >= 4.0);

    member.stop();
}

/// The server runs on the test's thread, so the allocator's count includes all of its memory and
/// none of another test's. The connection stays open, because closing it would hide a leak.
#[tokio::test]
async fn reset_streams_retain_no_memory() {
    const BATCH_STREAMS: usize = 50;
    const STREAMS: usize = 10_000;
    /// Less than one leaked pointer per stream, but enough for the server's background tasks.
    const GROWTH_BYTES_MAX: i64 = 4 * STREAMS as i64;
    let member = start().await;

    // A window update of 0 bytes makes the server reset the stream.
    for (kind, payload) in [(RST_STREAM, CANCEL), (WINDOW_UPDATE, 0)] {
        for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"] {
            let open = |id| frame(HEADERS, END_HEADERS, id, &grpc_headers(path));
            let reset = |id| frame(kind, 0, id, &payload.to_be_bytes());
            let mut connection = send_frames(&member.address, &[]).await;
            let mut ids = (1..).step_by(2);

            // Half of the streams are reset before their handler runs, and half while it waits.
            let mut reset_streams = async |count| {
                for _ in 0..count / BATCH_STREAMS {
                    let batch = Vec::from_iter(ids.by_ref().take(BATCH_STREAMS));
                    let (early, late) = batch.split_at(BATCH_STREAMS / 2);
                    let first = batch.iter().map(|id| open(*id));
                    send_and_ping(&mut connection, first.chain(early.iter().map(|id| reset(*id))))
                        .await;
                    send_and_ping(&mut connection, late.iter().map(|id| reset(*id))).await;
                }

                // The last handlers exit during one more round trip.
                send_and_ping(&mut connection, std::iter::empty()).await;
            };

            // Let buffers and tables reach their final capacity.
            reset_streams(10 * BATCH_STREAMS).await;
            let before_bytes = heap::used_bytes();

            reset_streams(STREAMS).await;
            let growth_bytes = heap::used_bytes() - before_bytes;
            assert!(growth_bytes < GROWTH_BYTES_MAX, "{path}, frame {kind}: {growth_bytes} bytes");
        }
    }

    member.stop();
}

/// Sends frames and waits until the server has processed them. Panics if it closes the connection.
async fn send_and_ping(stream: &mut TcpStream, frames: impl Iterator<Item = Vec<u8>>) {
    let bytes = Vec::from_iter(frames.flatten().chain(frame(PING, 0, 0, &[0; 8])));
    stream.write_all(&bytes).await.unwrap();

    let pong = tokio::time::timeout(TIMEOUT, read_frame_of(stream, PING)).await.unwrap();
    pong.expect("connection should stay open");
}

fn unlimited_streams() -> Options {
    Options { max_concurrent_streams: u32::MAX, ..options() }
}

/// The client's requests total eight times the memory budget, as do the responses.
#[tokio::test]
async fn single_client_gets_backpressure_instead_of_errors() {
    let limits =
        Limits { memory_bytes: detcd_config::settings::MEMORY_BYTES_MIN, ..Limits::default() };
    let member = start_with_limits(limits, unlimited_streams()).await;
    let client = KvClient::connect(member.url()).await.unwrap();

    let put = |n: usize| {
        let key = format!("k{}", n % 4).into();
        let value = vec![7; 400 << 10].into();
        let mut client = client.clone();
        async move { client.put(PutRequest { key, value, ..Default::default() }).await }
    };
    futures::future::try_join_all((0..240).map(put)).await.unwrap();

    let read = |_| {
        let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let mut client = client.clone();
        async move { client.range(all).await.map(|all| all.into_inner().kvs.len()) }
    };
    assert_eq!(futures::future::try_join_all((0..80).map(read)).await.unwrap(), [4; 80]);
    let delayed = r#"detcd_limited_total{action="delayed"}"#;
    assert!(metrics::value_async(&member.address, delayed).await.unwrap() > 0.0);

    drop(client);
    eventually_async(TIMEOUT, "all memory is released", async || {
        member.server.handle().admission.held_bytes() == 0
    })
    .await;

    member.stop();
}

/// A high-latency client would wait one round trip for each window update.
#[tokio::test]
async fn large_put_needs_no_window_update() {
    let member = start().await;
    let put = PutRequest { key: "k".into(), value: vec![7; 1 << 20].into(), ..Default::default() };
    let body = grpc::message(&prost::Message::encode_to_vec(&put));

    let frames = [
        frame(HEADERS, END_HEADERS, 1, &grpc_headers("/etcdserverpb.KV/Put")),
        data_frames(1, &body),
        frame(DATA, END_STREAM, 1, &[]),
    ];
    let mut stream = send_frames(&member.address, &frames).await;

    let settings = read_frame_of(&mut stream, SETTINGS).await.unwrap();
    let initial_window_of_2_mib = [0, 4, 0, 0x20, 0, 0];
    assert!(settings.chunks(6).any(|setting| setting == initial_window_of_2_mib));
    assert!(first_data(&mut stream).await.len() > EMPTY_MESSAGE.len());

    member.stop();
}

/// The client's latency makes the server grow its flow-control window for a 7 MiB request.
/// Afterward, the connection must be charged less than 64 KiB again.
#[tokio::test]
async fn idle_client_retains_little_memory_after_a_large_request() {
    let limits = Limits { max_request_bytes: 8 << 20, ..Limits::default() };
    let member = start_with_limits(limits, unlimited_streams()).await;
    let far = Forwarder::start(&member.address, Duration::from_millis(200)).unwrap();
    let mut client = KvClient::connect(far.url.clone()).await.unwrap();

    let range = RangeRequest { key: vec![7; 7 << 20].into(), ..RangeRequest::default() };
    client.range(range).await.unwrap();
    eventually_async(Wait::up_to(TIMEOUT).pause_ms(20), "memory usage drops", async || {
        (1..64 << 10).contains(&member.server.handle().admission.held_bytes())
    })
    .await;

    member.stop();
}

#[tokio::test]
async fn thousands_of_pipelined_keep_alives_all_get_a_response() {
    check_many_keep_alives(start().await).await;
    check_many_keep_alives(start_with_threads(2).await).await;
}

async fn check_many_keep_alives(member: Member) {
    const ALIVES: usize = 10_000;
    let client = LeaseClient::connect(member.url()).await;
    let mut client = client.unwrap();
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let id = client.lease_grant(grant).await.unwrap().into_inner().id;

    let requests = (0..ALIVES).map(move |_| LeaseKeepAliveRequest { id });
    let requests = futures::stream::iter(requests).chain(futures::stream::pending());
    let mut responses = client.lease_keep_alive(requests).await.unwrap().into_inner();

    for n in 0..ALIVES {
        let response = tokio::time::timeout(TIMEOUT, responses.message()).await.unwrap();
        let response = response.unwrap_or_else(|error| panic!("{n} responses, then {error}"));
        assert_eq!(response.unwrap().ttl, 60);
    }

    member.stop();
}

async fn listen_to_peers(member: &Member) -> (String, oneshot::Sender<()>) {
    let service = detcd_server::peer_http_service(member.server.peer_service());
    let options = Options { gateway: false, ..options() };
    listen(HttpListener::peers(&member.server.handle(), service, options)).await
}

#[tokio::test]
async fn peer_port_limits_input_from_unknown_peers() {
    let member = start().await;
    let (address, _listening) = listen_to_peers(&member).await;

    let client = PeerClient::connect(format!("http://{address}")).await;
    let mut client = client.unwrap();
    for (bytes, rejection) in [(10, "cluster ID mismatch"), (100_000, "peer's first message")] {
        let header = PeerHeader { peer_urls: vec!["x".repeat(bytes)], ..PeerHeader::default() };
        let batch = PeerBatch { header: Some(header), ..PeerBatch::default() };
        let call = client.messages(futures::stream::iter([batch]));

        let rejected = tokio::time::timeout(TIMEOUT, call).await.unwrap();
        let rejected = rejected.expect_err("unknown peer should be rejected");
        assert!(rejected.message().starts_with(rejection), "{rejected:?}");
    }

    member.stop();
}

#[tokio::test]
async fn peer_port_serves_only_its_own_http_endpoints() {
    let member = start().await;
    let (address, _listening) = listen_to_peers(&member).await;

    let response = send_request(&address, "GET", "/members").await;
    assert_eq!(response.status, 200);
    let members: Value = serde_json::from_str(&response.body).unwrap();
    assert!(members[0]["id"].is_u64(), "{members}");
    assert_eq!(members[1], Value::Null);

    assert_eq!(send_request(&address, "GET", "/downgrade/enabled").await.body, "false");
    assert_eq!(send_request(&address, "GET", "/metrics").await.status, 404);

    member.stop();
}
