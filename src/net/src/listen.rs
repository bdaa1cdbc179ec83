//! The interface for accepting connections.

use futures::future::BoxFuture;
use std::io;
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncWrite};

/// A listening socket. The production implementation is `tls::Listener`.
pub trait Listen: Send + Sync {
    /// Waits for the next connection. Cancel safe: dropping the future does not lose a connection.
    fn accept(&self) -> BoxFuture<'_, io::Result<Accepted>>;

    /// Like `accept`, but does not terminate TLS: the caller gets the bytes as they arrive.
    fn accept_raw(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        self.accept()
    }
}

/// A connection's byte stream.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {
    /// Makes closing the socket discard unsent output and reset the connection. A no-op for sockets
    /// whose output the kernel would not retain.
    fn discard_output_on_close(&self) {}

    /// Removes the port's limit on unsent output, letting the kernel fill its socket buffer.
    fn lift_output_limit(&self) {}
}

/// A newly accepted connection that has not been read yet. It can move to another thread's runtime.
pub struct Accepted {
    /// The client's address; `None` on a Unix socket.
    pub from: Option<IpAddr>,
    /// Whether its port accepts TLS.
    pub may_have_tls: bool,
    /// Performs the TLS handshake, if any, without a timeout. The argument is whether to prefer
    /// HTTP/2 when the client offers both HTTP versions.
    pub open: Box<dyn FnOnce(bool) -> OpenFuture + Send>,
}

type OpenFuture = BoxFuture<'static, Result<Opened, Rejection>>;

/// A connection that is ready for requests.
pub struct Opened {
    /// The plaintext byte stream.
    pub socket: Box<dyn Socket>,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// The names in the client's certificate, if the port authenticates clients by certificate.
    pub names: Option<SubjectNames>,
}

/// The names that identify a certificate's subject.
#[derive(Debug, PartialEq, Eq)]
pub struct SubjectNames {
    /// The common name (CN), or empty if there is none.
    pub common_name: String,
    /// The URI subject alternative names (SANs).
    pub uris: Vec<String>,
}

/// A rejected connection.
pub struct Rejection {
    /// The reason to log.
    pub reason: String,
    /// The socket, which the caller must keep open for a while. Closing it with unread data would
    /// send a TCP reset, so the remote end would miss the reason and retry immediately.
    pub held: Option<Box<dyn Socket>>,
}

impl From<String> for Rejection {
    fn from(reason: String) -> Rejection {
        Rejection { reason, held: None }
    }
}
