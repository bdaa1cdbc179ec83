//! Reserves memory for each message of a gRPC request before tonic reads and decodes it.

use crate::api::bounds::{COPIES, reserve_for_request, too_long};
use crate::api::framing::PartialMessage;
use crate::api::table;
use bytes::Bytes;
use detcd_server::admission::Permit;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tonic::Status;
use tonic::body::Body;

/// Wraps the body of a request to `path`, so that `permit` reserves memory for each message before
/// it is passed on. While it waits for memory, nothing more is read. A message longer than
/// `bytes_max` fails the request.
pub(crate) fn admitted(body: Body, path: &str, permit: Permit, bytes_max: usize) -> Body {
    let request = Request {
        body,
        permit,
        bytes_max,
        message: PartialMessage::default(),
        reserved_bytes: 0,
        is_unary: table::is_unary(path),
    };
    Body::new(StreamBody::new(stream::try_unfold(request, Request::next)))
}

/// The state of a body wrapped by `admitted`.
struct Request {
    body: Body,
    permit: Permit,
    bytes_max: usize,
    message: PartialMessage,
    /// The largest reservation so far. It never shrinks, because tonic keeps its buffer.
    reserved_bytes: usize,
    is_unary: bool,
}

impl Request {
    /// The next frame, once there is memory for each message that begins in it.
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Request)>, Status> {
        let Some(mut frame) = self.body.frame().await.transpose()? else { return Ok(None) };
        let mut rest = frame.data_ref().map_or(&[][..], |data| data);
        self.permit.await_client();

        while !rest.is_empty() {
            // The length counts as 0 until the message's whole prefix has arrived.
            let length = self.message.take(&mut rest).unwrap_or(0);
            if length > self.bytes_max {
                return Err(too_long(length, self.bytes_max));
            }

            let bytes = length * COPIES;
            if bytes > self.reserved_bytes {
                self.reserved_bytes = bytes;
                reserve_for_request(&self.permit, bytes).await?;
            }

            // tonic would wait for the end of the body, which some clients never send. etcd
            // serves a unary call as soon as it has one message, and ignores the rest.
            if self.is_unary && self.message.bytes() == 0 {
                let ignored_bytes = rest.len();
                frame = frame.map_data(|data| data.slice(..data.len() - ignored_bytes));
                self.body = Body::empty();
                break;
            }
        }
        Ok(Some((frame, self)))
    }
}
