//! End-to-end connection tests, using both an independent client library and raw frames that no
//! library would send.

use super::call::Call;
use super::driver::{Calls, Driver};
use super::frame::*;
use super::head::Head;
use super::hpack;
use super::session::{Session, Settings, lock};
use bytes::{Bytes, BytesMut};
use detcd_env::locks::Mutex;
use futures::FutureExt;
use http_body_util::{BodyExt, Full};
use hyper::header::HeaderValue;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proptest::prelude::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

/// These windows never grow.
pub(super) const LIMITS: Settings = Settings {
    streams_max: 8,
    stream_window: 64 << 10,
    connection_window: 160 << 10,
    connection_window_max: 160 << 10,
};
/// The head of a POST to `/`.
const POST: &[u8] = b"\x83\x86\x84";
/// The head of a GET, which `Echo` neither reads nor responds to.
const GET: &[u8] = b"\x82\x86\x84";
/// The head of a PUT, which `Echo` responds to without reading.
const PUT: &[u8] = b"\x02\x03PUT\x86\x84";
const WHOLE: u8 = END_HEADERS | END_STREAM;

/// Responds to each POST with its own headers and body.
struct Echo;

impl Calls for Echo {
    fn on_bytes_received(&mut self) {}

    fn start(&mut self, head: &mut Head, call: Call) {
        let (head, body) = head.take_request(call.body()).unwrap().into_parts();
        tokio::spawn(async move {
            if head.method == "GET" {
                return call.ended().await;
            }
            if head.method == "PUT" {
                return call.respond_encoded(b"\x88", "answer".into(), b"").await;
            }
            let mut response = Response::new(body);
            *response.headers_mut() = head.headers;
            call.respond(response).await;
        });
    }
}

/// Starts a server and returns the client's end of a socket that buffers `buffer_bytes`.
fn connect(buffer_bytes: usize, limits: Settings) -> (DuplexStream, Arc<Mutex<Session>>) {
    let (client, mut socket) = duplex(buffer_bytes);
    let session = Arc::new(Mutex::new(Session::new(limits)));
    let served = session.clone();
    tokio::spawn(async move {
        socket.read_exact(&mut [0; PREFACE.len()]).await?;
        Driver::new(socket, served, Echo).run().await
    });
    (client, session)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn echo_round_trips_with_hyper_client(
        calls in prop::collection::vec(
            (prop::collection::vec(0x21..=0xff_u8, 0..3000), 0..150_000_usize), 1..16),
        buffer_bytes in prop_oneof![200..2000_usize, 2000..200_000_usize],
        windows in (1000..200_000_u32, 1_000_000..2_000_000_u32),
        connection_window_max in LIMITS.connection_window..2_000_000,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
            builder.initial_stream_window_size(windows.0).initial_connection_window_size(windows.1);
            builder.initial_max_send_streams(1).header_table_size(100);
            let limits = Settings { connection_window_max, ..LIMITS };
            let socket = TokioIo::new(connect(buffer_bytes, limits).0);
            let (client, connection) = builder.handshake(socket).await.unwrap();
            tokio::spawn(connection);
            let call = async |(value, length): &(Vec<u8>, usize)| {
                let value: Vec<u8> = value.iter().copied().filter(|byte| *byte != 0x7f).collect();
                let value = HeaderValue::from_bytes(&value).unwrap();
                let body = Bytes::from_iter((0..*length).map(|at| ((at + length) % 251) as u8));
                let request = Request::post("http://host/").header("any", &value);
                let request = request.body(Full::new(body.clone())).unwrap();
                let response = client.clone().send_request(request).await.unwrap();
                assert_eq!(response.headers()["any"], value);
                assert!(response.collect().await.unwrap().to_bytes() == body);
            };
            // Send each request twice, so that the second can use the HPACK dynamic table.
            futures::future::join_all(calls.iter().flat_map(|one| [call(one), call(one)])).await;
        });
    }
}

/// Counts the requests on a connection that never gets another turn once it is busy.
struct FirstTurn(Arc<AtomicUsize>);

impl Calls for FirstTurn {
    fn on_bytes_received(&mut self) {}

    fn poll_turn(&mut self, was_busy: bool, _: &mut Context<'_>) -> Poll<()> {
        if was_busy { Poll::Pending } else { Poll::Ready(()) }
    }

