//! Measures which share of mutants the simulator catches. A clean run of each plan notes the sites
//! that it reaches. Each mutant then runs in a process of its own, on the plans that reach it.

use super::{become_instrumented, cpu_time, on_threads, probe, read_corpus, run_probed, write};
use crate::incident::Incident;
use crate::plan::Plan;
use crate::random::{SimRng, fnv1a};
use crate::sweep::Plans;
use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The results of clean runs, in one directory for each build.
const CACHE: &str = "target/instrumented/clean";
/// The mark of a bound whose operands were equal. Only then its mutant makes a difference.
const EQUAL: u8 = 4;
const ADDRESS_SPACE_KIB: u64 = 6 << 20;
/// The signals that end a process at its limit of CPU time: SIGKILL and SIGXCPU.
const OUT_OF_TIME: [i32; 2] = [9, 24];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Sites as FILE:LINE, or `known` and rows of sim/mutants.toml (all by default), or
    /// `incidents`: each must fail with its mutant. Without any,
    /// mutants are drawn
    names: Vec<String>,
    /// The number of mutants to draw
    #[arg(long, default_value_t = 100)]
    draw: usize,
    /// The seed of the draw
    #[arg(long, default_value_t)]
    seed: u64,
    /// The number of seeds of the default sweep that run clean, beside the corpus
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
    /// The CPU time of one mutant
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The number of threads; 0 is one for each core
    #[arg(long, default_value_t)]
    jobs: usize,
}

struct Site {
    number: usize,
    /// FILE:LINE, or the row of a known bug.
    place: &'static str,
    kind: &'static str,
    text: &'static str,
}

/// A plan that passes without a mutant.
struct Clean {
    name: String,
    file: PathBuf,
    trace_hash: u64,
    cpu_ms: u64,
    marks: Vec<u8>,
}

/// Prints a line for each mutant, and the totals.
pub(crate) fn run(args: &Args) -> Result<(), String> {
    let kind = args.names.first().map_or("", String::as_str);
    become_instrumented(matches!(kind, "known" | "incidents"))?;
    if kind == "incidents" {
        return check_incidents(args);
    }

    let sites = choose(args)?;
    let clean = run_clean(args)?;
    let next = AtomicUsize::new(0);
    let verdicts = on_threads(args.jobs, || {
        let mut verdicts = Vec::new();
        while let Some(site) = sites.get(next.fetch_add(1, Ordering::SeqCst)) {
            let (verdict, details) = judge(site, &clean, args.seconds)?;
            println!("{} {} `{}`: {verdict}{details}", site.place, site.kind, site.text);
            verdicts.push(verdict);
        }
        Ok(verdicts)
    })?;
    let mut totals: BTreeMap<&str, usize> = BTreeMap::new();
    verdicts.iter().for_each(|verdict| *totals.entry(verdict).or_default() += 1);
    println!("{} mutants:", verdicts.len());
    totals.iter().for_each(|(verdict, count)| println!("{count:5} {verdict}"));
    Ok(())
}

/// Demands that each incident fails with its mutant. Any change of the server shifts the timing of
/// a run, so the plan is also tried with the seeds after its own.
fn check_incidents(args: &Args) -> Result<(), String> {
    const SEEDS: u64 = 200;
    let mut incidents = crate::incident::read_all(Path::new(crate::incident::INCIDENTS))?;
    incidents.retain(|incident| incident.plan.mutant.is_some());

    let dir = cache_dir()?;
    let next = AtomicUsize::new(0);
    let decayed = on_threads(args.jobs, || {
        let mut decayed = Vec::new();
        while let Some(Incident { name, plan, .. }) =
            incidents.get(next.fetch_add(1, Ordering::SeqCst))
        {
            let names = ["known".to_string()].into_iter().chain(plan.mutant.clone()).collect();
            let site = choose(&Args { names, ..*args })?.remove(0);

            let began = std::time::Instant::now();
            let mut bites = false;
            for seed in plan.seed..plan.seed + SEEDS {
                let varied = Incident::of_seed(Plan { seed, ..plan.clone() });
                let clean = Vec::from_iter(clean_run(&varied, &dir)?);
                bites = !judge(&site, &clean, args.seconds)?.0.starts_with("survived");
                if bites || began.elapsed().as_secs() > args.seconds {
                    break;
                }
            }

            println!("{name} {} with {}", if bites { "fails" } else { "PASSES" }, site.place);
            if !bites {
                decayed.push(name);
            }
        }
        Ok(decayed)
    })?;

    if !decayed.is_empty() {
        return Err(format!("{} of {} incidents no longer bite", decayed.len(), incidents.len()));
    }
    Ok(())
}

