//! A connection: over TCP or a socket in the file system, with TLS or without.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsStream;

/// The socket of a connection.
#[derive(Debug)]
pub enum Socket {
    /// Over the network.
    Tcp(TcpStream),
    /// On this machine.
    Unix(UnixStream),
}

/// What is read from and written to.
#[derive(Debug)]
pub enum Stream {
    /// Without TLS.
    Plain(Socket),
    /// After a TLS handshake.
    Secure(Box<TlsStream<Socket>>),
}

/// Calls a method of whatever the connection consists of.
macro_rules! each {
    ($name:ident, [$($kind:ident),*], $self:ident, $inner:ident => $call:expr) => {
        match $self.get_mut() {
            $($name::$kind($inner) => $call,)*
        }
    };
}

macro_rules! pass_on {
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

pass_on!(Socket, Tcp, Unix);
pass_on!(Stream, Plain, Secure);
