//! Runs many seeds on all cores, continues after failures, and sums up the results.

use crate::checker::Violation;
use crate::coverage::{self, Coverage};
use crate::options::Mode;
use crate::outcome::{Outcome, Totals};
use crate::plan::Plan;
use crate::run;
use std::fmt::Write;
use std::str::FromStr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Which seeds to run, and how.
#[derive(Clone, Debug)]
pub(crate) struct Sweep {
    pub(crate) first: u64,
    pub(crate) seeds: u64,
    /// 0 is one for each core.
    pub(crate) jobs: usize,
    pub(crate) plans: Plans,
    /// No seed begins after this time.
    pub(crate) time: Duration,
}

/// The kind of plan that is made from a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plans {
    /// The mode is drawn from the seed too.
    Any,
    Only(Mode),
    /// The plan that is used to measure speed.
    Standard,
    /// The plan that is used to measure the speed of a nearly idle cluster.
    Idle,
    /// Half of them standard, half of them lite.
    Halves,
    /// The modes that heal only a quorum, or leave one undisturbed.
    Quorums,
    /// Two clusters, between which an operator switches.
    Switches,
}

impl Plans {
    pub(crate) fn draw(self, seed: u64) -> Plan {
        match self {
            Plans::Any => Plan::draw(seed, None),
            Plans::Only(mode) => Plan::draw(seed, Some(mode)),
            Plans::Standard => Plan::standard(seed),
            Plans::Idle => Plan::idle(seed),
            Plans::Halves if seed.is_multiple_of(2) => Plan::standard(seed),
            Plans::Halves => Plan::draw(seed, Some(Mode::Lite)),
            Plans::Switches => Plan { switches: true, ..Plan::draw(seed, Some(Mode::Safety)) },
            Plans::Quorums => {
                let modes = [Mode::Liveness, Mode::PartialCut, Mode::SlowDisk];
                Plan::draw(seed, Some(modes[(seed % 3) as usize]))
            }
        }
    }

    /// The arguments that repeat a seed.
    pub(crate) fn arguments(self) -> String {
        match self {
            Plans::Any => String::new(),
            named => format!(" --mode {}", named.name()),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Plans::Any => "any",
            Plans::Only(mode) => mode.name(),
            Plans::Standard => "standard",
            Plans::Idle => "idle",
            Plans::Halves => "halves",
            Plans::Quorums => "quorums",
            Plans::Switches => "switches",
        }
    }
}

impl FromStr for Plans {
    type Err = String;

    fn from_str(name: &str) -> Result<Plans, String> {
        use Plans::{Any, Halves, Idle, Only, Quorums, Standard, Switches};
        let others = [Any, Standard, Idle, Halves, Quorums, Switches];
        let mut all = Mode::ALL.map(Only).into_iter().chain(others);
        all.find(|plans| plans.name() == name).ok_or(format!("there is no mode {name:?}"))
    }
}

/// The results of a sweep.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) totals: Totals,
    pub(crate) coverage: Coverage,
    pub(crate) failures: Vec<(u64, Violation)>,
    pub(crate) inconclusive: Vec<u64>,
    pub(crate) wall: Duration,
    /// The time of the slowest seed, and the seed.
    pub(crate) slowest: (Duration, u64),
    pub(crate) jobs: usize,
}

impl Sweep {
    pub(crate) fn run(&self) -> Report {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let jobs = if self.jobs == 0 { cores } else { self.jobs };
        let next = AtomicU64::new(self.first);
        let report = Mutex::new(Report { jobs, ..Report::default() });
        let began = Instant::now();
        std::thread::scope(|scope| {
            for _ in 0..jobs {
                scope.spawn(|| self.work(began + self.time, &next, &report));
            }
        });
        let mut report = report.into_inner().expect("no worker panics with the report in hand");
        report.failures.sort_by_key(|(seed, _)| *seed);
        report.wall = began.elapsed();
        report
    }

    fn work(&self, until: Instant, next: &AtomicU64, report: &Mutex<Report>) {
        loop {
            let seed = next.fetch_add(1, Ordering::SeqCst);
            if seed >= self.first + self.seeds || Instant::now() >= until {
                return;
            }
            let began = Instant::now();
            let outcome = run::run(&self.plans.draw(seed), false);
            let took = began.elapsed();
            if let Some(violation) = &outcome.violation {
                println!("{}", failure(seed, violation, self.plans));
            }
            let mut report = report.lock().expect("no worker panics with the report in hand");
            report.slowest = report.slowest.max((took, seed));
            report.take(seed, outcome);
        }
    }
}

