//! Limits the size and field count of the first message in a peer RPC.
//!
//! Anyone can reach the peer port, and entry batches can be large, so the first message, which
//! identifies the caller, must be small. Until it arrives, the request and its connection are
//! treated as unauthenticated. The service validates that message before reading the rest. This
//! guards against misconfiguration; only client certificates keep out an attacker (`SECURITY.md`).

use crate::api::framing::{self, PREFIX_BYTES};
use bytes::Bytes;
use detcd_proto::{Error, FieldCount, Layout, to_status};
use detcd_server::admission::{Charge, ClientId, Permit};
use hyper::Request;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::StdError;

/// The first message's size limit: enough for a header and a few thousand numbers, such as lease
/// IDs.
const FIRST_BYTES_MAX: usize = 64 << 10;
/// The first message's field limit. Members request up to 1,024 values or 2,000 lease renewals.
const FIRST_FIELDS_MAX: FieldCount = FieldCount { elements: 2048, values: 8192 };
/// The peer RPCs with more than one request message.
const STREAM_PATHS: [&str; 2] = ["/detcd.raft.Peer/Messages", "/detcd.raft.Peer/PushSnapshot"];

/// The request body of a peer RPC.
pub(crate) struct PeerCallBody {
    body: Body,
    /// `None` once the first message is complete.
    first: Option<First>,
    is_stream: bool,
}

/// The first message, while it is still arriving.
struct First {
    received: Vec<u8>,
    /// `None` for an unknown RPC, whose body is never decoded.
    layout: Option<&'static Layout>,
    permit: Permit,
}

impl PeerCallBody {
    /// Applies the limits to a request's body.
    pub(crate) fn wrap(request: Request<Body>, permit: Permit) -> Request<Body> {
        let path = request.uri().path();
        let is_stream = STREAM_PATHS.contains(&path);
        let first = First { received: Vec::new(), layout: Layout::of_request(path), permit };
        request.map(|body| Body::new(PeerCallBody { body, first: Some(first), is_stream }))
    }
}

impl First {
    /// Adds a part of the first message. Once the message is complete, returns the number of bytes
    /// in `data` that follow it.
    fn push(&mut self, data: &[u8]) -> Result<Option<usize>, Status> {
        self.received.extend_from_slice(data);
        let Some(length) = framing::length(&self.received) else { return Ok(None) };
        if length > FIRST_BYTES_MAX {
            return Err(Status::resource_exhausted(format!(
                "peer's first message is {length} bytes, exceeding the limit of {FIRST_BYTES_MAX}"
            )));
        }

        let Some((message, rest)) = self.received[PREFIX_BYTES..].split_at_checked(length) else {
            // tonic holds a second copy.
            self.permit.set(Charge::Data, 2 * self.received.len());
            return Ok(None);
        };
        self.permit.set(Charge::Data, 0);

        if self.layout.is_some_and(|layout| layout.count(message, FIRST_FIELDS_MAX).is_none()) {
            return Err(to_status(Error::RequestTooLarge));
        }
        Ok(Some(rest.len()))
    }
}

impl HttpBody for PeerCallBody {
    type Data = Bytes;
    type Error = StdError;

    /// Passes frames through. Once the first message is complete, admission control treats the
    /// connection as a member's.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let this = &mut *self;
        let mut frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if let (Some(first), Some(Ok(frame))) = (&mut this.first, &mut frame)
            && let Some(data) = frame.data_mut()
            && let Some(rest_bytes) = first.push(data)?
        {
            first.permit.assign_client(ClientId::Member);
            this.first = None;

            // tonic would decode any further messages before the service has checked the sender.
            if !this.is_stream {
                data.truncate(data.len() - rest_bytes);
                this.body = Body::empty();
            }
        }
        Poll::Ready(frame.map(|frame| frame.map_err(StdError::from)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
