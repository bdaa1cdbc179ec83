//! Converts messages between the protobuf JSON mapping and gRPC frames.

use crate::api::bounds::{Bounds, reserve_for_request, too_long};
use crate::api::framing::{self, PREFIX_BYTES};
use crate::http::deadline;
use crate::http::gateway::duplicates;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use detcd_env::Threshold;
use detcd_proto::{Error, to_status};
use detcd_server::admission::Permit;
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::Body as HttpBody;
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};
use tonic::body::Body;
use tonic::{Code, Status};

/// Larger messages are converted on a separate thread. A million keys take seconds, during which
/// the current thread must keep sending heartbeats.
const INLINE_BYTES_MAX: Threshold = Threshold::new("messages/here-bytes-max", 64 << 10, 16);

/// Converts large messages one at a time, because a conversion uses about 30 times the message size
/// in memory.
#[derive(Clone)]
pub(crate) struct Translator(Arc<Semaphore>);

impl Default for Translator {
    fn default() -> Translator {
        Translator(Arc::new(Semaphore::new(1)))
    }
}

/// Converts the messages of one protobuf type to and from JSON.
pub(crate) struct Codec {
    pub(crate) message: MessageDescriptor,
    pub(crate) translator: Translator,
}

impl Codec {
    /// Converts JSON to a gRPC message with [`frame`], offloading large messages to another thread.
    pub(crate) async fn to_frame(&self, json: Bytes) -> Result<Bytes, Status> {
        let descriptor = self.message.clone();
        let is_long = json.len() > INLINE_BYTES_MAX.get();
        self.translate(is_long, move || frame(&descriptor, &json)).await
    }

    /// Converts a gRPC message to JSON with [`json`], offloading large messages to another thread.
    pub(crate) async fn to_json(&self, message: Bytes) -> Result<Vec<u8>, Status> {
        let descriptor = self.message.clone();
        let is_long = message.len() > INLINE_BYTES_MAX.get();
        self.translate(is_long, move || json(&descriptor, message)).await
    }

    /// Runs a short conversion on this thread, and a long one on the blocking pool.
    async fn translate<T: Send + 'static>(
        &self,
        is_long: bool,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        if !is_long {
            return work();
        }

        // Acquire the permit in a separate task. A stream may stop polling this future, and would
        // then hold the permit and starve all other requests.
        let permits = self.translator.0.clone();
        let (mut done, result) = oneshot::channel();
        tokio::spawn(async move {
            let _permit = tokio::select! {
                biased;
                () = done.closed() => return,
                permit = permits.acquire() => permit.expect("semaphore should be open"),
            };
            let _caller_is_gone = done.send(detcd_env::spawn_blocking(work).await);
        });
        result.await.unwrap_or_else(|_| Err(to_status(Error::Stopped)))
    }
}

/// Converts JSON to a gRPC message. Fields may have their protobuf names or their JSON names, and
/// numbers may be strings. Unknown fields are ignored, and repeating a known one is an error.
fn frame(descriptor: &MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    let mut message = DynamicMessage::new(descriptor.clone());
    if !json.trim_ascii().is_empty() {
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let mut text = serde_json::Deserializer::from_slice(json);
        message = DynamicMessage::deserialize_with_options(descriptor.clone(), &mut text, &options)
            .map_err(invalid_argument)?;
        text.end().map_err(invalid_argument)?;
        duplicates::check(descriptor, json).map_err(invalid_argument)?;
    }

    let length = message.encoded_len();
    let prefix = framing::prefix(length).ok_or_else(|| Status::resource_exhausted("too long"))?;
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_slice(&prefix);
    message.encode(&mut frame).expect("buffer should fit the message");
    Ok(frame.freeze())
}

/// Converts a message to JSON: protobuf field names, no zero values, 64-bit numbers as strings,
/// bytes as base64.
fn json(descriptor: &MessageDescriptor, message: Bytes) -> Result<Vec<u8>, Status> {
    // Base64 encoding increases the size by a third. Preallocate, because growing the buffer would
    // temporarily hold two copies in memory.
    let mut text = Vec::with_capacity(message.len() + message.len() / 2);
    let message = DynamicMessage::decode(descriptor.clone(), message);
    let message = message.map_err(|error| Status::internal(error.to_string()))?;

    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut writer = serde_json::Serializer::new(&mut text);
    let written = message.serialize_with_options(&mut writer, &options);
    written.map_err(|error| Status::internal(error.to_string()))?;
    Ok(text)
}

