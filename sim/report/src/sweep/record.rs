//! The result of one seed, which is one line of a report file.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use sim_check::coverage::Coverage;
use sim_check::guarantee::Violation;
use sim_check::outcome::{Outcome, Totals};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// How every serialized record begins. JSON escapes quotes, so no string can contain this.
pub(super) const RECORD_START: &[u8] = br#"{"origin":"#;

/// Everything besides the seed that determines a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Origin {
    /// The version and the commit of the program, as in `0.5.0+1a2b3c4d`.
    pub build: String,
    /// The arguments that select what runs, such as `--mode safety --large`.
    pub filters: String,
    /// The command that repeats a run, up to the filters, with `{seed}` in place of the seed.
    #[serde(default = "replay_template")]
    pub repeat: String,
}

/// The command for the reports of version 1.0, which name none.
fn replay_template() -> String {
    "cargo sim replay --seed {seed}".into()
}

/// The result of one seed. Each record is self-contained, so that reports can be concatenated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    /// This field must stay first; see [`RECORD_START`].
    pub(super) origin: Origin,
    /// The seeds of the whole sweep, in all of its shards. `None` if it has a time limit.
    pub(super) sweep: Option<Range<u64>>,
    pub(super) seed: u64,
    /// In hexadecimal, because many JSON parsers round large numbers.
    pub(super) trace_hash: String,
    pub(super) took_ms: u64,
    /// `deserialize_with` makes the field mandatory, so that its absence is not taken for a pass.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(super) violation: Option<Violation>,
    pub(super) totals: Totals,
    pub(super) coverage: Coverage,
}

impl Origin {
    /// Whether a seed gives the same run with both origins.
    pub(super) fn matches(&self, other: &Origin) -> bool {
        self.build == other.build && self.filters == other.filters
    }

    /// Adds the checksum of this program to the build, unless a commit identifies its code.
    /// Otherwise a resumed sweep would skip seeds that passed before the latest edit.
    pub(super) fn with_checksum(mut self) -> Result<Origin> {
        if self.build.ends_with(".dirty") || self.build.ends_with("+unknown") {
            let program = std::env::current_exe().and_then(std::fs::read);
            let program = program.context("cannot read this program to identify its build")?;
            self.build += &format!(".{:08x}", crc32c::crc32c(&program));
        }
        Ok(self)
    }

    /// The command that replays a seed.
    pub fn replay_command(&self, seed: u64) -> String {
        let command = self.repeat.replacen("{seed}", &seed.to_string(), 1);
        format!("{command} {}", self.filters).trim_end().to_string()
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.filters.as_str() {
            "" => write!(f, "build {} without filters", self.build),
            filters => write!(f, "build {} with `{filters}`", self.build),
        }
    }
}

impl Record {
    pub(super) fn new(
        origin: Origin,
        sweep: Option<Range<u64>>,
        outcome: Outcome,
        took: Duration,
    ) -> Record {
        Record {
            origin,
            sweep,
            seed: outcome.plan.seed,
            trace_hash: format!("{:016x}", outcome.trace_hash),
            took_ms: took.as_millis() as u64,
            violation: outcome.violation.as_ref().map(Violation::brief),
            totals: outcome.totals,
            coverage: outcome.coverage,
        }
    }
}
