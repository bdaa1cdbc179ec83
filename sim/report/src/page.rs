//! Writes the timeline of a run as an HTML page.

use crate::files::{self, FileError};
use crate::trace_options::TraceOptions;
use detcd_timeline::record::Record;
use detcd_timeline::{PAGE_FILE, Timeline, build_timeline, page};
use sim_check::outcome::Outcome;
use std::path::Path;

/// The directory for timeline pages, unless `--page` names a file.
pub const PAGES: &str = "target/timelines";

/// Writes the page of `record` to `path`, with the Raft messages of `outcome` that `options`
/// selects. Returns the timeline that it shows.
pub fn write(
    record: &Record,
    outcome: &Outcome,
    options: &TraceOptions,
    path: &Path,
) -> Result<Timeline, FileError> {
    let mut timeline = build_timeline(record);
    options.annotate(&mut timeline, outcome);
    files::write_output(PAGE_FILE, path, &page(&timeline))?;
    Ok(timeline)
}
