//! `cargo sim`: runs seeds, repeats them, checks that a run can be repeated exactly, and replays
//! incidents.

use sim::histories;
use sim::incident::{self, Incident};
use sim::mutants;
use sim::mutants::runner::Rows;
use sim::mutants::seed_search::until_violation;
use sim::options::Mode;
use sim::plan::Plan;
use sim::raft_fuzz;
use sim::run;
use sim::sweep::{Plans, Report, Sweep, describe};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "\
cargo sim run --seeds N [--first S] [--mode M] [--jobs J]   sweep; lists all failing seeds
              [--counts]                                    and how often each fault and coverage point came
cargo sim run --seed S [--mode M]                           one seed, with its whole trace
cargo sim twice --seed S [--mode M]                         the trace must be the same twice
cargo sim plan --seed S [--mode M]                          print the plan of a seed
cargo sim replay incidents/X | --seed S [--page FILE]       tell its story; draw its timeline
cargo sim from-recording FILE|DIR...                        a plan with the faults of recordings
cargo sim shrink --seed S [--mode M] | shrink FILE          make a failing plan small
cargo sim hashes FILE                                       compare the trace hashes in FILE
cargo sim everyday [--seeds N] [--minutes M] [FILE]         what `cargo test` runs
cargo sim until-failure --seeds N [--first S]               a sweep that ends with its first failure
cargo sim histories --seeds N [--mode M] DIR                what clients saw, for another judge
cargo sim ring --seeds N [--first S]                        bare consensus cores, until one fails
cargo sim mutants [missing] [ROW...] [--built]              put known bugs back and catch them
cargo sim mutants build                                     only the copy with them
cargo sim mutants page                                      the table again, of what was found

modes: safety liveness partial-cut slow-disk lite, standard and idle (by which speed is measured),
halves (standard and lite by turns), quorums (liveness, partial-cut and slow-disk by turns) or
faultless (any mode, without its faults); none of them: drawn from the seed
";

/// The longest time of `until-failure`, and of one block of seeds for a mutant.
const BLOCK_MINUTES: u64 = 20;
/// The longest time of a sweep. It is never reached.
const SWEEP_MINUTES: u64 = 60 * 24 * 365;
/// A sweep that its time cut short must still have run this many seeds.
const SEEDS_MIN: u64 = 1000;
/// How many failures of a sweep are shrunk.
const SMALL_FAILURES: usize = 1;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match command(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn command(arguments: &[String]) -> Result<(), String> {
    if arguments.iter().any(|word| ["help", "--help", "-h"].contains(&word.as_str())) {
        println!("{USAGE}");
        return Ok(());
    }
    let Some((verb, rest)) = arguments.split_first() else { return Err(USAGE.into()) };
    let arguments = Arguments::parse(rest)?;
    match verb.as_str() {
        "run" => match arguments.seed {
            Some(seed) => one(&arguments.plans.draw(seed), arguments.plans),
            None => sweep(&arguments, arguments.plans, arguments.seeds.unwrap_or(1000))?.check(),
        },
        "everyday" => everyday(&arguments),
        "plan" => {
            print!("{}", arguments.plans.draw(arguments.seed()?).to_toml());
            Ok(())
        }
        "twice" => twice(&arguments.plans.draw(arguments.seed()?)),
        "replay" => replay(&arguments),
        "from-recording" => {
            let paths: Vec<PathBuf> = arguments.files.iter().map(PathBuf::from).collect();
            print!("{}", incident::from_recordings(&paths)?);
            Ok(())
        }
        "shrink" => shrink_plan(&arguments.plan()?),
        "hashes" => hashes(arguments.file()?),
        "until-failure" => {
            until_failure(&arguments);
            Ok(())
        }
        "histories" => {
            let (first, seeds) = (arguments.first, arguments.seeds.unwrap_or(200));
            let dir = Path::new(arguments.file()?);
            let written = histories::write(arguments.plans, first, seeds, dir)?;
            println!("{written:?}");
            Ok(())
        }
        "ring" => {
            ring(&arguments);
            Ok(())
        }
        "mutants" => runner(&arguments),
        other => Err(format!("there is no command {other:?}\n\n{USAGE}")),
    }
}

struct Arguments {
    seed: Option<u64>,
    seeds: Option<u64>,
    first: u64,
    jobs: usize,
    /// The longest time of a sweep, of `until-failure`, or of one block of seeds for a mutant.
    minutes: Option<u64>,
    plans: Plans,
    /// Whether a sweep prints how often each fault was drawn and each coverage point was reached.
    counts: bool,
    /// The mutants are built already.
    built: bool,
    files: Vec<String>,
    /// The file for the timeline.
    page: Option<String>,
}

impl Arguments {
    fn parse(words: &[String]) -> Result<Arguments, String> {
        let mut parsed = Arguments {
            seed: None,
            seeds: None,
            first: 0,
            jobs: 0,
            minutes: None,
            plans: Plans::Any,
            counts: false,
            built: false,
            files: vec![],
            page: None,
        };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| format!("{word} needs a value"));
            let number = |text: &String| {
                text.parse::<u64>().map_err(|_| format!("{word} needs a number, not {text:?}"))
            };
            match word.as_str() {
                "--seed" => parsed.seed = Some(number(value()?)?),
                "--seeds" => parsed.seeds = Some(number(value()?)?),
                "--first" => parsed.first = number(value()?)?,
                "--page" => parsed.page = Some(value()?.clone()),
                "--minutes" => parsed.minutes = Some(number(value()?)?),
                "--jobs" => parsed.jobs = number(value()?)? as usize,
                "--built" => parsed.built = true,
                "--counts" => parsed.counts = true,
                "--mode" => parsed.plans = plans(value()?)?,
                flag if flag.starts_with("--") => {
                    return Err(format!("there is no flag {flag}\n\n{USAGE}"));
                }
                file => parsed.files.push(file.to_string()),
            }
        }
        Ok(parsed)
    }

    fn seed(&self) -> Result<u64, String> {
        self.seed.ok_or_else(|| "which seed? --seed S".into())
    }

    /// The seeds that are run one after the other.
    fn range(&self) -> Range<u64> {
        self.first..self.first + self.seeds.unwrap_or(1000)
    }

    fn time(&self) -> Duration {
        Duration::from_secs(self.minutes.unwrap_or(BLOCK_MINUTES) * 60)
    }

    fn file(&self) -> Result<&str, String> {
        self.files.first().map(String::as_str).ok_or_else(|| "which file?".into())
    }

    /// The plan of the file, or of the seed.
    fn plan(&self) -> Result<Plan, String> {
        match self.seed {
            Some(seed) => Ok(self.plans.draw(seed)),
            None => Ok(Incident::read(self.file()?)?.plan),
        }
    }
}

