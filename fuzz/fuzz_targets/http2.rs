//! Any frames on an HTTP/2 connection: no panic, no hang, no response that breaks the protocol or
//! differs from its request, and no call that outlives the connection.
#![no_main]

use detcd_net::http2::{Call, Calls, Driver, Frame, Head, SETTINGS, Session, Settings};
use libfuzzer_sys::fuzz_target;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::codegen::http::Response;

/// Responds to each request with its own headers and body.
struct Echo;

impl Calls for Echo {
    fn heard(&mut self) {}

    fn start(&mut self, head: &mut Head, call: Call) {
        if let Some((head, body)) = head.take_request(call.body()).map(|r| r.into_parts()) {
            let mut response = Response::new(body);
            *response.headers_mut() = head.headers;
            tokio::spawn(async move { call.respond(response).await });
        }
    }
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
/// The flag `END_STREAM`, and also `ACK`.
const END: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const FRAME_BYTES_MAX: usize = 16 << 10;

/// What the client has sent on a stream, or with id 0 on the connection, and what came back.
#[derive(Default)]
struct Stream {
    /// The request's body, or the payloads of pings.
    sent: Vec<u8>,
    /// The sum of its window updates.
    updates: usize,
    /// The bytes of `sent` that came back.
    echoed: usize,
    has_headers: bool,
    has_ended: bool,
}

/// Knows what a client may get for its frames.
#[derive(Default)]
struct Model {
    streams: BTreeMap<u32, Stream>,
    /// The widest first window of streams that the client has set.
    first_window: usize,
}

fn number(bytes: &[u8]) -> usize {
    bytes.iter().take(4).fold(0, |number, byte| number << 8 | usize::from(*byte))
}

impl Model {
    fn note(&mut self, frame: Frame<'_>) {
        let stream = self.streams.entry(frame.stream).or_default();
        match (frame.kind, frame.payload) {
            (DATA, [padding, rest @ ..]) if frame.has(PADDED) => {
                stream.sent.extend(&rest[..rest.len().saturating_sub((*padding).into())]);
            }
            (DATA, data) => stream.sent.extend(data),
            (PING, data) if !frame.has(END) => stream.sent.extend(data),
            (WINDOW_UPDATE, bytes) => stream.updates += number(bytes),
            (SETTINGS, all) => {
                for setting in all.chunks(6).filter(|setting| setting.starts_with(&[0, 4])) {
                    self.first_window = self.first_window.max(number(&setting[2..]));
                }
            }
            _ => {}
        }
    }

    fn check(mut self, mut responses: &[u8]) {
        let (mut continued, mut data_bytes) = (None, 0);
        let window = 65_535 + self.streams.entry(0).or_default().updates;
        assert_eq!(responses.get(3), Some(&SETTINGS), "the settings come first");
        while let Some(frame) = Frame::take(&mut responses).expect("no frame is too long") {
            let Frame { kind, stream: id, payload, .. } = frame;
            let stream = self.streams.get_mut(&id).expect("the client has used this stream");
            assert_eq!(continued, (kind == CONTINUATION).then_some(id), "{frame:?}");
            let is_in_block = matches!(kind, HEADERS | CONTINUATION) && !frame.has(END_HEADERS);
            continued = is_in_block.then_some(id);
            match (kind, id, payload.len()) {
                (HEADERS, 1.., _) => {
                    assert!(!stream.has_headers && !stream.has_ended, "{frame:?}");
                    let block = payload.strip_prefix(&[0x20]).unwrap_or(payload);
                    assert!(block.starts_with(b"\0\x07:status\x03"), "{frame:?}");
                    (stream.has_headers, stream.has_ended) = (true, frame.has(END));
                }
                (DATA, 1.., bytes) => {
                    assert!(stream.has_headers && !stream.has_ended, "{frame:?}");
                    stream.echo(payload);
                    (stream.has_ended, data_bytes) = (frame.has(END), data_bytes + bytes);
                    assert!(stream.echoed <= self.first_window.max(65_535) + stream.updates);
                    assert!(data_bytes <= window, "beyond the window of the connection");
                }
                (PING, 0, 8) if frame.has(END) => stream.echo(payload),
                (RST_STREAM, 1.., 4) => stream.has_ended = true,
                (GOAWAY, 0, 8..) => assert!(responses.is_empty(), "frames follow an error"),
                (WINDOW_UPDATE, _, 4) => assert!((1..1 << 31).contains(&number(payload))),
                (SETTINGS, 0, bytes) => assert_eq!(bytes % 6, 0),
                (PING, 0, 8) | (CONTINUATION, 1.., _) => {}
                _ => panic!("no server may send {frame:?}"),
            }
        }
    }
}

impl Stream {
    fn echo(&mut self, data: &[u8]) {
        assert!(self.sent[self.echoed..].starts_with(data), "this was never sent: {data:?}");
        self.echoed += data.len();
    }
}

/// Each frame of the input has four bytes before its payload: length, kind, flags and stream.
/// Short numbers let the fuzzer find valid frames. The high bits of the kind let the calls run
/// (0x80), repeat the payload up to the full size of a frame (0x40), and add one byte (0x20).
async fn send(mut input: &[u8]) {
    let settings = Settings {
        streams_max: 4,
        stream_window: 65_535,
        connection_window: 65_536,
        connection_window_max: 1 << 20,
    };
    let session = Arc::new(Mutex::new(Session::new(settings)));
    let (client, socket) = tokio::io::duplex(4096);
    let driver = tokio::spawn(Driver::new(socket, session.clone(), Echo).run());
    let (mut reading, mut writing) = tokio::io::split(client);
    let mut model = Model::default();
    let write = async {
        writing.write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]).await?;
        while let Some((&[length, kind, flags, stream], rest)) = input.split_first_chunk() {
            let payload;
            (payload, input) = rest.split_at(rest.len().min(length.into()));
            let bytes = if kind & 0x40 == 0 { payload.len() } else { FRAME_BYTES_MAX };
            let bytes = bytes + usize::from(kind & 0x20 != 0);
            let payload: &Vec<u8> = &payload.iter().copied().cycle().take(bytes).collect();
            model.note(Frame { kind: kind & 0x0f, flags, stream: stream.into(), payload });
            let [high, low] = (payload.len() as u16).to_be_bytes();
            let header = [0, high, low, kind & 0x0f, flags, 0, 0, 0, stream];
            writing.write_all(&[&header[..], payload].concat()).await?;
            if kind >= 0x80 {
                tokio::task::yield_now().await;
            }
        }
        writing.shutdown().await
    };
    let mut responses = Vec::new();
    let (_refused, _read) = futures::join!(write, reading.read_to_end(&mut responses));
    driver.await.expect("it does not panic").expect("the socket works");
    model.check(&responses);
    for _ in 0..100 {
        if Arc::strong_count(&session) == 1 {
            return;
        }
        tokio::task::yield_now().await;
    }
    panic!("a call outlives its connection");
}

fuzz_target!(|input: &[u8]| {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(send(input));
});