impl Report {
    fn take(&mut self, seed: u64, outcome: Outcome) {
        self.totals.add(&outcome.totals);
        self.coverage.add(&outcome.coverage);
        if outcome.inconclusive {
            self.inconclusive.push(seed);
        }
        if let Some(violation) = outcome.violation {
            self.failures.push((seed, violation));
        }
    }

    /// Checks that the sweep found no failure, and that it did enough to be able to find one.
    pub(crate) fn check(&self) -> Result<(), String> {
        let f = &self.totals;
        if !self.failures.is_empty() {
            return Err(format!("{} of {} seeds failed", self.failures.len(), f.runs));
        }
        if f.silent_runs * 20 > f.runs {
            let share = f.silent_runs * 100 / f.runs.max(1);
            return Err(format!(
                "{share} % of the seeds acknowledge nothing after their first fault"
            ));
        }
        Ok(())
    }

    /// Checks that the sweep is good enough for every day: most seeds disturb a working cluster,
    /// and all coverage points of the everyday list are reached.
    pub(crate) fn check_coverage(&self) -> Result<(), String> {
        let f = &self.totals;
        if f.full_runs * 2 < f.runs {
            return Err(format!("only {} of {} seeds are full ones", f.full_runs, f.runs));
        }
        let missing = self.coverage.missing(coverage::EVERYDAY);
        if !missing.is_empty() {
            return Err(format!("coverage points that were never reached: {}", missing.join(", ")));
        }
        Ok(())
    }

    /// Adds the results of another sweep.
    pub(crate) fn add(&mut self, other: Report) {
        self.totals.add(&other.totals);
        self.coverage.add(&other.coverage);
        self.failures.extend(other.failures);
        self.inconclusive.extend(other.inconclusive);
        self.wall += other.wall;
        self.slowest = self.slowest.max(other.slowest);
    }

    /// The figures, for a person.
    pub(crate) fn table(&self) -> String {
        let f = &self.totals;
        let mut out = String::new();
        let wall = self.wall.as_secs_f64().max(1e-9);
        let runs = f.runs.max(1);
        let mut line = |text: String| {
            out.push_str(&text);
            out.push('\n');
        };
        line(format!(
            "{} seeds in {wall:.1} s on {} threads: {:.1} seeds/s, {:.0} simulated s per wall s",
            f.runs,
            self.jobs,
            f.runs as f64 / wall,
            f.simulated_ms as f64 / 1000.0 / wall
        ));
        line(format!(
            "slowest: seed {} with {:.2} s",
            self.slowest.1,
            self.slowest.0.as_secs_f64()
        ));
        line(format!(
            "operations {} (a seed: {}), acknowledged {}, outcome unknown {}, elections {}",
            f.operations,
            f.operations / runs,
            f.acknowledged,
            f.unknown,
            f.elections
        ));
        line(format!(
            "most tasks of a member: {}; most records that one looked at without yielding: {}",
            f.tasks_max, f.step_records_max
        ));
        line(format!(
            "full seeds (3 to 5 members, 5 faults, 100 acknowledged operations): {} of {}",
            f.full_runs, f.runs
        ));
        line(format!(
            "silent after the first fault: {}; inconclusive: {:?}; faults: {}",
            f.silent_runs, self.inconclusive, f.faults
        ));
        out
    }

    /// How often each fault was drawn, and each coverage point reached.
    pub(crate) fn counts(&self) -> String {
        let mut out = String::new();
        for (class, count) in &self.totals.drawn {
            writeln!(out, "  fault {class:28} {count:8}").expect("a String takes everything");
        }
        for (point, _) in coverage::ALL {
            let count = self.coverage.count(point);
            writeln!(out, "  point {point:42} {count:6} seeds").expect("a String takes everything");
        }
        out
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
    let verdict = match &outcome.violation {
        Some(violation) => format!("VIOLATION {violation}"),
        None if outcome.inconclusive => "inconclusive: a search ran out of steps".into(),
        None => "all guarantees held".into(),
    };
    writeln!(
        out,
        "# the verdict\n{verdict}\n{} operations, {} acknowledged, {} unknown, {} faults, {} \
         elections\ntrace: {} lines, hash {:016x}\nas a page: cargo sim replay --seed {seed}\nmade \
         small: cargo sim shrink --seed {seed}",
        f.operations,
        f.acknowledged,
        f.unknown,
        f.faults,
        f.elections,
        outcome.trace_lines,
        outcome.trace_hash,
    )
    .expect("a String takes everything");
    out
}
