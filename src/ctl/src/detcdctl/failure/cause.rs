//! Why a command failed. The hint printed below an error depends only on this, never on the
//! message.

use crate::detcdctl::failure::server_hint;
use crate::local_hint;
use detcd_client::{Config, ConfigError, Error, WireError};

#[derive(Clone)]
pub(crate) enum Cause {
    /// The cause is unknown. The hint points to `--help` or `doctor`, depending on the exit code.
    Unknown,
    /// No hint is needed, because the output already explains what to do or the user canceled the
    /// command.
    Explained,
    /// A usage error that `--help` explains.
    Usage,
    /// A usage error that needs a specific hint.
    Argument(BadArgument),
    /// A problem with a local file, with the hint chosen by `local_hint`.
    File { hint: &'static str },
    /// A server or the gRPC library has returned a known error.
    Server(WireError),
    /// A request received no response or failed with an unrecognized error.
    Connection,
    /// The command queried several members, and these ones failed.
    Endpoints(Vec<FailedEndpoint>),
    /// The mirror destination with this configuration is not responding.
    Destination(Box<Config>),
    /// A user-specified program could not be run or failed.
    Program,
    /// An alarm is raised.
    Alarm,
    /// The cluster failed a `check`.
    TooSlow,
}

#[derive(Clone)]
pub(crate) struct FailedEndpoint {
    pub(crate) address: String,
    pub(crate) cause: Cause,
}

/// Usage errors that `--help` does not explain.
#[derive(Clone, Copy)]
pub(crate) enum BadArgument {
    MemberId,
    LeaseId,
    Duration,
    KeyRange,
    Stream,
    OutputFormat,
    Endpoint,
    NoLeaderEndpoint,
    SeveralEndpoints,
    MissingTlsFile,
    TrustedCas,
    KeyPair,
    IncompleteKeyPair,
    NoTerminalForLogin,
    NoTerminalForNewPassword,
    IncompleteTxn,
    EmptyPassword,
    PasswordWithWhitespace,
}

impl Cause {
    pub(crate) fn of_client_error(error: &Error) -> Cause {
        if let Error::Config(error) = error {
            return Cause::of_config_error(error);
        }
        match error.wire_error() {
            Some(error) => Cause::Server(error),
            None => Cause::Connection,
        }
    }

    fn of_config_error(error: &ConfigError) -> Cause {
        // For an unreadable certificate, give the file access hint rather than one about its
        // contents.
        if let ConfigError::TrustedCas(source) | ConfigError::KeyPair(source) = error
            && let Some(hint) = local_hint::for_error(source.as_ref())
        {
            return Cause::File { hint };
        }

        Cause::Argument(match error {
            ConfigError::Endpoint(_) | ConfigError::HostName(_) => BadArgument::Endpoint,
            ConfigError::MissingFile { .. } => BadArgument::MissingTlsFile,
            ConfigError::IncompleteKeyPair { .. } => BadArgument::IncompleteKeyPair,
            ConfigError::TrustedCas(_) => BadArgument::TrustedCas,
            ConfigError::KeyPair(_) => BadArgument::KeyPair,
            ConfigError::NoEndpoint | ConfigError::TlsVersions(_) => return Cause::Usage,
        })
    }

    /// Derives the cause from a watch's cancel reason.
    pub(crate) fn of_cancel_reason(reason: &str) -> Cause {
        WireError::parse(reason).map_or(Cause::Unknown, Cause::Server)
    }

    /// The hint, if it follows from the cause alone. Otherwise `hint.rs` chooses one.
    pub(crate) fn fixed_hint(&self) -> Option<&'static str> {
        match self {
            Cause::Argument(argument) => Some(argument.hint()),
            Cause::File { hint } => Some(hint),
            Cause::Server(error) => server_hint::for_error(error),
            Cause::Program => {
                Some("Check that the program is in PATH and works when run directly.")
            }
            Cause::Alarm => Some("`detcdctl doctor` explains how to clear each alarm."),
            Cause::TooSlow => Some(
                "`detcdctl doctor` finds slow disks and links. See also docs/operations/sizing.md",
            ),
            Cause::Unknown
            | Cause::Explained
            | Cause::Usage
            | Cause::Connection
            | Cause::Endpoints(_)
            | Cause::Destination(_) => None,
        }
    }
}

impl BadArgument {
    fn hint(self) -> &'static str {
        match self {
            BadArgument::MemberId => "Use an ID from the first column of `detcdctl member list`.",
            BadArgument::LeaseId => "Use an ID printed by `detcdctl lease grant` or `lease list`.",
            BadArgument::Duration => "Specify a duration with its unit, such as 500ms or 10s.",
            BadArgument::KeyRange => "Specify a key. The range end must sort after the key.",
            BadArgument::Stream => {
                "Omit --stream. It supports no sort order or revision filter, and requires the \
                 etcd 3.7 API."
            }
            BadArgument::OutputFormat => "Choose simple, json, fields, table or protobuf.",
            BadArgument::Endpoint => {
                "Specify endpoints as a comma-separated list of HOST:PORT or https://HOST:PORT."
            }
            BadArgument::NoLeaderEndpoint => "Pass the leader, or all members, to --endpoints.",
            BadArgument::SeveralEndpoints => "Pass a single member to --endpoints.",
            BadArgument::MissingTlsFile => {
                "Check the path in the option or its ETCDCTL_ environment variable."
            }
            BadArgument::TrustedCas => {
                "Specify a PEM file containing the CA that signed the server's certificate."
            }
            BadArgument::KeyPair => {
                "Specify a PEM certificate with --cert and its private key with --key."
            }
            BadArgument::IncompleteKeyPair => "Use --cert and --key together.",
            BadArgument::IncompleteTxn => {
                "End each line with LF or CRLF, and each of the three sections with an empty line."
            }
            BadArgument::EmptyPassword => {
                "Specify a password. For certificate authentication, use `user add --no-password`."
            }
            BadArgument::PasswordWithWhitespace => {
                "Omit --interactive=false, and enter or pipe the password twice."
            }
            BadArgument::NoTerminalForLogin => "Without a terminal, set ETCDCTL_PASSWORD.",
            BadArgument::NoTerminalForNewPassword => {
                "Without a terminal, pipe the password to stdin and add --interactive=false."
            }
        }
    }
}
