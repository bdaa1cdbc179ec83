//! Errors from commands that operate on local files.
//!
//! These commands return `anyhow::Error`. Only the outermost message is printed, and `local_hint`
//! chooses the hint from the error types in the chain.

use std::fmt::Display;
use std::path::PathBuf;

/// Errors from this crate that have a specific hint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocalError {
    #[error("{0} is not a member's data directory")]
    NotDataDir(PathBuf),
    #[error("{count} of the checked files are corrupt in {data_dir}")]
    CorruptFiles { count: usize, data_dir: PathBuf },
    #[error("the configuration has {count} security warnings")]
    InsecureSettings { count: usize },
}

/// Wraps an error as `PREFIX: ERROR`, keeping the original as its source.
pub(crate) fn prefixed(prefix: impl Display, error: impl Into<anyhow::Error>) -> anyhow::Error {
    let error = error.into();
    let text = format!("{prefix}: {error}");
    error.context(text)
}
