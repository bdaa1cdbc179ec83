//! The errors of a client, with the texts of etcd's Go client.

use crate::wire_error::WireError;
use std::error::Error as StdError;
use tonic::{Code, Status};

/// Why a client could not connect, or why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings are invalid, or a file that they name is.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A single attempt to connect failed.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The server refused the login.
    #[error("{}", describe(.0))]
    Login(Status),
    /// The server or the transport failed the call.
    #[error("{}", describe(.0))]
    Status(Status),
    /// The command timeout has passed. A write may still be applied.
    #[error("context deadline exceeded")]
    Timeout,
}

/// The result of a client's call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error of another library.
pub(crate) type BoxError = Box<dyn StdError + Send + Sync>;

impl Error {
    /// The gRPC status of a failed call or login.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Error::Login(status) | Error::Status(status) => Some(status),
            Error::Config(_) | Error::Dial(_) | Error::Timeout => None,
        }
    }

    /// What the text of the gRPC status means. `None` without a status, or for an unknown text.
    pub fn wire_error(&self) -> Option<WireError> {
        WireError::parse(self.status()?.message())
    }

    /// Whether the server has returned this error of etcd's API.
    pub fn is(&self, error: detcd_proto::Error) -> bool {
        self.wire_error() == Some(WireError::Api(error))
    }

    /// Whether the member is down, unreachable or without a leader, so that a later attempt or
    /// another member may succeed. The request may have been applied all the same.
    pub fn is_outage(&self) -> bool {
        match self {
            Error::Config(_) => false,
            Error::Dial(_) | Error::Timeout => true,
            // A status has a source if the transport has made it, and not the server.
            Error::Login(status) | Error::Status(status) => {
                status.code() == Code::Unavailable || status.source().is_some()
            }
        }
    }

    /// The failed attempt to connect that has caused this error. A call can fail in this way too,
    /// because a channel dials again after it has lost its connection.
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

/// What is wrong with a client's settings. The texts name a setting by its flag in etcdctl.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The list of endpoints is empty.
    #[error("no endpoint: name the members with --endpoints")]
    NoEndpoint,
    /// An endpoint is neither `host:port` nor a valid URL.
    #[error("{0}")]
    Endpoint(BoxError),
    /// The host of an endpoint is not valid as a server name in TLS.
    #[error("{0:?} is not a valid host name")]
    HostName(String),
    /// The file of a certificate or a key does not exist.
    #[error("--{flag}: there is no file {path}")]
    MissingFile {
        /// `cacert`, `cert` or `key`.
        flag: &'static str,
        /// The path, as it was configured.
        path: String,
    },
    /// Only one of the client certificate and its key is set.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    IncompleteKeyPair {
        /// The path of the certificate, or empty.
        cert: String,
        /// The path of the key, or empty.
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

/// Why an attempt to connect has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct DialError {
    /// The reason, for programs.
    pub kind: DialErrorKind,
    /// The reason, for people.
    pub text: String,
}

/// The reasons for a [`DialError`] that a caller can tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialErrorKind {
    /// The lookup of the host name has failed or timed out.
    UnknownHost,
    /// Nothing listens on the port, or the Unix socket does not exist.
    Refused,
    /// The server does not respond in TLS.
    NoTls,
    /// The client does not accept the server's certificate.
    ServerCertificate,
    /// The server has sent a TLS alert, usually because it rejects the client's certificate.
    TlsAlert,
    /// The server has accepted the connection, and then closed or reset it.
    Closed,
    /// The dial timeout has passed.
    Timeout,
    /// Any other reason.
    Other,
}

impl DialError {
    /// An error of this kind, which is displayed as `text`.
    pub fn new(kind: DialErrorKind, text: impl ToString) -> DialError {
        DialError { kind, text: text.to_string() }
    }

    /// An error of the kind [`DialErrorKind::Other`].
    pub fn other(text: impl ToString) -> DialError {
        DialError::new(DialErrorKind::Other, text)
    }
}
