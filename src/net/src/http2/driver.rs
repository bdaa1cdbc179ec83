//! The task of one connection: moves bytes between the socket and the session, and starts calls.
//!
//! It works in turns. In each turn it reads a limited amount, and sends all responses that are
//! ready with one system call. Between two turns the calls run.

use super::call::Call;
use super::head::Head;
use super::reader::Reader;
use super::session::{Session, lock, wait};
use bytes::{Buf, BytesMut};
use detcd_env::yield_now;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes that a connection reads in one turn, so that a busy one does not delay the others.
const TURN_BYTES: usize = 32 << 10;

/// A turn with so many bytes or calls was a busy one.
const BUSY_BYTES: usize = 8 << 10;
const BUSY_CALLS: usize = 32;

/// The user of a connection.
pub trait Calls {
    /// Notes that the client has sent something.
    fn heard(&mut self);
    /// Completes when the connection may read. `was_busy` says whether its last turn read much.
    fn poll_turn(&mut self, _was_busy: bool, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
    /// Ends a turn. It may count `Session::buffered`, and narrow the session.
    fn end_turn(&mut self, _session: &mut Session, _is_busy: bool, _cx: &Context<'_>) {}
    /// Starts a call. It may take the head.
    fn start(&mut self, head: &mut Head, call: Call);
}

/// Serves a connection whose preface was read. When it is dropped, all its calls end.
pub struct Driver<S, C> {
    socket: S,
    calls: C,
    session: Arc<Mutex<Session>>,
    reader: Reader,
    /// The beginning of a frame. An idle connection has no other buffer.
    partial: Vec<u8>,
    is_busy: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin, C: Calls> Driver<S, C> {
    /// A driver that hands each new request on `socket` to `calls`.
    pub fn new(socket: S, session: Arc<Mutex<Session>>, calls: C) -> Driver<S, C> {
        Driver {
            socket,
            calls,
            session,
            reader: Reader::default(),
            partial: Vec::new(),
            is_busy: false,
        }
    }

    /// Runs until the connection ends.
    ///
    /// # Errors
    /// Those of the socket.
    pub async fn run(mut self) -> io::Result<()> {
        let ended = poll_fn(|cx| self.poll_turn(cx)).await;
        // The calls can still read what came just before the end.
        yield_now().await;
        ended
    }

    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let reads = {
            let mut session = lock(&self.session);
            // This turn sends the output that it causes, so that need not wake the task.
            session.driver = None;
            session.takes_input()
        };
        let has_turn = self.calls.poll_turn(self.is_busy, cx).is_ready();
        self.is_busy &= !has_turn;
        let ended = if reads && has_turn { self.poll_read(cx) } else { Poll::Pending };
        let mut session = lock(&self.session);
        session.grow_windows();
        session.fill_output();
        if !session.output.is_empty() {
            session.last_output_bytes = session.output.len();
        }
        let is_sent = poll_send(&mut self.socket, &mut session.output, cx)?.is_ready();
        if ended.is_ready() {
            return ended;
        }
        if is_sent && session.is_done() {
            return Pin::new(&mut self.socket).poll_shutdown(cx);
        }
        if session.can_fill() || (!reads && session.takes_input()) {
            cx.waker().wake_by_ref();
        } else if is_sent {
            session.output = BytesMut::new();
        }
        let waits = wait(&mut session.driver, cx);
        self.calls.end_turn(&mut session, self.is_busy, cx);
        waits
    }

    /// Reads the bytes of one turn. Completes when the client has closed the connection.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut memory = [MaybeUninit::uninit(); TURN_BYTES];
        let mut buffer = ReadBuf::uninit(&mut memory);
        let ended = loop {
            let space = buffer.remaining();
            if space == 0 {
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
        self.calls.heard();
        let mut joined = std::mem::take(&mut self.partial);
        let mut rest = buffer.filled();
        if !joined.is_empty() {
            joined.extend_from_slice(rest);
            rest = &joined;
        }
        self.is_busy =
            self.take_frames(&mut rest) >= BUSY_CALLS || buffer.filled().len() >= BUSY_BYTES;
        self.partial = rest.to_vec();
        ended
    }

    /// Returns the number of calls that began. A call starts when the frames up to the next call
    /// are taken, so one that is reset at once costs no task.
    fn take_frames(&mut self, bytes: &mut &[u8]) -> usize {
        let (mut last, mut count) = (None, 0);
        loop {
            let (mut head, mut session) = (Head::default(), lock(&self.session));
            let read = self.reader.read(bytes, &mut session, &mut head);
            let before = last.filter(|(id, _)| session.is_open(*id));
            drop(session);
            if let Some((id, mut head)) = before {
                self.calls.start(&mut head, Call::new(self.session.clone(), id));
            }
            match read {
                Ok(Some(id)) => (last, count) = (Some((id, head)), count + 1),
                Ok(None) => return count,
                Err(violation) => {
                    tracing::debug!(?violation, "a client broke the rules of HTTP/2");
                    lock(&self.session).fail(violation);
                    return count;
                }
            }
        }
    }
}

impl<S, C> Drop for Driver<S, C> {
    fn drop(&mut self) {
        lock(&self.session).lose();
    }
}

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
