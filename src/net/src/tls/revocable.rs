//! Ends an inbound connection once the client's certificate is revoked.

use crate::listen;
use crate::tls::checks::Serials;
use crate::tls::reloaded::Reloadable;
use crate::tls::stream::Stream;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::{CertificateError, Error};

/// A connection whose reads and writes fail while the CRL lists one of the client's certificates.
/// An idle connection needs no wakeup, because it fails before it transfers any more data.
pub(crate) struct Revocable {
    stream: Stream,
    crl: Arc<Reloadable<Serials>>,
    /// The serial numbers of the certificates that the client sent.
    serials: Serials,
}

impl Revocable {
    pub(crate) fn new(
        stream: Stream,
        crl: Arc<Reloadable<Serials>>,
        serials: Serials,
    ) -> Revocable {
        Revocable { stream, crl, serials }
    }

    /// The stream, unless a certificate is revoked.
    fn checked(self: Pin<&mut Self>) -> io::Result<Pin<&mut Stream>> {
        let revoked = self.crl.current();
        if self.serials.iter().any(|serial| revoked.contains(serial)) {
            return Err(io::Error::other(Error::from(CertificateError::Revoked)));
        }
        Ok(Pin::new(&mut self.get_mut().stream))
    }
}

impl listen::Socket for Revocable {
    fn discard_output_on_close(&self) {
        self.stream.discard_output_on_close();
    }

    fn lift_output_limit(&self) {
        self.stream.lift_output_limit();
    }
}

impl AsyncRead for Revocable {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.checked()?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Revocable {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked()?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked()?.poll_shutdown(cx)
    }
}
