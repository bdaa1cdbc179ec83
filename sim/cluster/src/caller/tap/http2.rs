//! Follows the streams of an HTTP/2 connection (RFC 9113).

use super::exchange::{Exchange, Headers};
use super::source::{Side, Source};
use crate::caller::recorded_rpc::{Unanswered, Undecodable};
use crate::network::frames::{
    self, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM,
};
use detcd_net::http2::Frame;
use loona_hpack::Decoder;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) struct Http2 {
    source: Arc<Source>,
    blocks: [HeaderBlock; 2],
    /// The open streams that carry an RPC.
    exchanges: BTreeMap<u32, Exchange>,
}

/// The header block that one side is sending.
struct HeaderBlock {
    decoder: Decoder<'static>,
    bytes: Vec<u8>,
    ends_stream: bool,
}

impl Http2 {
    pub(super) fn new(source: Arc<Source>) -> Http2 {
        let blocks = std::array::from_fn(|_| HeaderBlock {
            decoder: Decoder::new(),
            bytes: Vec::new(),
            ends_stream: false,
        });
        Http2 { source, blocks, exchanges: BTreeMap::new() }
    }

    /// Consumes the complete frames at the start of `bytes`.
    pub(super) fn decode(&mut self, side: Side, bytes: &mut &[u8]) -> Result<(), Undecodable> {
        while let Some(frame) = Frame::take(bytes).map_err(|_| Undecodable)? {
            match frame.kind {
                DATA => {
                    if let Some(exchange) = self.exchanges.get_mut(&frame.stream) {
                        exchange.data(side, content(&frame).ok_or(Undecodable)?);
                    }
                    if frame.has(END_STREAM) {
                        self.end(side, frame.stream);
                    }
                }
                HEADERS | CONTINUATION => self.header_fragment(side, &frame)?,
                RST_STREAM if side == Side::Client => {
                    self.close(frame.stream, Unanswered::Abandoned)
                }
                RST_STREAM => self.close(frame.stream, Unanswered::StreamEnded),
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn abort(self, reason: Unanswered) {
        for mut exchange in self.exchanges.into_values() {
            exchange.abort(reason);
        }
    }

    fn header_fragment(&mut self, side: Side, frame: &Frame) -> Result<(), Undecodable> {
        let block = &mut self.blocks[side as usize];
        if frame.kind == HEADERS {
            block.bytes = content(frame).ok_or(Undecodable)?.to_vec();
            block.ends_stream = frame.has(END_STREAM);
        } else {
            block.bytes.extend_from_slice(frame.payload);
        }
        if !frame.has(END_HEADERS) {
            return Ok(());
        }

        let headers = Headers(block.decoder.decode(&block.bytes).map_err(|_| Undecodable)?);
        let ends_stream = block.ends_stream;
        if side == Side::Member {
            if let Some(exchange) = self.exchanges.get_mut(&frame.stream) {
                exchange.response_headers(&headers);
            }
        } else if let Some(path) = headers.get(":path") {
            let method = headers.get(":method").unwrap_or_default();
            if let Some(exchange) = Exchange::open(&self.source, method, path, &headers) {
                self.exchanges.insert(frame.stream, exchange);
            }
        }

        if ends_stream {
            self.end(side, frame.stream);
        }
        Ok(())
    }

    fn end(&mut self, side: Side, stream: u32) {
        if let Some(exchange) = self.exchanges.get_mut(&stream) {
            exchange.end(side);
        }
        if side == Side::Member {
            self.close(stream, Unanswered::StreamEnded);
        }
    }

    fn close(&mut self, stream: u32, reason: Unanswered) {
        if let Some(mut exchange) = self.exchanges.remove(&stream) {
            exchange.abort(reason);
        }
    }
}

fn content<'a>(frame: &Frame<'a>) -> Option<&'a [u8]> {
    frames::content(frame.kind, frame.flags, frame.payload)
}
