//! Limits the start of a call from another member.
//!
//! Anyone can reach the peer port, and a batch of entries may be long. So the first message of a
//! call, which identifies the caller, must be short and must arrive soon. The number of calls
//! without a first message is limited too. The rest is read only after the service has checked that
//! the caller is a member.

use crate::http::framing::Unfinished;
use crate::http::permits::ConnectionPermit;
use bytes::Bytes;
use detcd_env::Clock;
use futures::future::{BoxFuture, FutureExt};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::StdError;

/// The longest first message: a header and a few thousand numbers, such as lease ids.
const FIRST_BYTES_MAX: usize = 64 << 10;
/// The time for the first message.
const FIRST_TIME: Duration = Duration::from_secs(10);

/// The body of a call from another member.
pub(crate) struct PeerCallBody {
    body: Body,
    /// `None` once the first message is complete.
    first: Option<First>,
}

struct First {
    message: Unfinished,
    timeout: BoxFuture<'static, ()>,
    _permit: ConnectionPermit,
}

impl PeerCallBody {
    pub(crate) fn new(body: Body, clock: &dyn Clock, permit: ConnectionPermit) -> PeerCallBody {
        let timeout = clock.sleep(FIRST_TIME);
        let first = First { message: Unfinished::default(), timeout, _permit: permit };
        PeerCallBody { body, first: Some(first) }
    }
}

impl First {
    /// Adds a part of the first message. Returns whether it is complete.
    fn push(&mut self, mut data: &[u8]) -> Result<bool, Status> {
        let Some(length) = self.message.take(&mut data) else { return Ok(false) };
        if length > FIRST_BYTES_MAX {
            return Err(Status::resource_exhausted(format!(
                "the first message of a member has {length} bytes, and may have {FIRST_BYTES_MAX}"
            )));
        }
        Ok(self.message.bytes() == 0)
    }
}

impl HttpBody for PeerCallBody {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let this = &mut *self;
        if let Some(first) = &mut this.first
            && first.timeout.poll_unpin(cx).is_ready()
        {
            let text = format!("no first message within {FIRST_TIME:?}");
            return Poll::Ready(Some(Err(Status::deadline_exceeded(text).into())));
        }
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if let (Some(first), Some(Ok(frame))) = (&mut this.first, &frame)
            && let Some(data) = frame.data_ref()
            && first.push(data)?
        {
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
