//! The commands that need the instrumented build, in which the server's code has a switch at every
//! branch, statement and bound. A switch notes that a run has reached it, and can be a mutant.

mod cpu_time;
pub(crate) mod explore;
pub(crate) mod mutants;
mod probe;
mod variation;

use crate::incident::{self, Incident};
use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::{run, threads, world};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;

/// Plans that reach rare branches.
pub(crate) const CORPUS: &str = "sim/corpus";
/// A run that takes longer than this does not end.
const RUN_MAX: Duration = Duration::from_secs(600);

/// A run with the marks that it left, by site (`sim/instrument/src/switches.rs`).
struct Probed {
    outcome: Outcome,
    marks: Vec<u8>,
    cpu_ms: u64,
}

/// In the plain build, this makes the instrumented one, which takes over with the same arguments.
fn become_instrumented(only_known_bugs: bool) -> Result<(), String> {
    if probe::SITES.lines().next().is_some() {
        return Ok(());
    }
    let built = Command::new("cargo")
        .args(["run", "--quiet", "--manifest-path", "sim/instrument/Cargo.toml"])
        .args(["--target-dir", "target/instrumented/tool"])
        .args(only_known_bugs.then_some("known"))
        .status();
    if !built.is_ok_and(|status| status.success()) {
        return Err("there is no instrumented build".into());
    }
    Err(Command::new("target/instrumented/sim").args(std::env::args().skip(1)).exec().to_string())
}

fn run_probed(plan: &Plan) -> Probed {
    let (job, (done, result)) = (plan.clone(), channel());
    let run = move || {
        let outcome = world::run(&job, false);
        Probed { outcome, marks: probe::marks(), cpu_ms: cpu_time::of_thread().as_millis() as u64 }
    };
    let seed = plan.seed;
    // The thread of a run that does not end stays behind.
    let thread =
        std::thread::Builder::new().spawn(move || done.send(run::isolated(seed, run)).ok());
    thread.expect("the system has a thread left");
    let result = result.recv_timeout(RUN_MAX).unwrap_or(Err("the run does not end".into()));
    result.unwrap_or_else(|text| Probed {
        outcome: Outcome::panicked(plan, text),
        marks: Vec::new(),
        cpu_ms: 0,
    })
}

fn read_corpus() -> Result<Vec<Incident>, String> {
    match Path::new(CORPUS).exists() {
        true => incident::read_all(Path::new(CORPUS)),
        false => Ok(Vec::new()),
    }
}

fn write(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), String> {
    let made = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    made.and_then(|()| std::fs::write(path, contents))
        .map_err(|e| format!("{}: {e}", path.display()))
}

/// Runs `work` on `jobs` threads, or on one for each core if that is 0, and joins the results.
fn on_threads<T: Send>(
    jobs: usize,
    work: impl Fn() -> Result<Vec<T>, String> + Sync,
) -> Result<Vec<T>, String> {
    let mut all = Vec::new();
    for results in threads::run(jobs, work) {
        all.extend(results?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::ops::Range;
    use std::path::Path;

    #[test]
    fn the_known_bugs_fit_the_tree() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
        let list: toml::Table = read("sim/mutants.toml").parse().unwrap();
        let mut taken: BTreeMap<&str, Vec<Range<usize>>> = BTreeMap::new();
        for mutant in list["mutant"].as_array().unwrap() {
            let (row, edits) = (&mutant["row"], mutant["edits"].as_array().unwrap());
            assert!(edits.iter().any(|edit| edit["replace"].as_str().unwrap().contains("{on}")));
            for edit in edits {
                let [file, find] = ["file", "find"].map(|name| edit[name].as_str().unwrap());
                let source = read(file);
                assert_eq!(source.matches(find).count(), 1, "{row} in {file}");
                let start = source.find(find).unwrap();
                let (end, others) = (start + find.len(), taken.entry(file).or_default());
                assert!(others.iter().all(|o| o.end <= start || end <= o.start), "{row} overlaps");
                others.push(start..end);
            }
        }
    }
}
