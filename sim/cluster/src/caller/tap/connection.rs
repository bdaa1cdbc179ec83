//! Follows one connection, in whichever protocol its client speaks.

use super::http1::Http1;
use super::http2::Http2;
use super::source::{Side, Source};
use crate::caller::recorded_rpc::Unanswered;
use detcd_env::locks::Mutex;
use detcd_net::http2::PREFACE;
use sim_check::scope::Phase;
use std::sync::Arc;

/// Records the RPCs of one connection from its bytes. Dropping it ends those that are still open.
pub struct TappedConnection(Mutex<Decoder>);

struct Decoder {
    source: Arc<Source>,
    protocol: Protocol,
    /// For each side, the bytes that do not form a complete item yet.
    buffers: [Vec<u8>; 2],
}

enum Protocol {
    Unknown,
    Http1(Box<Http1>),
    Http2(Box<Http2>),
    Ignored,
}

impl TappedConnection {
    pub(super) fn new(source: Arc<Source>) -> TappedConnection {
        let decoder = Decoder { source, protocol: Protocol::Unknown, buffers: Default::default() };
        TappedConnection(Mutex::new(decoder))
    }

    /// The client has sent these bytes.
    pub fn sent(&self, bytes: &[u8]) {
        self.0.lock().observe(Side::Client, bytes);
    }

    /// These bytes have reached the client.
    pub fn received(&self, bytes: &[u8]) {
        self.0.lock().observe(Side::Member, bytes);
    }

    /// The client has received a reset.
    pub fn reset(&self) {
        self.0.lock().stop(Unanswered::ConnectionReset);
    }

    /// No more bytes will reach the client.
    pub fn closed(&self) {
        self.0.lock().stop(Unanswered::ConnectionClosed);
    }
}

impl Drop for TappedConnection {
    fn drop(&mut self) {
        self.closed();
    }
}

impl Decoder {
    fn observe(&mut self, side: Side, bytes: &[u8]) {
        // Nothing would read a longer history.
        if self.source.caller.event_log().view().phase == Phase::AfterHistory {
            self.stop(Unanswered::NotRecorded);
        }
        if matches!(self.protocol, Protocol::Ignored) {
            return;
        }

        self.source.traffic.lock().bytes += bytes.len() as u64;
        let buffer = &mut self.buffers[side as usize];
        buffer.extend_from_slice(bytes);

        let mut rest = &buffer[..];
        if matches!(self.protocol, Protocol::Unknown) && side == Side::Client {
            if let Some(frames) = rest.strip_prefix(PREFACE) {
                rest = frames;
                self.protocol = Protocol::Http2(Box::new(Http2::new(self.source.clone())));
            } else if !PREFACE.starts_with(rest) {
                self.protocol = Protocol::Http1(Box::new(Http1::new(self.source.clone())));
            }
        }

        let decoded = match &mut self.protocol {
            Protocol::Http1(http1) => http1.decode(side, &mut rest),
            Protocol::Http2(http2) => http2.decode(side, &mut rest),
            Protocol::Unknown | Protocol::Ignored => Ok(()),
        };
        let consumed = buffer.len() - rest.len();
        buffer.drain(..consumed);

        if decoded.is_err() {
            self.source.traffic.lock().undecoded += 1;
            self.stop(Unanswered::NotRecorded);
        }
    }

    /// Ends the open RPCs, and ignores all further bytes.
    fn stop(&mut self, reason: Unanswered) {
        self.buffers = Default::default();
        match std::mem::replace(&mut self.protocol, Protocol::Ignored) {
            Protocol::Http1(http1) => http1.abort(reason),
            Protocol::Http2(http2) => http2.abort(reason),
            Protocol::Unknown | Protocol::Ignored => {}
        }
    }
}
