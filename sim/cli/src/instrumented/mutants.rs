//! Measures the fraction of mutants that the simulator catches.
//!
//! First each plan has a *clean* run, without a mutant, which records the sites that it reaches.
//! Then each mutant runs in its own process, on the plans that reach its site. A batch of
//! Raft fuzzer seeds counts as one plan.

use super::case::{Case, CaseResult};
use super::site::Site;
use super::unreached::Reach;
use super::{MARK_EQUAL, cpu_time, exec_instrumented, on_threads, probe, run_probed};
use crate::incident::{self, INCIDENTS, Incident};
use crate::sweep::{Plans, store_seeds};
use anyhow::{Context, Result, bail};
use sim_fuzzers::raft;
use sim_machine::random::{SimRng, fnv1a};
use sim_plan::Plan;
use sim_report::files::{self, FileError};
use sim_report::threads::WorkQueue;
use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Instant;

/// Cached results of runs without a mutant, in one directory for each build.
const CACHE: &str = "target/instrumented/clean";
/// Maximum number of seeds to try per incident.
const INCIDENT_SEEDS: u64 = 200;
/// The number of Raft fuzzer seeds that count as one plan.
const RAFT_BATCH_SEEDS: u64 = 50;
/// How many sites before and after a mutant count as the code around it.
const NEARBY_SITES: usize = 8;
/// Virtual memory limit for a mutant process.
const ADDRESS_SPACE_KIB: u64 = 6 << 20;
/// Signals sent when a process exceeds its CPU time limit: SIGKILL and SIGXCPU.
const OUT_OF_TIME: [i32; 2] = [9, 24];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Mutants to test: FILE:LINE sites, `known` with rows of sim/mutants.toml (default: all), or
    /// `incidents` to check that each fails with its mutant. Defaults to a random sample. With
    /// `unreached`, list the sites that no plan reaches instead
    names: Vec<String>,
    /// Number of mutants to sample
    #[arg(long, default_value_t = 100)]
    sample: usize,
    /// Seed for sampling mutants
    #[arg(long, default_value_t)]
    seed: u64,
    /// Instrument and sample only the files whose path starts with one of these prefixes
    #[arg(long, value_name = "PREFIX,...", value_delimiter = ',', default_value = "src/")]
    paths: Vec<String>,
    /// Do not sample the files whose path starts with one of these prefixes
    #[arg(long, value_name = "PREFIX,...", value_delimiter = ',')]
    exclude: Vec<String>,
    /// Do not sample the mutants listed in this output of an earlier run, even if they have moved
    /// to other lines
    #[arg(long, value_name = "FILE")]
    exclude_tested: Option<PathBuf>,
    /// Number of default-sweep seeds to run as a baseline
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
    /// Number of Raft fuzzer seeds to run as a baseline
    #[arg(long, default_value_t = raft::TEST_SEEDS)]
    raft_seeds: u64,
    /// CPU time limit per mutant
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Number of threads (0: one per core)
    #[arg(long, default_value_t)]
    jobs: usize,
}

/// The run of a plan that passes without a mutant.
struct CleanRun {
    name: String,
    plan_file: PathBuf,
    is_raft_fuzzer: bool,
    trace_hash: u64,
    cpu_ms: u64,
    marks: Vec<u8>,
}

/// Whether a mutant was caught, and how.
struct Verdict {
    is_caught: bool,
    /// The row of the totals in which the mutant is counted.
    category: &'static str,
    details: String,
}

impl Verdict {
    fn caught(category: &'static str, details: String) -> Verdict {
        Verdict { is_caught: true, category, details }
    }

    fn survived(category: &'static str, details: String) -> Verdict {
        Verdict { is_caught: false, category, details }
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.category, self.details)
    }
}