    fn start(&mut self, _: &mut Head, _: Call) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn flood_is_limited_to_one_small_read_before_throttling() {
    let mut flood = frame(SETTINGS, 0, 0, &[]);
    for stream in (1..6000).step_by(2) {
        flood.extend(frame(HEADERS, WHOLE, stream, GET));
    }
    let socket = tokio::io::join(&flood[..], tokio::io::sink());

    let session = Arc::new(Mutex::new(Session::new(Settings { streams_max: u32::MAX, ..LIMITS })));
    let started = Arc::new(AtomicUsize::new(0));
    let driver = Driver::new(socket, session, FirstTurn(started.clone()));
    assert!(driver.run().now_or_never().is_none());

    let calls_in_8_kib = (8 << 10) / frame(HEADERS, WHOLE, 1, GET).len();
    assert_eq!(started.load(Ordering::Relaxed), calls_in_8_kib - 1);
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn setting(id: u16, value: u32) -> Vec<u8> {
    frame(SETTINGS, 0, 0, &[&id.to_be_bytes()[..], &value.to_be_bytes()].concat())
}

fn update(stream: u32, bytes: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes())
}

fn reset(stream: u32, code: Code) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, &(code as u32).to_be_bytes())
}

/// Builds `frames` maximum-size DATA frames.
fn data(stream: u32, frames: usize) -> Vec<u8> {
    frame(DATA, 0, stream, &[7; PAYLOAD_BYTES_MAX]).repeat(frames)
}

/// A client that sends raw frames.
struct Raw {
    socket: DuplexStream,
    session: Arc<Mutex<Session>>,
}

impl Raw {
    async fn new() -> Raw {
        let (socket, session) = connect(1 << 20, LIMITS);
        let mut raw = Raw { socket, session };
        let first = raw.send(&[PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[])]).await;
        assert_eq!(first.last(), Some(&frame(SETTINGS, ACK, 0, &[])));
        raw
    }

    /// Sends `frames` and returns all frames received in response. All tasks share this thread and
    /// use no timers, so yielding enough times always lets them finish.
    async fn send(&mut self, frames: &[Vec<u8>]) -> Vec<Vec<u8>> {
        self.socket.write_all(&frames.concat()).await.unwrap();
        let mut bytes = BytesMut::new();
        for _ in 0..200 {
            tokio::task::yield_now().await;
            while let Some(Ok(1..)) = self.socket.read_buf(&mut bytes).now_or_never() {}
        }
        let mut rest = &bytes[..];
        let next = || Frame::take(&mut rest).unwrap();
        std::iter::from_fn(next).map(|f| frame(f.kind, f.flags, f.stream, f.payload)).collect()
    }

    fn is_closed(&mut self) -> bool {
        matches!(self.socket.read(&mut [0]).now_or_never(), Some(Ok(0)))
    }
}

/// The error code of a GOAWAY frame, or `None` for any other frame.
fn goaway_code(frame: &[u8]) -> Option<u8> {
    (frame[3] == GOAWAY).then(|| frame[16])
}

/// Returns the stream ID and length of each DATA frame.
fn data_frames(frames: &[Vec<u8>]) -> Vec<(u8, usize)> {
    frames
        .iter()
        .filter(|frame| frame[3] == DATA)
        .map(|frame| (frame[8], frame.len() - 9))
        .collect()
}

