//! The command line of `cargo sim`.

use crate::incident::{self, INCIDENTS, Incident};
use crate::instrumented::mutants;
use crate::sweep::{Modes, Plans, Report, Sweep, VERSION, describe, verdict};
use crate::what_if::{self, Change};
use crate::{
    histories, known_outages, recorded, run, scenario, score, summary, test_seeds, threads,
    trace_checks,
};
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, CommandFactory, FromArgMatches, Parser};
use detcd_env::escape::printable;
use detcd_timeline::PAGE_FILE;
use sim_fuzzers::raft;
use sim_machine::random::SimRng;
use sim_plan::Plan;
use sim_plan::options::Size;
use sim_report::files;
use sim_report::isolation::isolated;
use sim_report::trace_options::TraceOptions;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// The number of runs of the store fuzzer in `cargo test`.
const TEST_STORE_SEEDS: u64 = 500;
/// Default seed count for other commands when neither a count nor a time limit is given.
const DEFAULT_SEEDS: u64 = 1_000;
/// Range for a deep search's random first seed. It lies above hand-typed seeds, and is wide enough
/// that separate searches practically never overlap.
const FRESH_SEEDS: Range<u64> = (1 << 32)..(1 << 48);
/// The hashes of the traces of a few seeds.
const TRACE_HASHES: &str = "sim/trace-hashes.toml";
/// The commands that `--help` lists separately, because only work on detcd itself needs them.
const MAINTAINER_COMMANDS: [&str; 10] = [
    "test",
    "search",
    "twice",
    "hashes",
    "diagnosis",
    "known-outages",
    "histories",
    "raft-fuzz",
    "aging",
    "mutants",
];

/// Deterministic simulator for detcd; see docs/internals/simulation.md.
#[derive(Parser)]
#[command(name = "detcd-sim", bin_name = incident::program(), version = VERSION)]
enum Command {
    /// Run many seeds (default: 1,000) and list failures, or run one seed with a full trace
    #[command(mut_group("TraceOptions", |group| group.requires("seed").conflicts_with("Seeds")))]
    Run {
        /// Run only this seed
        #[arg(long, conflicts_with_all = ["count", "first", "minutes", "counts"])]
        seed: Option<u64>,
        #[command(flatten)]
        seeds: Seeds,
        #[command(flatten)]
        plans: PlanArgs,
        #[command(flatten)]
        sweep: SweepArgs,
        #[command(flatten)]
        trace: TraceOptions,
    },
    /// Run a time-limited deep search with large plans and fresh seeds
    Search {
        /// Time limit in minutes (fractions allowed)
        #[arg(long, value_parser = parse_minutes)]
        minutes: Duration,
        /// First seed (default: random)
        #[arg(long, value_parser = clap::value_parser!(u64).range(..FRESH_SEEDS.end))]
        first: Option<u64>,
        #[command(flatten)]
        sweep: SweepArgs,
    },
    /// Run the `cargo test` suite: trace hashes, incidents, both fuzzers and 2,000 seeds
    Test(SweepArgs),
    /// Run the scripted tests in tests/scenarios
    Scenario(sim_report::scenario::Args),
    /// List the incidents that can be replayed
    Incidents,
    /// Replay a run and write its HTML timeline, or compare settings across seeds
    #[command(mut_group("TraceOptions", |group| group.conflicts_with("seeds")))]
    Replay {
        #[command(flatten)]
        source: Source,
        /// Output path for the HTML timeline
        #[arg(long, conflicts_with = "seeds")]
        page: Option<String>,
        /// Run this many seeds and print statistics instead of events (default with --set: 10)
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=100_000))]
        seeds: Option<u64>,
        /// Compare against a different election_ms, heartbeat_ms, members or timeout_ms
        /// (repeatable). For recordings, timeout_ms instead states the real clients' timeout
        #[arg(long = "set", value_name = "NAME=NUMBER")]
        changes: Vec<Change>,
        #[command(flatten)]
        trace: TraceOptions,
    },
    /// Print the trace of a plan, incident or seed, including member logs
    Trace {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        trace: TraceOptions,
    },
    /// Check determinism by running a seed twice
    Twice(Seed),
    /// Print the plan generated from a seed
    Plan(Seed),
    /// Generate an incident from flight recordings
    FromRecording {
        /// Files or data directories
        paths: Vec<PathBuf>,
        /// The timeout of the real clients, which recordings do not include
        #[arg(long = "set", value_name = "timeout_ms=NUMBER")]
        changes: Vec<Change>,
    },
    /// Score the diagnosis of `detcdctl` on outages with known causes, and print it as Markdown
    Diagnosis {
        /// The number of seeds
        #[arg(long, default_value_t = DEFAULT_SEEDS)]
        #[arg(value_parser = clap::value_parser!(u64).range(1..1 << 24))]
        seeds: u64,
        /// First seed (default: random)
        #[arg(long, value_parser = clap::value_parser!(u64).range(..FRESH_SEEDS.end))]
        first: Option<u64>,
    },
    /// Check that the known outages end as the manual says
    KnownOutages,
    /// Shrink a failing plan
    Shrink(Source),
    /// Verify the trace hashes in a file (REWRITE=1 updates them)
    Hashes { file: String },
    /// Export client histories for an independent checker
    Histories {
        /// The number of seeds
        #[arg(long, default_value_t = 200)]
        seeds: u64,
        /// The first seed
        #[arg(long, default_value_t)]
        first: u64,
        #[command(flatten)]
        plans: PlanArgs,
        dir: PathBuf,
    },
    /// Fuzz the Raft core alone, until the first failure
    #[command(alias = "ring")]
    RaftFuzz(Seeds),
    /// Check that an aged store costs about as much as a fresh one
    Aging {
        /// The seed of the workload
        #[arg(long, default_value_t)]
        seed: u64,
    },
    /// Run mutation tests against the server
    Mutants(mutants::Args),
    /// Run plans against one mutant (internal)
    #[command(hide = true)]
    TryPlans { cpu_ms: u64, files: Vec<String> },
}

