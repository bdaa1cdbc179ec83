//! Runs plans in the instrumented build, which `cargo sim mutants` needs.
//!
//! That build adds a probe to every condition, statement and comparison of the server. Such a place
//! is called a *site*. The probe sets *marks*, bits that say how a run has reached the site. It can
//! also turn the site into a mutant, for example by negating the condition.

mod case;
mod cpu_time;
pub(crate) mod mutants;
mod probe;
mod site;
mod unreached;

use anyhow::{Result, bail};
use case::{Case, CaseResult};
use sim_report::isolation::isolated;
use sim_report::threads;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;

/// A run that takes longer than this, in real time, is considered to hang.
const RUN_MAX: Duration = Duration::from_secs(600);

// The mark bits, which must match `sim/instrument/src/switches.rs`.
/// A condition was true, or a statement was reached.
const MARK_TRUE: u8 = 1;
/// A condition was false.
const MARK_FALSE: u8 = 2;
/// The operands of a comparison were equal.
const MARK_EQUAL: u8 = 4;

/// The result of a run in the instrumented build.
struct Probed {
    result: CaseResult,
    /// The marks of each instrumented code location, indexed by its number.
    marks: Vec<u8>,
    cpu_ms: u64,
}

/// Builds the instrumented simulator, and replaces this process by it, with the same arguments.
/// Only the known bugs and the files whose path starts with one of `prefixes` are instrumented.
/// Does nothing if this process is instrumented already.
fn exec_instrumented(prefixes: &[String]) -> Result<()> {
    let is_instrumented = probe::SITES.lines().next().is_some();
    if is_instrumented {
        return Ok(());
    }

    let built = Command::new("cargo")
        .args(["run", "--quiet", "--manifest-path", "sim/instrument/Cargo.toml"])
        .args(["--target-dir", "target/instrumented/tool"])
        .args(prefixes)
        .status();
    if !built.is_ok_and(|status| status.success()) {
        bail!("failed to build the instrumented simulator");
    }

    // `exec` returns only if it fails.
    let error = Command::new("target/instrumented/sim").args(std::env::args().skip(1)).exec();
    Err(error.into())
}

/// Runs a case and collects its code coverage. A panic or a hang counts as a failure.
fn run_probed(case: &Case) -> Probed {
    // Threads cannot be killed, so a hung run leaks its thread.
    let (sender, receiver) = channel();
    let job = case.clone();
    std::thread::Builder::new()
        .spawn(move || {
            let result = isolated(job.seed(), move || run_on_this_thread(&job));
            sender.send(result).ok()
        })
        .expect("failed to spawn a thread");

    let guarantee = match receiver.recv_timeout(RUN_MAX) {
        Ok(Ok(probed)) => return probed,
        Ok(Err(_)) => "NoPanic".to_string(),
        Err(_) => "Termination".to_string(),
    };
    Probed { result: CaseResult::Failed { guarantee }, marks: Vec::new(), cpu_ms: 0 }
}

/// Runs a case. The thread must be new, because coverage and CPU time are recorded per thread.
fn run_on_this_thread(case: &Case) -> Probed {
    let result = case.run();
    Probed { result, marks: probe::marks(), cpu_ms: cpu_time::of_thread().as_millis() as u64 }
}

/// Runs `work` on `jobs` threads, or on one for each core if that is 0, and joins the results.
fn on_threads<T: Send>(jobs: usize, work: impl Fn() -> Result<Vec<T>> + Sync) -> Result<Vec<T>> {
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
    fn known_mutants_match_the_source() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
        let list: toml::Table = read("sim/mutants.toml").parse().unwrap();
        let mut taken: BTreeMap<&str, Vec<Range<usize>>> = BTreeMap::new();
        for mutant in list["mutant"].as_array().unwrap() {
            let row = &mutant["row"];
            let edits = mutant["edits"].as_array().unwrap();
            assert!(edits.iter().any(|edit| edit["replace"].as_str().unwrap().contains("{on}")));
            for edit in edits {
                let [file, find] = ["file", "find"].map(|name| edit[name].as_str().unwrap());
                let source = read(file);
                assert_eq!(source.matches(find).count(), 1, "{row} in {file}");
                let start = source.find(find).unwrap();
                let end = start + find.len();
                let others = taken.entry(file).or_default();
                assert!(others.iter().all(|o| o.end <= start || end <= o.start), "{row} overlaps");
                others.push(start..end);
            }
        }
    }
}
