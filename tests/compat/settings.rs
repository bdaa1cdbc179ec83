//! Reads the environment variables that name tools and set the size of tests.

use std::env;
use std::path::{self, PathBuf};
use std::str::FromStr;

/// The absolute path of the binary that a variable names.
pub(crate) fn tool(variable: &str) -> Result<PathBuf, String> {
    let path = env::var_os(variable).and_then(|path| path::absolute(path).ok());
    path.ok_or(format!("this test needs the path of a binary in {variable}"))
}

/// The server under test.
pub(crate) fn server() -> PathBuf {
    tool("DETCD_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_detcd").into())
}

/// The value of a variable, or the default if it is not set.
pub(crate) fn value<T: FromStr>(variable: &str, default: T) -> T {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("invalid {variable}={text}"));
    env::var(variable).map_or(default, parse)
}
