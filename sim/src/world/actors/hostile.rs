//! A client that breaks the rules of HTTP/2 and of the gateway. The other clients must not notice.

use crate::checker::{Guarantee, Violation};
use crate::random::SimRng;
use crate::timer;
use crate::world::caller::Caller;
use crate::world::harness::addresses::{client_address, peer_address};
use crate::world::harness::http;
use crate::world::harness::sockets::SimSocket;
use bytes::{BufMut, Bytes};
use detcd_net::http2::PREFACE;
use http_body_util::Full;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::body::Body;

const TIMEOUT: Duration = Duration::from_millis(200);
/// Calls that change nothing.
const PATHS: [&str; 4] =
    ["/etcdserverpb.KV/Range", "/etcdserverpb.KV/None", "/none/None", "/detcd.raft.Peer/Info"];

/// The method, the path and the body of requests that must be refused, and their status.
const MALFORMED: &[(&str, &str, &str, u16)] = &[
    ("POST", "/v3/kv/put", r#"{"key":"#, 400),
    ("POST", "/v3/kv/put", r#"{"key":"not base64"}"#, 400),
    ("POST", "/v3/kv/range", r#"{"key":"YQ==","limit":"many"}"#, 400),
    ("POST", "/v3/kv/put", "", 400),
    ("POST", "/v3/watch", "[", 400),
    ("GET", "/v3/kv/range", "", 501),
    ("POST", "/v3/none", "{}", 404),
    ("GET", "/none", "", 404),
    ("POST", "/version", "", 405),
    ("GET", "//version", "", 307),
];

/// Disturbs any member at random times.
pub(crate) async fn run(mut caller: Caller) {
    let cluster = caller.cluster.clone();
    let event_log = cluster.event_log();
    let mut rng = SimRng::from_state(caller.rng.next());
    while caller.pause(20..=500).await {
        let member = *rng.pick(&cluster.current());
        let address = if rng.chance(200) { peer_address(member) } else { client_address(member) };
        let _late = timer::timeout(TIMEOUT, send_frames(address, &mut rng)).await;
        let (method, path, body, expected) = *rng.pick(MALFORMED);
        let request = hyper::Request::builder().method(method).uri(path);
        let request =
            request.body(Body::new(Full::new(Bytes::from(body)))).expect("a valid request");
        let has_gateway = !cluster.plan().options.flags.contains_key("enable-grpc-gateway");
        let response = timer::timeout(TIMEOUT, http::http1(client_address(member))(request)).await;
        // A member that is starting has no pages, and one that is full refuses all.
        if let Ok(Ok(response)) = response
            && has_gateway
            && ![expected, 429, 503].contains(&response.status().as_u16())
        {
            let text =
                format!("m{member} responds with {} to {method} {path} {body}", response.status());
            event_log.violated(Violation::new(Guarantee::Observable, Some(event_log.now()), text));
        }
    }
}

/// Sends frames that are nearly right, and reads until the server closes the connection.
async fn send_frames(address: SocketAddr, rng: &mut SimRng) -> std::io::Result<usize> {
    let mut bytes = PREFACE.to_vec();
    frame(&mut bytes, (4, 0, 0), &[]);
    let mut stream = 1;
    for _ in 0..rng.between(1, 12) {
        let path = rng.pick(&PATHS);
        let head = head(path);
        let (kind, mut flags, mut id, mut payload) = match rng.below(10) {
            0..=2 => {
                stream += 2;
                (1, 4, stream, head)
            }
            3 | 4 => (0, rng.below(2) as u8, stream, b"\0\0\0\0\x03\x0a\x01a".to_vec()),
            5 => (3, 0, stream, vec![0, 0, 0, 8]),
            6 => (4, 0, 0, vec![0, rng.between(1, 6) as u8, 0, 0, rng.below(256) as u8, 0]),
            7 => (6, 0, 0, vec![0; 8]),
            8 => (
                8,
                0,
                stream * rng.below(2) as u32,
                (rng.next() as u32 >> rng.below(32)).to_be_bytes().to_vec(),
            ),
            _ => (rng.below(11) as u8, 0, stream, vec![0; *rng.pick(&[0, 4, 5, 8])]),
        };
        match rng.below(16) {
            0 => flags = rng.next() as u8,
            1 => id = rng.below(8) as u32,
            2 => payload.truncate(rng.index(payload.len())),
            3 if !payload.is_empty() => payload[0] = rng.next() as u8,
            _ => {}
        }
        frame(&mut bytes, (kind, flags, id), &payload);
    }
    let mut socket = SimSocket::connect(address).await?;
    socket.write_all(&bytes).await?;
    socket.read_to_end(&mut Vec::new()).await
}

/// The head of a gRPC call in HPACK. It enters the path and the content type into the table.
pub(crate) fn head(path: &str) -> Vec<u8> {
    let length = [path.len() as u8];
    [b"\x83\x86\x44", &length[..], path.as_bytes(), b"\x5f\x10application/grpc"].concat()
}

pub(crate) fn frame(bytes: &mut Vec<u8>, (kind, flags, stream): (u8, u8, u32), payload: &[u8]) {
    bytes.put_uint(payload.len() as u64, 3);
    bytes.extend([kind, flags]);
    bytes.put_u32(stream);
    bytes.extend(payload);
}
