//! Sends puts as plain HTTP/2 frames.
//!
//! The clients share CPU cores with the server and the archiver. A gRPC library would use more CPU
//! than both, especially in a debug build, and hide the archiver's throughput limit.

use anyhow::{Result, bail, ensure};
use detcd_proto::etcdserverpb::PutRequest;
use harness::http2::{
    ACK, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, PREFACE, RST_STREAM, SETTINGS,
    WINDOW_UPDATE,
};
use prost::Message;
use std::io::{BufReader, BufWriter, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

// The defaults of RFC 9113.
const INITIAL_WINDOW_BYTES: usize = 65_535;
const FRAME_BYTES_MAX: usize = 16_384;

/// Large enough for all responses in a run, so the window never needs an update.
const RECEIVE_WINDOW_BYTES: u32 = 2_000_000_000;
const TIMEOUT: Duration = Duration::from_secs(60);
const PUT_HEADERS: [(&str, &str); 6] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":authority", "localhost"),
    (":path", "/etcdserverpb.KV/Put"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
];

/// A connection without TLS, on which several puts can be in flight.
pub(crate) struct Connection {
    reader: BufReader<TcpStream>,
    writer: BufWriter<TcpStream>,
    header_block: Vec<u8>,
    send_window_bytes: usize,
    sent_count: u32,
    ended_count: u32,
    /// The number of response messages. Only successful RPCs return one.
    message_count: u32,
}

impl Connection {
    pub(crate) fn open(url: &str) -> Result<Connection> {
        let socket = TcpStream::connect(url.trim_start_matches("http://"))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;

        let mut connection = Connection {
            reader: BufReader::new(socket.try_clone()?),
            writer: BufWriter::with_capacity(INITIAL_WINDOW_BYTES, socket),
            header_block: header_block(),
            send_window_bytes: INITIAL_WINDOW_BYTES,
            sent_count: 0,
            ended_count: 0,
            message_count: 0,
        };

        connection.writer.write_all(PREFACE)?;
        connection.write_frame(SETTINGS, 0, 0, &[])?;
        connection.write_frame(WINDOW_UPDATE, 0, 0, &RECEIVE_WINDOW_BYTES.to_be_bytes())?;
        Ok(connection)
    }

    /// Queues a put, which must fit into one frame.
    pub(crate) fn send(&mut self, put: &PutRequest) -> Result<()> {
        // gRPC prefixes each message with a compression flag and its length.
        let message = put.encode_to_vec();
        let body = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        ensure!(body.len() <= FRAME_BYTES_MAX, "a put of {} bytes is too large", body.len());

        while self.send_window_bytes < body.len() {
            self.read_frame()?;
        }
        self.send_window_bytes -= body.len();

        // Client-initiated streams have odd IDs.
        let stream = 2 * self.sent_count + 1;
        self.sent_count += 1;
        self.write_frame(HEADERS, END_HEADERS, stream, &self.header_block.clone())?;
        self.write_frame(DATA, END_STREAM, stream, &body)
    }

    /// Waits until all puts have succeeded.
    pub(crate) fn wait(&mut self) -> Result<()> {
        while self.ended_count < self.sent_count {
            self.read_frame()?;
        }
        ensure!(self.message_count == self.sent_count, "the server rejected a put");
        Ok(())
    }

    fn write_frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Result<()> {
        self.writer.write_all(&(payload.len() as u32).to_be_bytes()[1..])?;
        self.writer.write_all(&[kind, flags])?;
        self.writer.write_all(&stream.to_be_bytes())?;
        Ok(self.writer.write_all(payload)?)
    }

    fn read_frame(&mut self) -> Result<()> {
        self.writer.flush()?;

        let mut head = [0; 9];
        self.reader.read_exact(&mut head)?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        self.reader.read_exact(&mut payload)?;

        match kind {
            DATA => self.message_count += 1,
            HEADERS if flags & END_STREAM != 0 => self.ended_count += 1,
            SETTINGS if flags != ACK => self.write_frame(SETTINGS, ACK, 0, &[])?,
            PING if flags != ACK => self.write_frame(PING, ACK, 0, &payload)?,
            WINDOW_UPDATE if stream == [0; 4] => {
                self.send_window_bytes += u32::from_be_bytes(payload[..].try_into()?) as usize;
            }
            RST_STREAM | GOAWAY => bail!("the server has sent a frame of type {kind}: {payload:?}"),
            _ => {}
        }
        Ok(())
    }
}

/// Encodes each header as a literal without indexing (RFC 7541, 6.2.2).
fn header_block() -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in PUT_HEADERS {
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.bytes());
        }
    }
    block
}
