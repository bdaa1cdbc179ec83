//! The `run`, `search` and `report` commands.

use super::plan_args::PlanArgs;
use crate::sweep::{Plans, describe};
use crate::{incident, run};
use anyhow::{Context, Result, bail};
use clap::Args;
use detcd_env::escape::printable;
use sim_machine::random::SimRng;
use sim_plan::options::Size;
use sim_report::sweep::{DeferredSignals, JUNIT_FILE, Report, Shard, Sweep, read_reports};
use sim_report::trace_options::TraceOptions;
use sim_report::{files, summary};
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// Default seed count for other commands when neither a count nor a time limit is given.
pub(super) const DEFAULT_SEEDS: u64 = 1_000;
/// Range for a deep search's random first seed. It lies above hand-typed seeds, and is wide enough
/// that separate searches practically never overlap.
pub(super) const FRESH_SEEDS: Range<u64> = (1 << 32)..(1 << 48);

#[derive(Args)]
#[command(mut_group("TraceOptions", |group| group.requires("seed").conflicts_with("Seeds")))]
pub(super) struct RunArgs {
    /// Run only this seed
    #[arg(long, conflicts_with_all = ["count", "first", "minutes", "counts", "shard", "report"])]
    seed: Option<u64>,
    #[command(flatten)]
    seeds: Seeds,
    /// Run only part K of N of the seeds, to split a sweep across machines
    #[arg(long, value_name = "K/N")]
    shard: Option<Shard>,
    /// Append one JSON line per seed to this file, and skip the seeds that it already has
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    plans: PlanArgs,
    #[command(flatten)]
    sweep: SweepArgs,
    #[command(flatten)]
    trace: TraceOptions,
}

#[derive(Args)]
pub(super) struct ReportArgs {
    /// Files written by `run --report`, separate or concatenated
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Also write the results as JUnit XML
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Print detailed counts for clusters, faults, checkers and coverage points
    #[arg(long)]
    counts: bool,
}

#[derive(Args)]
pub(super) struct Seeds {
    /// The number of seeds
    #[arg(long = "seeds", value_parser = clap::value_parser!(u64).range(1..1 << 40))]
    pub(super) count: Option<u64>,
    /// The first seed
    #[arg(long, default_value_t, value_parser = clap::value_parser!(u64).range(..1 << 62))]
    pub(super) first: u64,
    /// Time limit in minutes (fractions allowed)
    #[arg(long, value_parser = parse_minutes)]
    pub(super) minutes: Option<Duration>,
}

impl Seeds {
    /// The number of seeds; `None` if only the time is limited.
    pub(super) fn count(&self) -> Option<u64> {
        match (self.count, self.minutes) {
            (None, None) => Some(DEFAULT_SEEDS),
            (count, _) => count,
        }
    }
}

pub(super) fn parse_minutes(text: &str) -> Result<Duration, &'static str> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let time = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    time.ok_or("expected a positive number, such as 30 or 0.5")
}

#[derive(Args)]
pub(super) struct SweepArgs {
    /// Number of threads (0: one per core)
    #[arg(long, default_value_t)]
    pub(super) jobs: usize,
    /// Print detailed counts for clusters, faults, checkers and coverage points
    #[arg(long)]
    counts: bool,
    /// Do not shrink the first failure
    #[arg(long)]
    no_shrink: bool,
}

pub(super) fn execute(args: RunArgs) -> Result<()> {
    let plans = args.plans.plans()?;
    if let Some(seed) = args.seed {
        return run_seed(seed, plans, &args.trace);
    }

    let sweep = Sweep {
        time: args.seeds.minutes,
        shard: args.shard.unwrap_or(Shard::WHOLE),
        report_file: args.report,
        ..Sweep::new(args.seeds.first, args.seeds.count(), args.sweep.jobs, plans.subject())
    };
    run_sweep(&sweep, plans, &args.sweep).map(drop)
}

/// Runs one seed, and prints its plan, its whole trace and the verdict.
fn run_seed(seed: u64, plans: Plans, options: &TraceOptions) -> Result<()> {
    let outcome = run::run(&plans.generate(seed), true);
    println!("# the plan\n{}\n# the trace", outcome.plan.to_toml());
    options.print_trace(&outcome);
    print!("{}", describe(&outcome, plans));
    Ok(outcome.check()?)
}

/// Runs a sweep of `plans` and prints its summary. If seeds have failed, it shrinks the lowest one,
/// and returns an error.
pub(super) fn run_sweep(sweep: &Sweep<'static>, plans: Plans, args: &SweepArgs) -> Result<Report> {
    let signals = DeferredSignals::new();
    let report = sweep.run(&|| signals.is_pending())?;
    if args.counts {
        print!("{}", summary::counts(&report.totals, &report.coverage));
    }
    print!("{}", sweep.summary(&report, signals.is_pending()));
    drop(signals);

    if let Some((seed, violation)) = report.failures.first_key_value()
        && !args.no_shrink
    {
        println!("\nshrinking seed {seed} (up to two minutes)");
        print!("{}", incident::save_failure(&plans.generate(*seed), violation)?);
    }
    report.check()?;
    Ok(report)
}

/// Summarizes report files. Fails if a seed has failed, or if seeds of the sweep are missing.
pub(super) fn summarize(args: &ReportArgs) -> Result<()> {
    let report = read_reports(&args.files)?;
    if let Some(path) = &args.junit {
        JUNIT_FILE.check(path, &args.files).with_context(|| path.display().to_string())?;
        files::write(path, report.to_junit())?;
    }

    print!("{}", report.list_failures());
    if args.counts {
        print!("{}", summary::counts(&report.totals, &report.coverage));
    }
    let missing = report.missing();
    print!("{}", report.summary(missing.as_slice()));
    println!("Recorded by {}", printable(&report.origin.to_string()));

    report.check()?;
    if missing.is_some() {
        bail!("the sweep is incomplete: a shard is missing, or has not finished");
    }
    Ok(())
}

/// Runs large plans for `time`, from the seed `first` or else from a random one.
pub(super) fn deep_search(time: Duration, first: Option<u64>, args: &SweepArgs) -> Result<()> {
    let first = first.unwrap_or_else(fresh_seed);
    println!("searching with large plans for {}, from seed {first}", summary::duration(time));

    let plans = Plans { size: Size::Large, ..Plans::default() };
    let sweep = Sweep { time: Some(time), ..Sweep::new(first, None, args.jobs, plans.subject()) };
    run_sweep(&sweep, plans, args).map(drop)
}

/// Picks one of [`FRESH_SEEDS`] from the time and the process ID. The time is taken in nanoseconds,
/// so that machines that start together still get different seeds.
pub(super) fn fresh_seed() -> u64 {
    let nanos = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_nanos() as u64);
    let mut rng = SimRng::new(nanos, &format!("process {}", std::process::id()));
    rng.between(FRESH_SEEDS.start, FRESH_SEEDS.end - 1)
}
