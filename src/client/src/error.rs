//! Client errors, with messages that match etcd's Go client.

use crate::wire_error::WireError;
use std::error::Error as StdError;
use std::iter::successors;
use tonic::{Code, Status};

/// An error connecting to a cluster or executing a request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration, or a file it refers to, is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A single connection attempt failed.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The authentication request failed.
    #[error("{}", describe(.0))]
    Login(Status),
    /// The RPC failed with a server or transport error.
    #[error("{}", describe(.0))]
    Status(Status),
    /// The command timeout expired. A write may still be applied.
    #[error("context deadline exceeded")]
    Timeout,
}

/// The result of a client operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A type-erased error from another library.
pub(crate) type BoxError = Box<dyn StdError + Send + Sync>;

impl Error {
    /// Returns the gRPC status of a failed RPC or authentication attempt.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Error::Login(status) | Error::Status(status) => Some(status),
            Error::Config(_) | Error::Dial(_) | Error::Timeout => None,
        }
    }

    /// Classifies the gRPC status message. Returns `None` if there is none or it is not recognized.
    pub fn wire_error(&self) -> Option<WireError> {
        WireError::parse(self.status()?.message())
    }

    /// Whether the server returned the given etcd API error.
    pub fn is(&self, error: detcd_proto::Error) -> bool {
        self.wire_error() == Some(WireError::Api(error))
    }

    /// Whether the member is down, unreachable or leaderless, so that retrying later or on another
    /// member may succeed. The request may still have been applied.
    pub fn is_outage(&self) -> bool {
        match self {
            Error::Config(_) => false,
            Error::Dial(_) | Error::Timeout => true,
            // A status has a source if it came from the transport rather than the server.
            Error::Login(status) | Error::Status(status) => {
                status.code() == Code::Unavailable || status.source().is_some()
            }
        }
    }

    /// Whether no member processed the request, so that even a write is safe to resend: the
    /// connection failed before the request was sent, or the member refused its HTTP/2 stream
    /// (RFC 9113, section 8.7), as it does during a graceful shutdown.
    pub fn is_unsent(&self) -> bool {
        let mut causes = successors(self.status().and_then(Status::source), |&it| it.source());
        self.dial_error().is_some() || causes.any(prevents_delivery)
    }

    /// Returns the connection failure that caused this error, if any. RPCs can fail this way too,
    /// because a channel redials after losing its connection.
    pub fn dial_error(&self) -> Option<&DialError> {
        if let Error::Dial(error) = self {
            return Some(error);
        }
        root_cause(self.status()?).downcast_ref()
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        Error::Status(status)
    }
}

fn prevents_delivery(cause: &(dyn StdError + 'static)) -> bool {
    // h2 reports the server's GOAWAY only to the streams above its last stream ID.
    if let Some(error) = cause.downcast_ref::<h2::Error>() {
        let is_after_go_away = error.is_go_away() && error.is_remote();
        return is_after_go_away || error.reason() == Some(h2::Reason::REFUSED_STREAM);
    }

    // hyper cancels the requests that are still in its queue when the connection closes.
    cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled)
}

/// Formats a status as etcd's Go client does: etcd's own errors are shown without their code.
fn describe(status: &Status) -> String {
    let code = status.code();
    let text = status.message();
    if code == Code::DeadlineExceeded {
        Error::Timeout.to_string()
    } else if text.starts_with("etcdserver: ") || text.starts_with("auth: ") {
        text.to_string()
    } else {
        format!("rpc error: code = {code:?} desc = {text}")
    }
}

/// The last error in the chain of sources.
pub(crate) fn root_cause<'a>(error: &'a (dyn StdError + 'static)) -> &'a (dyn StdError + 'static) {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}

/// An invalid client configuration. Messages refer to settings by their etcdctl flags.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The list of endpoints is empty.
    #[error("no endpoints: specify them with --endpoints")]
    NoEndpoint,
    /// An endpoint is neither `host:port` nor a valid URL.
    #[error("invalid endpoint {0:?}: expected HOST:PORT, or an http, https, unix or unixs URL")]
    Endpoint(String),
    /// An endpoint's host is not a valid TLS server name.
    #[error("{0:?} is not a valid host name")]
    HostName(String),
    /// A certificate or key file does not exist.
    #[error("--{flag}: no such file: {path}")]
    MissingFile {
        /// `cacert`, `cert` or `key`.
        flag: &'static str,
        /// The path, as it was configured.
        path: String,
    },
    /// Only one of the client certificate and its key is set.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    IncompleteKeyPair {
        /// The certificate path, or empty.
        cert: String,
        /// The key path, or empty.
        key: String,
    },
    /// The trusted CAs can't be loaded.
    #[error("--cacert: {0}")]
    TrustedCas(BoxError),
    /// The client certificate or its key can't be loaded.
    #[error("{0}")]
    KeyPair(BoxError),
    /// The TLS library does not support the protocol versions.
    #[error("{0}")]
    TlsVersions(BoxError),
}

/// A failed connection attempt.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct DialError {
    /// The machine-readable cause.
    pub kind: DialErrorKind,
    /// The human-readable message.
    pub text: String,
}

/// The category of a [`DialError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialErrorKind {
    /// The host name lookup failed or timed out.
    UnknownHost,
    /// Nothing is listening on the port, or the Unix socket does not exist.
    Refused,
    /// The server does not speak TLS.
    NoTls,
    /// The client rejected the server's certificate.
    ServerCertificate,
    /// The server's certificate or its CA has expired or is not yet valid.
    ServerCertificateDate,
    /// The server reported that the client certificate or its CA has expired or is not yet valid.
    ClientCertificateDate,
    /// The server sent another TLS alert, usually because it rejected the client certificate.
    TlsAlert,
    /// The server accepted the connection, then closed or reset it.
    Closed,
    /// The dial timeout expired.
    Timeout,
    /// Any other reason.
    Other,
}

impl DialError {
    /// Creates an error of the given kind that displays as `text`.
    pub fn new(kind: DialErrorKind, text: impl ToString) -> DialError {
        DialError { kind, text: text.to_string() }
    }

    /// Creates an error of kind [`DialErrorKind::Other`].
    pub fn other(text: impl ToString) -> DialError {
        DialError::new(DialErrorKind::Other, text)
    }
}
