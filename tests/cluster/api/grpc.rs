//! Behavior that etcd inherits from its gRPC and HTTP libraries, such as deadlines and compression.
//! These tests also pass with etcd 3.7 as `DETCD_PROGRAM`.

use crate::binary;
use crate::support::client::{RPC_TIMEOUT, kv};
use bytes::Bytes;
use detcd_proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest, RangeRequest};
use detcd_proto::v3electionpb::CampaignRequest;
use detcd_proto::v3lockpb::LockRequest;
use futures::{StreamExt, stream};
use harness::{Cluster, grpc, http, http2};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::Request;
use hyper::body::Frame;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::{Code, Status};

const PUT: &str = "etcdserverpb.KV/Put";
const WATCH: &str = "etcdserverpb.Watch/Watch";
/// A protobuf-encoded `PutRequest` for the key `k`.
const PUT_KEY: &[u8] = b"\x0a\x01k";
/// A `WatchRequest` that creates a watcher on the key `k`.
const WATCH_KEY: &[u8] = b"\x0a\x03\x0a\x01k";

/// A member and a raw HTTP/2 client, which never enforces gRPC deadlines itself.
struct Member {
    url: String,
    client: SendRequest<Full<Bytes>>,
    _cluster: Cluster,
}

impl Member {
    async fn start() -> Member {
        let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
        let url = cluster.endpoints().remove(0);
        let socket = TokioIo::new(connect(&url).await);
        let (client, connection) = handshake(TokioExecutor::new(), socket).await.unwrap();
        tokio::spawn(connection);
        Member { url, client, _cluster: cluster }
    }

    /// Sends an RPC and returns its status. As in gRPC clients, a `CANCEL` reset counts as an
    /// exceeded deadline.
    async fn call(&self, method: &str, header: (&str, &str), body: Vec<u8>) -> Status {
        let request = Request::post(format!("{}/{method}", self.url));
        let mut request = request.body(Full::new(body.into())).unwrap();
        for (name, value) in [("content-type", "application/grpc"), header] {
            let name: hyper::header::HeaderName = name.parse().unwrap();
            request.headers_mut().insert(name, value.parse().unwrap());
        }

        let response_headers = with_timeout(async {
            let (head, body) = self.client.clone().send_request(request).await?.into_parts();
            let body = body.collect().await?;
            // An RPC that fails immediately has its status in the headers and no trailers.
            Ok::<_, hyper::Error>(body.trailers().cloned().unwrap_or(head.headers))
        });
        match response_headers.await {
            Ok(headers) => Status::from_header_map(&headers).unwrap_or(Status::unknown("no gRPC")),
            Err(error) if format!("{error:?}").contains("CANCEL") => Status::deadline_exceeded(""),
            Err(error) => panic!("{method}: {error:?}"),
        }
    }

    /// Sends a JSON gateway request and returns the full response.
    async fn json(&self, path: &str, timeout: &str, body: &str) -> http::Response {
        let request = http::Request::post(&self.url, &format!("/v3/{path}"))
            .header("Grpc-Timeout", timeout)
            .body(body);
        with_timeout(request.send_async()).await.unwrap()
    }

