//! Why a server does not start.

use detcd_storage::StorageError;
use std::fmt;

/// Why a server does not start. The text is shown to the operator.
#[derive(Debug)]
pub enum StartError {
    /// The data directory can't be read or written.
    Storage(StorageError),
    /// The settings contradict the data, or the other members.
    Config(String),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Storage(error) => error.fmt(f),
            StartError::Config(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for StartError {}

impl From<StorageError> for StartError {
    fn from(error: StorageError) -> StartError {
        StartError::Storage(error)
    }
}
