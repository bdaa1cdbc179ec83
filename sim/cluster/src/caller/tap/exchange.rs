//! Splits the bodies of one HTTP request and its response into messages, in gRPC or in JSON.

use super::source::{Side, Source};
use crate::caller::recorded_rpc::{RecordedRpc, Unanswered, Undecodable, method_at};
use crate::network::gateway::{PREFIX_BYTES, line_end, message_end, parse_response};
use detcd_rpc::http::rpc_paths;
use flate2::read::GzDecoder;
use hyper::HeaderMap;
use prost_reflect::{DeserializeOptions, DynamicMessage, MethodDescriptor};
use serde_json::{Deserializer, Value};
use std::io::Read;
use std::sync::Arc;
use tonic::Status;

/// A larger message is left undecoded. Members reject such requests by default.
const INFLATED_BYTES_MAX: u64 = 64 << 20;

/// Pairs of a lowercase name and a value.
pub(super) struct Headers(pub(super) Vec<(Vec<u8>, Vec<u8>)>);

impl Headers {
    /// The first value of a header. One that is not UTF-8 is returned as `?`.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(own, _)| own == name.as_bytes())?;
        Some(str::from_utf8(value).unwrap_or("?"))
    }
}

pub(super) struct Exchange {
    source: Arc<Source>,
    method: MethodDescriptor,
    is_json: bool,
    /// `None` after an undecodable message, because later responses may depend on it.
    rpc: Option<RecordedRpc>,
    /// For each side, the start of its next message.
    buffers: [Vec<u8>; 2],
}

impl Exchange {
    /// Counts a request, and returns its exchange if it is an RPC of the etcd API.
    pub(super) fn open(
        source: &Arc<Source>,
        http_method: &str,
        target: &str,
        headers: &Headers,
    ) -> Option<Exchange> {
        source.traffic.lock().requests += 1;
        if http_method != "POST" {
            return None;
        }

        let is_json =
            !headers.get("content-type").is_some_and(|it| it.contains("application/grpc"));
        let path = target.split('?').next()?;
        let method = method_at(if is_json { grpc_path(path)? } else { path })?;

        let prefix = if is_json { "grpc-metadata-" } else { "" };
        let token = headers.get(&format!("{prefix}token")).or(headers.get("authorization"));
        let token = token.or(headers.get(&format!("{prefix}authorization")));
        let token = token.map(|token| token.strip_prefix("Bearer ").unwrap_or(token).to_string());

        let rpc =
            Some(RecordedRpc::new(source.caller.clone(), source.member, method.clone(), token));
        Some(Exchange { source: source.clone(), method, is_json, rpc, buffers: Default::default() })
    }

    /// Handles the headers or the trailers of the response.
    pub(super) fn response_headers(&mut self, headers: &Headers) {
        let pairs = ["grpc-status", "grpc-message"]
            .into_iter()
            .filter_map(|name| Some((name.parse().ok()?, headers.get(name)?.parse().ok()?)));
        if let Some(rpc) = &mut self.rpc {
            rpc.check_status(&HeaderMap::from_iter(pairs));
        }
    }

    pub(super) fn data(&mut self, side: Side, bytes: &[u8]) {
        self.buffers[side as usize].extend_from_slice(bytes);
        while let Some(end) = self.message_end(side) {
            let message = Vec::from_iter(self.buffers[side as usize].drain(..end));
            self.record(side, &message);
        }
    }

    /// Handles the end of a body, which also ends a JSON message that is not part of a stream.
    pub(super) fn end(&mut self, side: Side) {
        if self.is_json && !self.is_streamed(side) {
            let message = std::mem::take(&mut self.buffers[side as usize]);
            self.record(side, &message);
        }
    }

    /// Stops recording, and ends the requests that have no response yet.
    pub(super) fn abort(&mut self, reason: Unanswered) {
        if let Some(mut rpc) = self.rpc.take() {
            rpc.abort(reason);
        }
    }

    fn is_streamed(&self, side: Side) -> bool {
        match side {
            Side::Client => self.method.is_client_streaming(),
            Side::Member => self.method.is_server_streaming(),
        }
    }

    /// The length of the first message in a side's buffer, if it is complete.
    fn message_end(&self, side: Side) -> Option<usize> {
        let buffer = &self.buffers[side as usize];
        if !self.is_json {
            return message_end(buffer);
        }
        if !self.is_streamed(side) {
            return None;
        }
        if side == Side::Member {
            return line_end(buffer);
        }

        // A client need not put its objects on separate lines.
        let mut values = Deserializer::from_slice(buffer).into_iter::<Value>();
        match values.next()? {
            Ok(_) => Some(values.byte_offset()),
            Err(error) if error.is_eof() => None,
            Err(_) => Some(buffer.len()),
        }
    }

    fn record(&mut self, side: Side, bytes: &[u8]) {
        let decoded = self.decode(side, bytes);
        let recorded = match (&mut self.rpc, decoded) {
            (Some(rpc), Some(Ok(message))) if side == Side::Client => rpc.sent(&message),
            (Some(rpc), Some(Ok(message))) => rpc.received(&message),
            (Some(rpc), Some(Err(status))) => return rpc.fail(&status),
            // The member could not decode the request either.
            (None, Some(Err(_))) => return,
            (None, Some(Ok(_))) | (_, None) => Err(Undecodable),
        };

        if recorded.is_err() {
            self.abort(Unanswered::NotRecorded);
            self.source.traffic.lock().undecoded += u64::from(side == Side::Member);
        }
    }

    /// Decodes a message. A JSON response may be an error instead.
    fn decode(&self, side: Side, bytes: &[u8]) -> Option<Result<DynamicMessage, Status>> {
        let kind = if side == Side::Client { self.method.input() } else { self.method.output() };
        if !self.is_json {
            let is_compressed = bytes[0] != 0;
            let mut bytes = &bytes[PREFIX_BYTES..];
            let mut inflated = Vec::new();
            if is_compressed {
                let mut gzip = GzDecoder::new(bytes).take(INFLATED_BYTES_MAX);
                gzip.read_to_end(&mut inflated).ok()?;
                bytes = &inflated;
            }
            return DynamicMessage::decode(kind, bytes).ok().map(Ok);
        }

        if side == Side::Member {
            return parse_response(&kind, self.is_streamed(side), bytes);
        }
        if bytes.trim_ascii().is_empty() {
            return Some(Ok(DynamicMessage::new(kind)));
        }
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let mut json = Deserializer::from_slice(bytes);
        DynamicMessage::deserialize_with_options(kind, &mut json, &options).ok().map(Ok)
    }
}

/// The gRPC path for a path of the JSON gateway, such as `/v3/kv/put` or `/v3beta/kv/put`.
fn grpc_path(json_path: &str) -> Option<&'static str> {
    let (_, relative) = json_path.strip_prefix("/v3")?.split_once('/')?;
    rpc_paths().find(|(_, json_paths)| json_paths.contains(&relative)).map(|(path, _)| path)
}
