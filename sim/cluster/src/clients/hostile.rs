//! A client that violates the HTTP/2 and gateway protocols. Other clients must be unaffected.

use super::frames::{
    self, CONNECTION, DATA, END_HEADERS, Frame, HEADERS, NO_FLAGS, PING, RST_STREAM, SETTINGS,
    WINDOW_UPDATE,
};
use crate::caller::Caller;
use crate::members::cluster::Cluster;
use crate::network::addresses::{client_address, peer_address};
use crate::network::http;
use crate::network::sockets::SimSocket;
use bytes::Bytes;
use http_body_util::Full;
use sim_check::observation::Observation;
use sim_machine::random::SimRng;
use sim_machine::timer;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::body::Body;

const TIMEOUT: Duration = Duration::from_millis(200);
/// The gRPC paths that this client calls. Each is read-only or does not exist.
const PATHS: [&str; 4] =
    ["/etcdserverpb.KV/Range", "/etcdserverpb.KV/None", "/none/None", "/detcd.raft.Peer/Info"];

/// Requests that must be rejected, as (method, path, body, expected HTTP status).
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

/// A complete gRPC message that reads the key `a`.
const READ: &[u8] = b"\0\0\0\0\x03\x0a\x01a";
/// The HTTP/2 error code with which a client cancels a stream.
const CANCEL: u32 = 8;

/// Sends invalid frames and malformed requests to random members until the phase ends.
pub(crate) async fn run(mut caller: Caller) {
    let cluster = caller.cluster.clone();
    let mut rng = SimRng::from_state(caller.rng.next());

    while caller.pause(20..=500).await {
        let member = *rng.pick(&cluster.current());
        let address = if rng.chance(200) { peer_address(member) } else { client_address(member) };
        let _any_outcome = timer::timeout(TIMEOUT, send_frames(address, &mut rng)).await;
        send_malformed_request(&cluster, member, &mut rng).await;
    }
}

/// Sends one of [`MALFORMED`] over HTTP/1, and passes on the status of the response.
async fn send_malformed_request(cluster: &Cluster, member: usize, rng: &mut SimRng) {
    let (method, path, body, expected) = *rng.pick(MALFORMED);
    let request = hyper::Request::builder()
        .method(method)
        .uri(path)
        .body(Body::new(Full::new(Bytes::from(body))))
        .expect("a valid request");
    let send = http::http1(client_address(member));
    let Ok(Ok(response)) = timer::timeout(TIMEOUT, send(request)).await else { return };

    let request = &format!("{method} {path} {body}");
    let status = response.status().as_u16();
    cluster.event_log().observe(Observation::MalformedRequest {
        member,
        request,
        expected,
        status,
    });
}

/// Sends frames that are nearly valid, and reads until the server closes the connection.
async fn send_frames(address: SocketAddr, rng: &mut SimRng) -> std::io::Result<usize> {
    let mut bytes = frames::preface();
    let mut stream = 1;
    for _ in 0..rng.between(1, 12) {
        let mut frame = generate_frame(rng, &mut stream);
        maybe_corrupt(&mut frame, rng);
        frame.append_to(&mut bytes);
    }

    let mut socket = SimSocket::connect(address).await?;
    socket.write_all(&bytes).await?;
    socket.read_to_end(&mut Vec::new()).await
}

/// Generates a frame of any type. `stream` is the ID of the newest stream; a new call advances it.
fn generate_frame(rng: &mut SimRng, stream: &mut u32) -> Frame {
    let path = rng.pick(&PATHS);
    match rng.below(10) {
        0..=2 => {
            *stream += 2;
            Frame::new(HEADERS, END_HEADERS, *stream, frames::grpc_headers(path))
        }
        3 | 4 => {
            let end_stream_flag = rng.below(2) as u8;
            Frame::new(DATA, end_stream_flag, *stream, READ)
        }
        5 => Frame::new(RST_STREAM, NO_FLAGS, *stream, CANCEL.to_be_bytes()),
        6 => {
            // A setting has an ID of two bytes and a value of four.
            let id = rng.between(1, 6) as u8;
            let value = rng.below(256) as u8;
            Frame::new(SETTINGS, NO_FLAGS, CONNECTION, [0, id, 0, 0, value, 0])
        }
        7 => Frame::new(PING, NO_FLAGS, CONNECTION, [0; 8]),
        8 => {
            let target = *rng.pick(&[CONNECTION, *stream]);
            let increment = rng.next() as u32 >> rng.below(32);
            Frame::new(WINDOW_UPDATE, NO_FLAGS, target, increment.to_be_bytes())
        }
        _ => {
            // Types 0 to 9 are defined in RFC 9113, and 10 is not. The lengths are the fixed
            // payload sizes of various types, so they are often wrong for this one.
            let kind = rng.below(11) as u8;
            let length = *rng.pick(&[0, 4, 5, 8]);
            Frame::new(kind, NO_FLAGS, *stream, vec![0; length])
        }
    }
}

/// Corrupts the flags, the stream ID or the payload of about every fourth frame.
fn maybe_corrupt(frame: &mut Frame, rng: &mut SimRng) {
    match rng.below(16) {
        0 => frame.flags = rng.next() as u8,
        1 => frame.stream = rng.below(8) as u32,
        2 => frame.payload.truncate(rng.index(frame.payload.len())),
        3 if !frame.payload.is_empty() => frame.payload[0] = rng.next() as u8,
        _ => {}
    }
}