#[tokio::test]
async fn connection_error_closes_connection() {
    let open = |id| frame(HEADERS, END_HEADERS, id, GET);
    let unfinished_headers = || frame(HEADERS, 0, 1, GET);
    let cases = [
        (Code::FrameSize, vec![frame(DATA, 0, 1, &[0; PAYLOAD_BYTES_MAX + 1])]),
        (Code::FrameSize, vec![frame(PING, 0, 0, &[0; 7])]),
        (Code::FrameSize, vec![frame(SETTINGS, 0, 0, &[0; 7])]),
        (Code::FrameSize, vec![frame(SETTINGS, ACK, 0, &[0; 6])]),
        (Code::FrameSize, vec![open(1), frame(RST_STREAM, 0, 1, &[])]),
        (Code::Protocol, vec![open(0)]),
        (Code::Protocol, vec![open(2)]),
        (Code::Protocol, vec![open(3), open(1)]),
        (Code::Protocol, vec![data(1, 1)]),
        (Code::Protocol, vec![update(1, 1)]),
        (Code::Protocol, vec![update(0, 0)]),
        (Code::Protocol, vec![frame(PING, 0, 1, &[0; 8])]),
        (Code::Protocol, vec![frame(PUSH_PROMISE, 0, 1, &[])]),
        (Code::Protocol, vec![frame(CONTINUATION, 0, 1, &[])]),
        (Code::Protocol, vec![unfinished_headers(), frame(CONTINUATION, 0, 3, &[])]),
        (Code::Protocol, vec![unfinished_headers(), frame(0xff, 0, 1, &[])]),
        (Code::Protocol, vec![open(1), frame(DATA, PADDED, 1, &[2, 0])]),
        (Code::Protocol, vec![frame(HEADERS, WHOLE | HAS_PRIORITY, 1, GET)]),
        (Code::Protocol, vec![frame(PRIORITY, 0, 1, &[0, 0, 0, 1, 0])]),
        (Code::Protocol, vec![setting(MAX_FRAME_SIZE, 100)]),
        (
            Code::EnhanceYourCalm,
            vec![unfinished_headers(), frame(CONTINUATION, 0, 1, &[]).repeat(6)],
        ),
        (Code::Compression, vec![frame(HEADERS, WHOLE, 1, b"\xff")]),
        (Code::FlowControl, vec![update(0, NUMBER_MAX)]),
        (Code::FlowControl, vec![setting(INITIAL_WINDOW_SIZE, u32::MAX)]),
        (Code::FlowControl, vec![open(1), update(1, 1), setting(INITIAL_WINDOW_SIZE, NUMBER_MAX)]),
    ];

    for (number, (code, frames)) in cases.into_iter().enumerate() {
        let mut raw = Raw::new().await;
        let last = raw.send(&frames).await.pop().unwrap_or_else(|| panic!("case {number}"));
        assert_eq!(goaway_code(&last), Some(code as u8), "case {number}");
        assert!(raw.is_closed(), "case {number}");
    }
}

#[tokio::test]
async fn stream_error_resets_only_that_stream() {
    let with = |name, value: &[u8]| {
        let mut block = GET.to_vec();
        hpack::encode(&mut block, name, value);
        frame(HEADERS, END_HEADERS, 1, &block)
    };
    let open = || frame(HEADERS, END_HEADERS, 1, GET);
    let cases = [
        (Code::Protocol, vec![frame(HEADERS, WHOLE, 1, b"\x83\x86")]),
        (Code::Protocol, vec![with(":path", b"/twice")]),
        (Code::Protocol, vec![with(":status", b"200")]),
        (Code::Protocol, vec![with("Upper", b"case")]),
        (Code::Protocol, vec![with("name", b"two\nlines")]),
        (Code::Protocol, vec![with("connection", b"close")]),
        (Code::Protocol, vec![with("te", b"gzip")]),
        // Malformed requests: a regular header before `:path`, and conflicting `content-length`
        // values.
        (Code::Protocol, vec![frame(HEADERS, WHOLE, 1, b"\x82\x86\x90\x84")]),
        (Code::Protocol, vec![frame(HEADERS, WHOLE, 1, &[GET, b"\x5c\x011\x5c\x010"].concat())]),
        (Code::Protocol, vec![with("content-length", b"-1")]),
        (Code::Protocol, vec![with("content-length", b"1"), frame(DATA, 0, 1, b"xx")]),
        (Code::Protocol, vec![with("content-length", b"3"), frame(DATA, END_STREAM, 1, b"xx")]),
        (Code::Protocol, vec![open(), open()]),
        (Code::Protocol, vec![open(), update(1, 0)]),
        (Code::StreamClosed, vec![frame(HEADERS, WHOLE, 1, GET), open()]),
        (Code::StreamClosed, vec![frame(HEADERS, WHOLE, 1, GET), data(1, 1)]),
        (Code::StreamClosed, vec![open(), reset(1, Code::Cancel), data(1, 1)]),
        (Code::FlowControl, vec![open(), update(1, NUMBER_MAX)]),
        (Code::FlowControl, vec![open(), data(1, 5)]),
    ];

    for (number, (code, frames)) in cases.into_iter().enumerate() {
        let mut raw = Raw::new().await;
        assert!(raw.send(&frames).await.contains(&reset(1, code)), "case {number}");
        let next = [frame(HEADERS, END_HEADERS, 3, POST), frame(DATA, 0, 3, b"next")];
        assert_eq!(data_frames(&raw.send(&next).await), [(3, 4)], "case {number}");
    }
}

