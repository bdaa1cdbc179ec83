//! Real files that the simulator reads and writes: plans, timelines and cached results.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// A file could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub(crate) struct FileError {
    path: PathBuf,
    error: io::Error,
}

impl FileError {
    pub(crate) fn new(path: impl Into<PathBuf>, error: io::Error) -> FileError {
        FileError { path: path.into(), error }
    }
}

pub(crate) fn read_to_string(path: &Path) -> Result<String, FileError> {
    fs::read_to_string(path).map_err(|error| FileError::new(path, error))
}

/// Writes a file, and first creates its directory if that is missing.
pub(crate) fn write(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), FileError> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(|error| FileError::new(path, error))?;
    }
    fs::write(path, contents).map_err(|error| FileError::new(path, error))
}
