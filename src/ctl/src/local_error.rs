//! The errors of commands that work on local files.
//!
//! These commands return `anyhow::Error`. Only its outermost text is printed, and `local_hint`
//! chooses the hint by the types in its chain.

use std::fmt::Display;
use std::path::PathBuf;

/// The errors of this crate that have a hint of their own.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocalError {
    #[error("{0} is not the data directory of a member")]
    NotDataDir(PathBuf),
    #[error("{count} of the checked files are corrupt in {data_dir}")]
    CorruptFiles { count: usize, data_dir: PathBuf },
    #[error("the settings have {count} security warnings")]
    InsecureSettings { count: usize },
}

/// Makes the error `PREFIX: ERROR`, and keeps the original as its source.
pub(crate) fn prefixed(prefix: impl Display, error: impl Into<anyhow::Error>) -> anyhow::Error {
    let error = error.into();
    let text = format!("{prefix}: {error}");
    error.context(text)
}