#[tokio::test]
async fn request_with_padding_and_trailers_is_parsed_byte_by_byte() {
    let mut raw = Raw::new().await;
    let mut actual = Vec::new();
    let frames = [
        frame(HEADERS, PADDED | HAS_PRIORITY, 1, b"\x01\0\0\0\0\x10\x83\0"),
        frame(CONTINUATION, END_HEADERS, 1, b"\x86\x84"),
        frame(0xff, 0xff, 9, b"unknown"),
        frame(DATA, PADDED, 1, b"\x02x\0\0"),
        frame(HEADERS, WHOLE, 1, b"\0\x01a\x01b"),
    ];
    for byte in frames.concat() {
        actual.extend(raw.send(&[vec![byte]]).await);
    }
    assert_eq!(actual[1..], [frame(DATA, 0, 1, b"x"), frame(DATA, END_STREAM, 1, b"")]);
}

#[tokio::test]
async fn hpack_bomb_returns_431() {
    let mut raw = Raw::new().await;

    // One large header enters the dynamic table, and is then referenced 16,000 times.
    let bomb = [POST, b"\x40\x01a\x7e", &[b'x'; 0x7e], &[0xbe; 16_000]].concat();
    let response = raw.send(&[frame(HEADERS, WHOLE, 1, &bomb)]).await;
    assert_eq!(response, [frame(HEADERS, WHOLE, 1, b"\x20\0\x07:status\x03431")]);
    let next = raw.send(&[frame(HEADERS, WHOLE, 3, &[POST, b"\xbe"].concat())]).await;
    assert!(next[0].ends_with(&[b'x'; 0x7e]), "the table has the field of the rejected request");
}

#[test]
fn fields_beyond_size_limit_are_not_stored() {
    let mut head = Head::default();
    hpack::Decoder::default().decode(&[0x90; 16_000], |field| head.add(field)).unwrap();
    assert_eq!(head.headers().count(), 1092, "64 KiB of fields with 60 bytes each");
}

#[tokio::test]
async fn a_stream_beyond_the_limit_is_refused_until_another_one_ends() {
    let mut raw = Raw::new().await;
    let open = |number: u32| frame(HEADERS, END_HEADERS, 2 * number + 1, GET);
    let nine: Vec<_> = (0..9).map(open).collect();
    assert_eq!(raw.send(&nine).await, [reset(17, Code::RefusedStream)]);
    assert!(raw.send(&[reset(1, Code::NoError), open(9)]).await.is_empty());
    assert_eq!(Arc::strong_count(&raw.session), 2 + 2 * 8, "the canceled request has ended");
}

#[tokio::test]
async fn discarded_data_does_not_consume_connection_window() {
    let mut raw = Raw::new().await;
    let mut window = LIMITS.connection_window as usize;
    for id in (1..40).step_by(2) {
        window = window.checked_sub(4 * PAYLOAD_BYTES_MAX).expect("window should be replenished");
        let open = frame(HEADERS, END_HEADERS, id, GET);
        let frames = raw.send(&[open, data(id, 2), reset(id, Code::NoError), data(id, 2)]).await;
        for update in frames.iter().filter(|frame| frame[3] != RST_STREAM) {
            assert_eq!(update[3..9], [WINDOW_UPDATE, 0, 0, 0, 0, 0]);
            window += u32::from_be_bytes(update[9..].try_into().unwrap()) as usize;
        }
        assert!(window <= LIMITS.connection_window as usize, "{window}");
    }
}

