//! A failed command: a text for people and an exit code for scripts, both as in etcdctl.

use detcd_client::Error;
use std::fmt::Display;
use std::time::Duration;
use tonic::Status;

/// The exit codes of etcdctl.
pub const ERROR: u8 = 1;
pub const BAD_CONNECTION: u8 = 2;
pub const BAD_INPUT: u8 = 3;
pub const BAD_FEATURE: u8 = 4;
pub const INTERRUPTED: u8 = 5;
pub const BAD_ARGUMENTS: u8 = 128;

#[derive(Clone, Debug)]
pub struct Failure {
    pub code: u8,
    pub text: String,
}

pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    pub fn new(code: u8, text: impl Into<String>) -> Failure {
        Failure { code, text: text.into() }
    }

    /// The command line has too few or too many words, or words that do not fit together.
    pub fn misuse(text: impl Into<String>) -> Failure {
        Failure::new(BAD_ARGUMENTS, text)
    }

    pub fn of(error: impl Display) -> Failure {
        Failure::new(ERROR, error.to_string())
    }

    /// Puts the text into a sentence, in which `{}` stands for it.
    pub fn within(self, sentence: &str) -> Failure {
        Failure { text: sentence.replace("{}", &self.text), ..self }
    }

    pub fn with_code(self, code: u8) -> Failure {
        Failure { code, ..self }
    }
}

/// Fails with etcdctl's text if the work takes longer than `limit`.
pub async fn with_timeout<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.map_err(|_| Error::Timeout)?
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let code = match error {
            Error::Config(_) => BAD_ARGUMENTS,
            Error::Login(_) => BAD_CONNECTION,
            Error::Dial(_) | Error::Status(_) | Error::Timeout => ERROR,
        };
        Failure::new(code, error.to_string())
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Error::Status(status).into()
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure::of(error)
    }
}
