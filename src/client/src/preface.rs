//! Waits for a server's first bytes, its HTTP/2 preface, before a connection is used.
//!
//! A member that is not serving clients still accepts connections, then holds or closes them. A
//! request on such a connection would fail with an unknown outcome. As in grpc-go, a connection is
//! therefore established only once these bytes arrive, and an earlier failure is a dial error.
//!
//! hyper sends requests as soon as it has a socket, so the wait must come before its handshake.

use crate::error::{DialError, DialErrorKind};
use detcd_net::tls::Stream;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf};

/// The start of every HTTP/2 connection (RFC 9113, section 3.4). A server that also speaks HTTP/1
/// sends nothing until it has seen this.
const CLIENT_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A connection on which the server has responded. To hyper, it looks like an unused one.
pub(crate) struct PrefaceStream {
    /// Buffers the server's first byte. Later reads are larger, and bypass the buffer.
    stream: BufReader<Stream>,
    /// The part of [`CLIENT_PREFACE`] that hyper has yet to write, and that must not be sent again.
    already_sent: &'static [u8],
}

impl PrefaceStream {
    /// Sends the client's preface, and waits for the server's without a timeout.
    pub(crate) async fn handshake(mut stream: Stream) -> Result<PrefaceStream, DialError> {
        // If this fails, so does the read, whose error says more.
        let _sent = stream.write_all(CLIENT_PREFACE).await.and(stream.flush().await);

        let mut stream = BufReader::with_capacity(1, stream);
        match stream.fill_buf().await {
            Ok([_, ..]) => Ok(PrefaceStream { stream, already_sent: CLIENT_PREFACE }),
            // With TLS 1.3, the rejection of a client certificate arrives with the first read.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err((&error).into()),
            Ok([]) | Err(_) => {
                let text = "the server closed the connection without a response";
                Err(DialError::new(DialErrorKind::Closed, text))
            }
        }
    }
}

impl AsyncRead for PrefaceStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for PrefaceStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.already_sent.is_empty() {
            return Pin::new(&mut self.stream).poll_write(cx, bytes);
        }

        let count = self.already_sent.len().min(bytes.len());
        let (skipped, rest) = self.already_sent.split_at(count);
        assert_eq!(&bytes[..count], skipped, "hyper should begin with the client preface");
        self.already_sent = rest;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
