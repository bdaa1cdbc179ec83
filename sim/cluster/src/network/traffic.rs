//! Finds the RPCs in the bytes of a client connection, for HTTP/2 and HTTP/1. It reads only frame
//! headers and paths, and passes on unchanged whatever it does not understand.

use super::frames::{self, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM};
use bytes::{Buf, Bytes, BytesMut};
use detcd_net::http2::PREFACE;
use sim_plan::fault::instance::Rpc;
use std::collections::BTreeMap;

const HEADER_BYTES: usize = 9;
/// The server rejects longer frames and header blocks, so there is no point in waiting for them.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// The stream ID that stands for the current request of an HTTP/1 connection.
const HTTP1_STREAM: u32 = 1;

/// Consecutive bytes from the client.
pub(super) struct Piece {
    pub(super) bytes: Bytes,
    /// The RPC of which it begins a request.
    pub(super) begins: Option<Rpc>,
    /// Set if it concerns only one RPC, so that the pieces of other RPCs may overtake it.
    pub(super) belongs_to: Option<Rpc>,
    pub(super) is_cancellation: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Protocol {
    #[default]
    Unknown,
    Http1,
    Http2,
    Invalid,
}

#[derive(Clone, Copy)]
struct Header {
    length: usize,
    kind: u8,
    flags: u8,
    stream: u32,
}

impl Header {
    fn parse(bytes: &[u8]) -> Option<Header> {
        let mut bytes = bytes.get(..HEADER_BYTES)?;
        Some(Header {
            length: bytes.get_uint(3) as usize,
            kind: bytes.get_u8(),
            flags: bytes.get_u8(),
            stream: bytes.get_u32() & (u32::MAX >> 1),
        })
    }
}

/// Follows both directions of one connection.
pub(super) struct Traffic {
    protocol: Protocol,
    /// The bytes from the client that are not yet a whole piece.
    input: BytesMut,
    hpack: loona_hpack::Decoder<'static>,
    /// The open RPCs, by stream ID.
    streams: BTreeMap<u32, Rpc>,
    /// The beginning of the server's current frame header.
    output_header: Vec<u8>,
    /// The payload bytes that precede the server's next frame header.
    output_remaining: usize,
}

impl Traffic {
    pub(super) fn new() -> Traffic {
        Traffic {
            protocol: Protocol::default(),
            input: BytesMut::new(),
            hpack: loona_hpack::Decoder::new(),
            streams: BTreeMap::new(),
            output_header: Vec::new(),
            output_remaining: 0,
        }
    }

    pub(super) fn has_open(&self, rpc: Rpc) -> bool {
        self.streams.values().any(|open| *open == rpc)
    }