/// Runs `cargo sim mutants`. Prints a line for each mutant, and the totals.
pub(crate) fn run(args: &Args) -> Result<()> {
    let kind = args.names.first().map_or("", String::as_str);
    let only_known_bugs = matches!(kind, "known" | "incidents");
    exec_instrumented(if only_known_bugs { &[] } else { &args.paths })?;
    if kind == "incidents" {
        return check_incidents(args);
    }
    if kind == "unreached" {
        return print_unreached(args);
    }

    let sites = choose_sites(args)?;
    let clean_runs = run_all_clean(args)?;
    let queue = WorkQueue::new(&sites);
    let verdicts = on_threads(args.jobs, || {
        let mut verdicts = Vec::new();
        while let Some(site) = queue.pop() {
            let verdict = test_mutant(site, &clean_runs, args.seconds)?;
            println!("{site}: {verdict}");
            verdicts.push(verdict);
        }
        Ok(verdicts)
    })?;

    let mut totals: BTreeMap<&str, usize> = BTreeMap::new();
    for verdict in &verdicts {
        *totals.entry(verdict.category).or_default() += 1;
    }
    println!("{} mutants:", verdicts.len());
    for (category, count) in totals {
        println!("{count:5} {category}");
    }
    Ok(())
}

/// Runs `cargo sim mutants unreached`.
fn print_unreached(args: &Args) -> Result<()> {
    if let Some(name) = args.names.get(1) {
        bail!("unexpected argument {name}: select files with --paths or --exclude");
    }

    let sites = sites_under_paths(args)?;
    let clean_runs = run_all_clean(args)?;
    print!("{}", Reach::new(sites, clean_runs.iter().map(|run| &run.marks[..])));
    Ok(())
}

/// Checks that each incident that names a mutant still fails with it.
fn check_incidents(args: &Args) -> Result<()> {
    let mut incidents = incident::read_all(Path::new(INCIDENTS))?;
    incidents.retain(|incident| incident.plan.mutant.is_some());

    let cache = cache_dir()?;
    let queue = WorkQueue::new(&incidents);
    let passing = on_threads(args.jobs, || {
        let mut passing = Vec::new();
        while let Some(Incident { name, plan, .. }) = queue.pop() {
            let site = select_by_name(known_bugs(), plan.mutant.as_slice())?.remove(0);
            if let Some(seed) = failing_seed(plan, &site, &cache, args.seconds)? {
                println!("{name} fails with {} on seed {seed}", site.place);
            } else {
                println!("{name} PASSES with {}", site.place);
                passing.push(name);
            }
        }
        Ok(passing)
    })?;

    if !passing.is_empty() {
        bail!("{} of {} incidents no longer catch their mutant", passing.len(), incidents.len());
    }
    Ok(())
}

/// The first seed on which a plan catches the mutant of `site`. Any server change shifts a run's
/// timing, so this tries the plan's own seed and then the following ones, for about `seconds`.
fn failing_seed(plan: &Plan, site: &Site, cache: &Path, seconds: u64) -> Result<Option<u64>> {
    let began = Instant::now();
    for seed in plan.seed..plan.seed + INCIDENT_SEEDS {
        let reseeded = Case::Plan(Box::new(Plan { seed, ..plan.clone() }));
        if let Some(clean_run) = run_clean(&format!("seed-{seed}"), &reseeded, cache)?
            && test_mutant(site, &[clean_run], seconds)?.is_caught
        {
            return Ok(Some(seed));
        }
        if began.elapsed().as_secs() > seconds {
            break;
        }
    }
    Ok(None)
}

/// The directory in which this build caches its runs without a mutant. It is named after a hash of
/// the executable.
fn cache_dir() -> Result<PathBuf> {
    let binary = std::fs::read("/proc/self/exe")?;
    Ok(Path::new(CACHE).join(format!("{:016x}", fnv1a(0, &binary))))
}

/// The sites that the command line names, or a random sample if it names none.
fn choose_sites(args: &Args) -> Result<Vec<Site>> {
    if let Some((first, rows)) = args.names.split_first()
        && first == "known"
    {
        if rows.is_empty() {
            return Ok(known_bugs());
        }
        return select_by_name(known_bugs(), rows);
    }

    if !args.names.is_empty() {
        return select_by_name(generated_sites(), &args.names);
    }

    let mut sites = sites_under_paths(args)?;
    if let Some(file) = &args.exclude_tested {
        let output = files::read_to_string(file)?;
        sites.retain(|site| !site.is_listed_in(&output));
    }

    println!("sampling {} of {} mutants with seed {}", args.sample, sites.len(), args.seed);
    SimRng::new(args.seed, "mutants").shuffle(&mut sites);
    sites.truncate(args.sample);
    Ok(sites)
}