fn invalid_argument(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Incrementally splits input into JSON objects, scanning each byte once. Errors inside an object
/// are left to the JSON parser.
#[derive(Default)]
struct ObjectSplitter {
    text: BytesMut,
    /// The number of bytes scanned so far.
    seen: usize,
    /// The number of open brackets.
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl ObjectSplitter {
    fn push(&mut self, piece: &[u8]) {
        self.text.extend_from_slice(piece);
    }

    /// Takes the first complete object; `None` if there is none yet.
    fn next(&mut self) -> Result<Option<Bytes>, Status> {
        while let Some(byte) = self.text.get(self.seen) {
            self.seen += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_string => self.escaped = true,
                b'"' if self.depth > 0 => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b'{' => self.depth += 1,
                b'[' if self.depth > 0 => self.depth += 1,
                b'}' | b']' if self.depth > 1 => self.depth -= 1,
                b'}' | b']' if self.depth == 1 => {
                    self.depth = 0;
                    let end = std::mem::take(&mut self.seen);
                    return Ok(Some(self.text.split_to(end).freeze()));
                }
                byte if self.depth == 0 && !byte.is_ascii_whitespace() => {
                    let text =
                        format!("expected {{ at the start of an object, found byte {byte:#04x}");
                    return Err(Status::invalid_argument(text));
                }
                _ => {}
            }
        }
        Ok(None)
    }
}

/// The sequence of JSON objects in a request body.
pub(crate) struct Values<B> {
    body: B,
    has_ended: bool,
    objects: ObjectSplitter,
    /// The maximum length of one object.
    bytes_max: usize,
    bounds: Bounds,
    permit: Permit,
}

impl<B> Values<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    /// Reads JSON objects from `body`. Each may be up to `bytes_max` bytes long.
    pub(crate) fn new(body: B, bytes_max: usize, bounds: Bounds, permit: Permit) -> Values<B> {
        Values {
            body,
            has_ended: false,
            objects: ObjectSplitter::default(),
            bytes_max,
            bounds,
            permit,
        }
    }

    /// The next object; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(value) = self.objects.next()? {
                self.bounds.admit_json(&value, &self.permit).await?;
                return Ok(Some(value));
            }
            if self.read().await? {
                continue;
            }

            // The body has ended, so only whitespace may remain.
            if self.objects.text.trim_ascii().is_empty() {
                return Ok(None);
            }
            return Err(Status::invalid_argument("unexpected EOF"));
        }
    }

    /// Whether the whole body has been read.
    pub(crate) fn is_fully_read(&self) -> bool {
        self.has_ended || self.body.is_end_stream()
    }

    /// Reads the rest of the body into one buffer.
    pub(crate) async fn read_to_end(&mut self) -> Result<Bytes, Status> {
        while self.read().await? {}
        let text = std::mem::take(&mut self.objects.text).freeze();
        self.bounds.admit_json(&text, &self.permit).await?;
        Ok(text)
    }

    /// Buffers the next frame of the body, after reserving memory for it. Returns false at the end
    /// of the body. Fails if more than `bytes_max` bytes are buffered.
    async fn read(&mut self) -> Result<bool, Status> {
        let piece = self.body.frame().await.transpose().map_err(invalid_argument)?;
        self.has_ended = piece.is_none();
        let Some(piece) = piece else { return Ok(false) };

        if let Ok(data) = piece.into_data() {
            // If the request has a `Content-Length`, reserve memory for all of it up front.
            let rest = usize::try_from(self.body.size_hint().lower()).unwrap_or(usize::MAX);
            let bytes = (self.objects.text.len() + data.len()).saturating_add(rest);
            reserve_for_request(&self.permit, 2 * bytes.min(self.bytes_max)).await?;
            self.permit.await_client();
            self.objects.push(&data);
        }

        if self.objects.text.len() > self.bytes_max {
            return Err(too_long(self.objects.text.len(), self.bytes_max));
        }
        Ok(true)
    }
}