/// The directory for the clean runs of this build.
fn cache_dir() -> Result<PathBuf, String> {
    let binary = std::fs::read("/proc/self/exe").map_err(|e| e.to_string())?;
    Ok(Path::new(CACHE).join(format!("{:016x}", fnv1a(0, &binary))))
}

fn choose(args: &Args) -> Result<Vec<Site>, String> {
    let sites = probe::SITES.lines().enumerate().filter_map(|(number, line)| {
        let mut fields = line.split('\t');
        Some(Site { number, place: fields.next()?, kind: fields.next()?, text: fields.next()? })
    });
    let (is_known, names) = match args.names.split_first() {
        Some((first, rows)) if first == "known" => (true, rows),
        _ => (false, &args.names[..]),
    };
    let mut sites: Vec<Site> = sites.filter(|site| (site.kind == "known") == is_known).collect();
    let is_named = |site: &Site, name: &String| Path::new(site.place).ends_with(name);
    if let Some(name) = names.iter().find(|name| !sites.iter().any(|site| is_named(site, name))) {
        return Err(format!("there is no mutant {name}"));
    }
    if !names.is_empty() {
        sites.retain(|site| names.iter().any(|name| is_named(site, name)));
    } else if !is_known {
        println!("drawing {} of {} mutants with seed {}", args.draw, sites.len(), args.seed);
        SimRng::new(args.seed, "mutants").shuffle(&mut sites);
        sites.truncate(args.draw);
    }
    Ok(sites)
}

fn run_clean(args: &Args) -> Result<Vec<Clean>, String> {
    let dir = cache_dir()?;
    let mut plans = read_corpus()?;
    plans.extend((0..args.seeds).map(|seed| Incident::of_seed(Plans::default().draw(seed))));
    let next = AtomicUsize::new(0);
    let mut clean = on_threads(args.jobs, || {
        let mut clean = Vec::new();
        while let Some(incident) = plans.get(next.fetch_add(1, Ordering::SeqCst)) {
            match clean_run(incident, &dir)? {
                Some(run) => clean.push(run),
                None => println!("left out: {} fails without a mutant", incident.name),
            }
        }
        Ok(clean)
    })?;
    clean.sort_by(|a, b| a.name.cmp(&b.name));
    let seconds = clean.iter().map(|run| run.cpu_ms).sum::<u64>() / 1000;
    println!("{} of {} plans pass without a mutant, in {seconds} s", clean.len(), plans.len());
    Ok(clean)
}

/// Runs a plan, unless `dir` has its result: trace hash, time and marks, or nothing for a failure.
fn clean_run(incident: &Incident, dir: &Path) -> Result<Option<Clean>, String> {
    let text = incident.plan.to_toml();
    let result = dir.join(format!("{:016x}", fnv1a(0, text.as_bytes())));
    let file = result.with_extension("toml");
    if !result.exists() {
        let run = run_probed(&incident.plan);
        let numbers = [run.outcome.trace_hash, run.cpu_ms].map(u64::to_le_bytes).concat();
        let passed = run.outcome.violation.is_none();
        write(&file, text)?;
        write(&result, if passed { [numbers, run.marks].concat() } else { Vec::new() })?;
    }
    let bytes = std::fs::read(&result).map_err(|e| format!("{}: {e}", result.display()))?;
    let number = |at: usize| Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
    Ok(number(0).zip(number(8)).map(|(trace_hash, cpu_ms)| Clean {
        name: incident.name.clone(),
        file,
        trace_hash,
        cpu_ms,
        marks: bytes[16..].to_vec(),
    }))
}