/// The sites that `--paths` and `--exclude` select. Fails if a prefix matches no site.
fn sites_under_paths(args: &Args) -> Result<Vec<Site>> {
    let mut sites = generated_sites();
    for prefix in args.paths.iter().chain(&args.exclude) {
        if !sites.iter().any(|site| site.place.starts_with(prefix)) {
            bail!("no instrumented file starts with {prefix}");
        }
    }

    sites.retain(|site| site.is_under(&args.paths) && !site.is_under(&args.exclude));
    Ok(sites)
}

/// The sites that the instrumenter has found in the source.
fn generated_sites() -> Vec<Site> {
    all_sites().filter(|site| site.kind != "known").collect()
}

fn all_sites() -> impl Iterator<Item = Site> {
    probe::SITES.lines().enumerate().filter_map(|(number, line)| Site::parse(number, line))
}

/// The sites of the handwritten bugs in `sim/mutants.toml`.
fn known_bugs() -> Vec<Site> {
    all_sites().filter(|site| site.kind == "known").collect()
}

/// Keeps the sites that have one of `names`. Fails if a name matches no site.
fn select_by_name(mut sites: Vec<Site>, names: &[String]) -> Result<Vec<Site>> {
    for name in names {
        if !sites.iter().any(|site| site.has_name(name)) {
            bail!("unknown mutant {name}");
        }
    }

    sites.retain(|site| names.iter().any(|name| site.has_name(name)));
    Ok(sites)
}

/// Runs the default sweep and both fuzzers without a mutant, and returns the runs that pass.
fn run_all_clean(args: &Args) -> Result<Vec<CleanRun>> {
    let cache = cache_dir()?;
    let mut plans = Vec::new();
    for seed in 0..args.seeds {
        plans.push((format!("seed-{seed}"), Case::Plan(Box::new(Plans::default().generate(seed)))));
    }
    // The same proportion as in `cargo test`.
    for seed in store_seeds(args.seeds / 4) {
        plans.push((format!("store-{seed}"), Case::Plan(Box::new(Plans::STORE.generate(seed)))));
    }
    for first in (0..args.raft_seeds).step_by(RAFT_BATCH_SEEDS as usize) {
        let end = args.raft_seeds.min(first + RAFT_BATCH_SEEDS);
        plans.push((format!("raft-{first}"), Case::Raft(first..end)));
    }

    let queue = WorkQueue::new(&plans);
    let mut runs = on_threads(args.jobs, || {
        let mut runs = Vec::new();
        while let Some((name, case)) = queue.pop() {
            match run_clean(name, case, &cache)? {
                Some(run) => runs.push(run),
                None => println!("skipped: {name} fails without a mutant"),
            }
        }
        Ok(runs)
    })?;
    runs.sort_by(|left, right| left.name.cmp(&right.name));

    let seconds = runs.iter().map(|run| run.cpu_ms).sum::<u64>() / 1000;
    println!("{} of {} plans pass without a mutant, in {seconds} s", runs.len(), plans.len());
    Ok(runs)
}

/// Runs a plan without a mutant, unless `cache` has its result. Returns `None` if the plan fails.
///
/// A result file holds the trace hash, the CPU time and the marks. It is empty for a failure.
fn run_clean(name: &str, case: &Case, cache: &Path) -> Result<Option<CleanRun>> {
    let plan_text = case.to_text();
    let result_file = cache.join(format!("{:016x}", fnv1a(0, plan_text.as_bytes())));
    let plan_file = result_file.with_extension("toml");

    if !result_file.exists() {
        let run = run_probed(case);
        let mut result = Vec::new();
        if let CaseResult::Passed { trace_hash } = run.result {
            result.extend(trace_hash.to_le_bytes());
            result.extend(run.cpu_ms.to_le_bytes());
            result.extend(run.marks);
        }
        files::write(&plan_file, plan_text)?;
        files::write(&result_file, result)?;
    }

    let result = std::fs::read(&result_file).map_err(|error| FileError::new(result_file, error))?;
    let Some((trace_hash, rest)) = result.split_first_chunk() else { return Ok(None) };
    let Some((cpu_ms, marks)) = rest.split_first_chunk() else { return Ok(None) };
    Ok(Some(CleanRun {
        name: name.to_string(),
        plan_file,
        is_raft_fuzzer: matches!(case, Case::Raft(_)),
        trace_hash: u64::from_le_bytes(*trace_hash),
        cpu_ms: u64::from_le_bytes(*cpu_ms),
        marks: marks.to_vec(),
    }))
}

