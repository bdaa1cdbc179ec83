//! The settings of a scenario's test, from `cargo sim scenario` and from the environment.

use crate::seeds;
use crate::sweep::Shard;
use crate::trace_options::TraceOptions;
use anyhow::{Context, Result, anyhow};
use clap::Parser;
use std::env;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

/// Passes the command line to the test process, one argument per line.
pub const ARGS_VARIABLE: &str = "DETCD_SCENARIO_ARGS";
/// The numbers of the random faults to inject, or `none`.
pub(super) const FAULTS_VARIABLE: &str = "DETCD_SCENARIO_FAULTS";
const REPORTS_VARIABLE: &str = "DETCD_SCENARIO_REPORTS";
const SHARD_VARIABLE: &str = "DETCD_SCENARIO_SHARD";
pub(super) const WATCHDOG_VARIABLE: &str = "DETCD_SCENARIO_WATCHDOG_SECONDS";
pub(super) const SHRINK_VARIABLE: &str = "DETCD_SCENARIO_SHRINK_SECONDS";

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
    pub(super) options: TraceOptions,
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

pub(super) struct Settings {
    pub(super) args: Args,
    pub(super) jobs: usize,
    pub(super) shard: Shard,
    /// The directory for the report file of each test.
    pub(super) reports: Option<PathBuf>,
    /// The random faults to inject; `None` for all.
    pub(super) faults: Option<Vec<usize>>,
    pub(super) watchdog_limit: Duration,
    pub(super) shrink_limit: Duration,
}

impl Settings {
    /// Reads the settings. `variable` looks up the environment.
    pub(super) fn read(variable: &dyn Fn(&str) -> Option<String>) -> Result<Settings> {
        let text = |name| variable(name).filter(|text| !text.is_empty());
        let seconds = |name, min| seeds::number(variable, name, min..=1 << 32);
        let shard = text(SHARD_VARIABLE).map_or(Ok(Shard::WHOLE), |text| text.parse());

        Ok(Settings {
            args: Args::try_parse_from(text(ARGS_VARIABLE).unwrap_or_default().lines())?,
            jobs: seeds::jobs(variable)?,
            shard: shard.map_err(|error| anyhow!("{SHARD_VARIABLE}: {error}"))?,
            reports: text(REPORTS_VARIABLE).map(PathBuf::from),
            faults: text(FAULTS_VARIABLE).as_deref().map(parse_faults).transpose()?,
            watchdog_limit: Duration::from_secs(seconds(WATCHDOG_VARIABLE, 1)?.unwrap_or(30)),
            shrink_limit: Duration::from_secs(seconds(SHRINK_VARIABLE, 0)?.unwrap_or(60)),
        })
    }
}

fn parse_faults(text: &str) -> Result<Vec<usize>> {
    if text == "none" {
        return Ok(Vec::new());
    }
    let numbers: Result<_, _> = text.split(',').map(str::parse).collect();
    numbers.with_context(|| format!("{FAULTS_VARIABLE} must be `none`, or a list such as 3,7"))
}

/// The value of [`FAULTS_VARIABLE`] that selects these faults.
pub(super) fn format_faults(faults: &[usize]) -> String {
    if faults.is_empty() {
        return "none".into();
    }
    Vec::from_iter(faults.iter().map(usize::to_string)).join(",")
}
