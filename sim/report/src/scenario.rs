//! Runs the scenario of a `#[test]` function on its seeds, and reports its failures.

use crate::files;
use crate::isolation::isolated;
use crate::page::{self, PAGES};
use crate::seeds;
use crate::trace_options::TraceOptions;
use anyhow::{Context, Result, bail};
use clap::Parser;
use sim_check::outcome::Outcome;
use sim_plan::Plan;
use std::env;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Passes the command line to the test process, one argument per line.
pub const ARGS_VARIABLE: &str = "DETCD_SCENARIO_ARGS";

#[derive(Parser)]
pub struct Args {
    /// Run only the scenarios whose names contain this string
    pub name: Option<String>,
    /// List the scenarios instead of running them
    #[arg(long)]
    pub list: bool,
    /// Also run the expensive scenarios, which are marked as ignored (implied by NAME)
    #[arg(long)]
    pub all: bool,
    /// The first seed [default: MADSIM_TEST_SEED or 0]
    #[arg(long, value_parser = clap::value_parser!(u64).range(..1 << 62))]
    seed: Option<u64>,
    /// The number of seeds per scenario [default: MADSIM_TEST_NUM or 1]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..1 << 40))]
    seeds: Option<u64>,
    /// Print the trace and write the timeline (implied by the other trace options)
    #[arg(long, help_heading = "Trace options")]
    trace: bool,
    #[command(flatten)]
    options: TraceOptions,
}

impl Args {
    pub fn prints_trace(&self) -> bool {
        self.trace || self.options != TraceOptions::default()
    }

    pub fn seeds(&self) -> Result<Range<u64>> {
        let (first, count) = seeds::requested(&|name| env::var(name).ok())?;
        let first = self.seed.or(first).unwrap_or(0);
        Ok(first..first + self.seeds.or(count).unwrap_or(1))
    }
}

/// Whether `cargo sim-dev` built this program or test.
pub fn is_dev_build() -> Result<bool> {
    Ok(profile_dir()?.is_some_and(|dir| dir.ends_with("debug")))
}

/// The directory `TARGET/PROFILE` in which Cargo built this program, unless it has been copied.
/// Cargo does not specify how deep a test is in that directory, but keeps its lock file there.
fn profile_dir() -> Result<Option<PathBuf>> {
    let program = env::current_exe()?;
    Ok(program.ancestors().find(|dir| dir.join(".cargo-build-lock").exists()).map(Path::to_owned))
}

pub fn source_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this is sim/report").into()
}

/// Runs the scenario of the current test on each requested seed. `simulate` performs one run, and
/// keeps the full trace if its second argument is true.
///
/// # Errors
/// If any seed fails. The message lists those seeds, and has the violation, the command and the
/// timeline of the first one.
pub fn run_test(plan: &Plan, simulate: &(dyn Fn(&Plan, bool) -> Outcome + Sync)) -> Result<()> {
    let args = Args::try_parse_from(env::var(ARGS_VARIABLE).unwrap_or_default().lines())?;
    run_seeds(&args, plan, simulate)
}

fn run_seeds(
    args: &Args,
    plan: &Plan,
    simulate: &(dyn Fn(&Plan, bool) -> Outcome + Sync),
) -> Result<()> {
    let thread = std::thread::current();
    let name = thread.name().context("a scenario must run on the thread of its test")?;

    let seeds = args.seeds()?;
    let mut failed_seeds = Vec::new();
    let mut first_report = None;
    for seed in seeds.clone() {
        let plan = Plan { seed, ..plan.clone() };
        let run = |keep_trace: bool| {
            isolated(seed, || simulate(&plan, keep_trace))
                .unwrap_or_else(|panic| Outcome::panicked(&plan, panic.to_string()))
        };

        let outcome = run(args.prints_trace());
        if args.prints_trace() {
            println!("\n# {name}, seed {seed}");
            args.options.print_trace(&outcome);
            println!("timeline: {}", write_page(name, &outcome, args)?);
        }

        let Some(violation) = &outcome.violation else { continue };
        failed_seeds.push(seed.to_string());
        let violation = violation.brief().to_string();
        println!("seed {seed} failed: {}", violation.lines().next().unwrap_or_default());
        if first_report.is_none() {
            // Tracing is expensive, so only a failed run is repeated with tracing enabled.
            let traced = if args.prints_trace() { outcome.clone() } else { run(true) };
            first_report = Some((violation, how_to_debug(name, &outcome, &traced, args)?));
        }
    }

    let Some((violation, advice)) = first_report else { return Ok(()) };
    match seeds.end - seeds.start {
        1 => bail!("{violation}\n{advice}"),
        count => bail!(
            "{violation}\n  failed: {} of {count} seeds: {}\n{advice}",
            failed_seeds.len(),
            failed_seeds.join(", ")
        ),
    }
}

