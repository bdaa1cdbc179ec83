//! Shows the progress of a sweep: as a bar on a terminal, and otherwise as occasional lines.

use super::report::Report;
use crate::summary::{self, duration};
use indicatif::{MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};
use sim_check::coverage;
use std::io::{self, Write};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Interval between progress lines.
const LINE_INTERVAL: Duration = Duration::from_secs(30);
/// The resolution of the bar.
const BAR_STEPS: u64 = 1_000;

/// The bars of all sweeps, because the tests of a process run concurrently.
static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// The progress of one process. Seeds that it found in a report file are not counted.
pub(super) struct Progress {
    bar: ProgressBar,
    began: Instant,
    /// When the last line was printed, relative to `began`.
    printed: Duration,
    seeds: Option<u64>,
    time: Option<Duration>,
    pub(super) finished_seeds: u64,
    pub(super) test_name: Option<String>,
}

impl Progress {
    /// Starts a sweep that ends after this many seeds or after `time`.
    pub(super) fn new(seeds: Option<u64>, time: Option<Duration>) -> Progress {
        let style = ProgressStyle::with_template("[{wide_bar}] {msg}").expect("a valid template");
        let bar = match seeds {
            Some(1) => ProgressBar::hidden(),
            _ => BARS.add(ProgressBar::new(BAR_STEPS)),
        };
        let bar = bar.with_style(style.progress_chars("=> ")).with_finish(ProgressFinish::AndClear);
        let began = Instant::now();
        Progress {
            bar,
            began,
            printed: Duration::ZERO,
            seeds,
            time,
            finished_seeds: 0,
            test_name: None,
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Hides the bar while `print` writes the lines above it.
    pub(super) fn suspend(&self, print: impl FnOnce()) {
        self.bar.suspend(print);
    }

    pub(super) fn show(&mut self, report: &Report) {
        let elapsed = self.elapsed();
        if !self.bar.is_hidden() {
            self.bar.set_position((self.fraction(elapsed) * BAR_STEPS as f64) as u64);
            self.bar.set_message(self.describe(report, elapsed));
        } else if self.seeds != Some(1) && elapsed >= self.printed + LINE_INTERVAL {
            self.printed = elapsed;
            // `cargo test` would hold back the output of `println!` until the test has ended.
            let _best_effort = writeln!(io::stdout(), "  {}", self.describe(report, elapsed));
        }
    }

    /// How much of the sweep is done, from 0 to 1.
    fn fraction(&self, elapsed: Duration) -> f64 {
        let of_seeds = self.seeds.map_or(0.0, |seeds| self.finished_seeds as f64 / seeds as f64);
        let of_time = self.time.map_or(0.0, |time| elapsed.div_duration_f64(time));
        of_seeds.max(of_time).min(1.0)
    }

    /// A line such as `640 of 2000 seeds, 0 failed, 81 % coverage, 2 min 10 s left`.
    pub(super) fn describe(&self, report: &Report, elapsed: Duration) -> String {
        let of_all = self.seeds.map_or(String::new(), |seeds| format!(" of {seeds}"));
        let failed = report.failures.len();
        let counts = format!("{}{of_all} seeds, {failed} failed", self.finished_seeds);
        let percent = summary::reached_points(&report.coverage) * 100 / coverage::ALL.len();
        let mut text = match &self.test_name {
            Some(name) => format!("{name}: {counts}"),
            None => format!("{counts}, {percent} % coverage"),
        };

        // There is no estimate before the first seed has finished.
        let total = Duration::try_from_secs_f64(elapsed.as_secs_f64() / self.fraction(elapsed));
        if let Ok(total) = total {
            text += &format!(", {} left", duration(total.saturating_sub(elapsed)));
        }
        text
    }
}
