//! The member's end of a tapped connection.

use super::http1::Http1;
use super::http2::Http2;
use super::source::{Side, Source};
use detcd_net::Socket;
use detcd_net::http2::PREFACE;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) struct TappedSocket {
    socket: Box<dyn Socket>,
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

impl TappedSocket {
    pub(super) fn new(socket: Box<dyn Socket>, source: Arc<Source>) -> TappedSocket {
        TappedSocket { socket, source, protocol: Protocol::Unknown, buffers: Default::default() }
    }

    fn observe(&mut self, side: Side, bytes: &[u8]) {
        // Nothing would read a longer history.
        if self.source.caller.event_log().lock().is_checked {
            self.protocol = Protocol::Ignored;
        }
        if matches!(self.protocol, Protocol::Ignored) {
            self.buffers = Default::default();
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
            self.protocol = Protocol::Ignored;
        }
    }
}

impl Socket for TappedSocket {}

impl AsyncRead for TappedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buffer))?;
        self.observe(Side::Client, &buffer.filled()[start..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TappedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write(cx, bytes))?;
        self.observe(Side::Member, &bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