#[derive(Args)]
struct PlanArgs {
    /// safety, liveness, availability, crash-and-corrupt or majority-data-loss; idle (no faults);
    /// dense (busy clients, many faults); statefulset (auto-joining pods); store (the store
    /// fuzzer); or any (chosen by the seed)
    #[arg(long, default_value = "any")]
    mode: Modes,
    /// Generate large plans, as the deep search does
    #[arg(long)]
    large: bool,
}

impl PlanArgs {
    fn plans(&self) -> Plans {
        Plans { modes: self.mode, size: if self.large { Size::Large } else { Size::Small } }
    }
}

#[derive(Args)]
struct Seed {
    /// Seed to generate the plan from
    #[arg(long)]
    seed: u64,
    #[command(flatten)]
    plans: PlanArgs,
}

impl Seed {
    fn plan(&self) -> Plan {
        self.plans.plans().generate(self.seed)
    }
}

#[derive(Args)]
struct Source {
    /// A plan file, an incident such as no-leader-partition, or flight recordings
    #[arg(required_unless_present = "seed", conflicts_with_all = ["seed", "mode", "large"])]
    file: Option<String>,
    /// Seed to generate the plan from
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    plans: PlanArgs,
}

impl Source {
    fn incident(&self) -> Result<Incident> {
        self.incident_with(&mut Vec::new())
    }

    /// For recordings, this takes the client timeout out of `changes`, because it then describes
    /// the original outage.
    fn incident_with(&self, changes: &mut Vec<Change>) -> Result<Incident> {
        match self.seed {
            Some(seed) => Ok(Incident::of_seed(self.plans.plans().generate(seed))),
            None => {
                let file = self.file.as_deref().expect("clap requires a file or a seed");
                let path = Path::new(file);
                if recorded::is_recording(path) {
                    let timeout_ms = what_if::take_timeout_ms(changes);
                    let text = recorded::plan_text(&[path.into()], timeout_ms)?;
                    return Ok(Incident::parse(path, &text)?);
                }
                Ok(Incident::read(file)?)
            }
        }
    }
}

#[derive(Args)]
struct Seeds {
    /// The number of seeds
    #[arg(long = "seeds", value_parser = clap::value_parser!(u64).range(1..1 << 40))]
    count: Option<u64>,
    /// The first seed
    #[arg(long, default_value_t, value_parser = clap::value_parser!(u64).range(..1 << 62))]
    first: u64,
    /// Time limit in minutes (fractions allowed)
    #[arg(long, value_parser = parse_minutes)]
    minutes: Option<Duration>,
}

impl Seeds {
    /// The number of seeds; `None` if only the time is limited.
    fn count(&self) -> Option<u64> {
        match (self.count, self.minutes) {
            (None, None) => Some(DEFAULT_SEEDS),
            (count, _) => count,
        }
    }
}

