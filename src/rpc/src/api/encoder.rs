//! Encodes responses.
//!
//! tonic would retain a buffer as large as the largest message until the stream ends. Here each
//! frame has its own buffer, which is freed once sent. A handler that can produce large messages
//! reserves the memory before yielding each one.

use crate::api::framing::{self, PREFIX_BYTES};
use bytes::Bytes;
use detcd_env::Threshold;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use http_body_util::StreamBody;
use hyper::HeaderMap;
use hyper::body::Frame;
use prost::Message;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;

/// Messages that are ready are batched into one body frame until it reaches this size.
const FRAME_BYTES: Threshold = Threshold::new("encoder/frame-bytes", 32 << 10, 16);

type Messages<M> = BoxStream<'static, Result<M, Status>>;

/// A type-erased message. prost's own trait cannot encode through `dyn`.
pub(crate) trait AnyMessage: Message {
    fn encode_into(&self, data: &mut Vec<u8>);
}

impl<M: Message> AnyMessage for M {
    fn encode_into(&self, data: &mut Vec<u8>) {
        self.encode_raw(data);
    }
}

/// Encodes a response stream as a body whose trailers carry the first error, or OK.
pub(super) fn body<M: Message + 'static>(messages: Messages<M>) -> Body {
    Body::new(StreamBody::new(Encoder { messages: Some(messages), end: None }))
}

/// Encodes a message with its gRPC prefix. `bytes` is its `encoded_len`.
pub(crate) fn encode(message: &dyn AnyMessage, bytes: usize) -> Result<Vec<u8>, Status> {
    let mut data = Vec::new();
    append(message, bytes, &mut data)?;
    Ok(data)
}

struct Encoder<M> {
    /// `None` after the last message.
    messages: Option<Messages<M>>,
    /// The stream's final status, held until it is sent in the trailers.
    end: Option<Status>,
}

impl<M: Message> Encoder<M> {
    /// Encodes the messages that are ready.
    fn take_ready(&mut self, cx: &mut Context<'_>) -> Vec<u8> {
        let mut data = Vec::new();
        while data.len() < FRAME_BYTES.get()
            && let Some(messages) = &mut self.messages
            && let Poll::Ready(next) = messages.poll_next_unpin(cx)
        {
            let end = match next {
                Some(Ok(message)) => append(&message, message.encoded_len(), &mut data).err(),
                Some(Err(status)) => Some(status),
                None => Some(Status::ok("")),
            };
            if end.is_some() {
                self.messages = None;
                self.end = end;
            }
        }
        data
    }
}

/// Appends a message with its gRPC prefix.
fn append(message: &dyn AnyMessage, bytes: usize, data: &mut Vec<u8>) -> Result<(), Status> {
    let prefix = framing::prefix(bytes)
        .ok_or_else(|| Status::resource_exhausted("the response is longer than 4 GiB"))?;

    data.reserve(PREFIX_BYTES + bytes);
    data.extend(prefix);
    message.encode_into(data);
    Ok(())
}

impl<M: Message> Stream for Encoder<M> {
    type Item = Result<Frame<Bytes>, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let data = self.take_ready(cx);
        if !data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(data.into()))));
        }
        if self.messages.is_some() {
            return Poll::Pending;
        }

        // The last frame carries the status.
        Poll::Ready(self.end.take().map(|status| {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        }))
    }
}
