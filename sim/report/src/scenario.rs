//! Runs the scenario of a `#[test]` function on its seeds, and reports its failures.

mod package;
mod selection;
mod settings;

pub use package::{is_dev_build, source_root};
pub use selection::FaultSelection;
pub use settings::{ARGS_VARIABLE, Args};

use crate::isolation::isolated;
use crate::sweep::{Report, Subject, Sweep};
use crate::{files, page, watchdog};
use anyhow::{Context, Result, bail, ensure};
use detcd_env::escape::printable_lines;
use detcd_timeline::record::EventKind;
use package::Package;
use settings::{FAULTS_VARIABLE, SHRINK_VARIABLE, Settings, WATCHDOG_VARIABLE};
use sim_check::guarantee::Violation;
use sim_check::outcome::Outcome;
use sim_check::trace::clock;
use sim_plan::Plan;
use std::cell::Cell;
use std::io::{self, Write};
use std::sync::Arc;

/// The number of faults that a report lists. The timeline has all.
const LISTED_FAULTS_MAX: usize = 8;

/// Performs one run with a selection of its random faults. It keeps the full trace if its second
/// argument is true.
pub type Simulate<'a> = dyn Fn(&Plan, bool, Arc<FaultSelection>) -> Outcome + Sync + 'a;

/// One scenario of a test function.
struct Test<'a> {
    name: String,
    package: Package,
    settings: Settings,
    plan: &'a Plan,
    simulate: &'a Simulate<'a>,
}

/// Runs the scenario of the current test, which is in `file`, on each requested seed.
///
/// # Errors
/// If any seed fails. The message lists those seeds, and has the violation, the command and the
/// timeline of the first one.
pub fn run_test(file: &str, plan: &Plan, simulate: &Simulate<'_>) -> Result<()> {
    let thread = std::thread::current();
    let name = thread.name().context("a scenario must run on the thread of its test")?;
    let settings = Settings::read(&|name| std::env::var(name).ok())?;
    Test { name: name.into(), package: Package::of(file), settings, plan, simulate }.run()
}