    pub(super) fn add_input(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// The next piece of the client's input, once it is complete.
    pub(super) fn next_piece(&mut self) -> Option<Piece> {
        match self.protocol {
            _ if self.input.is_empty() => None,
            Protocol::Unknown if self.input.starts_with(PREFACE) => {
                self.protocol = Protocol::Http2;
                Some(self.take(PREFACE.len()))
            }
            Protocol::Unknown if PREFACE.starts_with(&self.input) => None,
            Protocol::Unknown | Protocol::Http1 => {
                self.protocol = Protocol::Http1;
                Some(self.next_http1())
            }
            Protocol::Http2 => self.next_frame(),
            Protocol::Invalid => Some(self.take(self.input.len())),
        }
    }

    /// Follows the server's output. Returns the RPCs for which it begins a successful response.
    pub(super) fn add_output(&mut self, mut bytes: &[u8]) -> Vec<Rpc> {
        if self.protocol == Protocol::Http1 {
            if bytes.starts_with(b"HTTP/") && !bytes.starts_with(b"HTTP/1.1 200") {
                self.streams.clear();
            }
            return self.streams.values().copied().collect();
        }

        let mut responses = Vec::new();
        while !bytes.is_empty() {
            let skipped = self.output_remaining.min(bytes.len());
            self.output_remaining -= skipped;
            bytes.advance(skipped);

            let wanted = (HEADER_BYTES - self.output_header.len()).min(bytes.len());
            self.output_header.extend_from_slice(&bytes[..wanted]);
            bytes.advance(wanted);
            let Some(header) = Header::parse(&self.output_header) else { break };
            self.output_header.clear();
            self.output_remaining = header.length;

            // A gRPC error has no DATA frame.
            if header.kind == DATA && header.length > 0 {
                responses.extend(self.streams.get(&header.stream));
            }
            let is_last = matches!(header.kind, DATA | HEADERS) && header.flags & END_STREAM != 0;
            if is_last || header.kind == RST_STREAM {
                self.streams.remove(&header.stream);
            }
        }
        responses
    }

    fn take(&mut self, length: usize) -> Piece {
        let bytes = self.input.split_to(length).freeze();
        Piece { bytes, begins: None, belongs_to: None, is_cancellation: false }
    }

    /// Clients do not pipeline, so a request begins at the start of a read.
    fn next_http1(&mut self) -> Piece {
        let mut piece = self.take(self.input.len());
        let mut words = piece.bytes.split(|byte| *byte == b' ');
        if let Some(b"POST" | b"GET") = words.next()
            && let Some(path) = words.next()
        {
            let rpc = Rpc::at(&String::from_utf8_lossy(path));
            self.streams.insert(HTTP1_STREAM, rpc);
            piece.begins = Some(rpc);
        }
        piece.belongs_to = self.streams.get(&HTTP1_STREAM).copied();
        piece
    }

    fn next_frame(&mut self) -> Option<Piece> {
        let header = Header::parse(&self.input)?;
        let length = HEADER_BYTES + header.length;
        if length > PIECE_BYTES_MAX || self.input.len() > 2 * PIECE_BYTES_MAX {
            return self.give_up();
        }
        if header.kind == HEADERS {
            return self.next_headers(header);
        }
        if self.input.len() < length {
            return None;
        }

        let mut piece = self.take(length);
        let rpc = self.streams.get(&header.stream).copied();
        if header.kind == DATA {
            piece.belongs_to = rpc;
            if header.length > 0 && matches!(rpc, Some(Rpc::Watch | Rpc::Renewal)) {
                piece.begins = rpc;
            }
        } else if header.kind == RST_STREAM {
            piece.belongs_to = self.streams.remove(&header.stream);
            piece.is_cancellation = true;
        }
        Some(piece)
    }

    /// A HEADERS frame with its CONTINUATION frames. Nothing may overtake it, because all streams
    /// share the HPACK table.
    fn next_headers(&mut self, first: Header) -> Option<Piece> {
        let mut end = HEADER_BYTES + first.length;
        let payload = self.input.get(HEADER_BYTES..end)?;
        let Some(fragment) = frames::content(first.kind, first.flags, payload) else {
            return self.give_up();
        };

        let mut block = fragment.to_vec();
        let mut flags = first.flags;
        while flags & END_HEADERS == 0 {
            let header = Header::parse(&self.input[end..])?;
            if header.kind != CONTINUATION {
                return self.give_up();
            }
            let start = end + HEADER_BYTES;
            end = start + header.length;
            block.extend_from_slice(self.input.get(start..end)?);
            flags = header.flags;
        }

        let mut rpc = None;
        let decoded = self.hpack.decode_with_cb(&block, |name, value| {
            if *name == *b":path" {
                rpc = Some(Rpc::at(&String::from_utf8_lossy(&value)));
            }
        });
        if decoded.is_err() {
            return self.give_up();
        }
        self.streams.extend(rpc.map(|rpc| (first.stream, rpc)));
        Some(Piece { begins: rpc, ..self.take(end) })
    }

    /// Leaves a protocol violation to the server.
    fn give_up(&mut self) -> Option<Piece> {
        self.protocol = Protocol::Invalid;
        self.streams.clear();
        self.next_piece()
    }
}