fn plans(name: &str) -> Result<Plans, String> {
    match name {
        "standard" => Ok(Plans::Standard),
        "idle" => Ok(Plans::Idle),
        "halves" => Ok(Plans::Halves),
        "quorums" => Ok(Plans::Quorums),
        "faultless" => Ok(Plans::Faultless),
        other => Mode::parse(other).map(Plans::Only).ok_or(format!("there is no mode {other:?}")),
    }
}

fn one(plan: &Plan, plans: Plans) -> Result<(), String> {
    let outcome = run::run(plan, true);
    print!("{}", describe(&outcome, plans));
    match outcome.violation {
        Some(violation) => Err(format!("seed {}: {violation}", plan.seed)),
        None => Ok(()),
    }
}

/// Prints an incident as a story, and draws its timeline.
fn replay(arguments: &Arguments) -> Result<(), String> {
    let incident = match arguments.seed {
        Some(seed) => Incident::of_seed(arguments.plans.draw(seed)),
        None => Incident::read(arguments.file()?)?,
    };
    let outcome = run::run(&incident.plan, true);
    let (story, page) = incident.render(&outcome, arguments.page.as_deref())?;
    print!("{story}\ntimeline: {}\n", page.display());
    match outcome.violation {
        Some(violation) => Err(format!("seed {}: {violation}", incident.plan.seed)),
        None => Ok(()),
    }
}

fn sweep(arguments: &Arguments, plans: Plans, seeds: u64) -> Result<Report, String> {
    let (first, jobs) = (arguments.first, arguments.jobs);
    let time = Duration::from_secs(arguments.minutes.unwrap_or(SWEEP_MINUTES) * 60);
    let sweep = Sweep { first, seeds, jobs, plans, time };
    let report = sweep.run();
    print!("{}", report.table());
    if arguments.counts {
        print!("{}", report.counts());
    }
    for (seed, violation) in report.failures.iter().take(SMALL_FAILURES) {
        print!("{}", incident::keep_failure(&sweep.plans.draw(*seed), violation)?);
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

/// Runs seeds until a checker finds a violation. The last line of the output is read by the mutant
/// runner.
fn until_failure(arguments: &Arguments) {
    let plans = arguments.plans;
    let found = until_violation(arguments.range(), arguments.time(), move |seed| {
        let violation = run::run(&plans.draw(seed), false).violation?;
        Some((format!("{:?}", violation.guarantee), violation.to_string()))
    });
    println!("{found}");
}

/// Runs consensus cores alone until the first failure, as `until_failure` does for whole servers.
fn ring(arguments: &Arguments) {
    /// The number of steps with faults in one run.
    const STEPS: usize = 2_000;
    let found = until_violation(arguments.range(), arguments.time(), |seed| {
        let text = raft_fuzz::run(seed, STEPS).err()?;
        let guarantee = text.split(':').next().unwrap_or_default().to_string();
        Some((guarantee, text))
    });
    println!("{found}");
}

/// Runs the mutants that the arguments name, those without a result yet, or all.
fn runner(arguments: &Arguments) -> Result<(), String> {
    let root = Path::new(".");
    let (missing, named) = match arguments.files.as_slice() {
        [word] if word == "page" => return mutants::runner::write_page(root),
        [word] if word == "build" => return mutants::runner::prepare(root),
        [word, named @ ..] if word == "missing" => (true, named),
        named => (false, named),
    };
    if !arguments.built {
        mutants::runner::prepare(root)?;
    }
    let rows = Rows { missing, named };
    mutants::runner::run_all(
        root,
        &rows,
        arguments.jobs,
        arguments.minutes.unwrap_or(BLOCK_MINUTES),
    )
}

/// What `cargo test` runs: the everyday sweep, the hashes and the incidents in the tree, and two
/// seeds twice.
fn everyday(arguments: &Arguments) -> Result<(), String> {
    if let Some(file) = arguments.files.first() {
        hashes(file)?;
    }
    incident::replay_all(Path::new("sim/incidents"))?;
    for seed in [1, 2] {
        twice(&Plan::draw(seed, None))?;
    }
    let seeds = arguments.seeds.unwrap_or(5000);
    let mut report = sweep(arguments, Plans::Halves, seeds)?;
    report.check()?;
    let quorums = sweep(arguments, Plans::Quorums, seeds / 10)?;
    quorums.check()?;
    report.add(quorums);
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

fn shrink_plan(plan: &Plan) -> Result<(), String> {
    let (shrunk, guarantee) = incident::shrink_failure(plan)?;
    eprintln!("# {guarantee:?}, after {} runs", shrunk.runs);
    print!("{}", shrunk.plan.to_toml());
    Ok(())
}
