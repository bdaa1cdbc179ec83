//! Runs many seeds on all cores, continues after failures, and sums up the results.

use crate::summary::{self, duration};
use crate::{run, threads};
use anyhow::{Result, bail};
use detcd_env::locks::Mutex;
use sim_check::coverage::{self, Coverage};
use sim_check::guarantee::Violation;
use sim_check::outcome::{Outcome, Totals};
use sim_machine::random::SimRng;
use sim_plan::Plan;
use sim_plan::options::{Mode, Size};
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The version and the commit of this build, as in `0.5.0+1a2b3c4d`. A seed gives the same run only
/// with the same code.
pub(crate) const VERSION: &str = env!("DETCD_VERSION");

/// Interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// The share of seeds in which a majority loses data, which Raft does not survive.
const MAJORITY_DATA_LOSS_PER_MILLE: u64 = 50;
/// The share of the remaining seeds whose members are the pods of a StatefulSet.
const STATEFULSET_PER_MILLE: u64 = 40;
/// The share of dense plans among the seeds not selected for either mode above.
const DENSE_PER_MILLE: u64 = 680;
/// From this seed on, dense and store plans vary their data, because more runs with a few small
/// keys rarely find another bug.
const VARIED_DATA_SEED_MIN: u64 = 500;

/// Which seeds to run, and how.
#[derive(Clone, Debug)]
pub(crate) struct Sweep {
    pub(crate) first: u64,
    /// The sweep ends after this number of seeds or after `time`, whichever comes first.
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
    /// The seed also selects the mode.
    #[default]
    Any,
    Only(Mode),
    /// Busy clients, and a fault about every election timeout.
    Dense,
    /// The store fuzzer: one member without a network. It is never selected at random.
    Store,
    /// Two or all of three disks are damaged, rolled back or wiped.
    MajorityDataLoss,
    /// Pods that bootstrap, join and leave a cluster automatically, as in the Helm chart.
    StatefulSet,
    /// A nearly idle cluster without faults, to measure what that costs.
    Idle,
}

impl Plans {
    /// The runs of the store fuzzer.
    pub(crate) const STORE: Plans = Plans { modes: Modes::Store, size: Size::Small };

    /// Generates the plan for a seed. Without an explicit mode, a few seeds simulate majority data
    /// loss or a StatefulSet, and two thirds of the rest get a dense plan.
    pub(crate) fn generate(self, seed: u64) -> Plan {
        let mut modes = self.modes;
        if modes == Modes::Any
            && SimRng::new(seed, "beyond-raft").chance(MAJORITY_DATA_LOSS_PER_MILLE)
        {
            modes = Modes::MajorityDataLoss;
        }
        if modes == Modes::Any && SimRng::new(seed, "has pods").chance(STATEFULSET_PER_MILLE) {
            modes = Modes::StatefulSet;
        }
        if modes == Modes::Any && SimRng::new(seed, "is dense").chance(DENSE_PER_MILLE) {
            modes = Modes::Dense;
        }

        let mut plan = match modes {
            Modes::Dense => Plan::dense(seed, self.size),
            Modes::Store => Plan::store(seed),
            Modes::Any => Plan::generate_sized(seed, None, self.size),
            Modes::Only(mode) => Plan::generate_sized(seed, Some(mode), self.size),
            Modes::MajorityDataLoss => Plan::majority_data_loss(seed),
            Modes::StatefulSet => Plan::statefulset(seed),
            Modes::Idle => Plan::idle(seed),
        };

        if seed >= VARIED_DATA_SEED_MIN && matches!(modes, Modes::Dense | Modes::Store) {
            plan.vary_data();
        }
        plan
    }

    /// The arguments that must follow `--seed N` to regenerate the same plan, such as ` --large`.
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
            Modes::Dense => "dense",
            Modes::Store => "store",
            Modes::MajorityDataLoss => "majority-data-loss",
            Modes::StatefulSet => "statefulset",
            Modes::Idle => "idle",
        }
    }
}

impl FromStr for Modes {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Modes> {
        let mut all = Mode::ALL.map(Modes::Only).to_vec();
        all.extend([Modes::Dense, Modes::Store, Modes::MajorityDataLoss, Modes::StatefulSet]);
        all.extend([Modes::Idle, Modes::Any]);
        if let Some(modes) = all.iter().find(|modes| modes.name() == name) {
            return Ok(*modes);
        }

        let names: Vec<&str> = all.iter().map(|modes| modes.name()).collect();
        bail!("valid modes are {}", names.join(", "))
    }
}

/// The results of a sweep.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) totals: Totals,
    pub(crate) coverage: Coverage,
    /// The failed seeds with their violations. They are sorted by seed once the sweep has ended.
    pub(crate) failures: Vec<(u64, Violation)>,
    /// The time from the start of the sweep to its last line of progress, or to its end.
    took: Duration,
}

impl Sweep {
    /// Runs the seeds, printing failures immediately and progress every ten seconds.
    pub(crate) fn run(&self) -> Report {
        let begun_seeds = AtomicU64::new(0);
        let report = Mutex::new(Report::default());
        let began = Instant::now();
        threads::run(self.jobs, || self.work(began, &begun_seeds, &report));

        let mut report = report.into_inner();
        report.failures.sort_by_key(|(seed, _)| *seed);
        report.took = began.elapsed();
        report
    }

