//! Real files that the simulator reads and writes: plans, timelines and cached results.

use detcd_env::{OutputKind, text};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The size limit for a plan or another text file. The largest incident has less than 10 kB.
const TEXT_BYTES_MAX: u64 = 4 << 20;

/// A file could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub struct FileError {
    path: PathBuf,
    error: io::Error,
}

impl FileError {
    pub fn new(path: impl Into<PathBuf>, error: io::Error) -> FileError {
        FileError { path: path.into(), error }
    }
}

pub fn read_to_string(path: &Path) -> Result<String, FileError> {
    let bytes =
        text::read_file(path, TEXT_BYTES_MAX).map_err(|error| FileError::new(path, error))?;
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        FileError::new(path, io::Error::other(format!("line {line} is not UTF-8")))
    })
}

/// Like [`write()`], for a path that the user chose. See [`OutputKind::check`].
pub fn write_output(kind: OutputKind, path: &Path, contents: &str) -> Result<(), FileError> {
    kind.check(path, &[]).map_err(|error| FileError::new(path, error))?;
    write(path, contents)
}

/// Writes a file, and first creates its directory if that is missing.
pub fn write(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), FileError> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(|error| FileError::new(path, error))?;
    }
    fs::write(path, contents).map_err(|error| FileError::new(path, error))
}