fn parse_minutes(text: &str) -> Result<Duration, &'static str> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let time = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    time.ok_or("expected a positive number, such as 30 or 0.5")
}

#[derive(Args)]
struct SweepArgs {
    /// Number of threads (0: one per core)
    #[arg(long, default_value_t)]
    jobs: usize,
    /// Print detailed counts for clusters, faults, checkers and coverage points
    #[arg(long)]
    counts: bool,
    /// Do not shrink the first failure
    #[arg(long)]
    no_shrink: bool,
}

/// Runs `cargo sim` with the arguments of this process. Errors go to standard error.
pub(crate) fn main() -> ExitCode {
    let command = Command::from_arg_matches(&parser().get_matches());
    match execute(command.unwrap_or_else(|error| error.exit())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // A parse error quotes the offending line of the file.
            for line in format!("{error:#}").lines() {
                eprintln!("{}", printable(line));
            }
            ExitCode::FAILURE
        }
    }
}

/// The argument parser. clap cannot group subcommands, so the second group is help text.
fn parser() -> clap::Command {
    let mut parser = Command::command();
    let mut help = String::from("Maintainer commands:");
    for name in MAINTAINER_COMMANDS {
        parser = parser.mut_subcommand(name, |command| {
            let about = command.get_about().expect("every command should have a doc comment");
            help += &format!("\n  {name:14}  {about}");
            command.hide(true)
        });
    }
    parser.after_help(help)
}

fn execute(command: Command) -> Result<()> {
    match command {
        Command::Run { seed: Some(seed), plans, trace, .. } => {
            run_seed(seed, plans.plans(), &trace)?;
        }
        Command::Run { seed: None, seeds, plans, sweep: args, .. } => {
            let sweep = Sweep {
                first: seeds.first,
                seeds: seeds.count(),
                time: seeds.minutes,
                jobs: args.jobs,
                plans: plans.plans(),
            };
            run_sweep(&sweep, &args)?;
        }
        Command::Search { minutes, first, sweep: args } => deep_search(minutes, first, &args)?,
        Command::Test(args) => test(&args)?,
        Command::Scenario(args) => scenario::run_command(&args)?,
        Command::Incidents => print!("{}", incident::list(Path::new(INCIDENTS))?),
        Command::Replay { source, page, seeds, mut changes, trace } => {
            if let Some(page) = &page {
                let inputs = Vec::from_iter(source.file.iter().map(PathBuf::from));
                PAGE_FILE.check(Path::new(page), &inputs).with_context(|| page.clone())?;
            }

            let incident = source.incident_with(&mut changes)?;
            if seeds.is_none() && changes.is_empty() {
                return replay(&incident, page.as_deref(), &trace);
            }

            let wants_page = page.is_some() || trace != TraceOptions::default();
            ensure!(!wants_page, "--page and the trace options do not apply to a comparison");
            let seeds = seeds.unwrap_or(what_if::DEFAULT_SEEDS);
            print!("{}", what_if::compare(&incident, &changes, seeds)?);
        }
        Command::Trace { source, trace } => print_trace(&source.incident()?, &trace)?,
        Command::Twice(seed) => check_determinism(&seed.plan())?,
        Command::Plan(seed) => print!("{}", seed.plan().to_toml()),
        Command::FromRecording { paths, mut changes } => {
            let timeout_ms = what_if::take_timeout_ms(&mut changes);
            ensure!(
                changes.is_empty(),
                "only timeout_ms can be set; use `replay --set` for others"
            );
            print!("{}", recorded::plan_text(&paths, timeout_ms)?);
        }
        Command::Diagnosis { seeds, first } => {
            let first = first.unwrap_or_else(fresh_seed);
            score::run(first..first + seeds)?;
        }
        Command::KnownOutages => known_outages::check()?,
        Command::Shrink(source) => {
            let shrunk = incident::shrink_failure(&source.incident()?.plan)?;
            eprintln!("# {:?}, after {} runs", shrunk.guarantee, shrunk.runs);
            eprint!("{}", shrunk.warning());
            print!("{}", shrunk.plan.to_short_toml());
        }
        Command::Hashes { file } => check_trace_hashes(&file)?,
        Command::Histories { seeds, first, plans, dir } => {
            println!("{} histories", histories::write(plans.plans(), first, seeds, &dir)?);
        }
        Command::RaftFuzz(seeds) => fuzz_raft(&seeds, /* jobs */ 0)?,
        Command::Aging { seed } => print!("{}", check_aging(seed)?),
        Command::Mutants(args) => mutants::run(&args)?,
        Command::TryPlans { cpu_ms, files } => mutants::try_plans(cpu_ms, &files)?,
    }
    Ok(())
}

