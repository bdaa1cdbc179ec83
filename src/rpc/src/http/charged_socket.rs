//! Charges a connection for the output that waits because its client does not read.
//!
//! That output is in the kernel's socket buffer, and in the buffers of the libraries for TLS and
//! HTTP/1. Under cgroups v2 all of it counts against the member's memory limit. None of these
//! buffers tells its size, but each has a bound, and a write that must wait shows that they are
//! full.

use detcd_net::Socket;
use detcd_server::admission::{Charge, Permit};
use futures::future::BoxFuture;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A socket whose connection is charged for full buffers, from a write that must wait until the
/// next complete flush.
pub(super) struct ChargedSocket {
    socket: Box<dyn Socket>,
    permit: Permit,
    /// The memory that the buffers take when they are full.
    full_bytes: usize,
    is_full: bool,
    /// Completes when the member begins to stop; `None` once a write has noticed that.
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

    /// Records that a write or a flush must wait for the client.
    fn wait_for_client(&mut self, cx: &mut Context<'_>) {
        self.permit.await_client();
        if !self.is_full {
            self.is_full = true;
            self.permit.set(Charge::Unsent, self.full_bytes);
        }

        // A member that stops hands the rest of a response to the kernel, which goes on sending it
        // to a slow client after the process has ended.
        if let Some(stopping) = &mut self.stopping
            && stopping.as_mut().poll(cx).is_ready()
        {
            self.stopping = None;
            self.socket.lift_output_limit();
        }
    }
}

impl Drop for ChargedSocket {
    /// The kernel would go on offering a stalled client its output for minutes, so an eviction
    /// would not free that memory.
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
