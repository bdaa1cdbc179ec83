//! A connection over TCP or a Unix socket, with or without TLS.

use crate::listen;
use detcd_env::platform;
use socket2::SockRef;
use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsStream;

/// A connected socket.
#[derive(Debug)]
pub enum Socket {
    /// A TCP socket.
    Tcp(TcpStream),
    /// A Unix domain socket.
    Unix(UnixStream),
}

/// A socket, with or without TLS.
#[derive(Debug)]
pub enum Stream {
    /// A plaintext connection.
    Plain(Socket),
    /// An established TLS connection.
    Secure(Box<TlsStream<Socket>>),
}

impl listen::Socket for Socket {
    fn discard_output_on_close(&self) {
        if let Socket::Tcp(stream) = self {
            // This fails only if the connection is already closed.
            drop(SockRef::from(stream).set_linger(Some(Duration::ZERO)));
        }
    }

    fn lift_output_limit(&self) {
        if let Socket::Tcp(stream) = self {
            platform::current().limit_unsent(stream.as_fd(), usize::MAX);
        }
    }
}

impl Stream {
    fn socket(&self) -> &Socket {
        match self {
            Stream::Plain(socket) => socket,
            Stream::Secure(stream) => stream.get_ref().0,
        }
    }
}

impl listen::Socket for Stream {
    fn discard_output_on_close(&self) {
        self.socket().discard_output_on_close();
    }

    fn lift_output_limit(&self) {
        self.socket().lift_output_limit();
    }
}

/// Evaluates `$call` on the value inside the enum `$name`, whichever variant it is.
macro_rules! each {
    ($name:ident, [$($kind:ident),*], $self:ident, $inner:ident => $call:expr) => {
        match $self.get_mut() {
            $($name::$kind($inner) => $call,)*
        }
    };
}

/// Implements `AsyncRead` and `AsyncWrite` for an enum, by delegating to its variants.
macro_rules! delegate_io {
    ($name:ident, $($kind:ident),*) => {
        impl AsyncRead for $name {
            fn poll_read(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                each!($name, [$($kind),*], self, inner => Pin::new(inner).poll_read(cx, buffer))
            }
        }

        impl AsyncWrite for $name {
            fn poll_write(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                each!($name, [$($kind),*], self, inner => Pin::new(inner).poll_write(cx, bytes))
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                parts: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                each!($name, [$($kind),*], self, inner => {
                    Pin::new(inner).poll_write_vectored(cx, parts)
                })
            }

            fn is_write_vectored(&self) -> bool {
                match self {
                    $($name::$kind(inner) => inner.is_write_vectored(),)*
                }
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                each!($name, [$($kind),*], self, inner => Pin::new(inner).poll_flush(cx))
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                each!($name, [$($kind),*], self, inner => Pin::new(inner).poll_shutdown(cx))
            }
        }
    };
}

delegate_io!(Socket, Tcp, Unix);
delegate_io!(Stream, Plain, Secure);