#[tokio::test]
async fn responses_respect_flow_control_and_are_interleaved() {
    let mut raw = Raw::new().await;
    let open = |id| frame(HEADERS, END_HEADERS, id, POST);

    // Nothing is echoed while the stream windows are closed.
    let calls = [setting(INITIAL_WINDOW_SIZE, 0), open(1), open(3)];
    assert_eq!(data_frames(&raw.send(&calls).await), []);
    assert_eq!(data_frames(&raw.send(&[data(1, 4), data(3, 4)]).await), []);

    // WINDOW_UPDATE opens one window, and a setting changes all of them, even to below zero.
    assert_eq!(data_frames(&raw.send(&[update(3, 10)]).await), [(3, 10)]);
    let larger = [setting(INITIAL_WINDOW_SIZE, 20)];
    assert_eq!(data_frames(&raw.send(&larger).await), [(1, 20), (3, 20)]);
    assert_eq!(data_frames(&raw.send(&[setting(INITIAL_WINDOW_SIZE, 0), update(3, 20)]).await), []);

    // With large stream windows, the streams share the rest of the connection window.
    let sent = data_frames(&raw.send(&[setting(INITIAL_WINDOW_SIZE, 1 << 20)]).await);
    assert_eq!(sent.iter().map(|(_, bytes)| bytes).sum::<usize>(), 65_535 - 50);
    assert_ne!(sent[0].0, sent[1].0);

    // The remaining data follows once the connection window opens.
    let sent = data_frames(&raw.send(&[update(0, 1 << 20)]).await);
    assert_eq!(sent.iter().map(|(_, bytes)| bytes).sum::<usize>(), 8 * PAYLOAD_BYTES_MAX - 65_535);
}

#[tokio::test]
async fn trailers_wait_for_the_data_and_an_early_response_ends_the_request() {
    let mut raw = Raw::new().await;
    let request = [setting(INITIAL_WINDOW_SIZE, 2), frame(HEADERS, END_HEADERS, 1, PUT)];
    assert_eq!(raw.send(&request).await.last(), Some(&frame(DATA, 0, 1, b"an")));
    let rest = [frame(DATA, 0, 1, b"swer"), frame(HEADERS, WHOLE, 1, b""), reset(1, Code::NoError)];
    assert_eq!(raw.send(&[update(1, 4)]).await, rest);
}

#[tokio::test]
async fn expect_header_gets_an_interim_response_and_the_stream_stays_open() {
    let mut raw = Raw::new().await;
    let mut head = POST.to_vec();
    hpack::encode(&mut head, "expect", b"100-Continue");

    let response = raw.send(&[frame(HEADERS, END_HEADERS, 1, &head)]).await;
    assert_eq!(response[0], frame(HEADERS, END_HEADERS, 1, b"\x20\0\x07:status\x03100"));

    let echoed = raw.send(&[frame(DATA, END_STREAM, 1, b"x")]).await;
    assert_eq!(echoed[0], frame(DATA, 0, 1, b"x"));
}

/// The headers of a PUT on stream 1 that declares the length of its body.
fn put_with_length(body_bytes: u32) -> Vec<u8> {
    let mut head = PUT.to_vec();
    hpack::encode(&mut head, "content-length", body_bytes.to_string().as_bytes());
    frame(HEADERS, END_HEADERS, 1, &head)
}

#[tokio::test]
async fn early_response_lets_a_short_request_finish_without_a_reset() {
    let mut raw = Raw::new().await;
    let trailers = frame(HEADERS, WHOLE, 1, b"");

    assert_eq!(raw.send(&[put_with_length(4)]).await.last(), Some(&trailers));
    assert!(raw.send(&[frame(DATA, END_STREAM, 1, b"body")]).await.is_empty());
}

#[tokio::test]
async fn early_response_resets_a_request_that_exceeds_its_window() {
    let mut raw = Raw::new().await;

    let response = raw.send(&[put_with_length(LIMITS.stream_window + 1)]).await;

    assert_eq!(response.last(), Some(&reset(1, Code::NoError)));
}

#[tokio::test]
async fn padding_does_not_use_up_the_windows() {
    let padding = frame(DATA, PADDED, 1, &[255; 256]).repeat(1000);
    let frames = Raw::new().await.send(&[frame(HEADERS, END_HEADERS, 1, GET), padding]).await;
    assert!(
        !frames.is_empty() && frames.iter().all(|frame| frame[3] == WINDOW_UPDATE),
        "{frames:?}"
    );
}