    /// Waits until the store is at `revision` and holds `count` keys.
    async fn wait_for_store(&self, revision: i64, count: i64) {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let wait = async {
            loop {
                let found = kv(&self.url).range(all.clone()).await.unwrap().into_inner();
                let found_revision = found.header.unwrap().revision;
                if found_revision == revision && found.count == count {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        with_timeout(wait).await;
    }
}

async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(RPC_TIMEOUT, work).await.expect("timed out")
}

async fn connect(url: &str) -> TcpStream {
    TcpStream::connect(url.trim_start_matches("http://")).await.unwrap()
}

#[tokio::test]
async fn lock_and_election_waiters_are_dequeued_at_their_deadline() {
    let member = Member::start().await;
    let lock = LockRequest { name: "foo".into(), lease: 0 }.encode_to_vec();
    let campaign = CampaignRequest { name: "foo".into(), ..Default::default() }.encode_to_vec();

    let held =
        member.call("v3lockpb.Lock/Lock", ("grpc-timeout", "1H"), grpc::message(&lock)).await;
    assert_eq!(held.code(), Code::Ok);

    let second = ("grpc-timeout", "1S");
    let (lock, campaign, json) = tokio::join!(
        member.call("v3lockpb.Lock/Lock", second, grpc::message(&lock)),
        member.call("v3electionpb.Election/Campaign", second, grpc::message(&campaign)),
        member.json("lock/lock", "1S", r#"{"name":"Zm9v"}"#),
    );
    assert_eq!([lock.code(), campaign.code()], [Code::DeadlineExceeded; 2]);
    assert_eq!(json.status, 504, "{json:?}");

    // Each of the three waiters created and then deleted its key.
    member.wait_for_store(/* revision */ 2 + 3 * 2, /* count */ 1).await;
}

#[tokio::test]
async fn deadlines_apply_to_watches_and_puts() {
    let member = Member::start().await;
    let (watch, json) = tokio::join!(
        member.call(WATCH, ("grpc-timeout", "300m"), grpc::message(WATCH_KEY)),
        member.json("watch", "300m", r#"{"create_request":{"key":"Zm9v"}}"#),
    );
    assert_eq!(watch.code(), Code::DeadlineExceeded);
    assert!(json.body.contains("\"error\""), "{json:?}");

    // The suffix is the unit: nanoseconds or hours. A timeout without one is malformed.
    let timeouts = [("0n", Code::DeadlineExceeded), ("5", Code::Internal), ("99999999H", Code::Ok)];
    for (timeout, code) in timeouts {
        let put = member.call(PUT, ("grpc-timeout", timeout), grpc::message(PUT_KEY)).await;
        assert_eq!(put.code(), code, "{timeout}");
    }

    // The JSON gateway reports a malformed timeout as 400, and an expired one as 504.
    let json = member.json("kv/put", "5", r#"{"key":"Zm9v"}"#).await;
    assert!(json.status == 400 && json.body.contains("invalid grpc-timeout: 5"), "{json:?}");

    for _ in 0..5 {
        let json = member.json("kv/put", "1n", r#"{"key":"Zm9v"}"#).await;
        assert_eq!(json.status, 504, "{json:?}");
    }

    // Only the put with the long timeout was applied.
    member.wait_for_store(/* revision */ 2, /* count */ 1).await;
}

fn gzip(message: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut encoder, message).unwrap();
    grpc::compressed_message(&encoder.finish().unwrap())
}

/// Builds a compressed put with a value of the given size.
fn compressed_put(bytes: usize) -> Vec<u8> {
    let put = PutRequest { key: "k".into(), value: vec![7; bytes].into(), ..Default::default() };
    gzip(&put.encode_to_vec())
}

#[tokio::test]
async fn compressed_requests_are_served_up_to_the_limit() {
    let member = Member::start().await;
    let too_long = "grpc: received message after decompression larger than max 2097152";
    let unknown = "grpc: Decompressor is not installed for grpc-encoding \"deflate\"";
    let not_gzip = "grpc: failed to decompress the message: gzip: invalid header";

    let cases = [
        ("gzip", compressed_put(1), Code::Ok, ""),
        ("gzip", compressed_put(1 << 20), Code::Ok, ""),
        ("gzip", grpc::message(PUT_KEY), Code::Ok, ""),
        ("gzip", compressed_put(3 << 20), Code::ResourceExhausted, too_long),
        ("gzip", grpc::compressed_message(b"this is no gzip"), Code::Internal, not_gzip),
        ("deflate", compressed_put(1), Code::Unimplemented, unknown),
    ];

    for (encoding, body, code, text) in cases {
        let status = member.call(PUT, ("grpc-encoding", encoding), body).await;
        assert_eq!((status.code(), status.message()), (code, text));
    }
    // Only the three accepted puts were applied.
    member.wait_for_store(/* revision */ 4, /* count */ 1).await;

    // A stream may mix compressed and uncompressed messages.
    let renewal = |id| LeaseKeepAliveRequest { id }.encode_to_vec();
    let renewals = [gzip(&renewal(1)), grpc::message(&renewal(2)), gzip(&renewal(3))].concat();
    let stream =
        member.call("etcdserverpb.Lease/LeaseKeepAlive", ("grpc-encoding", "gzip"), renewals);
    assert_eq!(stream.await.code(), Code::Ok);
}

#[tokio::test]
async fn grpc_requires_post_and_a_grpc_content_type() {
    let member = Member::start().await;
    for (kind, is_call) in [("+proto", true), (";charset=utf-8", true), ("-web", false)] {
        let kind = format!("application/grpc{kind}");
        let status = member.call(PUT, ("content-type", &kind), grpc::message(PUT_KEY)).await;
        assert_eq!(status.code() == Code::Ok, is_call, "{kind}");
    }

    let get =
        Request::get(format!("{}/{PUT}", member.url)).header("content-type", "application/grpc");
    let get = get.body(Full::default()).unwrap();
    let response = with_timeout(member.client.clone().send_request(get)).await.unwrap();
    assert_eq!(response.status(), 405);
}

#[tokio::test]
async fn unknown_metadata_is_ignored() {
    let member = Member::start().await;
    let traced = member.call(PUT, ("grpc-trace-bin", "AAEC"), grpc::message(PUT_KEY)).await;
    assert_eq!(traced.code(), Code::Ok);
}

/// grpc-java over OkHttp reads 2^32 - 1 as -1, and never opens a stream.
#[tokio::test]
async fn no_stream_limit_is_advertised_by_default() {
    const MAX_CONCURRENT_STREAMS: u8 = 3;

    let member = Member::start().await;
    let mut socket = connect(&member.url).await;
    socket.write_all(&http2::preface_with(&[])).await.unwrap();
    let first = with_timeout(http2::read_frame(&mut socket)).await.unwrap();

    // Each setting is a 2-byte ID followed by a 4-byte value.
    let has_limit = first.payload.chunks(6).any(|setting| setting[1] == MAX_CONCURRENT_STREAMS);
    assert!(first.kind == http2::SETTINGS && !has_limit, "{first:?}");
}

/// Probes that use `nc` half-close the connection, and endpoints may have a trailing slash.
#[tokio::test]
async fn http_endpoints_work_with_minimal_clients() {
    let member = Member::start().await;
    let cases = [
        ("GET /health HTTP/1.0\r\n", "{\"health\":"),
        ("GET /version HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n", " 200 OK"),
        ("OPTIONS / HTTP/1.0\r\n", " 200 OK"),
        ("POST //v3/kv/put?a=b HTTP/1.0\r\n", "ocation: /v3/kv/put?a=b\r\n"),
    ];

    for (head, expected) in cases {
        let mut socket = connect(&member.url).await;
        let mut response = String::new();
        socket.write_all(format!("{head}\r\n").as_bytes()).await.unwrap();
        socket.shutdown().await.unwrap();
        with_timeout(socket.read_to_string(&mut response)).await.unwrap();
        assert!(response.contains(expected), "{head}: {response}");
    }
}

#[tokio::test]
async fn large_request_metadata_is_accepted() {
    let member = Member::start().await;
    for bytes in [20_000, 60_000] {
        let status =
            member.call(PUT, ("baggage", &"x".repeat(bytes)), grpc::message(PUT_KEY)).await;
        assert_eq!(status.code(), Code::Ok, "{bytes} bytes");
    }
}

/// The client sends one whole message, in one or several frames, but never closes its side of the
/// stream.
#[tokio::test]
async fn unary_rpc_is_served_without_end_of_stream() {
    let member = Member::start().await;
    let socket = TokioIo::new(connect(&member.url).await);
    let (mut client, connection) = handshake(TokioExecutor::new(), socket).await.unwrap();
    tokio::spawn(connection);

    let message = grpc::message(PUT_KEY);
    let cases = [
        (PUT, vec![message.clone()]),
        (PUT, vec![message[..3].to_vec(), message[3..].to_vec()]),
        (PUT, vec![[&message[..], b"ignored"].concat()]),
        ("etcdserverpb.KV/DeleteRange", vec![message]),
        ("etcdserverpb.Maintenance/Status", vec![grpc::message(b"")]),
    ];
    for (method, parts) in cases {
        let frames =
            stream::iter(parts).map(|part| Ok::<_, Status>(Frame::data(Bytes::from(part))));
        let request = Request::post(format!("{}/{method}", member.url))
            .header("content-type", "application/grpc")
            .body(StreamBody::new(frames.chain(stream::pending())))
            .unwrap();

        let response = with_timeout(client.send_request(request)).await.unwrap();
        let body = with_timeout(response.into_body().collect()).await.unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "0", "{method}");
    }

    // The three puts and the deletion were applied.
    member.wait_for_store(/* revision */ 5, /* count */ 0).await;
}

#[tokio::test]
async fn server_streaming_rpc_rejects_a_second_request() {
    let member = Member::start().await;
    let two_requests = [grpc::message(PUT_KEY), grpc::message(b"\xff")].concat();

    let status =
        member.call("etcdserverpb.KV/RangeStream", ("grpc-timeout", "9S"), two_requests).await;
    assert_eq!(status.code(), Code::Internal, "{status:?}");
}
