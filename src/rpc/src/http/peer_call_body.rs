//! Limits the size of the first message in a peer RPC.
//!
//! Anyone can reach the peer port, and entry batches can be large, so the first message, which
//! identifies the caller, must be small. Until it arrives, the request and its connection are
//! treated as unauthenticated. The service validates that message before reading the rest. This
//! guards against misconfiguration; only client certificates keep out an attacker (`SECURITY.md`).

use crate::api::framing::Unfinished;
use bytes::Bytes;
use detcd_server::admission::{Charge, ClientId, Permit};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::StdError;

/// The first message's size limit: enough for a header and a few thousand numbers, such as lease
/// IDs.
const FIRST_BYTES_MAX: usize = 64 << 10;

/// The request body of a peer RPC.
pub(crate) struct PeerCallBody {
    body: Body,
    /// `None` once the first message is complete.
    first: Option<First>,
}

struct First {
    message: Unfinished,
    permit: Permit,
}

impl PeerCallBody {
    pub(crate) fn new(body: Body, permit: Permit) -> PeerCallBody {
        let first = First { message: Unfinished::default(), permit };
        PeerCallBody { body, first: Some(first) }
    }
}

impl First {
    /// Adds a part of the first message. Returns whether it is complete.
    fn push(&mut self, mut data: &[u8]) -> Result<bool, Status> {
        let Some(length) = self.message.take(&mut data) else { return Ok(false) };
        if length > FIRST_BYTES_MAX {
            return Err(Status::resource_exhausted(format!(
                "peer's first message is {length} bytes, exceeding the limit of {FIRST_BYTES_MAX}"
            )));
        }
        self.permit.set(Charge::Data, self.message.bytes());
        Ok(self.message.bytes() == 0)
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
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if let (Some(first), Some(Ok(frame))) = (&mut this.first, &frame)
            && let Some(data) = frame.data_ref()
            && first.push(data)?
        {
            first.permit.prove(ClientId::Member);
            this.first = None;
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