/// The seed, command and files of a failure. `traced` is the same run with its full trace.
fn how_to_debug(name: &str, outcome: &Outcome, traced: &Outcome, args: &Args) -> Result<String> {
    let seed = outcome.plan.seed;
    let mut text = format!("    seed: {seed}\n  repeat: {}", repeat_command(name, seed)?);
    text += &format!("\ntimeline: {}", write_page(name, traced, args)?);
    if !is_our_package() {
        let path = pages_dir()?.join(format!("{}.trace", file_stem(name, seed)));
        let history = traced.history.clone().unwrap_or_default();
        files::write(&path, args.options.select(&traced.trace, &history))?;
        text += &format!("\n   trace: {}", path.display());
    }

    if traced.trace_hash != outcome.trace_hash {
        text += "\n warning: the repetition differs; the script is not deterministic";
    }
    Ok(text)
}

/// Whether the running test is one of detcd's own, which `cargo sim` can repeat.
fn is_our_package() -> bool {
    env::var_os("CARGO_MANIFEST_DIR").is_none_or(|dir| Path::new(&dir).starts_with(source_root()))
}

/// The command that runs the test `name` with only this seed.
fn repeat_command(name: &str, seed: u64) -> Result<String> {
    if is_our_package() {
        let alias = if is_dev_build()? { "sim-dev" } else { "sim" };
        return Ok(format!("cargo {alias} scenario {name} --seed {seed} --trace"));
    }

    // Without RUSTFLAGS, the user's Cargo configuration has set `--cfg madsim`.
    let mut command = format!("MADSIM_TEST_SEED={seed}");
    if let Ok(flags) = env::var("RUSTFLAGS") {
        command += &format!(" RUSTFLAGS='{}'", flags.replace('\'', r"'\''"));
    }
    command += &format!(" cargo test -p {}", env::var("CARGO_PKG_NAME")?);

    if let Some(profile) = profile_dir()?.as_deref().and_then(Path::file_name)
        && profile != "debug"
    {
        command += &format!(" --profile {}", profile.display());
    }
    Ok(format!("{command} -- --exact {name} --include-ignored"))
}

/// The directory for the timelines of the running test, below its target directory.
fn pages_dir() -> Result<PathBuf> {
    if is_our_package() {
        return Ok(source_root().join(PAGES));
    }
    let profile_dir = profile_dir()?.context("the test has no target directory")?;
    Ok(profile_dir.with_file_name("timelines"))
}

fn file_stem(name: &str, seed: u64) -> String {
    format!("{}-seed-{seed}", name.replace("::", "-"))
}

/// Writes the timeline of a run, and returns its path or the reason why there is none.
fn write_page(name: &str, outcome: &Outcome, args: &Args) -> Result<String> {
    let seed = outcome.plan.seed;
    let Some(mut record) = outcome.record.clone() else {
        return Ok("none (the run panicked before the cluster had started)".to_string());
    };
    record.title = format!("Scenario {name}, seed {seed}");

    let path = pages_dir()?.join(args.options.page_file(&file_stem(name, seed)));
    Ok(match page::write(&record, outcome, &args.options, &path) {
        Ok(_) => path.strip_prefix(source_root()).unwrap_or(&path).display().to_string(),
        Err(error) => format!("none ({error})"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failing_seed_is_listed() {
        let args = Args::parse_from(["scenario", "--seed=1", "--seeds=7"]);
        let error = run_seeds(&args, &Plan::scripted(), &|plan, _| {
            let mut outcome = Outcome::panicked(plan, "planted".into());
            outcome.violation.take_if(|_| plan.seed % 3 != 0);
            outcome
        });

        let report = error.unwrap_err().to_string();
        assert!(report.contains("failed: 2 of 7 seeds: 3, 6\n    seed: 3\n"), "{report}");
    }
}
