//! The command line of `cargo sim`.

mod cluster_args;
mod exec;
mod from_recording;
mod install;
mod plan_args;
mod replay;
mod serve;
mod source;
mod suite;
mod sweep;

use crate::determinism::{check_determinism, check_trace_hashes};
use crate::incident::{self, INCIDENTS};
use crate::instrumented::mutants;
use crate::sweep::VERSION;
use crate::{histories, known_outages, scenario, score};
use anyhow::Result;
use clap::{CommandFactory, FromArgMatches, Parser};
use detcd_env::escape::printable;
use plan_args::{PlanArgs, Seed};
use sim_report::trace_options::TraceOptions;
use source::Source;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use sweep::{DEFAULT_SEEDS, FRESH_SEEDS, Seeds, SweepArgs, fresh_seed, parse_minutes};

/// The commands that `maintainer` lists instead of `--help`, because only work on detcd needs them.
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
    Run(sweep::RunArgs),
    /// Serve real clients from a simulated cluster until interrupted
    Serve(serve::ServeArgs),
    /// Run a command, such as your tests, against a simulated cluster with each seed's faults
    Exec(exec::ExecArgs),
    /// Summarize the reports of a sweep's shards, optionally as JUnit XML
    Report(sweep::ReportArgs),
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
    /// Build and run the scripted tests in tests/scenarios (needs the source checkout)
    Scenario(sim_report::scenario::Args),
    /// List the incidents that can be replayed
    Incidents,
    /// Replay a run and write its HTML timeline, or compare settings across seeds
    Replay(replay::ReplayArgs),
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
    /// Generate an incident from flight recordings or etcd logs
    FromRecording(from_recording::FromRecordingArgs),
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
    RaftFuzz(Seeds),
    /// Check that an aged store costs about as much as a fresh one
    Aging {
        /// The seed of the workload
        #[arg(long, default_value_t)]
        seed: u64,
    },
    /// Run mutation tests against the server
    Mutants(mutants::Args),
    /// Install this build as detcd-sim
    Install {
        /// Target directory (default: ~/.cargo/bin)
        dir: Option<PathBuf>,
    },
    /// List the commands for work on detcd itself
    Maintainer,
    /// Run plans against one mutant (internal)
    #[command(hide = true)]
    TryPlans { cpu_ms: u64, files: Vec<String> },
}

/// Runs `cargo sim` with the arguments of this process. Errors go to standard error.
pub(crate) fn main() -> ExitCode {
    let command = Command::from_arg_matches(&parser().get_matches());
    match execute(command.unwrap_or_else(|error| error.exit())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // A parse error quotes the offending line of the file.
            for line in format!("{error:#}").lines() {
                let _best_effort = writeln!(io::stderr(), "{}", printable(line));
            }
            ExitCode::FAILURE
        }
    }
}

/// The argument parser, whose help omits the maintainer commands.
fn parser() -> clap::Command {
    let mut parser = Command::command();
    for name in MAINTAINER_COMMANDS {
        parser = parser.mut_subcommand(name, |command| command.hide(true));
    }
    parser
}

fn maintainer_help() -> String {
    let parser = Command::command();
    let mut help = String::from("Maintainer commands:\n");
    for name in MAINTAINER_COMMANDS {
        let about = parser.find_subcommand(name).and_then(clap::Command::get_about);
        help += &format!("  {name:14}  {}\n", about.expect("the command has a doc comment"));
    }
    help + &format!("\nFor their options, run `{} help COMMAND`.\n", incident::program())
}

fn execute(command: Command) -> Result<()> {
    match command {
        Command::Run(args) => sweep::execute(args)?,
        Command::Serve(args) => serve::execute(args)?,
        Command::Exec(args) => exec::execute(args)?,
        Command::Report(args) => sweep::summarize(&args)?,
        Command::Install { dir } => install::execute(dir)?,
        Command::Maintainer => print!("{}", maintainer_help()),
        Command::Search { minutes, first, sweep: args } => {
            sweep::deep_search(minutes, first, &args)?
        }
        Command::Test(args) => suite::test(&args)?,
        Command::Scenario(args) => scenario::run_command(&args)?,
        Command::Incidents => print!("{}", incident::list(Path::new(INCIDENTS))?),
        Command::Replay(args) => replay::execute(args)?,
        Command::FromRecording(args) => from_recording::execute(args)?,
        Command::Trace { source, trace } => replay::print_trace(&source, &trace)?,
        Command::Twice(seed) => check_determinism(&seed.plan()?)?,
        Command::Plan(seed) => print!("{}", seed.plan()?.to_toml()),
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
            println!("{} histories", histories::write(plans.plans()?, first, seeds, &dir)?);
        }
        Command::RaftFuzz(seeds) => suite::fuzz_raft(&seeds, /* jobs */ 0)?,
        Command::Aging { seed } => print!("{}", suite::check_aging(seed)?),
        Command::Mutants(args) => mutants::run(&args)?,
        Command::TryPlans { cpu_ms, files } => mutants::try_plans(cpu_ms, &files)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incident::Incident;
    use crate::recorded;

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
    fn counts_shards_and_reports_require_a_sweep() {
        assert!(!is_accepted("sim run --seed 0 --shard 1/2"));
        assert!(!is_accepted("sim run --seed 0 --report mine.jsonl"));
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
    fn maintainer_commands_have_their_own_help() {
        let help = parser().render_help().to_string();
        assert!(help.contains("\n  replay ") && help.contains("\n  maintainer "), "{help}");

        for name in MAINTAINER_COMMANDS {
            let row = format!("\n  {name} ");
            assert!(!help.contains(&row) && maintainer_help().contains(&row), "{name}");
        }
        assert!(parser().try_get_matches_from(["sim", "twice", "--seed", "1"]).is_ok());
    }
}