/// Runs one seed, and prints its plan, its whole trace and the verdict.
fn run_seed(seed: u64, plans: Plans, options: &TraceOptions) -> Result<()> {
    let outcome = run::run(&plans.generate(seed), true);
    println!("# the plan\n{}\n# the trace", outcome.plan.to_toml());
    options.print_trace(&outcome);
    print!("{}", describe(&outcome, plans));
    Ok(outcome.check()?)
}

/// Runs a plan with its whole trace kept, and prints the trace and the verdict.
fn print_trace(incident: &Incident, options: &TraceOptions) -> Result<()> {
    let outcome = run::run(&incident.plan, true);
    options.print_trace(&outcome);
    println!("{}", verdict(&outcome));
    Ok(outcome.check()?)
}

/// Runs a plan, prints its description, and writes its timeline to `page`.
fn replay(incident: &Incident, page: Option<&str>, options: &TraceOptions) -> Result<()> {
    let outcome = run::run(&incident.plan, true);
    if !incident.plan.lists_faults() {
        options.print_trace(&outcome);
        println!(
            "\nThis mode generates faults at run time, so the run has a trace but no timeline."
        );
        println!("{}", verdict(&outcome));
    } else {
        let (description, page) = incident.render(&outcome, page, options)?;
        print!("{description}");
        // The description already describes a violation.
        if outcome.violation.is_none() {
            println!("{}", verdict(&outcome));
        }
        println!("\ntimeline: {}", page.display());
    }
    Ok(outcome.check()?)
}

/// Runs a sweep and prints its summary. If seeds have failed, it shrinks the lowest one, and
/// returns an error.
fn run_sweep(sweep: &Sweep, args: &SweepArgs) -> Result<Report> {
    let report = sweep.run();
    if args.counts {
        print!("{}", summary::counts(&report.totals, &report.coverage));
    }
    print!("{}", sweep.summary(&report));

    if let Some((seed, violation)) = report.failures.first()
        && !args.no_shrink
    {
        println!("\nshrinking seed {seed} (up to two minutes)");
        print!("{}", incident::save_failure(&sweep.plans.generate(*seed), violation)?);
    }
    report.check()?;
    Ok(report)
}

/// Runs large plans for `time`, from the seed `first` or else from a random one.
fn deep_search(time: Duration, first: Option<u64>, args: &SweepArgs) -> Result<()> {
    let first = first.unwrap_or_else(fresh_seed);
    println!("searching with large plans for {}, from seed {first}", summary::duration(time));

    let plans = Plans { modes: Modes::Any, size: Size::Large };
    let sweep = Sweep { first, seeds: None, time: Some(time), jobs: args.jobs, plans };
    run_sweep(&sweep, args).map(drop)
}

/// Picks one of [`FRESH_SEEDS`] from the time and the process ID. The time is taken in nanoseconds,
/// so that machines that start together still get different seeds.
fn fresh_seed() -> u64 {
    let nanos = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_nanos() as u64);
    let mut rng = SimRng::new(nanos, &format!("process {}", std::process::id()));
    rng.between(FRESH_SEEDS.start, FRESH_SEEDS.end - 1)
}

/// Runs the Raft fuzzer on consecutive seeds, until one fails or the seeds or the time run out.
fn fuzz_raft(seeds: &Seeds, jobs: usize) -> Result<()> {
    let count = seeds.count().unwrap_or(u64::MAX);
    let time = seeds.minutes.unwrap_or(Duration::MAX);
    let began = Instant::now();
    let begun_seeds = AtomicU64::new(0);
    let has_failed = AtomicBool::new(false);

    let results = threads::run(jobs, || {
        let mut passed = 0;
        while !has_failed.load(Ordering::SeqCst) && began.elapsed() < time {
            let number = begun_seeds.fetch_add(1, Ordering::SeqCst);
            if number >= count {
                break;
            }

            let seed = seeds.first + number;
            if let Err(error) = raft::run(seed, raft::STEPS) {
                has_failed.store(true, Ordering::SeqCst);
                bail!(
                    "seed {seed}: {error}\n  reproduce: cargo sim raft-fuzz --first {seed} \
                     --seeds 1"
                );
            }
            passed += 1;
        }
        Ok(passed)
    });

    println!("{} seeds passed", results.into_iter().sum::<Result<u64>>()?);
    Ok(())
}

