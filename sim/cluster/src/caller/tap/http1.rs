//! Follows the requests and responses of an HTTP/1 connection (RFC 9112).

use super::exchange::{Exchange, Headers};
use super::source::{Side, Source};
use crate::caller::recorded_rpc::{Unanswered, Undecodable};
use httparse::{EMPTY_HEADER, Header, Status};
use std::collections::VecDeque;
use std::sync::Arc;

/// hyper's limit.
const HEADERS_MAX: usize = 100;

pub(super) struct Http1 {
    source: Arc<Source>,
    next: [Part; 2],
    /// The requests without a complete response, oldest first.
    open: VecDeque<OpenRequest>,
}

struct OpenRequest {
    is_head: bool,
    exchange: Option<Exchange>,
}

/// What a side sends next.
#[derive(Clone, Copy)]
enum Part {
    Head,
    /// The rest of a body. One that ends with the connection has `u64::MAX` bytes.
    Body(u64),
    ChunkSize,
    /// The rest of a chunk, which a line break follows.
    Chunk(u64),
    Trailers,
}

/// The length of an item and the part after it, or `None` if the item is incomplete.
type Step = Result<Option<(usize, Part)>, Undecodable>;

impl Http1 {
    pub(super) fn new(source: Arc<Source>) -> Http1 {
        Http1 { source, next: [Part::Head; 2], open: VecDeque::new() }
    }

    /// Consumes the complete items at the start of `bytes`.
    pub(super) fn decode(&mut self, side: Side, bytes: &mut &[u8]) -> Result<(), Undecodable> {
        while let Some((length, next)) = self.step(side, bytes)? {
            *bytes = &bytes[length..];
            self.next[side as usize] = next;
        }
        Ok(())
    }

    pub(super) fn abort(self, reason: Unanswered) {
        for mut exchange in self.open.into_iter().filter_map(|request| request.exchange) {
            exchange.abort(reason);
        }
    }

    fn step(&mut self, side: Side, bytes: &[u8]) -> Step {
        Ok(match self.next[side as usize] {
            Part::Head if side == Side::Client => self.request_head(bytes)?,
            Part::Head => self.response_head(bytes)?,
            Part::Body(0) => {
                self.end(side);
                Some((0, Part::Head))
            }
            Part::Chunk(0) => bytes.get(..2).map(|_| (2, Part::ChunkSize)),
            Part::Body(left) => self.data(side, bytes, left, Part::Body),
            Part::Chunk(left) => self.data(side, bytes, left, Part::Chunk),
            Part::ChunkSize => match httparse::parse_chunk_size(bytes).map_err(|_| Undecodable)? {
                Status::Complete((length, 0)) => Some((length, Part::Trailers)),
                Status::Complete((length, size)) => Some((length, Part::Chunk(size))),
                Status::Partial => None,
            },
            Part::Trailers => {
                let mut headers = [EMPTY_HEADER; HEADERS_MAX];
                match httparse::parse_headers(bytes, &mut headers).map_err(|_| Undecodable)? {
                    Status::Complete((length, _)) => Some((length, Part::Body(0))),
                    Status::Partial => None,
                }
            }
        })
    }

    fn request_head(&mut self, bytes: &[u8]) -> Step {
        let mut headers = [EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        let Status::Complete(length) = request.parse(bytes).map_err(|_| Undecodable)? else {
            return Ok(None);
        };

        let headers = owned(request.headers);
        let method = request.method.unwrap_or_default();
        let path = request.path.unwrap_or_default();
        let exchange = Exchange::open(&self.source, method, path, &headers);
        self.open.push_back(OpenRequest { is_head: method == "HEAD", exchange });
        Ok(Some((length, body(&headers).unwrap_or(Part::Body(0)))))
    }

    fn response_head(&mut self, bytes: &[u8]) -> Step {
        let mut headers = [EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        let Status::Complete(length) = response.parse(bytes).map_err(|_| Undecodable)? else {
            return Ok(None);
        };

        let is_head = self.open.front().is_some_and(|request| request.is_head);
        let next = match response.code.unwrap_or_default() {
            // The connection becomes a WebSocket.
            101 => return Err(Undecodable),
            100..200 => Part::Head,
            204 | 304 => Part::Body(0),
            _ if is_head => Part::Body(0),
            _ => body(&owned(response.headers)).unwrap_or(Part::Body(u64::MAX)),
        };
        Ok(Some((length, next)))
    }

    fn data(
        &mut self,
        side: Side,
        bytes: &[u8],
        left: u64,
        rest: fn(u64) -> Part,
    ) -> Option<(usize, Part)> {
        if bytes.is_empty() {
            return None;
        }

        let length = left.min(bytes.len() as u64);
        if let Some(exchange) = self.exchange(side) {
            exchange.data(side, &bytes[..length as usize]);
        }
        Some((length as usize, rest(left - length)))
    }

    fn end(&mut self, side: Side) {
        if let Some(exchange) = self.exchange(side) {
            exchange.end(side);
            if side == Side::Member {
                exchange.abort(Unanswered::StreamEnded);
            }
        }
        if side == Side::Member {
            self.open.pop_front();
        }
    }

    /// The exchange whose body a side is sending. A client may pipeline its requests.
    fn exchange(&mut self, side: Side) -> Option<&mut Exchange> {
        let request = match side {
            Side::Client => self.open.back_mut(),
            Side::Member => self.open.front_mut(),
        };
        request?.exchange.as_mut()
    }
}

fn owned(headers: &[Header]) -> Headers {
    let pairs = headers.iter().map(|it| (it.name.to_ascii_lowercase().into(), it.value.into()));
    Headers(pairs.collect())
}

/// The start of the body that these headers announce.
fn body(headers: &Headers) -> Option<Part> {
    if headers.get("transfer-encoding").is_some() {
        return Some(Part::ChunkSize);
    }
    headers.get("content-length")?.parse().ok().map(Part::Body)
}
