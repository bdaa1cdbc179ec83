//! The command line of `cargo sim`.

use crate::incident::{self, Incident};
use crate::plan::Plan;
use crate::search::{CORPUS, explore, mutants};
use crate::sweep::{Plans, Report, Sweep, describe};
use crate::{histories, raft_fuzz, run};
use clap::{Args, Parser};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The default time limit of a sweep. It is never reached.
const SWEEP_MINUTES: u64 = 60 * 24 * 365;
/// A sweep that its time limit cut short must still have run this many seeds.
const SEEDS_MIN: u64 = 1000;
/// The number of steps with faults in one run of the Raft fuzzer.
const RAFT_STEPS: usize = 2_000;

/// The deterministic simulator of detcd; see docs/simulation.md.
#[derive(Parser)]
#[command(bin_name = "cargo sim")]
enum Command {
    /// Sweep seeds (1,000 by default) and list those that fail, or run one with its whole trace
    Run {
        /// Run only this seed
        #[arg(long)]
        seed: Option<u64>,
        #[command(flatten)]
        sweep: SweepArgs,
    },
    /// Check that a seed gives the same trace twice
    Twice(Seed),
    /// Print the plan of a seed
    Plan(Seed),
    /// Print a run as a story, and write its timeline page
    Replay {
        #[command(flatten)]
        source: Source,
        /// The file for the timeline
        #[arg(long)]
        page: Option<String>,
    },
    /// Print a plan with the faults of flight recordings (files or directories)
    FromRecording { paths: Vec<PathBuf> },
    /// Shrink a failing plan
    Shrink(Source),
    /// Compare the trace hashes in a file; REWRITE=1 accepts new ones
    Hashes { file: String },
    /// What `cargo test` runs: the incidents, the corpus, and a sweep (5,000 seeds by default)
    Everyday {
        #[command(flatten)]
        sweep: SweepArgs,
        /// Compare the trace hashes in this file first
        file: Option<String>,
    },
    /// Write the histories of seeds (200 by default) for an independent checker
    Histories {
        #[command(flatten)]
        seeds: Seeds,
        dir: PathBuf,
    },
    /// Fuzz the Raft core alone, until the first failure
    #[command(alias = "ring")]
    RaftFuzz(Seeds),
    /// Search with plans that reach rare branches of the server
    Explore(explore::Args),
    /// Measure which mutants of the server are caught
    Mutants(mutants::Args),
    /// The process of one mutant
    #[command(hide = true)]
    TryPlans { cpu_ms: u64, files: Vec<String> },
}

#[derive(Args)]
struct ModeArg {
    /// safety, liveness, partial-cut, slow-disk or lite; standard or idle (to measure speed);
    /// halves (standard and lite in turn); quorums (liveness, partial-cut and slow-disk in turn);
    /// switches (two clusters); or any (drawn from the seed)
    #[arg(long = "mode", value_name = "MODE", default_value = "any")]
    plans: Plans,
}

#[derive(Args)]
struct Seed {
    #[arg(long)]
    seed: u64,
    #[command(flatten)]
    mode: ModeArg,
}

#[derive(Args)]
struct Source {
    /// A plan file, or an incident such as incidents/no-leader-partition
    #[arg(required_unless_present = "seed")]
    file: Option<String>,
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    mode: ModeArg,
}

impl Source {
    fn incident(&self) -> Result<Incident, String> {
        match self.seed {
            Some(seed) => Ok(Incident::of_seed(self.mode.plans.draw(seed))),
            None => Incident::read(self.file.as_deref().expect("clap requires a file or a seed")),
        }
    }
}

#[derive(Args)]
struct Seeds {
    /// The number of seeds
    #[arg(long = "seeds")]
    count: Option<u64>,
    /// The first seed
    #[arg(long, default_value_t)]
    first: u64,
    /// The time limit
    #[arg(long)]
    minutes: Option<u64>,
    #[command(flatten)]
    mode: ModeArg,
}

#[derive(Args)]
struct SweepArgs {
    #[command(flatten)]
    seeds: Seeds,
    /// The number of threads; 0 is one for each core
    #[arg(long, default_value_t)]
    jobs: usize,
    /// Print how often each fault was drawn and each coverage point was reached
    #[arg(long)]
    counts: bool,
    /// Do not shrink the first failure
    #[arg(long)]
    no_shrink: bool,
}

