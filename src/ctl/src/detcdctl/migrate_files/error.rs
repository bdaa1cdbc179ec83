//! The reasons for which `migrate files` writes nothing.

use crate::detcdctl::failure::Failure;
use detcd_config::settings::ConfigError;
use std::fmt::{self, Display};
use std::io;
use std::path::{Path, PathBuf};

pub(super) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug)]
pub(super) enum Error {
    File(PathBuf, io::Error),
    NotYaml(serde_norway::Error),
    /// What is wrong with the static pod.
    Manifest(&'static str),
    /// What is wrong with the systemd unit.
    Unit(&'static str),
    /// These units would stop together with etcd's.
    RequiredBy(String),
    /// etcd's settings, or those that follow from them, are not valid for detcd.
    Settings(ConfigError),
    /// etcd has a flag that rules the steps out.
    Flag {
        name: &'static str,
        reason: &'static str,
    },
    /// No further port can be derived from this URL.
    Port(String),
    /// The member that responds on this machine does not have the name in the settings.
    OtherMember {
        expected: String,
        found: String,
    },
    /// The id of a member that is a learner, or has never started.
    NotVoter(u64),
    /// A `--data-dir` that is relative, or overlaps with etcd's data.
    DataDir(String),
}

impl Error {
    /// For `map_err` after an operation on this file.
    pub(super) fn at(path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Error {
        move |error| Error::File(path.as_ref().to_path_buf(), error)
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::File(path, error) => write!(f, "{}: {error}", path.display()),
            Error::NotYaml(error) => write!(f, "the manifest is not YAML: {error}"),
            Error::Manifest(problem) => write!(f, "the manifest {problem}"),
            Error::Unit(problem) => write!(f, "the unit {problem}"),
            Error::RequiredBy(units) => write!(
                f,
                "systemd would stop {units} together with etcd: change that dependency to Wants="
            ),
            Error::Settings(ConfigError::Usage(text) | ConfigError::Invalid(text)) => {
                write!(f, "detcd can't take over etcd's settings: {text}")
            }
            Error::Flag { name, reason } => write!(f, "etcd's --{name} {reason}"),
            Error::Port(url) => {
                write!(f, "{url} must have a TCP port up to 45535: detcd's own is 20000 higher")
            }
            Error::OtherMember { expected, found } => {
                write!(f, "the settings are those of member {expected}, but {found} responds here")
            }
            Error::NotVoter(id) => {
                write!(f, "member {id:x} is a learner, or has not started: promote or remove it")
            }
            Error::DataDir(path) => {
                write!(f, "--data-dir {path} must be an absolute path, apart from etcd's files")
            }
        }
    }
}

impl From<ConfigError> for Error {
    fn from(error: ConfigError) -> Error {
        Error::Settings(error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::of(error).explained()
    }
}
