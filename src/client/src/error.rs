//! The errors of a client, with the texts of etcd's Go client.

use std::fmt;
use tonic::{Code, Status};

/// Why a client could not connect, or why a call failed.
#[derive(Debug)]
pub enum Error {
    /// The settings are invalid, or a file that they name is.
    Config(String),
    /// A single attempt to connect failed.
    Dial(String),
    /// The server refused the login.
    Login(Status),
    /// The server or the transport failed the call.
    Status(Status),
    /// The command timeout has passed. A write may still be applied.
    Timeout,
}

/// The result of a client's call.
pub type Result<T> = std::result::Result<T, Error>;

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (code, text) = match self {
            Error::Config(text) | Error::Dial(text) => return f.write_str(text),
            Error::Login(status) | Error::Status(status) => (status.code(), status.message()),
            Error::Timeout => (Code::DeadlineExceeded, ""),
        };
        if code == Code::DeadlineExceeded {
            f.write_str("context deadline exceeded")
        } else if text.starts_with("etcdserver: ") || text.starts_with("auth: ") {
            f.write_str(text)
        } else {
            write!(f, "rpc error: code = {code:?} desc = {text}")
        }
    }
}

impl std::error::Error for Error {}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        Error::Status(status)
    }
}
