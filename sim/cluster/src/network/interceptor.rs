//! A member's end of a connection from an instance, where faults hold back requests and responses.
//! It changes no byte, so it works with any client.

use super::instances::{Connection, Instance, Side};
use super::sockets::SimSocket;
use super::traffic::Piece;
use bytes::Bytes;
use futures::FutureExt;
use sim_machine::timer::{self, Timer};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A client sends a request well before it cancels it, and a slow network preserves that gap. If
/// both arrived together, the member would drop the request instead of executing it.
const CANCELLATION_GAP: Duration = Duration::from_millis(100);

pub(crate) struct Interceptor {
    socket: SimSocket,
    instance: Arc<Instance>,
    connection: Arc<Connection>,
    /// What the member reads next, once no fault holds the input.
    current: Bytes,
    /// The pieces that were withheld, oldest first. HTTP/2's flow control limits them.
    withheld: VecDeque<Piece>,
    /// Whether a fault has held the input since the member last caught up with it.
    is_behind: bool,
    gap: Option<Timer>,
}

impl Interceptor {
    pub(crate) fn new(socket: SimSocket, instance: Arc<Instance>) -> Interceptor {
        Interceptor {
            connection: instance.add_connection(socket.control()),
            socket,
            instance,
            current: Bytes::new(),
            withheld: VecDeque::new(),
            is_behind: false,
            gap: None,
        }
    }

    /// The next piece that has arrived and is not withheld.
    fn next_piece(&mut self) -> Option<Piece> {
        let instance = &self.instance;
        let is_withheld = |piece: &Piece| piece.belongs_to.is_some_and(|it| instance.withholds(it));
        if let Some(position) = self.withheld.iter().position(|piece| !is_withheld(piece)) {
            return self.withheld.remove(position);
        }

        loop {
            let piece = self.connection.traffic.lock().next_piece()?;
            if !is_withheld(&piece) {
                return Some(piece);
            }
            self.withheld.push_back(piece);
        }
    }

    /// Reads from the socket, using `scratch` as the buffer. Returns false at the end of the input.
    fn poll_input(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<io::Result<bool>> {
        let mut buffer = ReadBuf::new(scratch);
        let polled = Pin::new(&mut self.socket).poll_read(cx, &mut buffer);
        if polled.is_pending() {
            self.is_behind = false;
        }
        ready!(polled)?;

        self.connection.traffic.lock().add_input(buffer.filled());
        Poll::Ready(Ok(!buffer.filled().is_empty()))
    }

    /// If the input is behind, waits before the next read. Returns whether it does.
    fn leave_gap(&mut self) -> bool {
        if std::mem::take(&mut self.is_behind) {
            self.gap = Some(timer::sleep(CANCELLATION_GAP));
        }
        self.gap.is_some()
    }
}

impl AsyncRead for Interceptor {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled_before = buffer.filled().len();
        while buffer.remaining() > 0 {
            let has_read = buffer.filled().len() > filled_before;
            let wait = if has_read { Poll::Ready(Ok(())) } else { Poll::Pending };

            let mut input = this.connection.input.lock();
            input.reader = Some(cx.waker().clone());
            if input.holds > 0 {
                this.is_behind = true;
                return wait;
            }
            drop(input);
            if this.gap.as_mut().is_some_and(|gap| gap.poll_unpin(cx).is_pending()) {
                return wait;
            }
            this.gap = None;

            if !this.current.is_empty() {
                let length = this.current.len().min(buffer.remaining());
                buffer.put_slice(&this.current.split_to(length));
            } else if let Some(piece) = this.next_piece() {
                if let Some(rpc) = piece.begins {
                    this.instance.report(&this.connection, Side::Request, rpc);
                }
                if piece.is_cancellation {
                    this.leave_gap();
                }
                this.current = piece.bytes;
            } else if has_read {
                break;
            } else if !ready!(this.poll_input(cx, buffer.initialize_unfilled()))? {
                // Closing the connection cancels all of its requests.
                if !this.leave_gap() {
                    break;
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Interceptor {
    /// The written bytes are still in the network when a fault holds them back.
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write(cx, bytes))?;
        let responses = self.connection.traffic.lock().add_output(&bytes[..written]);
        for rpc in responses {
            self.instance.report(&self.connection, Side::Response, rpc);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

impl detcd_net::Socket for Interceptor {}
