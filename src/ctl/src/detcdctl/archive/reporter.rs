//! Shows the events of an archive on the standard error.

use crate::backups::table::size;
use crate::detcdctl::output::progress_bar;
use detcd_archive::Event;
use indicatif::ProgressBar;
use std::io::Write;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Without a terminal, a step prints its progress at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// An outage repeats the same few failures. Each is printed once in this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Reporter {
    step: Mutex<Option<Step>>,
    recent_failures: Mutex<Vec<(String, Instant)>>,
}

struct Step {
    unit: &'static str,
    bar: ProgressBar,
    printed_at: Instant,
}

impl Reporter {
    pub(super) fn report(&self, event: Event<'_>) {
        let line = match event {
            Event::Progress { unit, done, total } => return self.progress(unit, done, total),
            Event::Failed(error) => return self.failure(error.to_string()),
            Event::Following { endpoint, timeline, revision } => {
                format!("following {endpoint} from revision {revision}, on timeline {timeline}")
            }
            Event::TimelineEnded(reason) => format!("Warning: {reason}; a new timeline begins"),
            Event::BaseWritten(base) => {
                let size = size(base.size_bytes as u64);
                format!("stored a base of {size} at revision {}", base.revision)
            }
            Event::BaseSkipped(error) => {
                format!("Warning: {error}; trying an older base, whose users may differ")
            }
            Event::Expired(count) => format!("deleted {count} files that are past the retention"),
        };
        log(&line);
    }

    pub(super) fn progress(&self, unit: &'static str, done: i64, total: i64) {
        let mut slot = self.step.lock().expect("no holder panics");
        slot.take_if(|step| step.unit != unit || done >= total);
        if done >= total {
            return;
        }

        let step = slot.get_or_insert_with(|| Step {
            unit,
            bar: progress_bar(unit),
            printed_at: Instant::now(),
        });
        step.bar.set_length(total as u64);
        step.bar.set_position(done as u64);
        if step.bar.is_hidden() && step.printed_at.elapsed() >= PROGRESS_INTERVAL {
            log(&format!("{done} of {total} {unit}"));
            step.printed_at = Instant::now();
        }
    }

    fn failure(&self, text: String) {
        let mut recent = self.recent_failures.lock().expect("no holder panics");
        recent.retain(|(_, printed_at)| printed_at.elapsed() < REPEAT_INTERVAL);
        if recent.iter().all(|(printed, _)| *printed != text) {
            log(&format!("Warning: {text}; trying again"));
            recent.push((text, Instant::now()));
        }
    }
}

/// Prints a line. Unlike `eprintln!`, it does not end the archiver if the log's disk is full.
pub(super) fn log(line: &str) {
    writeln!(std::io::stderr(), "{line}").ok();
}
