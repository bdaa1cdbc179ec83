//! The per-connection task, which moves bytes between the socket and the session and starts request
//! handlers.
//!
//! It works in turns: each turn reads a bounded amount of input and sends all ready responses in
//! one system call. Request handlers run between turns.

use super::call::Call;
use super::head::Head;
use super::reader::Reader;
use super::session::{Session, lock, wait};
use bytes::{Buf, BytesMut};
use detcd_env::Threshold;
use detcd_env::locks::Mutex;
use detcd_env::yield_now;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// The maximum number of bytes that a connection reads before it yields to other tasks.
const TURN_BYTES: Threshold = Threshold::new("driver/turn-bytes", 32 << 10, 256);
/// The approximate number of requests that a busy connection starts per turn. `TURN_BYTES` can hold
/// over a thousand tiny requests, and each step of a heartbeat would wait behind their tasks.
const TURN_CALLS: usize = 128;

/// A connection is busy if one round of I/O reads this many bytes or starts `BUSY_CALLS` requests.
/// The server may then delay its next read.
///
/// This is also the read limit for a connection that is not yet busy. It must be small because
/// those reads are never delayed: if hundreds of connections start flooding at once, other tasks
/// have to wait for one read on each.
const BUSY_BYTES: Threshold = Threshold::new("driver/busy-bytes", 8 << 10, 128);
const BUSY_CALLS: Threshold = Threshold::new("driver/busy-calls", 32, 1);

