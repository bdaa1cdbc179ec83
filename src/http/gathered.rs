//! Sends all that a connection writes in one turn with one system call.
//!
//! The HTTP/2 library flushes the socket after each DATA frame of 256 bytes or more. Ten answers
//! that are ready together would cost eleven system calls, packets and TLS records.

use bytes::{Buf, BytesMut};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that wait for the end of a turn. Further writes wait until these are sent.
const UNSENT_BYTES_MAX: usize = 64 << 10;

/// A socket that ignores flushes. The library gets one clone. The task of the connection keeps
/// another, and must call `poll_send` at the end of each turn.
pub struct Gathered<S>(Arc<Mutex<Socket<S>>>);

struct Socket<S> {
    stream: S,
    unsent: BytesMut,
}

impl<S: AsyncWrite + Unpin> Gathered<S> {
    pub fn new(stream: S) -> Gathered<S> {
        Gathered(Arc::new(Mutex::new(Socket { stream, unsent: BytesMut::new() })))
    }

    /// Sends everything that was written.
    pub fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.lock().poll_send(cx)
    }

    fn lock(&self) -> MutexGuard<'_, Socket<S>> {
        self.0.lock().expect("no holder of a socket panics and goes on")
    }
}

impl<S: AsyncWrite + Unpin> Socket<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.unsent.advance(sent),
            }
        }
        // An idle connection keeps no buffer.
        self.unsent = BytesMut::new();
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl<S> Clone for Gathered<S> {
    fn clone(&self) -> Gathered<S> {
        Gathered(self.0.clone())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Gathered<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathered<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut socket = self.lock();
        if socket.unsent.len() == UNSENT_BYTES_MAX {
            ready!(socket.poll_send(cx))?;
        }
        let taken = bytes.len().min(UNSENT_BYTES_MAX - socket.unsent.len());
        socket.unsent.extend_from_slice(&bytes[..taken]);
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut socket = self.lock();
        ready!(socket.poll_send(cx))?;
        Pin::new(&mut socket.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::future::poll_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[tokio::test]
    async fn nothing_leaves_before_the_end_of_the_turn() {
        let mut socket = Gathered::new(Vec::new());
        for part in [b"one", b"two"] {
            socket.write_all(part).await.expect("there is room");
            socket.flush().await.expect("it does nothing");
        }
        assert_eq!(socket.lock().stream, b"");
        poll_fn(|cx| socket.poll_send(cx)).await.expect("memory takes all");
        assert_eq!(socket.lock().stream, b"onetwo");
    }

    #[tokio::test]
    async fn a_slow_reader_stops_the_writer_and_gets_every_byte() {
        let (near, mut far) = duplex(1000);
        let (mut socket, mut got) = (Gathered::new(near), Vec::new());
        let all: Vec<u8> = (0..3 * UNSENT_BYTES_MAX + 7).map(|at| (at % 251) as u8).collect();
        let mut write = Box::pin(async {
            socket.write_all(&all).await?;
            socket.shutdown().await
        });
        assert!((&mut write).now_or_never().is_none());
        futures::try_join!(write, far.read_to_end(&mut got)).expect("both ends are open");
        assert_eq!(got, all);
    }
}
