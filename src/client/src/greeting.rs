//! Tells when a server has sent its first bytes. A member that serves no clients accepts a
//! connection, and then holds or closes it. So a connection is only good once the server has sent
//! its settings, which is when Go's library uses it too.

use detcd_net::tls::Stream;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

/// Takes the outcome of the first read of a connection. It is dropped if nobody waits for it.
pub(crate) type Greeted = mpsc::Sender<Result<(), String>>;

pub(crate) const CLOSED: &str = "the server closed the connection without a response";

/// A connection that reports its first read.
pub(crate) struct Greeting {
    stream: Stream,
    greeted: Option<Greeted>,
}

impl Greeting {
    pub(crate) fn new(stream: Stream, greeted: Greeted) -> Greeting {
        Greeting { stream, greeted: Some(greeted) }
    }
}

impl AsyncRead for Greeting {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        if let Some(greeted) = self.greeted.take() {
            let _nobody_waits = greeted.try_send(match &read {
                Ok(()) if buffer.filled().len() > before => Ok(()),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(error.to_string()),
                Ok(()) | Err(_) => Err(CLOSED.to_string()),
            });
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Greeting {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Drop for Greeting {
    /// A write may fail before anything is read.
    fn drop(&mut self) {
        if let Some(greeted) = self.greeted.take() {
            let _nobody_waits = greeted.try_send(Err(CLOSED.to_string()));
        }
    }
}
