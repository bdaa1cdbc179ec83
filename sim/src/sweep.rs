//! Runs many seeds on all cores, continues after failures, and sums up the results.

use crate::checker::Violation;
use crate::coverage::{self, Coverage};
use crate::options::{Mode, Size};
use crate::outcome::{Outcome, Totals};
use crate::plan::Plan;
use crate::random::SimRng;
use crate::summary::{self, duration};
use crate::{run, threads};
use std::fmt::Write;
use std::str::FromStr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The share of seeds with two clusters, if no mode is chosen.
const SWITCHES_PER_MILLE: u64 = 25;
/// Of a thousand of the other seeds, so many go beyond what Raft survives.
const BEYOND_RAFT_PER_MILLE: u64 = 50;

/// Which seeds to run, and how.
#[derive(Clone, Debug)]
pub(crate) struct Sweep {
    pub(crate) first: u64,
    /// The sweep ends after so many seeds, or after so much time, whichever comes first.
    pub(crate) seeds: Option<u64>,
    pub(crate) time: Option<Duration>,
    /// The number of threads; 0 is one for each core.
    pub(crate) jobs: usize,
    pub(crate) plans: Plans,
}

/// How a seed becomes a plan. The default is that of `cargo test`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plans {
    pub(crate) modes: Modes,
    pub(crate) size: Size,
}

/// The value of `--mode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Modes {
    /// The mode is drawn from the seed too.
    #[default]
    Any,
    Only(Mode),
    /// Two clusters, between which an operator switches.
    Switches,
    /// Two or all of three disks are damaged, rolled back or wiped.
    BeyondRaft,
    /// A nearly idle cluster without faults, to measure what that costs.
    Idle,
}

impl Plans {
    pub(crate) fn draw(self, seed: u64) -> Plan {
        let mut modes = self.modes;
        if modes == Modes::Any && SimRng::new(seed, "switches").chance(SWITCHES_PER_MILLE) {
            modes = Modes::Switches;
        }
        if modes == Modes::Any && SimRng::new(seed, "beyond-raft").chance(BEYOND_RAFT_PER_MILLE) {
            modes = Modes::BeyondRaft;
        }

        match modes {
            Modes::Any => Plan::draw_sized(seed, None, self.size),
            Modes::Only(mode) => Plan::draw_sized(seed, Some(mode), self.size),
            Modes::Switches => Plan::switches(seed),
            Modes::BeyondRaft => Plan::beyond_raft(seed),
            Modes::Idle => Plan::idle(seed),
        }
    }

    /// The arguments that repeat a seed, beside `--seed`.
    pub(crate) fn arguments(self) -> String {
        let mut arguments = String::new();
        if self.modes != Modes::Any {
            arguments += &format!(" --mode {}", self.modes.name());
        }
        if self.size == Size::Large {
            arguments += " --large";
        }
        arguments
    }
}

impl Modes {
    fn name(self) -> &'static str {
        match self {
            Modes::Any => "any",
            Modes::Only(mode) => mode.name(),
            Modes::Switches => "switches",
            Modes::BeyondRaft => "beyond-raft",
            Modes::Idle => "idle",
        }
    }
}

impl FromStr for Modes {
    type Err = String;

    fn from_str(name: &str) -> Result<Modes, String> {
        let mut all = Mode::ALL.map(Modes::Only).to_vec();
        all.extend([Modes::Switches, Modes::BeyondRaft, Modes::Idle, Modes::Any]);
        all.iter().copied().find(|modes| modes.name() == name).ok_or_else(|| {
            let names: Vec<&str> = all.iter().map(|modes| modes.name()).collect();
            format!("the modes are {}", names.join(", "))
        })
    }
}

/// The results of a sweep.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) totals: Totals,
    pub(crate) coverage: Coverage,
    /// In the order of their seeds, once the sweep has ended.
    pub(crate) failures: Vec<(u64, Violation)>,
    /// The time from the start of the sweep to its last line of progress, or to its end.
    took: Duration,
}

impl Sweep {
    /// Runs the seeds. It prints each failure at once, and its progress every ten seconds.
    pub(crate) fn run(&self) -> Report {
        let begun_seeds = AtomicU64::new(0);
        let report = Mutex::new(Report::default());
        let began = Instant::now();
        threads::run(self.jobs, || self.work(began, &begun_seeds, &report));

        let mut report = report.into_inner().expect("no worker panics with the report in hand");
        report.failures.sort_by_key(|(seed, _)| *seed);
        report.took = began.elapsed();
        report
    }

    fn work(&self, began: Instant, begun_seeds: &AtomicU64, report: &Mutex<Report>) {
        loop {
            let number = begun_seeds.fetch_add(1, Ordering::SeqCst);
            let has_all_seeds = self.seeds.is_some_and(|seeds| number >= seeds);
            let is_out_of_time = self.time.is_some_and(|time| began.elapsed() >= time);
            if has_all_seeds || is_out_of_time {
                return;
            }

            let seed = self.first + number;
            let outcome = run::run(&self.plans.draw(seed), false);
            if let Some(violation) = &outcome.violation {
                println!("{}", failure(seed, violation, self.plans));
            }

            let mut report = report.lock().expect("no worker panics with the report in hand");
            report.take(seed, outcome);
            if began.elapsed() >= report.took + PROGRESS_INTERVAL {
                report.took = began.elapsed();
                println!("{}", self.progress(&report));
            }
        }
    }