/// Runs the mutant of `site` on the plans that reach it, for at most `seconds` of CPU time.
fn test_mutant(site: &Site, clean_runs: &[CleanRun], seconds: u64) -> Result<Verdict> {
    let mut plans: Vec<&CleanRun> =
        clean_runs.iter().filter(|run| run.marks[site.number] != 0).collect();
    let switch = format!("DETCD_MUTANT={}", site.number);
    if plans.is_empty() {
        return Ok(Verdict::survived("survived, never reached", switch));
    }

    // Turning `<` into `<=` makes a difference only if the operands are equal.
    if site.kind == "bound" {
        plans.retain(|run| run.marks[site.number] & MARK_EQUAL != 0);
        if plans.is_empty() {
            return Ok(Verdict::survived("survived, operands never equal", switch));
        }
    }

    sort_by_promise(&mut plans, site);

    let trial = Trial { site, plans, seconds };
    let output = trial.run_process()?;
    trial.verdict(&output)
}

/// Sorts the plans, of which only the first will fit into the time limit. The Raft fuzzer goes
/// first because it catches Raft mutants soonest. Otherwise the order is random, but it favors
/// cheap plans, and those that do something rare in the code around the site.
fn sort_by_promise(plans: &mut [&CleanRun], site: &Site) {
    let nearby = site.number.saturating_sub(NEARBY_SITES)..=site.number + NEARBY_SITES;
    let mut counts: BTreeMap<(usize, u8), u64> = BTreeMap::new();
    for run in plans.iter() {
        for number in nearby.clone() {
            *counts.entry((number, run.marks[number])).or_default() += 1;
        }
    }

    let mut rng = SimRng::new(site.number as u64, "order");
    plans.sort_by_cached_key(|run| {
        let reached = nearby.clone().filter(|number| run.marks[*number] != 0);
        let rarest = reached.map(|number| counts[&(number, run.marks[number])]).min();
        (!run.is_raft_fuzzer, (run.cpu_ms + 100) * rng.between(1, 100) * rarest.unwrap_or(1))
    });
}

/// One mutant, and the plans that try to catch it, in the order in which they run.
struct Trial<'a> {
    site: &'a Site,
    plans: Vec<&'a CleanRun>,
    /// CPU time limit.
    seconds: u64,
}

/// How far the process of a mutant got.
#[derive(Default)]
struct Progress {
    /// The number of plans that passed.
    passed: usize,
    /// How many of the passed plans had a different trace with the mutant than without it.
    differing: usize,
    cpu_ms: u64,
}

