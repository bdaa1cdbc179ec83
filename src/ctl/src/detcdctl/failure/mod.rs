//! Command failures, with etcdctl-compatible messages and exit codes.

pub(crate) mod cause;
mod server_hint;

use crate::command_line::UsageError;
use crate::detcdctl::failure::cause::{BadArgument, Cause};
use crate::local_hint;
use detcd_client::Error;
use std::fmt::Display;
use std::time::Duration;
use tonic::Status;

/// The exit codes of etcdctl.
pub(crate) const ERROR: u8 = 1;
pub(crate) const BAD_CONNECTION: u8 = 2;
pub(crate) const BAD_INPUT: u8 = 3;
pub(crate) const BAD_FEATURE: u8 = 4;
pub(crate) const INTERRUPTED: u8 = 5;
pub(crate) const BAD_ARGUMENTS: u8 = 128;

#[derive(Clone)]
pub(crate) struct Failure {
    pub(crate) code: u8,
    /// The message printed after `Error: `. If it is empty, the line is omitted.
    pub(crate) text: String,
    pub(crate) cause: Cause,
}

impl std::fmt::Debug for Failure {
    /// Omits the cause, which may hold a password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (exit code {})", self.text, self.code)
    }
}

pub(crate) type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    pub(crate) fn new(code: u8, text: impl Into<String>) -> Failure {
        Failure { code, text: text.into(), cause: Cause::Unknown }
    }

    /// A failure for missing, extra or conflicting arguments.
    pub(crate) fn usage(text: impl Into<String>) -> Failure {
        Failure::new(BAD_ARGUMENTS, text)
    }

    /// A failure for a watch that the server has canceled with `reason`.
    pub(crate) fn canceled(reason: &str) -> Failure {
        Failure::of(reason).because(Cause::of_cancel_reason(reason))
    }

    /// A failure with the exit code 1 and an unknown cause. Prefer `Failure::from`, which keeps the
    /// cause of the error types that it accepts.
    pub(crate) fn of(error: impl Display) -> Failure {
        Failure::new(ERROR, error.to_string())
    }

    /// Wraps the message by substituting it for `{}` in `template`.
    pub(crate) fn with_context(self, template: &str) -> Failure {
        Failure { text: template.replace("{}", &self.text), ..self }
    }

    pub(crate) fn because(self, cause: Cause) -> Failure {
        Failure { cause, ..self }
    }

    /// Replaces the cause, unless the current one already has a specific hint.
    pub(crate) fn or_because(self, cause: Cause) -> Failure {
        if self.cause.fixed_hint().is_some() { self } else { self.because(cause) }
    }

    /// Attributes the failure to a command-line argument.
    pub(crate) fn with_bad_argument(self, argument: BadArgument) -> Failure {
        self.because(Cause::Argument(argument))
    }

    /// Marks a failure that needs no hint.
    pub(crate) fn explained(self) -> Failure {
        self.because(Cause::Explained)
    }

    pub(crate) fn with_code(self, code: u8) -> Failure {
        Failure { code, ..self }
    }
}

/// Fails with etcdctl's timeout message if `work` takes longer than `limit`.
pub(crate) async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::time::timeout(limit, work).await.map_err(|_| Error::Timeout)?
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::from(&error)
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Failure {
        let code = match error {
            Error::Config(_) => BAD_ARGUMENTS,
            Error::Login(_) => BAD_CONNECTION,
            Error::Dial(_) | Error::Status(_) | Error::Timeout => ERROR,
        };
        Failure::new(code, error.to_string()).because(Cause::of_client_error(error))
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Error::Status(status).into()
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        anyhow::Error::new(error).into()
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Failure {
        match local_hint::for_chain(&error) {
            Some(hint) => Failure::of(error).because(Cause::File { hint }),
            None => Failure::of(error),
        }
    }
}

impl From<UsageError> for Failure {
    fn from(error: UsageError) -> Failure {
        let cause = if error.mentions_help() { Cause::Explained } else { Cause::Usage };
        Failure::of(error).because(cause)
    }
}