#[tokio::test]
async fn the_reserved_bit_of_a_stream_id_is_ignored() {
    let frames = [frame(HEADERS, END_HEADERS, 1, POST), frame(DATA, 0, 1 << 31 | 1, b"x")];
    assert_eq!(data_frames(&Raw::new().await.send(&frames).await), [(1, 1)]);
}

#[tokio::test]
async fn the_first_frame_must_be_settings() {
    let (socket, session) = connect(1 << 20, LIMITS);
    let frames = Raw { socket, session }.send(&[PREFACE.to_vec(), update(0, 1)]).await;
    assert_eq!(goaway_code(frames.last().unwrap()), Some(Code::Protocol as u8));
}

/// A handler must not mistake a truncated request for a complete one.
#[tokio::test]
async fn truncated_request_body_returns_error() {
    let mut raw = Raw::new().await;
    let call = |id| {
        assert!(lock(&raw.session).open(id, None));
        Call::new(raw.session.clone(), id)
    };
    let dropped = call(1);
    let kept = call(3);
    let first = tokio::spawn(dropped.body().collect());
    let second = kept.body();
    raw.send(&[]).await;

    // Dropping a call resets its stream and cancels its body.
    drop(dropped);
    assert_eq!(raw.send(&[]).await, [reset(1, Code::Internal)]);
    let first = first.now_or_never().expect("reader should be woken").unwrap();
    assert_eq!(first.unwrap_err().code(), tonic::Code::Cancelled);

    // Closing the connection fails the other body.
    lock(&raw.session).mark_closed();
    assert_eq!(second.collect().await.unwrap_err().code(), tonic::Code::Unavailable);
}

#[tokio::test]
async fn setting_takes_effect_before_next_frame() {
    let closed = setting(INITIAL_WINDOW_SIZE, 0);
    let open = frame(HEADERS, END_HEADERS, 1, POST);
    let frames = [closed, open, update(1, NUMBER_MAX), frame(DATA, 0, 1, b"x")];
    assert_eq!(data_frames(&Raw::new().await.send(&frames).await), [(1, 1)]);
}

#[tokio::test]
async fn unread_output_applies_backpressure_to_input() {
    let mut raw = Raw::new().await;
    let pings = frame(PING, 0, 0, &[0; 8]).repeat(1000);
    let mut sent = 0;

    for _ in 0..1000 {
        tokio::task::yield_now().await;
        let rest = &pings[sent % pings.len()..];
        sent += raw.socket.write(rest).now_or_never().map_or(0, |sent| sent.unwrap());
    }

    let held = lock(&raw.session).output.len();
    assert!((640 << 10..680 << 10).contains(&held), "{held} bytes");
    assert_eq!(raw.send(&[]).await.len(), sent / 17, "every ping gets a response in the end");
    assert_eq!(lock(&raw.session).output.capacity(), 0, "an idle connection has no buffer");
}

#[tokio::test]
async fn graceful_shutdown_completes_in_flight_requests() {
    let mut raw = Raw::new().await;
    lock(&raw.session).begin_close();
    let go_away = |last: u32| frame(GOAWAY, 0, 0, &[last.to_be_bytes(), [0; 4]].concat());
    let frames = raw.send(&[]).await;
    assert_eq!(frames[0], go_away(NUMBER_MAX));
    let open = |id| frame(HEADERS, END_HEADERS, id, POST);

    // The ping response marks the last stream that is accepted.
    let frames = raw.send(&[open(1), frame(PING, ACK, 0, &frames[1][9..]), open(3)]).await;
    assert_eq!(frames[..2], [go_away(1), reset(3, Code::RefusedStream)]);
    assert!(!raw.is_closed());

    // The connection closes after its last response.
    let response = raw.send(&[frame(DATA, END_STREAM, 1, b"x")]).await;
    assert_eq!(data_frames(&response), [(1, 1), (1, 0)]);
    assert!(raw.is_closed());
}

#[tokio::test]
async fn closing_connection_ends_all_requests() {
    let mut raw = Raw::new().await;
    raw.send(&[frame(HEADERS, END_HEADERS, 1, GET), frame(HEADERS, END_HEADERS, 3, POST)]).await;
    raw.socket.shutdown().await.unwrap();
    raw.socket = duplex(1).0;
    raw.send(&[]).await;
    assert_eq!(Arc::strong_count(&raw.session), 1);
}