/// An RPC's response messages and final status.
pub(crate) struct Responses {
    body: Body,
    bytes: BytesMut,
    /// The status from the headers, if the response has no messages, or from the trailers.
    status: Option<Status>,
    /// Completes at the request's deadline.
    expiry: BoxFuture<'static, ()>,
}

impl Responses {
    pub(crate) fn new(response: Response<Body>, expiry: BoxFuture<'static, ()>) -> Responses {
        let status = Status::from_header_map(response.headers());
        Responses { body: response.into_body(), bytes: BytesMut::new(), status, expiry }
    }

    /// Returns the next message, or `None` once the RPC has completed successfully.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.split_message() {
                return Ok(Some(message));
            }
            if let Some(status) = &self.status {
                return if status.code() == Code::Ok { Ok(None) } else { Err(status.clone()) };
            }

            let frame = tokio::select! {
                biased;
                () = &mut self.expiry => Some(Err(deadline::exceeded())),
                frame = self.body.frame() => frame,
            };
            match frame {
                None => self.status = Some(Status::internal("the RPC ended without a status")),
                Some(Err(status)) => self.status = Some(status),
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) if self.bytes.is_empty() => self.bytes = data.into(),
                    Ok(data) => self.bytes.extend_from_slice(&data),
                    Err(frame) => {
                        let trailers = frame.into_trailers().unwrap_or_default();
                        self.status = Status::from_header_map(&trailers);
                    }
                },
            }
        }
    }

    /// Takes the first message out of the buffer, without its prefix, if it is complete.
    fn split_message(&mut self) -> Option<Bytes> {
        let length = framing::length(&self.bytes)?;
        if self.bytes.len() < PREFIX_BYTES + length {
            return None;
        }

        self.bytes.advance(PREFIX_BYTES);
        let message = self.bytes.split_to(length).freeze();
        if self.bytes.is_empty() {
            // Free the buffer, or an idle stream would retain enough capacity for its largest
            // message.
            self.bytes = BytesMut::new();
        }
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits `text`, feeding it in one byte at a time. Also returns whether an error occurred.
    fn split(text: &str) -> (Vec<String>, bool) {
        let mut objects = ObjectSplitter::default();
        let mut found = Vec::new();
        for byte in text.as_bytes() {
            objects.push(&[*byte]);
            match objects.next() {
                Ok(object) => found.extend(object.map(|o| String::from_utf8_lossy(&o).into())),
                Err(_) => return (found, true),
            }
        }
        (found, false)
    }

    #[tokio::test]
    async fn unpolled_conversion_does_not_block_others() {
        let pool = prost_reflect::DescriptorPool::decode(detcd_proto::DESCRIPTORS).unwrap();
        let message = pool.get_message_by_name("etcdserverpb.PutRequest").unwrap();
        let codec = Codec { message, translator: Translator::default() };
        let long = Bytes::from(" ".repeat(INLINE_BYTES_MAX.get() + 1));

        // Queue a conversion behind the only permit, poll it once, and then never again.
        let earlier = codec.translator.0.acquire().await.unwrap();
        let mut neglected = Box::pin(codec.to_frame(long.clone()));
        assert!(futures::FutureExt::now_or_never(&mut neglected).is_none());
        drop(earlier);

        // A second conversion must still get the permit.
        tokio::select! {
            biased;
            converted = codec.to_frame(long) => assert!(converted.is_ok()),
            () = tokio::time::sleep(std::time::Duration::from_secs(20)) => panic!("timed out"),
        }
    }

    #[test]
    fn input_is_split_at_object_boundaries() {
        let text = " {\"a\":[1,{}]}{\"b\":\"}\\\"{\\\\\"}\n {\"c\"";
        let (found, has_error) = split(text);
        assert_eq!(found, [" {\"a\":[1,{}]}", "{\"b\":\"}\\\"{\\\\\"}"]);
        assert!(!has_error);
        for not_an_object in ["[1]", "null", "{}1", "}", "\"a\"", "{},{}"] {
            assert!(split(not_an_object).1, "{not_an_object}");
        }
        assert_eq!(split("{]{}").0, ["{]", "{}"], "the JSON parser rejects it later");
    }
}
