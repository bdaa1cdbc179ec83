//! The places that the instrumented build can turn into bugs.

use std::path::Path;

/// A place in the server's code that can become a mutant.
pub(super) struct Site {
    pub(super) number: usize,
    /// FILE:LINE, or the row of a known bug.
    pub(super) place: &'static str,
    /// For example `bound` for a comparison, or `known` for a bug of `sim/mutants.toml`.
    pub(super) kind: &'static str,
    pub(super) text: &'static str,
}

impl Site {
    /// Parses a line of [`probe::SITES`](super::probe::SITES); `None` for an empty one.
    pub(super) fn parse(number: usize, line: &'static str) -> Option<Site> {
        let mut fields = line.split('\t');
        Some(Site { number, place: fields.next()?, kind: fields.next()?, text: fields.next()? })
    }

    /// Whether a name from the command line means this site. It may omit leading directories.
    pub(super) fn has_name(&self, name: &str) -> bool {
        Path::new(self.place).ends_with(name)
    }

    pub(super) fn is_under(&self, prefixes: &[String]) -> bool {
        prefixes.iter().any(|prefix| self.place.starts_with(prefix))
    }

    /// Whether the output of an earlier run has a mutant with the same file, kind and source text.
    /// Line numbers are ignored because edits shift them.
    pub(super) fn is_listed_in(&self, output: &str) -> bool {
        let file = self.place.trim_end_matches(|c: char| c.is_ascii_digit());
        let mutation = format!(" {} `{}`", self.kind, self.text);
        output.lines().any(|line| line.starts_with(file) && line.contains(&mutation))
    }
}

impl std::fmt::Display for Site {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} `{}`", self.place, self.kind, self.text)
    }
}