/// The server's per-connection hooks, which run requests and may throttle the client.
pub trait Calls {
    /// Called whenever bytes arrive from the client.
    fn on_bytes_received(&mut self);
    /// Called whenever the socket has accepted `bytes` of output.
    fn on_bytes_sent(&mut self, _bytes: usize) {}
    /// Completes when the connection may read. `was_busy` is whether its last read yielded many
    /// bytes or requests.
    fn poll_turn(&mut self, _was_busy: bool, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
    /// Called after each turn (one round of reading and writing the socket). It may account for
    /// buffered bytes (`Session::buffered`), and throttle the client (`Session::throttle`).
    fn end_turn(&mut self, _session: &mut Session, _is_busy: bool, _cx: &Context<'_>) {}
    /// Starts handling a request. The implementation may take the contents of `head`.
    fn start(&mut self, head: &mut Head, call: Call);
}

/// Serves a connection whose preface has been read. Dropping it ends all of its streams.
pub struct Driver<S, C> {
    socket: S,
    calls: C,
    session: Arc<Mutex<Session>>,
    reader: Reader,
    /// The bytes of an incomplete frame. An idle connection has no other buffer.
    partial: Vec<u8>,
    is_busy: bool,
    /// The read limit while the connection is busy, based on the size of its last requests.
    turn_bytes: usize,
    /// Whether a graceful shutdown has sent all output, which the client may still be reading.
    is_lingering: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin, C: Calls> Driver<S, C> {
    /// Creates a driver that passes each new request on `socket` to `calls`.
    pub fn new(socket: S, session: Arc<Mutex<Session>>, calls: C) -> Driver<S, C> {
        Driver {
            socket,
            calls,
            session,
            reader: Reader::default(),
            partial: Vec::new(),
            is_busy: false,
            turn_bytes: TURN_BYTES.get(),
            is_lingering: false,
        }
    }

    /// Runs until the connection closes. After a graceful shutdown, that is when the client closes
    /// it, so the caller must set a deadline.
    ///
    /// # Errors
    /// Returns any I/O error from the socket.
    pub async fn run(mut self) -> io::Result<()> {
        let ended = poll_fn(|cx| self.poll_turn(cx)).await;

        // Dropping the driver ends all streams, so let the handlers read the remaining data first.
        yield_now().await;
        if self.is_lingering {
            return self.discard_input().await;
        }
        ended
    }

    /// Reads until the client closes the connection. A client sends window updates and pings while
    /// it reads a response. A closed socket would reply with a TCP reset, which discards the rest
    /// of that response.
    async fn discard_input(&mut self) -> io::Result<()> {
        let mut ignored = vec![0; BUSY_BYTES.get()];
        while self.socket.read(&mut ignored).await? > 0 {
            yield_now().await;
        }
        Ok(())
    }

    /// Runs one turn: reads a bounded amount, starts new requests and sends pending output.
    /// Completes when the connection has closed.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let accepted_input = {
            let mut session = lock(&self.session);
            // Clear the waker: output that is queued during this poll is sent below anyway.
            session.driver = None;
            session.accepts_input()
        };

        // Read, unless too much output is waiting or the server throttles this connection.
        let may_read = self.calls.poll_turn(self.is_busy, cx).is_ready();
        let limit = if self.is_busy { self.turn_bytes } else { BUSY_BYTES.get() };
        if may_read {
            self.is_busy = false;
        }
        let ended =
            if accepted_input && may_read { self.poll_read(limit, cx) } else { Poll::Pending };

        // Send all output that is ready.
        let mut session = lock(&self.session);
        session.grow_windows();
        session.fill_output();
        session.debug_assert_invariants();
        if !session.output.is_empty() {
            session.last_output_bytes = session.output.len();
        }
        let unsent_bytes = session.output.len();
        let is_sent = poll_send(&mut self.socket, &mut session.output, cx)?.is_ready();
        if session.output.len() < unsent_bytes {
            self.calls.on_bytes_sent(unsent_bytes - session.output.len());
        }

        if ended.is_ready() {
            return ended;
        }
        if is_sent && session.is_done() {
            ready!(Pin::new(&mut self.socket).poll_shutdown(cx))?;
            self.is_lingering = !session.is_disconnected();
            return Poll::Ready(Ok(()));
        }

        // Run again if sending has made room for more work. An idle connection frees its buffer.
        if session.can_fill() || (!accepted_input && session.accepts_input()) {
            cx.waker().wake_by_ref();
        } else if is_sent {
            session.output = BytesMut::new();
        }
        let pending = wait(&mut session.driver, cx);
        self.calls.end_turn(&mut session, self.is_busy, cx);
        pending
    }

    /// Reads up to `limit` bytes, at most the production value of `TURN_BYTES`, and processes the
    /// complete frames. Completes when the client has closed the connection.
    fn poll_read(&mut self, limit: usize, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut memory = [MaybeUninit::uninit(); TURN_BYTES.production];
        let mut buffer = ReadBuf::uninit(&mut memory[..limit]);
        let ended = loop {
            let space = buffer.remaining();
            if space == 0 {
                // The socket may have more data, so schedule another poll.
                cx.waker().wake_by_ref();
                break Poll::Pending;
            }
            match Pin::new(&mut self.socket).poll_read(cx, &mut buffer) {
                Poll::Ready(Ok(())) if buffer.remaining() < space => {}
                other => break other,
            }
        };
        if buffer.filled().is_empty() {
            return ended;
        }
        self.calls.on_bytes_received();

        // Prepend any partial frame from the previous read.
        let mut joined = std::mem::take(&mut self.partial);
        let mut rest = buffer.filled();
        if !joined.is_empty() {
            joined.extend_from_slice(rest);
            rest = &joined;
        }

        let call_count = self.take_frames(&mut rest);
        self.is_busy = call_count >= BUSY_CALLS.get() || buffer.filled().len() >= BUSY_BYTES.get();
        self.turn_bytes = TURN_BYTES.get();
        if call_count >= TURN_CALLS / 2 {
            self.turn_bytes = self.turn_bytes.min(TURN_CALLS * buffer.filled().len() / call_count);
        }
        self.partial = rest.to_vec();
        ended
    }

    /// Processes all complete frames. Returns the number of streams opened.
    ///
    /// A request is started only after all frames up to the next new stream have been processed, so
    /// a stream that the client resets immediately (a rapid reset attack) never spawns a task.
    fn take_frames(&mut self, bytes: &mut &[u8]) -> usize {
        let mut unstarted = None;
        let mut count = 0;
        loop {
            let mut next_head = Head::default();
            let mut session = lock(&self.session);
            let opened = self.reader.read(bytes, &mut session, &mut next_head);
            let still_open = unstarted.filter(|(id, _)| session.is_open(*id));
            drop(session);

            if let Some((id, mut head)) = still_open {
                self.calls.start(&mut head, Call::new(self.session.clone(), id));
            }

            match opened {
                Ok(Some(id)) => {
                    unstarted = Some((id, next_head));
                    count += 1;
                }
                Ok(None) => return count,
                Err(violation) => {
                    tracing::debug!(?violation, "HTTP/2 protocol error from client");
                    lock(&self.session).fail(violation);
                    return count;
                }
            }
        }
    }
}

impl<S, C> Drop for Driver<S, C> {
    fn drop(&mut self) {
        lock(&self.session).mark_closed();
    }
}

/// Writes all of `output` to the socket, and flushes it.
fn poll_send(
    socket: &mut (impl AsyncWrite + Unpin),
    output: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while !output.is_empty() {
        match ready!(Pin::new(&mut *socket).poll_write(cx, output))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            sent => output.advance(sent),
        }
    }
    Pin::new(socket).poll_flush(cx)
}
