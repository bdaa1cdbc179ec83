//! Charges a WebSocket message to its client's memory budget as it arrives.
//!
//! The library exposes only complete messages. Without metering, a client could leave megabytes of
//! partial messages on each of many connections, invisible to admission control.

use detcd_server::admission::Permit;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// The number of copies of a message in memory: in the library's buffer, the queue, the gateway's
/// buffer, and a gRPC frame.
const COPIES: usize = 4;
/// The header size of a client's ping or pong frame, including the mask.
const CONTROL_HEADER_BYTES: usize = 6;

/// Counts the bytes read since the last complete message.
pub(super) struct Meter {
    permit: Permit,
    /// Used by only one task, but atomic so that the task is `Send`.
    unfinished_bytes: AtomicUsize,
}

impl Meter {
    pub(super) fn new(permit: Permit) -> Meter {
        Meter { permit, unfinished_bytes: AtomicUsize::new(0) }
    }

    /// Resets the count. The permit keeps its memory, because the buffers never shrink.
    pub(super) fn finish_message(&self) {
        self.unfinished_bytes.store(0, Ordering::Relaxed);
    }

    /// Subtracts a ping or pong from the count. It does not reset the count, because such a frame
    /// may come between the fragments of a message.
    pub(super) fn finish_control_frame(&self, payload_bytes: usize) {
        let before = self.unfinished_bytes.load(Ordering::Relaxed);
        let after = before.saturating_sub(CONTROL_HEADER_BYTES + payload_bytes);
        self.unfinished_bytes.store(after, Ordering::Relaxed);
    }

    /// Counts newly read bytes, and reserves memory for all copies of the message so far.
    fn add(&self, bytes: usize) -> io::Result<()> {
        let total = self.unfinished_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        self.permit
            .retain_request_bytes(COPIES * total)
            .map_err(|_| io::ErrorKind::OutOfMemory.into())
    }
}

/// A reader that fails with `OutOfMemory` when there is no memory for its message.
pub(super) struct Metered<'a, R> {
    reader: R,
    meter: &'a Meter,
}

impl<'a, R> Metered<'a, R> {
    pub(super) fn new(reader: R, meter: &'a Meter) -> Metered<'a, R> {
        Metered { reader, meter }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Metered<'_, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.reader).poll_read(cx, buffer))?;
        Poll::Ready(self.meter.add(buffer.filled().len() - before))
    }
}