/// The simulator's part of `cargo test`.
fn test(args: &SweepArgs) -> Result<()> {
    let variable = |name: &str| std::env::var(name).ok();
    let sweep = test_seeds::sweep(&variable, args.jobs)?;
    if !test_seeds::are_selected(&variable) {
        run_fixed_tests(sweep.plans, sweep.jobs)?;
    }

    println!("sweeping from seed {}", sweep.first);
    let report = run_sweep(&sweep, args)?;
    if test_seeds::must_reach_coverage(&sweep) {
        report.check_coverage()?;
    }

    println!("\n== SIMULATION PASSED: every guarantee held in {} seeds ==\n", report.totals.runs);
    Ok(())
}

/// The tests that do not depend on the selected seeds: determinism, incidents and fuzzers.
fn run_fixed_tests(plans: Plans, jobs: usize) -> Result<()> {
    check_trace_hashes(TRACE_HASHES)?;
    for seed in [2, 3, 4] {
        check_determinism(&plans.generate(seed))?;
    }
    trace_checks::check_appended_fault()?;
    trace_checks::check_details()?;

    incident::replay_all(Path::new(INCIDENTS), jobs)?;
    incident::check_no_leader_incidents(Path::new(INCIDENTS))?;
    what_if::check_five_members()?;
    what_if::check_total_partition()?;

    println!("fuzzing Raft with {} seeds", raft::TEST_SEEDS);
    fuzz_raft(&Seeds { count: Some(raft::TEST_SEEDS), first: 0, minutes: None }, jobs)?;

    check_determinism(&Plans::STORE.generate(1))?;
    println!("fuzzing the store with {TEST_STORE_SEEDS} seeds");
    let seeds = Some(TEST_STORE_SEEDS);
    Sweep { first: 0, seeds, time: None, jobs, plans: Plans::STORE }.run().check()?;

    check_aging(0)?;
    Ok(())
}

/// Runs the aging test, and returns its measurements.
fn check_aging(seed: u64) -> Result<String> {
    println!("aging a store with seed {seed}");
    Ok(isolated(seed, move || run::runner::check_aging(seed))?)
}

/// Runs a plan twice, and checks that both traces are the same.
fn check_determinism(plan: &Plan) -> Result<()> {
    let first = run::run(plan, true);
    let second = run::run(plan, true);

    for (number, (expected, found)) in first.trace.iter().zip(&second.trace).enumerate() {
        if expected != found {
            bail!("seed {}: line {number} differs:\n{expected}{found}", plan.seed);
        }
    }
    if first.trace_hash != second.trace_hash || first.trace.len() != second.trace.len() {
        bail!("seed {}: the traces differ in length", plan.seed);
    }

    println!(
        "seed {}: both runs produced the same {} lines, hash {:016x}",
        plan.seed, first.trace_lines, first.trace_hash
    );
    Ok(())
}

/// Checks that the seeds in `file`, whose lines are `SEED = "HASH"`, still have these trace hashes.
/// With `REWRITE=1`, it updates the file instead of failing.
fn check_trace_hashes(file: &str) -> Result<()> {
    let text = files::read_to_string(Path::new(file))?;
    let known: toml::Table = text.parse().with_context(|| file.to_string())?;

    // The seeds run backwards and then forwards. This finds state that leaks between runs.
    let mut backwards = Vec::new();
    for seed in known.keys().rev() {
        backwards.push(trace_hash(file, seed)?);
    }

    let header = text.lines().take_while(|line| line.starts_with('#'));
    let mut rewritten: String = header.flat_map(|line| [line, "\n"]).collect();
    let mut mismatches = Vec::new();
    for ((seed, expected), found_before) in known.iter().zip(backwards.iter().rev()) {
        let found = trace_hash(file, seed)?;
        if found != *found_before {
            bail!(
                "seed {seed}: trace hash is {found}, but {found_before} when run in reverse order"
            );
        }
        if expected.as_str() != Some(found.as_str()) {
            mismatches.push(format!("seed {seed}: trace hash {found}, expected {expected}"));
        }
        rewritten.push_str(&format!("{seed} = \"{found}\"\n"));
    }

    if mismatches.is_empty() {
        println!("{} trace hashes match {file}", known.len());
        return Ok(());
    }
    if std::env::var_os("REWRITE").is_some() {
        return std::fs::write(file, rewritten).with_context(|| file.to_string());
    }
    bail!("{}\nif the change is intended, rerun with REWRITE=1", mismatches.join("\n"))
}

