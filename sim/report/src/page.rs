//! Writes the timeline of a run as an HTML page.

use crate::files::{self, FileError};
use crate::trace_options::TraceOptions;
use detcd_env::escape::printable_lines;
use detcd_timeline::record::Record;
use detcd_timeline::{PAGE_FILE, Timeline, build_timeline, page};
use sim_check::outcome::Outcome;
use std::path::Path;

/// The directory for timeline pages, unless `--page` names a file.
pub const PAGES: &str = "target/timelines";

/// The reversed column starts scrolled to its end, where a command reports its failure.
const OUTPUT_STYLE: &str = "display: flex; flex-direction: column-reverse; max-height: 11em; \
    overflow: auto; padding: 6px 10px; border-radius: 6px; background: var(--panel)";
const TEXT_STYLE: &str = "margin: 0; white-space: pre-wrap; overflow-wrap: anywhere";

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

/// The page of a run of the user's command, with the command's `output` above the lanes. It opens
/// on the whole run, because a command may exit long after the event that made it fail.
pub fn with_output(record: &Record, outcome: &Outcome, output: &str) -> String {
    let mut timeline = build_timeline(record);
    TraceOptions::default().annotate(&mut timeline, outcome);
    timeline.focus = None;

    let text = printable_lines(output).replace('&', "&amp;").replace('<', "&lt;");
    let section = format!(
        "<details open><summary>Output of the command</summary>\
         <div style=\"{OUTPUT_STYLE}\"><pre style=\"{TEXT_STYLE}\">{text}</pre></div>\
         </details></header>"
    );
    page(&timeline).replacen("</header>", &section, 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim_plan::Plan;

    #[test]
    fn output_is_shown_as_text() {
        let outcome = Outcome::panicked(&Plan::default(), String::new());

        let page = with_output(&Record::default(), &outcome, "</pre><img>&lt;\x1b[0m\n");

        assert!(page.contains(">&lt;/pre>&lt;img>&amp;lt;\\u001b[0m\n</pre>"), "{page}");
    }
}
