//! Runs every etcdctl command under every fault, with etcdctl and with `detcdctl`, and compares the
//! exit status, the output, the time to exit and the effect on the store.
//!
//! Each run has a detcd member of its own. `testdata/failures/commands.txt` lists the commands, and
//! `differences.txt` the accepted differences. `DETCD_CELLS=TEXT` runs only the cells whose name,
//! `FAULT: COMMAND`, contains the text. `DETCD_VERBOSE=true` also prints accepted differences.

mod fault;
mod run;
mod store;

use crate::support::settings;
use anyhow::{Context, Result, ensure};
use fault::{Fault, Leaderless};
use harness::{Run, scratch_dir};
use run::Outcome;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, thread};

/// The number of concurrent cells. Most of them only wait for a timeout.
const WORKER_COUNT: usize = 12;
/// Exit times may differ by this much, which covers the probes for `detcdctl`'s hints.
const EXIT_TIME_TOLERANCE: Duration = Duration::from_secs(3);

/// One command under one fault.
#[derive(Clone, Copy)]
struct Cell<'a> {
    fault: Fault,
    line: &'a str,
}

impl Cell<'_> {
    fn name(&self) -> String {
        format!("{:?}: {}", self.fault, self.line)
    }
}

/// A line of `differences.txt`: `FAULTS | COMMANDS | ASPECTS`.
struct Accepted<'a> {
    faults: Vec<&'a str>,
    /// Prefixes of command lines.
    commands: Vec<&'a str>,
    aspects: Vec<&'a str>,
}

impl<'a> Accepted<'a> {
    fn parse(line: &'a str) -> Result<Accepted<'a>> {
        let mut columns = line.split('|').map(|column| column.split(',').map(str::trim).collect());
        let mut next = || columns.next().with_context(|| format!("too few columns: {line}"));
        Ok(Accepted { faults: next()?, commands: next()?, aspects: next()? })
    }

    fn covers(&self, cell: Cell, aspect: &str) -> bool {
        let fault = format!("{:?}", cell.fault);
        self.faults.iter().any(|name| *name == "*" || *name == fault)
            && self.commands.iter().any(|start| *start == "*" || cell.line.starts_with(start))
            && self.aspects.contains(&aspect)
    }
}

/// The outcomes of one cell.
struct Comparison<'a> {
    cell: Cell<'a>,
    expected: Outcome,
    found: Outcome,
}

impl Comparison<'_> {
    /// The aspects in which the tools differ.
    fn differences(&self) -> Vec<&'static str> {
        let Comparison { expected, found, .. } = self;
        let aspects = [
            ("status", expected.status != found.status),
            ("stdout", expected.stdout != found.stdout),
            ("error", expected.error != found.error),
            ("time", expected.elapsed.abs_diff(found.elapsed) > EXIT_TIME_TOLERANCE),
            ("store", expected.store != found.store),
        ];
        aspects.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect()
    }

    fn print(&self) {
        let Comparison { cell, expected, found } = self;
        let title = format!("{} differs in {:?}", cell.name(), self.differences());
        println!("{title}\n  etcdctl:  {expected:?}\n  detcdctl: {found:?}");
    }

    fn is_accepted(&self, accepted: &[Accepted]) -> bool {
        let is_covered = |aspect| accepted.iter().any(|rule| rule.covers(self.cell, aspect));
        self.differences().into_iter().all(is_covered)
    }
}

