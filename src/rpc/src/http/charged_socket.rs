//! Charges a connection for output that is backed up because its client is not reading.
//!
//! That output sits in the kernel's socket buffer and in the TLS and HTTP/1 libraries' buffers, all
//! of which count against the member's memory limit under cgroups v2. None of them exposes its
//! size, but each is bounded, and a blocked write shows that they are full.

use detcd_net::Socket;
use detcd_server::admission::{Charge, Permit};
use futures::future::BoxFuture;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A socket whose connection is charged for full buffers from the time a write blocks until the
/// next complete flush.
pub(super) struct ChargedSocket {
    socket: Box<dyn Socket>,
    permit: Permit,
    /// The memory that the buffers use when full.
    full_bytes: usize,
    is_full: bool,
    /// Completes when shutdown starts. Set to `None` once a write has observed that.
    stopping: Option<BoxFuture<'static, ()>>,
}

impl ChargedSocket {
    pub(super) fn new(
        socket: Box<dyn Socket>,
        permit: Permit,
        full_bytes: usize,
        stopping: BoxFuture<'static, ()>,
    ) -> ChargedSocket {
        ChargedSocket { socket, permit, full_bytes, is_full: false, stopping: Some(stopping) }
    }

    /// Records that a write or flush is blocked on the client.
    fn wait_for_client(&mut self, cx: &mut Context<'_>) {
        self.permit.await_client();
        if !self.is_full {
            self.is_full = true;
            self.permit.set(Charge::Unsent, self.full_bytes);
        }

        // During shutdown, hand the rest of the response to the kernel, which keeps sending it to a
        // slow client after the process has exited.
        if let Some(stopping) = &mut self.stopping
            && stopping.as_mut().poll(cx).is_ready()
        {
            self.stopping = None;
            self.socket.lift_output_limit();
        }
    }
}

impl Drop for ChargedSocket {
    /// Discards a stalled client's output. The kernel would otherwise keep trying to send it for
    /// minutes, and eviction would not free that memory.
    fn drop(&mut self) {
        if self.is_full && self.stopping.is_some() {
            self.socket.discard_output_on_close();
        }
    }
}

impl AsyncRead for ChargedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ChargedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write(cx, bytes);
        if polled.is_pending() {
            self.wait_for_client(cx);
        }
        polled
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write_vectored(cx, parts);
        if polled.is_pending() {
            self.wait_for_client(cx);
        }
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.socket).poll_flush(cx);
        if polled.is_pending() {
            self.wait_for_client(cx);
        } else if self.is_full {
            self.is_full = false;
            self.permit.set(Charge::Unsent, 0);
            self.permit.await_server();
        }
        polled
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