impl Test<'_> {
    fn run(&self) -> Result<()> {
        let report = self.sweep()?;
        let Some((seed, violation)) = report.failures.first_key_value() else { return Ok(()) };

        let (violation, advice) = self.investigate(*seed, violation)?;
        let violation = printable_lines(&violation.brief().to_string()).to_string();
        if report.seed_count() == 1 {
            bail!("{violation}\n{advice}");
        }
        let seeds = Vec::from_iter(report.failures.keys().map(u64::to_string)).join(", ");
        let counts = format!("{} of {} seeds", report.failures.len(), report.seed_count());
        bail!("{violation}\n  failed: {counts}: {seeds}\n{advice}")
    }

    /// Runs all seeds, concurrently unless their traces are printed.
    fn sweep(&self) -> Result<Report> {
        thread_local! {
            /// The number of scenarios that the test function on this thread has run.
            static SCENARIO_COUNT: Cell<u64> = const { Cell::new(0) };
        }

        let Settings { args, jobs, shard, reports, faults, .. } = &self.settings;
        ensure!(
            faults.is_none() || reports.is_none(),
            "a report cannot be written while {FAULTS_VARIABLE} leaves out faults"
        );
        let file_name = match SCENARIO_COUNT.replace(SCENARIO_COUNT.get() + 1) {
            0 => format!("{}.jsonl", self.file_stem()),
            earlier => format!("{}.{}.jsonl", self.file_stem(), earlier + 1),
        };

        let seeds = args.seeds()?;
        let count = seeds.end - seeds.start;
        let jobs = if args.prints_trace() || count == 1 { 1 } else { *jobs };
        let subject = Subject {
            origin: self.package.origin(&self.name, faults.as_deref())?,
            run: Arc::new(|seed| self.run_in_sweep(seed)),
        };
        let sweep = Sweep {
            shard: *shard,
            report_file: reports.as_ref().map(|dir| dir.join(file_name)),
            test_name: Some(self.name.clone()),
            ..Sweep::new(seeds.start, Some(count), jobs, subject)
        };
        sweep.run_to_end()
    }

    fn run_in_sweep(&self, seed: u64) -> Outcome {
        let Settings { args, faults, .. } = &self.settings;
        let (outcome, _) = self.run_seed(seed, args.prints_trace(), faults.as_deref());
        if args.prints_trace() {
            println!("\n# {}, seed {seed}", self.name);
            args.options.print_trace(&outcome);
            println!("timeline: {}", self.write_page(&outcome));
        }
        outcome
    }

    /// Runs one seed with the random faults in `kept`, or with all of them.
    fn run_seed(
        &self,
        seed: u64,
        keep_trace: bool,
        kept: Option<&[usize]>,
    ) -> (Outcome, Arc<FaultSelection>) {
        let plan = Plan { seed, ..self.plan.clone() };
        let selection = Arc::new(FaultSelection::new(kept));
        let on_hang = |second| self.exit_after_hang(seed, kept, second);

        let result = watchdog::watch(self.settings.watchdog_limit, on_hang, |pulse| {
            isolated(seed, || {
                pulse.attach();
                (self.simulate)(&plan, keep_trace, selection.clone())
            })
        });
        (result.unwrap_or_else(|panic| Outcome::panicked(&plan, panic.to_string())), selection)
    }

    /// Ends the process, because the thread of a seed is stuck.
    fn exit_after_hang(&self, seed: u64, kept: Option<&[usize]>, second: u64) {
        let command = self.repeat_command(seed, kept).unwrap_or_else(|error| error.to_string());

        // The output of `eprintln!` is captured, and would be lost.
        let _best_effort = writeln!(
            io::stderr(),
            "\ntest {} hangs: simulated time has stood still for {:?} ({WATCHDOG_VARIABLE}), \
             within a second after {second}s. A task probably loops without waiting, or blocks \
             its thread.\n    seed: {seed}\n  repeat: {command}",
            self.name,
            self.settings.watchdog_limit,
        );
        std::process::exit(101);
    }

    /// Shrinks a failure, and writes its files. Returns the violation of the smallest failing run,
    /// and the lines of the report about it.
    fn investigate(&self, seed: u64, found: &Violation) -> Result<(Violation, String)> {
        let mut kept = self.settings.faults.clone();
        let mut remarks = String::new();

        // Tracing is expensive, so only a failed run is repeated with tracing enabled.
        let (mut traced, selection) = self.run_seed(seed, true, kept.as_deref());
        let limit = self.settings.shrink_limit;
        let candidates = selection.before(found);
        if traced.violation.as_ref().map(Violation::brief).as_ref() != Some(found) {
            remarks += "\n warning: the repetition differs; the script is not deterministic";
        } else if kept.is_none() && !candidates.is_empty() && !limit.is_zero() {
            let run = |kept: &[usize]| self.run_seed(seed, false, Some(kept)).0.violation;
            let shrunk = selection::shrink(candidates, found, limit, run);
            if shrunk.timed_out {
                remarks += &format!("\n warning: shrinking has timed out ({SHRINK_VARIABLE})");
            }
            if shrunk.kept.is_some() {
                kept = shrunk.kept;
                traced = self.run_seed(seed, true, kept.as_deref()).0;
            }
        }

        let mut text = format!("    seed: {seed}{}", list_faults(&traced));
        text += &format!("\n  repeat: {}", self.repeat_command(seed, kept.as_deref())?);
        text += &format!("\ntimeline: {}", self.write_page(&traced));
        if self.package == Package::User {
            let name = format!("{}-seed-{seed}.trace", self.file_stem());
            let path = self.package.pages_dir()?.join(name);
            let history = traced.history.clone().unwrap_or_default();
            files::write(&path, self.settings.args.options.select(&traced.trace, &history))?;
            text += &format!("\n   trace: {}", path.display());
        }
        Ok((traced.violation.unwrap_or_else(|| found.clone()), text + &remarks))
    }

    fn repeat_command(&self, seed: u64, kept: Option<&[usize]>) -> Result<String> {
        Ok(self.package.origin(&self.name, kept)?.replay_command(seed))
    }

    fn file_stem(&self) -> String {
        self.name.replace("::", "-")
    }

    /// Writes the timeline of a run, and returns its path or the reason why there is none.
    fn write_page(&self, outcome: &Outcome) -> String {
        let write = || {
            let seed = outcome.plan.seed;
            let record = outcome.record.clone();
            let mut record = record.context("the run panicked before the cluster had started")?;
            record.title = format!("Scenario {}, seed {seed}", self.name);

            let options = &self.settings.args.options;
            let name = options.page_file(&format!("{}-seed-{seed}", self.file_stem()));
            let path = self.package.pages_dir()?.join(name);
            page::write(&record, outcome, options, &path)?;
            anyhow::Ok(path)
        };

        match (write(), self.package) {
            (Ok(path), Package::User) => path.display().to_string(),
            (Ok(path), Package::Scenarios) => {
                path.strip_prefix(source_root()).unwrap_or(&path).display().to_string()
            }
            (Err(error), _) => format!("none ({error})"),
        }
    }
}

