//! Encodes the responses of streams whose messages may be long.
//!
//! tonic would keep a buffer of the size of the longest message until the stream ends. Here each
//! frame has its own buffer, which is freed once it is sent. The handler of the stream reserves
//! that memory before it yields a message.

use crate::api::framing::{self, PREFIX_BYTES};
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_server::admission::Permit;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use http_body_util::StreamBody;
use hyper::HeaderMap;
use hyper::body::Frame;
use prost::Message;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::{Response, Status};

/// Messages that are ready are batched into one body frame until it reaches this size.
const FRAME_BYTES: Threshold = Threshold::new("encoder/frame-bytes", 32 << 10, 16);

type Messages<M> = BoxStream<'static, Result<M, Status>>;

/// An extension of a response. `http/grpc.rs` sends this body instead of the one from tonic.
#[derive(Clone)]
pub(crate) struct Encoded(Arc<Mutex<Option<Body>>>);

impl Encoded {
    pub(crate) fn take(&self) -> Option<Body> {
        self.0.lock().expect("nothing panics under this lock").take()
    }
}

/// Makes a response use this encoder, by moving its messages into the extension [`Encoded`]. A call
/// that did not come through `http/` keeps its messages, because nothing would read the extension.
pub(crate) fn encoded<M: Message + 'static>(
    response: Response<Messages<M>>,
    permit: Permit,
) -> Response<Messages<M>> {
    if permit.is_internal() {
        return response;
    }

    let messages = Some(response.into_inner());
    let body = Body::new(StreamBody::new(Encoder { messages, end: None }));
    let mut response = Response::new(stream::empty().boxed());
    response.extensions_mut().insert(Encoded(Arc::new(Mutex::new(Some(body)))));
    response
}

struct Encoder<M> {
    /// `None` after the last message.
    messages: Option<Messages<M>>,
    /// The status of the ended stream, until it is sent in the trailers.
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
                Some(Ok(message)) => append(&message, &mut data).err(),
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
fn append(message: &impl Message, data: &mut Vec<u8>) -> Result<(), Status> {
    let bytes = message.encoded_len();
    let prefix = framing::prefix(bytes)
        .ok_or_else(|| Status::resource_exhausted("the response is too long"))?;

    data.reserve(PREFIX_BYTES + bytes);
    data.extend(prefix);
    message.encode_raw(data);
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

        // The last frame has the status.
        Poll::Ready(self.end.take().map(|status| {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        }))
    }
}