pub(crate) fn run() -> Result<()> {
    let etcdctl = settings::tool("DETCD_ETCDCTL")?;
    let commands = read("commands.txt")?;
    let differences = read("differences.txt")?;
    let accepted: Vec<_> =
        differences.iter().map(|line| Accepted::parse(line)).collect::<Result<_>>()?;
    check_is_complete(&etcdctl, &commands)?;

    let filter = settings::value("DETCD_CELLS", String::new());
    let mut cells = Vec::new();
    for line in &commands {
        let faults = Fault::ALL.into_iter().filter(|fault| fault.applies_to(line));
        cells.extend(faults.map(|fault| Cell { fault, line }));
    }
    cells.retain(|cell| cell.name().contains(&filter));
    let cell_count = cells.len();

    // On a busy machine either tool can miss a timeout, so a difference must occur twice.
    let leaderless = Leaderless::start()?;
    let (mut passed, suspects): (Vec<_>, Vec<_>) = compare_all(cells, &etcdctl, &leaderless)?
        .into_iter()
        .partition(|comparison| comparison.is_accepted(&accepted));
    let suspects = suspects.iter().map(|comparison| comparison.cell).collect();

    let mut failure_count = 0;
    for comparison in compare_all(suspects, &etcdctl, &leaderless)? {
        if comparison.is_accepted(&accepted) {
            passed.push(comparison);
            continue;
        }
        failure_count += 1;
        comparison.print();
    }

    let equal_count = passed.iter().filter(|it| it.differences().is_empty()).count();
    println!(
        "{cell_count} cells of {} commands and {} faults: {equal_count} equal, {} accepted",
        commands.len(),
        Fault::ALL.len(),
        passed.len() - equal_count
    );
    ensure!(failure_count == 0, "{failure_count} cells differ unexpectedly");
    Ok(())
}

/// The lines of a file in `testdata/failures`, without comments and blank lines.
fn read(name: &str) -> Result<Vec<String>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/external/testdata/failures");
    let text = fs::read_to_string(dir.join(name))?;
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(lines.map(String::from).collect())
}

/// Fails unless `commands` covers each command that etcdctl offers for shell completion.
fn check_is_complete(etcdctl: &Path, commands: &[String]) -> Result<()> {
    let subcommands = |parent: &[&str]| -> Result<BTreeSet<String>> {
        let listed = Command::new(etcdctl).arg("__complete").args(parent).arg("").try_run_ok()?;
        let names = listed.lines().filter_map(|line| line.split_once('\t'));
        Ok(names.map(|(name, _)| name.to_string()).collect())
    };

    let mut names = subcommands(&[])?;
    ensure!(names.contains("put"), "this test needs etcdctl 3.7");
    // These only print text about the tool itself.
    names.retain(|name| !["completion", "help", "options"].contains(&&name[..]));

    for name in names.clone() {
        names.extend(subcommands(&[&name])?.iter().map(|child| format!("{name} {child}")));
    }
    names.retain(|name| !commands.iter().any(|line| line.starts_with(name)));
    ensure!(names.is_empty(), "commands.txt lacks {names:?}");
    Ok(())
}

/// Runs the cells concurrently, and returns their comparisons sorted by name.
fn compare_all<'a>(
    cells: Vec<Cell<'a>>,
    etcdctl: &Path,
    leaderless: &Leaderless,
) -> Result<Vec<Comparison<'a>>> {
    // Scripts call `detcdctl` by etcdctl's name, under which our image installs it.
    let dir = scopeguard::guard(scratch_dir("etcdctl")?, |dir| drop(fs::remove_dir_all(dir)));
    let detcdctl = &*dir.join("etcdctl");
    std::os::unix::fs::symlink(harness::binary("detcdctl"), detcdctl)?;

    let queue = Mutex::new(cells);
    let next_cell = || queue.lock().unwrap().pop();

    let work = || -> Result<Vec<Comparison<'a>>> {
        let mut comparisons = Vec::new();
        while let Some(cell) = next_cell() {
            let observe = |tool| {
                run::observe(tool, cell.line, cell.fault, leaderless).with_context(|| cell.name())
            };
            let (expected, found) = thread::scope(|scope| {
                let expected = scope.spawn(|| observe(etcdctl));
                let found = observe(detcdctl);
                (expected.join().unwrap(), found)
            });

            let comparison = Comparison { cell, expected: expected?, found: found? };
            if settings::is_verbose() && !comparison.differences().is_empty() {
                comparison.print();
            }
            comparisons.push(comparison);
        }
        Ok(comparisons)
    };

    thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKER_COUNT).map(|_| scope.spawn(work)).collect();
        let mut all = Vec::new();
        for worker in workers {
            all.extend(worker.join().unwrap()?);
        }
        all.sort_by_key(|comparison| comparison.cell.name());
        Ok(all)
    })
}
