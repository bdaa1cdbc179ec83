//! Reports archive events on stderr.

use crate::backups::table::size;
use crate::detcdctl::output::progress_bar;
use detcd_archive::Event;
use detcd_env::escape::printable;
use detcd_env::locks::Mutex;
use detcd_env::log::{Lines, StreamOutput};
use indicatif::ProgressBar;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Without a terminal, a step prints its progress at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum interval between repeats of the same failure message during an outage.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// How long the archiver waits to flush its log at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Reporter {
    /// A log queue, used only by the archiver. Other commands print directly, to stay in order with
    /// their output.
    queue: Option<Arc<Lines>>,
    step: Mutex<Option<ProgressStep>>,
    recent_failures: Mutex<Vec<(String, Instant)>>,
}

struct ProgressStep {
    unit: &'static str,
    bar: ProgressBar,
    printed_at: Instant,
}

impl Reporter {
    /// Creates a non-blocking reporter, so that a full pipe can't stall the archiver.
    pub(super) fn queued() -> io::Result<Reporter> {
        let queue =
            Lines::new("stderr", |count| format!("Warning: {count} log lines were dropped"));
        queue.start(StreamOutput::stderr())?;
        Ok(Reporter { queue: Some(queue), ..Reporter::default() })
    }

    /// Prints a line. Unlike `eprintln!`, this does not exit the process if the log's disk is full.
    pub(super) fn log(&self, line: &str) {
        let line = printable(line);
        match &self.queue {
            Some(queue) => queue.push(line),
            None => drop(writeln!(io::stderr(), "{line}")),
        }
    }

    pub(super) fn flush(&self) {
        Lines::flush(self.queue.as_slice(), FLUSH_TIMEOUT);
    }

    pub(super) fn report(&self, event: Event<'_>) {
        let line = match event {
            Event::Progress { unit, done, total } => return self.progress(unit, done, total),
            Event::Failed(error) if error.is_full() => {
                return self.failure(format!("{error}; add space or shorten --retention"));
            }
            Event::Failed(error) => return self.failure(error.to_string()),
            Event::Following { endpoint, generation, revision } => {
                format!("following {endpoint} from revision {revision} in generation {generation}")
            }
            Event::GenerationEnded(reason) => {
                format!("Warning: {reason}; starting a new generation")
            }
            Event::ComparisonSkipped(reason) => {
                format!("Warning: compared only the last revision with the cluster: {reason}")
            }
            Event::BaseWritten(base) => {
                let size = size(base.size_bytes as u64);
                format!("stored a base snapshot ({size}) at revision {}", base.revision)
            }
            Event::BaseSkipped(error) => {
                format!("Warning: {error}; trying another base snapshot, whose users may differ")
            }
            Event::NewestGenerationChosen(number) => {
                format!("Note: `latest` is in generation {number}; `archive list` shows older ones")
            }
            Event::DefectFound(defect) => format!("Warning: {defect}"),
            Event::Expired(count) => {
                format!("deleted {count} files older than the retention period")
            }
        };
        self.log(&line);
    }

    pub(super) fn progress(&self, unit: &'static str, done: i64, total: i64) {
        let mut slot = self.step.lock();
        slot.take_if(|step| step.unit != unit || done >= total);
        if done >= total {
            return;
        }

        let step = slot.get_or_insert_with(|| ProgressStep {
            unit,
            bar: progress_bar(unit),
            printed_at: Instant::now(),
        });
        step.bar.set_length(total as u64);
        step.bar.set_position(done as u64);
        if step.bar.is_hidden() && step.printed_at.elapsed() >= PROGRESS_INTERVAL {
            self.log(&format!("{done} of {total} {unit}"));
            step.printed_at = Instant::now();
        }
    }

    fn failure(&self, text: String) {
        let mut recent = self.recent_failures.lock();
        recent.retain(|(_, printed_at)| printed_at.elapsed() < REPEAT_INTERVAL);
        if recent.iter().all(|(printed, _)| *printed != text) {
            self.log(&format!("Warning: {text}; retrying"));
            recent.push((text, Instant::now()));
        }
    }
}