/// Runs `cargo sim` with the arguments of this process. Errors go to standard error.
pub fn main() -> ExitCode {
    match execute(Command::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn execute(command: Command) -> Result<(), String> {
    match command {
        Command::Run { seed: Some(seed), sweep } => one(seed, sweep.seeds.mode.plans)?,
        Command::Run { seed: None, sweep: args } => {
            sweep(&args, args.seeds.mode.plans, args.seeds.count.unwrap_or(1000))?.check()?;
        }
        Command::Twice(Seed { seed, mode }) => twice(&mode.plans.draw(seed))?,
        Command::Plan(Seed { seed, mode }) => print!("{}", mode.plans.draw(seed).to_toml()),
        Command::Replay { source, page } => replay(&source.incident()?, page.as_deref())?,
        Command::FromRecording { paths } => print!("{}", incident::from_recordings(&paths)?),
        Command::Shrink(source) => {
            let shrunk = incident::shrink_failure(&source.incident()?.plan)?;
            eprintln!("# {:?}, after {} runs", shrunk.guarantee, shrunk.runs);
            print!("{}", shrunk.plan.to_toml());
        }
        Command::Hashes { file } => hashes(&file)?,
        Command::Everyday { sweep, file } => everyday(&sweep, file.as_deref())?,
        Command::Histories { seeds: Seeds { count, first, mode, .. }, dir } => {
            println!("{:?}", histories::write(mode.plans, first, count.unwrap_or(200), &dir)?);
        }
        Command::RaftFuzz(seeds) => fuzz_raft(&seeds)?,
        Command::Explore(args) => explore::run(&args)?,
        Command::Mutants(args) => mutants::run(&args)?,
        Command::TryPlans { cpu_ms, files } => mutants::try_plans(cpu_ms, &files)?,
    }
    Ok(())
}

fn one(seed: u64, plans: Plans) -> Result<(), String> {
    let outcome = run::run(&plans.draw(seed), true);
    print!("{}", describe(&outcome, plans));
    outcome.check()
}

fn replay(incident: &Incident, page: Option<&str>) -> Result<(), String> {
    let outcome = run::run(&incident.plan, true);
    let (story, page) = incident.render(&outcome, page)?;
    print!("{story}\ntimeline: {}\n", page.display());
    outcome.check()
}

/// Runs a sweep, and shrinks the failure with the lowest seed.
fn sweep(args: &SweepArgs, plans: Plans, seeds: u64) -> Result<Report, String> {
    let time = Duration::from_secs(args.seeds.minutes.unwrap_or(SWEEP_MINUTES) * 60);
    let report = Sweep { first: args.seeds.first, seeds, jobs: args.jobs, plans, time }.run();
    print!("{}", report.table());
    if args.counts {
        print!("{}", report.counts());
    }
    if let Some((seed, violation)) = report.failures.first().filter(|_| !args.no_shrink) {
        print!("{}", incident::keep_failure(&plans.draw(*seed), violation)?);
    }
    let runs = report.totals.runs;
    if runs < seeds {
        println!("the time was over after {runs} of {seeds} seeds");
    }
    if report.failures.is_empty() {
        println!("{runs} seeds passed");
    }
    Ok(report)
}

fn fuzz_raft(seeds: &Seeds) -> Result<(), String> {
    let time = Duration::from_secs(seeds.minutes.unwrap_or(SWEEP_MINUTES) * 60);
    let (began, mut passed) = (Instant::now(), 0);
    while passed < seeds.count.unwrap_or(1000) && began.elapsed() < time {
        let seed = seeds.first + passed;
        raft_fuzz::run(seed, RAFT_STEPS).map_err(|text| format!("seed {seed}: {text}"))?;
        passed += 1;
    }
    println!("{passed} seeds passed");
    Ok(())
}

fn everyday(args: &SweepArgs, hash_file: Option<&str>) -> Result<(), String> {
    hash_file.map_or(Ok(()), hashes)?;
    incident::replay_all(Path::new("sim/incidents"))?;
    incident::replay_all(Path::new(CORPUS))?;
    for seed in [1, 2] {
        twice(&Plan::draw(seed, None))?;
    }
    let seeds = args.seeds.count.unwrap_or(5000);
    let mut report = sweep(args, Plans::Halves, seeds)?;
    report.check()?;
    for plans in [Plans::Quorums, Plans::Switches] {
        let more = sweep(args, plans, seeds / 10)?;
        more.check()?;
        report.add(more);
    }
    if report.totals.runs < seeds && report.totals.runs >= SEEDS_MIN {
        // Too few seeds for the rare coverage points.
        return Ok(());
    }
    report.check_coverage()
}

fn twice(plan: &Plan) -> Result<(), String> {
    let (first, second) = (run::run(plan, true), run::run(plan, true));
    for (number, (a, b)) in first.trace.iter().zip(&second.trace).enumerate() {
        if a != b {
            return Err(format!("seed {}: line {number} differs:\n{a}{b}", plan.seed));
        }
    }
    if first.trace_hash != second.trace_hash || first.trace.len() != second.trace.len() {
        return Err(format!("seed {}: one trace goes on where the other ends", plan.seed));
    }
    println!(
        "seed {}: the same {} lines twice, hash {:016x}",
        plan.seed, first.trace_lines, first.trace_hash
    );
    Ok(())
}

/// Compares the trace of each seed in a file with the hash next to it, forwards and backwards.
/// `REWRITE=1` writes new hashes.
fn hashes(file: &str) -> Result<(), String> {
    let text = std::fs::read_to_string(file).map_err(|e| format!("{file}: {e}"))?;
    let known: toml::Table = text.parse().map_err(|e| format!("{file}: {e}"))?;
    let header: String =
        text.lines().take_while(|l| l.starts_with('#')).flat_map(|l| [l, "\n"]).collect();
    let mut rewritten = header;
    let mut wrong = Vec::new();
    let hash_of = |seed: &String| {
        let number = seed.parse().map_err(|_| format!("{file}: {seed} is no seed"))?;
        Ok::<_, String>(format!("{:016x}", run::run(&Plan::draw(number, None), false).trace_hash))
    };
    let backwards = known.keys().rev().map(hash_of).collect::<Result<Vec<_>, _>>()?;
    for ((seed, hash), before) in known.iter().zip(backwards.iter().rev()) {
        let found = hash_of(seed)?;
        if found != *before {
            return Err(format!("seed {seed}: trace hash {found}, in the other order {before}"));
        }
        if hash.as_str() != Some(found.as_str()) {
            wrong.push(format!("seed {seed}: trace hash {found}, in the tree {hash}"));
        }
        rewritten.push_str(&format!("{seed} = \"{found}\"\n"));
    }
    if wrong.is_empty() {
        println!("{} trace hashes are as in {file}", known.len());
        return Ok(());
    }
    if std::env::var_os("REWRITE").is_some() {
        return std::fs::write(file, rewritten).map_err(|e| format!("{file}: {e}"));
    }
    Err(format!("{}\nif the trace was meant to change: REWRITE=1", wrong.join("\n")))
}
