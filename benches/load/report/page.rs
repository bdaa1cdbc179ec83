//! Writes the generated sections of the README and the manual.

use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) const PERFORMANCE: &str = "docs/reference/performance.md";

const END: &str = "<!-- to here -->\n";

/// The path to a file in the checkout from which this program was built.
pub(crate) fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file)
}

/// Replaces the section of a page that the subcommand `benchmark` generates.
pub(crate) fn replace(page: &str, benchmark: &str, text: &str) -> Result<()> {
    let begin = format!("<!-- `load {benchmark}` writes from here -->\n");
    let old = fs::read_to_string(path(page)).with_context(|| format!("cannot read {page}"))?;
    let (head, rest) = old.split_once(&begin).with_context(|| format!("{page} lacks {begin}"))?;
    let (_, tail) = rest.split_once(END).with_context(|| format!("{page} lacks {END}"))?;

    let new = format!("{head}{begin}\n{text}\n{END}{tail}");
    fs::write(path(page), new).with_context(|| format!("cannot write {page}"))
}
