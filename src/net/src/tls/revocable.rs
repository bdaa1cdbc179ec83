//! Ends a connection once the remote certificate is revoked, or its CA is no longer trusted.

use crate::listen;
use crate::tls::anchor::Anchor;
use crate::tls::certificate::Certificate;
use crate::tls::chain::INTERMEDIATES_MAX;
use crate::tls::checks::{CertificatePolicy, Serials};
use crate::tls::reloaded::Reloadable;
use crate::tls::stream::{Socket, Stream};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::{CertificateError, Error};

/// A connection whose reads and writes fail once the CRL lists one of the remote certificates, or
/// its anchor is withdrawn. An idle connection needs no wakeup, because it fails before it
/// transfers any more data.
pub(crate) struct Revocable {
    stream: Stream,
    crl: Option<Arc<Reloadable<Serials>>>,
    /// The serial numbers of the certificates that the remote end sent, if there is a CRL.
    serials: Serials,
    anchor: Option<Arc<Anchor>>,
}

impl Revocable {
    /// Subjects `stream` to the CRL of `checks`, and to `anchor` if it has one.
    pub(super) fn new(
        stream: TlsStream<Socket>,
        checks: &CertificatePolicy,
        anchor: Option<Arc<Anchor>>,
    ) -> Revocable {
        let crl = checks.crl_file().cloned();
        let mut serials = Serials::new();
        if crl.is_some() {
            // The handshake has already parsed the same certificates successfully.
            let sent = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let chain = sent.iter().take(1 + INTERMEDIATES_MAX).flat_map(Certificate::parse);
            serials.extend(chain.map(|certificate| certificate.serial().to_vec()));
        }
        Revocable { stream: Stream::Secure(Box::new(stream)), crl, serials, anchor }
    }

    /// The stream, unless the connection must end.
    fn checked(self: Pin<&mut Self>) -> io::Result<Pin<&mut Stream>> {
        if let Some(crl) = &self.crl
            && !self.serials.is_disjoint(&crl.current())
        {
            return Err(io::Error::other(Error::from(CertificateError::Revoked)));
        }
        if self.anchor.as_ref().is_some_and(|anchor| anchor.is_withdrawn()) {
            return Err(io::Error::other(Error::from(CertificateError::UnknownIssuer)));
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