/// The report's lines about the last faults of a service's run. Each begins with a newline.
fn list_faults(outcome: &Outcome) -> String {
    let service = outcome.record.iter().filter(|record| !record.instances.is_empty());
    let mut lines = Vec::new();
    for event in service.flat_map(|record| &record.events) {
        if let EventKind::Fault { description, .. } = &event.kind {
            lines.push(format!("\n   fault: {} {description}", clock(event.at)));
        }
    }

    match lines.len().checked_sub(LISTED_FAULTS_MAX) {
        Some(earlier @ 1..) => format!("\n   fault: ({earlier} more){}", lines[earlier..].concat()),
        _ => lines.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim_check::guarantee::Guarantee;

    /// The error of a test with these variables, which fails if 3 divides the seed and the random
    /// fault 5 is injected.
    fn report(variables: &[(&str, &str)]) -> String {
        let variable = |name: &str| {
            variables.iter().find(|(other, _)| *other == name).map(|(_, value)| value.to_string())
        };
        let simulate = |plan: &Plan, _, selection: Arc<FaultSelection>| {
            let is_kept = Vec::from_iter((0..9).map(|at| selection.offer(at)));
            let fails = plan.seed.is_multiple_of(3) && is_kept[5];
            let violation = fails.then(|| Violation::new(Guarantee::Assertion, Some(7), "planted"));
            Outcome { violation, ..Outcome::panicked(plan, String::new()) }
        };

        let run = |settings| {
            let plan = &Plan::scripted();
            let package = Package::Scenarios;
            Test { name: "t".into(), package, settings, plan, simulate: &simulate }.run()
        };
        Settings::read(&variable).and_then(run).unwrap_err().to_string()
    }

    #[test]
    fn every_failing_seed_is_listed_and_the_first_is_shrunk() {
        let report = report(&[(ARGS_VARIABLE, "scenario\n--seed=1\n--seeds=7")]);

        assert!(report.contains("failed: 2 of 7 seeds: 3, 6\n    seed: 3\n"), "{report}");
        assert!(report.contains("repeat: DETCD_SCENARIO_FAULTS=5 cargo sim"), "{report}");
    }

    #[test]
    fn invalid_variables_are_named() {
        for name in [FAULTS_VARIABLE, WATCHDOG_VARIABLE, "DETCD_SCENARIO_SHARD"] {
            assert!(report(&[(name, "x")]).starts_with(name), "{name}");
        }
    }
}