/// The verdict on a mutant, and its details.
fn judge(site: &Site, clean: &[Clean], seconds: u64) -> Result<(&'static str, String), String> {
    let mut plans: Vec<&Clean> = clean.iter().filter(|run| run.marks[site.number] != 0).collect();
    if plans.is_empty() {
        return Ok(("survived, never reached", String::new()));
    }
    plans.retain(|run| site.kind != "bound" || run.marks[site.number] & EQUAL != 0);
    if plans.is_empty() {
        return Ok(("survived, operands never equal", String::new()));
    }
    // Cheap plans tend to come first.
    let mut rng = SimRng::new(site.number as u64, "order");
    plans.sort_by_cached_key(|run| (run.cpu_ms + 100) * rng.between(1, 100));
    let limits = format!("ulimit -c 0; ulimit -t {seconds}; ulimit -v {ADDRESS_SPACE_KIB}");
    let output = Command::new("sh")
        .args(["-c", &format!("{limits}; exec /proc/{}/exe \"$@\"", std::process::id()), "sh"])
        .args(["try-plans", &(seconds * 850).to_string()])
        .args(plans.iter().map(|run| &run.file))
        .env("DETCD_MUTANT", site.number.to_string())
        .output()
        .map_err(|e| format!("sh: {e}"))?;
    let (mut tried, mut differing, mut used_ms) = (0, 0, 0);
    let at = |tried: usize| {
        let name = plans.get(tried).map_or("the end", |run| &run.name);
        format!("{name}, plan {} of {}, DETCD_MUTANT={}", tried + 1, plans.len(), site.number)
    };
    for (line, plan) in String::from_utf8_lossy(&output.stdout).lines().zip(&plans) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["passed", hash, ms] => {
                differing += usize::from(hash.parse() != Ok(plan.trace_hash));
                (tried, used_ms) = (tried + 1, ms.parse().unwrap_or(0));
            }
            ["failed", "NoPanic"] => {
                return Ok(("caught by an assertion", format!(" ({})", at(tried))));
            }
            ["failed", name] => {
                return Ok(("caught by a checker", format!(" ({name}, {})", at(tried))));
            }
            _ => return Err(format!("{}: unexpected output: {line}", site.place)),
        }
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let is_overdue = |run: &&Clean| used_ms + 10 * run.cpu_ms + 3_000 < seconds * 1000;
    match output.status.signal().map(|signal| OUT_OF_TIME.contains(&signal)) {
        Some(true) if plans.get(tried).is_some_and(is_overdue) => {
            Ok(("hangs", format!(" ({})", at(tried))))
        }
        Some(false) if errors.contains("memory allocation") => {
            Ok(("runs out of memory", format!(" ({})", at(tried))))
        }
        Some(false) => Ok(("crashes", format!(" ({}, {})", output.status, at(tried)))),
        None if !output.status.success() => Err(format!("{}: {errors}", site.place)),
        _ => Ok((
            if differing > 0 { "survived, traces differ" } else { "survived, same traces" },
            format!(" ({tried} of {} plans tried, {differing} differ)", plans.len()),
        )),
    }
}

/// The process of one mutant: runs plans until one fails or `cpu_ms` are used, with a line each.
pub(crate) fn try_plans(cpu_ms: u64, files: &[String]) -> Result<(), String> {
    for file in files {
        let outcome = crate::run::run(&Incident::read(file)?.plan, false);
        if let Some(violation) = outcome.violation {
            println!("failed {:?}", violation.guarantee);
            break;
        }
        let used_ms = cpu_time::of_process().as_millis() as u64;
        println!("passed {} {used_ms}", outcome.trace_hash);
        if used_ms >= cpu_ms {
            break;
        }
    }
    Ok(())
}
