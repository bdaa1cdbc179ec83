//! The interface for the sockets that connections arrive on.

use futures::future::BoxFuture;
use std::io;
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncWrite};

/// A listening socket. The daemon's is `tls::Listener`.
pub trait Listen: Send + Sync {
    /// Waits for the next connection. Dropping the future loses none.
    fn accept(&self) -> BoxFuture<'_, io::Result<Accepted>>;

    /// Like `accept`, but does not terminate TLS: the caller gets the bytes as they arrive.
    fn accept_raw(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        self.accept()
    }
}

/// The bytes of a connection.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {
    /// Makes closing the socket discard the output that it has not sent, and reset the connection.
    /// It does nothing where no kernel would keep that output.
    fn discard_output_on_close(&self) {}

    /// Lets the kernel take as much output as its buffer holds, whatever bound the port has set.
    fn lift_output_limit(&self) {}
}

/// A new connection, before its first byte is read. It may move to the runtime of another thread.
pub struct Accepted {
    /// The client's address; `None` on a Unix socket.
    pub from: Option<IpAddr>,
    /// Whether its port accepts TLS.
    pub may_have_tls: bool,
    /// Makes the TLS handshake, if the connection has one, without a time limit. Its argument says
    /// whether a client that offers both versions of HTTP gets HTTP/2.
    pub open: Box<dyn FnOnce(bool) -> Opening + Send>,
}

type Opening = BoxFuture<'static, Result<Opened, Refusal>>;

/// A connection that is ready for requests.
pub struct Opened {
    /// Its bytes, without TLS.
    pub socket: Box<dyn Socket>,
    /// Whether it has TLS.
    pub is_secure: bool,
    /// The names in the client's certificate, if the port authenticates clients by certificate.
    pub names: Option<SubjectNames>,
}

/// The names that a certificate gives to its owner.
#[derive(Debug, PartialEq, Eq)]
pub struct SubjectNames {
    /// Empty if there is none.
    pub common_name: String,
    /// The URIs among the alternative names.
    pub uris: Vec<String>,
}

/// Why a connection is refused.
pub struct Refusal {
    /// A text for the log.
    pub reason: String,
    /// The socket, which the caller must keep open for a while. Closing it with an unread request
    /// would send a TCP reset, so the other side would miss the reason and retry at once.
    pub held: Option<Box<dyn Socket>>,
}

impl From<String> for Refusal {
    fn from(reason: String) -> Refusal {
        Refusal { reason, held: None }
    }
}
