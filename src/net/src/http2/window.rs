//! Receive-side flow-control windows and their automatic tuning.
//!
//! A client can send at most one window per round trip. Under heavy input, the server estimates the
//! bandwidth-delay product as grpc-go does, by sending a ping and counting the bytes received until
//! the acknowledgment. If the result is at least half the stream window, the window doubles.

use super::frame::{self, Frame};
use bytes::BytesMut;

/// The payload of the ping that measures a round trip.
pub(super) const MEASURING_PING: [u8; 8] = *b"how far?";

/// A flow-control receive window. The client may still send `open` bytes. `freed` bytes have been
/// consumed and will be granted again by the next WINDOW_UPDATE.
pub(super) struct Window {
    pub(super) open: u32,
    freed: u32,
}

impl Window {
    pub(super) fn new(open: u32) -> Window {
        Window { open, freed: 0 }
    }

    /// Deducts received bytes from the window. Returns false if they exceed it.
    pub(super) fn take(&mut self, bytes: usize) -> bool {
        let Some(open) = self.open.checked_sub(bytes as u32) else { return false };
        self.open = open;
        true
    }

    /// Gives consumed bytes back to the window. To save frames, the WINDOW_UPDATE is sent only once
    /// they exceed half of what the client may still send.
    pub(super) fn free(&mut self, bytes: usize, stream: u32, output: &mut BytesMut) {
        self.freed += bytes as u32;
        if self.freed > self.open / 2 {
            let payload = &self.freed.to_be_bytes();
            Frame { kind: frame::WINDOW_UPDATE, flags: 0, stream, payload }.write(output);
            self.open += std::mem::take(&mut self.freed);
        }
    }
}

/// Measures how many bytes arrive in one round trip.
#[derive(Default)]
pub(super) struct Estimator {
    /// Bytes received since the last ping was sent or acknowledged.
    bytes: u32,
    has_pinged: bool,
    /// The bytes received during the last measured round trip. `Session::grow_windows` resets it.
    pub(super) sample: u32,
}

impl Estimator {
    /// Counts received bytes. Returns true if the caller must now send `MEASURING_PING`, which is
    /// due after a quarter of a stream's window.
    pub(super) fn count(&mut self, bytes: usize, stream_window: u32) -> bool {
        self.bytes = self.bytes.saturating_add(bytes as u32);
        let is_due = !self.has_pinged && self.bytes >= stream_window / 4;
        if is_due {
            self.bytes = 0;
            self.has_pinged = true;
        }
        is_due
    }

    /// Ends a measurement: the bytes received since the ping become the sample.
    pub(super) fn ping_acked(&mut self) {
        if std::mem::take(&mut self.has_pinged) {
            self.sample = std::mem::take(&mut self.bytes);
        }
    }
}