    /// The loop of one thread: runs the next seed until the seeds or the time are used up.
    fn work(&self, began: Instant, begun_seeds: &AtomicU64, report: &Mutex<Report>) {
        loop {
            let number = begun_seeds.fetch_add(1, Ordering::SeqCst);
            let has_all_seeds = self.seeds.is_some_and(|seeds| number >= seeds);
            let is_out_of_time = self.time.is_some_and(|time| began.elapsed() >= time);
            if has_all_seeds || is_out_of_time {
                return;
            }

            let seed = self.first + number;
            let outcome = run::run(&self.plans.generate(seed), false);
            if let Some(violation) = &outcome.violation {
                println!("{}", failure(seed, violation, self.plans));
            }

            let mut report = report.lock();
            report.add(seed, outcome);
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

    /// The text that is printed at the end of the sweep.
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
            text += &format!("; time limit reached with {} remaining", seeds - runs);
        }

        text += "\n";
        text += &summary::summary(&report.totals, &report.coverage, report.took);

        let seed = report.failures.first().map_or(self.first, |(seed, _)| *seed);
        text + &format!("Replay one: cargo sim replay --seed {seed}{}\n", self.plans.arguments())
    }
}

impl Report {
    fn add(&mut self, seed: u64, outcome: Outcome) {
        self.totals.add(&outcome.totals);
        self.coverage.add(&outcome.coverage);
        if let Some(violation) = outcome.violation {
            self.failures.push((seed, violation));
        }
    }

    /// Checks that the sweep found no failure.
    pub(crate) fn check(&self) -> Result<()> {
        if !self.failures.is_empty() {
            bail!("{} of {} seeds failed", self.failures.len(), self.totals.runs);
        }
        Ok(())
    }

    /// Checks that the default sweep was thorough enough to find bugs: its runs must inject faults
    /// into a working cluster and reach all required coverage points.
    pub(crate) fn check_coverage(&self) -> Result<()> {
        let Totals { runs, silent_runs, full_runs, .. } = self.totals;
        // At most 5% of the runs may have no successful call after their first fault.
        if silent_runs * 20 > runs {
            bail!("{silent_runs} of {runs} seeds acknowledged no request after a fault");
        }
        if full_runs * 2 < runs {
            bail!("only {full_runs} of {runs} seeds have 3 members, 3 faults and 50 responses");
        }

        for guarantee in coverage::MUST_BE_EXERCISED {
            if self.coverage.exercised(*guarantee) == 0 {
                bail!("the {guarantee:?} checker was not exercised by any seed");
            }
        }

        let missing = self.coverage.missing(coverage::REQUIRED);
        if !missing.is_empty() {
            bail!("coverage points that were never reached: {}", missing.join(", "));
        }
        Ok(())
    }
}

/// Formats a failure with the command to reproduce it.
fn failure(seed: u64, violation: &Violation, plans: Plans) -> String {
    let short: String = violation.brief().to_string().chars().take(400).collect();
    let arguments = format!("--seed {seed}{}", plans.arguments());
    format!("FAILED seed {seed} of {VERSION}: {short}\n  reproduce: cargo sim replay {arguments}")
}

/// The end of the output of `cargo sim run --seed`: the verdict, totals and related commands.
pub(crate) fn describe(outcome: &Outcome, plans: Plans) -> String {
    let plan = &outcome.plan;
    let Totals { operations, acknowledged, unknown, faults, elections, .. } = outcome.totals;
    let mut text = format!("# the verdict\n{}\n", verdict(outcome));
    text += &format!("{operations} operations, {acknowledged} acknowledged, {unknown} unknown, ");
    text += &format!("{faults} faults, {elections} elections\n");
    text += &format!("trace: {} lines, hash {:016x}\n", outcome.trace_lines, outcome.trace_hash);

    if plan.lists_faults() {
        let arguments = format!("--seed {}{}", plan.seed, plans.arguments());
        text += &format!("view timeline: cargo sim replay {arguments}\n");
        text += &format!("minimize: cargo sim shrink {arguments}\n");
    }
    text
}

/// Whether the run passed, in one line.
pub(crate) fn verdict(outcome: &Outcome) -> String {
    match &outcome.violation {
        Some(violation) => format!("VIOLATION {violation}"),
        None if outcome.check().is_err() => {
            "FAILED: the run did not behave as its plan expects".into()
        }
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
        report.add(7, Outcome::panicked(&sweep.plans.generate(7), "a bug".into()));

        let text = sweep.summary(&report);

        assert!(text.starts_with("\n1 of 1 seeds FAILED (seeds 7 to 7)\n"), "{text}");
        assert!(text.ends_with("Replay one: cargo sim replay --seed 7\n"), "{text}");
    }

    #[test]
    fn unmet_expectation_is_not_reported_as_a_pass() {
        let expect = sim_plan::Expectation { outage_ms: None, error: Some("no leader".into()) };
        let plan = Plan { expect: Some(expect), ..Plan::default() };
        let outcome = Outcome { violation: None, ..Outcome::panicked(&plan, String::new()) };

        assert!(verdict(&outcome).starts_with("FAILED"));
    }

    #[test]
    fn a_failed_seed_is_printed_with_the_commit() {
        let outcome = Outcome::panicked(&Plans::default().generate(7), "a bug".into());

        let text = failure(7, &outcome.violation.unwrap(), Plans::default());

        let beginning = concat!("FAILED seed 7 of ", env!("CARGO_PKG_VERSION"), "+");
        assert!(text.starts_with(beginning), "{text}");
    }

    #[test]
    fn progress_estimates_the_remaining_time() {
        let totals = Totals { runs: 500, ..Totals::default() };
        let report = Report { totals, took: Duration::from_secs(30), ..Report::default() };

        let line = sweep_of(2_000).progress(&report);

        assert_eq!(line, "   500 of 2000 seeds, 0 failed, about 1 min 30 s left");
    }
}
