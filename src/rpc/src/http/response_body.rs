//! Charges a response's memory to its request until the client has read it.

use bytes::Bytes;
use detcd_env::Threshold;
use detcd_server::admission::{Charge, FREE_BYTES, Permit, charges};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;

/// The maximum chunk size passed to the connection, which buffers each chunk until it is sent.
const CHUNK_BYTES: Threshold = Threshold::new("response-body/chunk-bytes", 64 << 10, 256);

/// A response body with memory accounting.
pub(crate) struct ResponseBody {
    body: Body,
    permit: Permit,
    /// Data produced by the service but not yet consumed by the connection.
    rest: Bytes,
    /// Whether the permit is charged for the current frame.
    is_counted: bool,
}

impl ResponseBody {
    pub(crate) fn new(body: Body, permit: Permit) -> ResponseBody {
        ResponseBody { body, permit, rest: Bytes::new(), is_counted: false }
    }

    /// Polls the service for the next frame, whose charge replaces the previous frame's. The
    /// request's fixed charge covers frames of up to `FREE_BYTES`.
    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if std::mem::take(&mut self.is_counted) {
            self.permit.shrink_to(0);
        }

        let polled = Pin::new(&mut self.body).poll_frame(cx);
        let Poll::Ready(Some(Ok(frame))) = &polled else {
            // There is nothing to send, so any further delay is not attributed to the client.
            self.permit.await_server();
            return polled;
        };

        // The request reserved memory to build and encode the response. From now on, charge it only
        // for the encoded frame.
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        self.is_counted = bytes > FREE_BYTES.get();
        if self.is_counted {
            self.permit
                .set(Charge::Data, charges::frame_bytes(bytes) + self.permit.pending_bytes());
        } else {
            self.permit.shrink_to(0);
        }
        polled
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    /// Returns the service's data in chunks of at most `CHUNK_BYTES`.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.rest.is_empty() {
            // `into_data` returns a frame without data, which holds the trailers, as its error.
            match ready!(self.poll_body(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => self.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }

        self.permit.await_client();
        let bytes = CHUNK_BYTES.get().min(self.rest.len());
        let chunk = self.rest.split_to(bytes);

        // The last chunk may outlive this body and its charge. Copy it, because a slice would keep
        // the whole frame in memory.
        let is_last = self.rest.is_empty() && self.is_counted;
        let chunk = if is_last { Bytes::copy_from_slice(&chunk) } else { chunk };
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.len() as u64;
        let body = self.body.size_hint();

        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + rest);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}