/// Runs a seed that is listed in `file`, and returns its trace hash in hexadecimal.
fn trace_hash(file: &str, seed: &str) -> Result<String> {
    let Ok(number) = seed.parse() else { bail!("{file}: {seed} is not a valid seed") };
    let outcome = run::run(&Plans::default().generate(number), false);
    Ok(format!("{:016x}", outcome.trace_hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(line: &str) -> bool {
        Command::try_parse_from(line.split(' ')).is_ok()
    }

    #[test]
    fn mode_and_size_require_a_generated_plan() {
        assert!(is_accepted("sim replay mine.toml"));
        assert!(is_accepted("sim replay --seed 1 --mode safety --large"));

        assert!(!is_accepted("sim replay mine.toml --mode safety"));
        assert!(!is_accepted("sim replay mine.toml --large"));
    }

    #[test]
    fn trace_and_page_options_require_a_single_run() {
        assert!(is_accepted("sim replay mine.toml --seeds 3 --set members=5"));
        assert!(is_accepted("sim replay outage.jsonl --set timeout_ms=1000 --page mine.html"));
        assert!(is_accepted("sim run --seed 0 --messages --member m0,m1 --from 1 --to 2.5"));

        assert!(!is_accepted("sim replay mine.toml --seeds 3 --page mine.html"));
        assert!(!is_accepted("sim replay mine.toml --seeds 3 --from 1"));
        assert!(!is_accepted("sim run --messages"));
        assert!(!is_accepted("sim run --seeds 3 --messages"));
    }

    #[test]
    fn counts_require_a_sweep() {
        assert!(!is_accepted("sim run --seed 0 --counts"));
    }

    #[test]
    fn excessive_seed_count_is_rejected() {
        assert!(!is_accepted(&format!("sim run --seeds {}", u64::MAX)));
    }

    #[test]
    fn comparison_rejects_options_for_a_page() {
        let line = "sim replay no-leader-partition --set members=5 --page mine.html";
        let error = execute(Command::parse_from(line.split(' '))).unwrap_err();
        assert!(error.to_string().starts_with("--page"), "{error}");
    }

    /// Runs `check` on a scratch file with `contents`.
    fn with_file(name: &str, contents: &[u8], check: impl Fn(&str)) {
        let path = std::env::temp_dir().join(format!("detcd-sim-{}-{name}", std::process::id()));
        std::fs::write(&path, contents).unwrap();
        check(path.to_str().unwrap());
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn page_never_replaces_the_plan() {
        for (plan, reason) in [("seed = 7\n", "not a timeline page"), ("", "also an input")] {
            with_file("page.toml", plan.as_bytes(), |path| {
                let command = Command::parse_from(["sim", "replay", path, "--page", path]);
                let error = format!("{:#}", execute(command).unwrap_err());
                assert!(error.contains(reason), "{error}");
                assert_eq!(std::fs::read_to_string(path).unwrap(), plan);
            });
        }
    }

    #[test]
    fn plans_and_recordings_may_be_utf16() {
        let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        with_file("utf16.toml", &utf16("\u{feff}seed = 7\r\n"), |path| {
            assert_eq!(Incident::read(path).unwrap().plan.seed, 7);
        });
        with_file("utf16.jsonl", &utf16("\u{feff}{}\r\n"), |path| {
            assert!(recorded::is_recording(Path::new(path)));
        });
    }

    #[test]
    fn unreadable_plans_are_rejected_with_their_cause() {
        let cases: [(&[u8], &str); 3] = [
            (&vec![b'\n'; 5 << 20], "exceeds the limit"),
            (b"seed = 7\n# caf\xe9\n", "line 2 is not UTF-8"),
            (b"# names: [\"a\", \n", "not a JSON array"),
        ];
        for (plan, cause) in cases {
            with_file("unreadable.toml", plan, |path| {
                let error = Incident::read(path).err().expect(cause).to_string();
                assert!(error.contains(cause), "{error}");
            });
        }
    }

    #[test]
    fn help_lists_maintainer_commands_separately() {
        let help = parser().render_help().to_string();
        let (common, maintainer) = help.split_once("Maintainer commands:").unwrap();

        assert!(common.contains("\n  replay ") && !common.contains("\n  mutants "), "{help}");
        assert!(maintainer.contains("\n  mutants "), "{help}");
    }
}