impl Trial<'_> {
    /// Runs [`try_plans`] in a child process, with the mutant on and with limited CPU and memory.
    fn run_process(&self) -> Result<Output> {
        let seconds = self.seconds;
        let limits = format!("ulimit -c 0; ulimit -t {seconds}; ulimit -v {ADDRESS_SPACE_KIB}");
        let script = format!("{limits}; exec /proc/{}/exe \"$@\"", std::process::id());
        // The child starts no plan after 85 % of its time, so that it usually exits by itself.
        let budget_ms = seconds * 850;

        Command::new("sh")
            .args(["-c", &script, "sh"])
            .args(["try-plans", &budget_ms.to_string()])
            .args(self.plans.iter().map(|run| &run.plan_file))
            .env("DETCD_MUTANT", self.site.number.to_string())
            .output()
            .context("sh")
    }

    /// Derives the verdict from the lines that [`try_plans`] has printed, one for each plan.
    fn verdict(&self, output: &Output) -> Result<Verdict> {
        let mut progress = Progress::default();
        for (line, plan) in String::from_utf8_lossy(&output.stdout).lines().zip(&self.plans) {
            let words: Vec<&str> = line.split(' ').collect();
            match words[..] {
                ["passed", trace_hash, cpu_ms] => {
                    progress.passed += 1;
                    progress.cpu_ms = cpu_ms.parse().unwrap_or(0);
                    if trace_hash.parse() != Ok(plan.trace_hash) {
                        progress.differing += 1;
                    }
                }
                ["failed", "NoPanic"] => {
                    let details = self.describe_plan(progress.passed);
                    return Ok(Verdict::caught("caught by an assertion", details));
                }
                ["failed", guarantee] => {
                    let details = format!("{guarantee}, {}", self.describe_plan(progress.passed));
                    return Ok(Verdict::caught("caught by a checker", details));
                }
                _ => bail!("{}: unexpected output: {line}", self.site.place),
            }
        }
        self.verdict_from_exit(output, progress)
    }

    /// The verdict if no plan has reported a failure. The process may still have hung or crashed.
    fn verdict_from_exit(&self, output: &Output, progress: Progress) -> Result<Verdict> {
        let Progress { passed, differing, cpu_ms } = progress;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let last_plan = self.describe_plan(passed);

        match output.status.signal() {
            Some(signal) if OUT_OF_TIME.contains(&signal) => {
                // This is a hang only if the last plan had far more time than its clean run took.
                if let Some(run) = self.plans.get(passed)
                    && cpu_ms + 10 * run.cpu_ms + 3_000 < self.seconds * 1000
                {
                    return Ok(Verdict::caught("hangs", last_plan));
                }
            }
            Some(_) if stderr.contains("memory allocation") => {
                return Ok(Verdict::caught("runs out of memory", last_plan));
            }
            Some(_) => {
                return Ok(Verdict::caught("crashes", format!("{}, {last_plan}", output.status)));
            }
            None if !output.status.success() => bail!("{}: {stderr}", self.site.place),
            None => {}
        }

        let category =
            if differing > 0 { "survived, traces differ" } else { "survived, same traces" };
        let total = self.plans.len();
        let number = self.site.number;
        let details =
            format!("{passed} of {total} plans tried, {differing} differ, DETCD_MUTANT={number}");
        Ok(Verdict::survived(category, details))
    }

    /// Identifies a plan and mutant so that the run can be reproduced.
    fn describe_plan(&self, index: usize) -> String {
        let name = self.plans.get(index).map_or("the end", |run| &run.name);
        let count = self.plans.len();
        format!("{name}, plan {} of {count}, DETCD_MUTANT={}", index + 1, self.site.number)
    }
}

/// The child process of one mutant: runs plans until one fails or `cpu_ms` are used up. For each
/// plan it prints `passed TRACE_HASH CPU_MS` or `failed GUARANTEE`.
pub(crate) fn try_plans(cpu_ms: u64, files: &[String]) -> Result<()> {
    for file in files {
        let trace_hash = match run_probed(&Case::read(file)?).result {
            CaseResult::Passed { trace_hash } => trace_hash,
            CaseResult::Failed { guarantee } => {
                println!("failed {guarantee}");
                break;
            }
        };

        let used_ms = cpu_time::of_process().as_millis() as u64;
        println!("passed {trace_hash} {used_ms}");
        if used_ms >= cpu_ms {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tested_mutant_is_recognized_on_another_line() {
        let site = |line| Site::parse(0, line).unwrap();
        let output = format!("{}: hangs", site("src/a.rs:7\tflip\tx < y"));

        assert!(site("src/a.rs:19\tflip\tx < y").is_listed_in(&output));
        assert!(!site("src/b.rs:7\tflip\tx < y").is_listed_in(&output));
        assert!(!site("src/a.rs:7\tbound\tx < y").is_listed_in(&output));
        assert!(!site("src/a.rs:7\tflip\tx").is_listed_in(&output));
    }
}