    /// A line such as `  640 of 2000 seeds, 0 failed, about 2 min 10 s left`.
    fn progress(&self, report: &Report) -> String {
        let runs = report.totals.runs;
        let left_by_seeds =
            self.seeds.map(|seeds| report.took.mul_f64((seeds - runs) as f64 / runs as f64));
        let left_by_time = self.time.map(|time| time.saturating_sub(report.took));
        let left = left_by_seeds.into_iter().chain(left_by_time).min().unwrap_or_default();

        let of_all = self.seeds.map_or(String::new(), |seeds| format!(" of {seeds}"));
        let failed = report.failures.len();
        format!("{runs:6}{of_all} seeds, {failed} failed, about {} left", duration(left))
    }

    /// What the sweep has done, for a person.
    pub(crate) fn summary(&self, report: &Report) -> String {
        let runs = report.totals.runs;
        let mut text = match report.failures.len() {
            0 if runs == 1 => "\n1 seed passed".to_string(),
            0 => format!("\n{runs} seeds passed"),
            failed => format!("\n{failed} of {runs} seeds FAILED"),
        };
        if runs > 0 {
            text += &format!(" (seeds {} to {})", self.first, self.first + runs - 1);
        }
        if let Some(seeds) = self.seeds
            && runs < seeds
        {
            text += &format!("; the time was over before the other {}", seeds - runs);
        }

        text += "\n";
        text += &summary::summary(&report.totals, &report.coverage, report.took);

        let seed = report.failures.first().map_or(self.first, |(seed, _)| *seed);
        text + &format!("Replay one: cargo sim replay --seed {seed}{}\n", self.plans.arguments())
    }
}

impl Report {
    fn take(&mut self, seed: u64, outcome: Outcome) {
        self.totals.add(&outcome.totals);
        self.coverage.add(&outcome.coverage);
        if let Some(violation) = outcome.violation {
            self.failures.push((seed, violation));
        }
    }

    /// Checks that the sweep found no failure.
    pub(crate) fn check(&self) -> Result<(), String> {
        if !self.failures.is_empty() {
            return Err(format!("{} of {} seeds failed", self.failures.len(), self.totals.runs));
        }
        Ok(())
    }

    /// Checks that the default sweep did enough to be able to find failures: its seeds disturb a
    /// cluster that works, and reach all required coverage points.
    pub(crate) fn check_coverage(&self) -> Result<(), String> {
        let Totals { runs, silent_runs, full_runs, .. } = self.totals;
        if silent_runs * 20 > runs {
            return Err(format!("{silent_runs} of {runs} seeds acknowledge nothing after a fault"));
        }
        if full_runs * 2 < runs {
            return Err(format!(
                "only {full_runs} of {runs} seeds have 3 members, 3 faults and 50 responses"
            ));
        }

        if let Some(idle) = coverage::JUDGED.iter().find(|it| self.coverage.judged(**it) == 0) {
            return Err(format!("the checker of {idle:?} had nothing to judge in any seed"));
        }
        let missing = self.coverage.missing(coverage::REQUIRED);
        if !missing.is_empty() {
            return Err(format!("coverage points that were never reached: {}", missing.join(", ")));
        }
        Ok(())
    }
}

/// The text for a failed seed, with the command that shows it.
fn failure(seed: u64, violation: &Violation, plans: Plans) -> String {
    let short: String = violation.to_string().chars().take(400).collect();
    let arguments = format!("--seed {seed}{}", plans.arguments());
    format!("FAILED seed {seed}: {short}\n  see it: cargo sim replay {arguments}")
}

/// Prints an outcome as a story.
pub(crate) fn describe(outcome: &Outcome, plans: Plans) -> String {
    let mut out = String::new();
    let plan = &outcome.plan;
    writeln!(out, "# the plan\n{}", plan.to_toml()).expect("a String takes everything");
    out.push_str("# the trace\n");
    outcome.trace.iter().for_each(|line| out.push_str(line));
    let f = &outcome.totals;
    let seed = format!("{}{}", plan.seed, plans.arguments());
    let verdict = verdict(outcome);
    writeln!(
        out,
        "# the verdict\n{verdict}\n{} operations, {} acknowledged, {} unknown, {} faults, {} \
         elections\ntrace: {} lines, hash {:016x}",
        f.operations,
        f.acknowledged,
        f.unknown,
        f.faults,
        f.elections,
        outcome.trace_lines,
        outcome.trace_hash,
    )
    .expect("a String takes everything");

    if plan.lists_faults() {
        out += &format!("as a page: cargo sim replay --seed {seed}\n");
        out += &format!("made small: cargo sim shrink --seed {seed}\n");
    }
    out
}

/// Whether the guarantees held, in one line.
pub(crate) fn verdict(outcome: &Outcome) -> String {
    match &outcome.violation {
        Some(violation) => format!("VIOLATION {violation}"),
        None => "all guarantees held".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sweep_of(seeds: u64) -> Sweep {
        Sweep { first: 7, seeds: Some(seeds), time: None, jobs: 1, plans: Plans::default() }
    }

    #[test]
    fn a_seed_that_panics_counts_as_run_and_as_failed() {
        let sweep = sweep_of(1);
        let mut report = Report::default();
        report.take(7, Outcome::panicked(&sweep.plans.draw(7), "a bug".into()));

        let text = sweep.summary(&report);

        assert!(text.starts_with("\n1 of 1 seeds FAILED (seeds 7 to 7)\n"), "{text}");
        assert!(text.ends_with("Replay one: cargo sim replay --seed 7\n"), "{text}");
    }

    #[test]
    fn progress_says_how_long_the_rest_will_take() {
        let totals = Totals { runs: 500, ..Totals::default() };
        let report = Report { totals, took: Duration::from_secs(30), ..Report::default() };

        let line = sweep_of(2_000).progress(&report);

        assert_eq!(line, "   500 of 2000 seeds, 0 failed, about 1 min 30 s left");
    }
}
