//! Why a server does not start.

use crate::data_files::restore::LoadError;
use crate::member::KeysDoNotFit;
use detcd_storage::StorageError;
use std::fmt;

/// Why a server does not start. The text is shown to the operator.
#[derive(Debug)]
pub enum StartError {
    /// The data directory can't be read or written.
    Storage(StorageError),
    /// The settings contradict the data, or the other members.
    Config(String),
    /// The data directory is etcd's, and can't be converted.
    OfEtcd(String),
    /// The member has halted earlier, because it saw another history.
    Halted(String),
    /// The memory limit is too low for the keys in the data directory.
    Memory(KeysDoNotFit),
}

impl StartError {
    /// Whether the directory is sound, although this process can't use it.
    pub fn spares_data(&self) -> bool {
        use StorageError::{Locked, Newer, NoSpace};
        match self {
            StartError::OfEtcd(_) | StartError::Halted(_) | StartError::Memory(_) => true,
            StartError::Storage(error) => {
                matches!(error, Locked { .. } | Newer { .. } | NoSpace { .. })
            }
            StartError::Config(_) => false,
        }
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Storage(error) => error.fmt(f),
            StartError::Memory(error) => error.fmt(f),
            StartError::Config(what) | StartError::OfEtcd(what) | StartError::Halted(what) => {
                f.write_str(what)
            }
        }
    }
}

impl std::error::Error for StartError {}

impl From<StorageError> for StartError {
    fn from(error: StorageError) -> StartError {
        StartError::Storage(error)
    }
}

impl From<LoadError> for StartError {
    fn from(error: LoadError) -> StartError {
        match error {
            LoadError::Storage(error) => StartError::Storage(error),
            LoadError::Memory(error) => StartError::Memory(error),
        }
    }
}
