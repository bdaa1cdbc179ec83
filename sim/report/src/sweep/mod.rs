//! Runs many seeds on all cores, continues after failures, and collects the results.

mod interrupt;
mod junit;
mod progress;
mod record;
mod report;
mod report_file;
mod shard;
#[cfg(test)]
mod tests;

pub use interrupt::DeferredSignals;
pub use junit::JUNIT_FILE;
pub use record::Origin;
pub use report::Report;
pub use report_file::read_reports;
pub use shard::Shard;

use crate::threads;
use anyhow::Result;
use detcd_env::escape::printable;
use detcd_env::locks::Mutex;
use progress::Progress;
use record::Record;
use report::count_seeds;
use report_file::ReportFile;
use sim_check::outcome::Outcome;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// How often a sweep checks for an interruption while no seed finishes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a sweep runs for each seed.
#[derive(Clone)]
pub struct Subject<'a> {
    pub origin: Origin,
    pub run: Arc<dyn Fn(u64) -> Outcome + Send + Sync + 'a>,
}

/// The body of a thread that runs seeds.
type Worker<'a> = Box<dyn FnOnce() + Send + 'a>;

/// Which seeds to run, and how.
#[derive(Clone)]
pub struct Sweep<'a> {
    pub first: u64,
    /// The sweep ends after this number of seeds, which all shards share, or after `time`,
    /// whichever comes first.
    pub seeds: Option<u64>,
    pub time: Option<Duration>,
    /// The number of threads; 0 is one for each core.
    pub jobs: usize,
    pub subject: Subject<'a>,
    pub shard: Shard,
    /// Results are appended to this file, and the seeds that it already has are skipped.
    pub report_file: Option<PathBuf>,
    /// The name of the `#[test]` function, if the sweep is part of one.
    pub test_name: Option<String>,
}

impl Sweep<'static> {
    /// Runs the seeds, and prints failures and progress meanwhile. The result includes everything
    /// in the report file. Once `is_interrupted`, this returns without waiting for running seeds.
    ///
    /// Fails if the report file belongs to another sweep, or cannot be read or written.
    pub fn run(&self, is_interrupted: &dyn Fn() -> bool) -> Result<Report> {
        let spawn = |work| thread::Builder::new().spawn(work).expect("failed to spawn a thread");
        let mut workers = Vec::new();
        // `println!` would panic if the output is closed, and skip the caller's cleanup.
        let print = |line: &str| drop(writeln!(io::stdout(), "{line}"));
        let report = self.run_on(&mut |work| workers.push(spawn(work)), &print, is_interrupted)?;
        if !is_interrupted() {
            for worker in workers {
                worker.join().expect("worker panicked");
            }
        }
        Ok(report)
    }
}

impl<'a> Sweep<'a> {
    /// An unsharded sweep without a time limit or a report file.
    pub fn new(first: u64, seeds: Option<u64>, jobs: usize, subject: Subject<'a>) -> Sweep<'a> {
        Sweep {
            first,
            seeds,
            time: None,
            jobs,
            subject,
            shard: Shard::WHOLE,
            report_file: None,
            test_name: None,
        }
    }

    /// Like [`run`](Sweep::run), for a subject that borrows, and so cannot be abandoned.
    pub fn run_to_end(&self) -> Result<Report> {
        // `cargo test` captures only the output of this macro.
        let print = |line: &str| println!("{line}");
        thread::scope(|scope| self.run_on(&mut |work| drop(scope.spawn(work)), &print, &|| false))
    }

    fn run_on(
        &self,
        spawn: &mut dyn FnMut(Worker<'a>),
        print: &dyn Fn(&str),
        is_interrupted: &dyn Fn() -> bool,
    ) -> Result<Report> {
        let (mut file, mut report) = self.resume(print)?;
        let mut progress = Progress::new(self.remaining(&report), self.time);
        progress.test_name.clone_from(&self.test_name);
        let records = self.start_workers(&report, spawn);

        while !is_interrupted() {
            progress.show(&report);
            let record = match records.recv_timeout(POLL_INTERVAL) {
                Ok(record) => record,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => break,
            };

            if let Some(file) = &mut file {
                file.append(&record)?;
            }
            let seed = record.seed;
            report.add(record)?;
            progress.finished_seeds += 1;
            match report.failures.get(&seed) {
                // A test ends with its own report, which has the command for one failure.
                Some(violation) if self.test_name.is_some() => {
                    let text = violation.to_string();
                    let text = printable(text.lines().next().unwrap_or_default());
                    progress.suspend(|| print(&format!("seed {seed} failed: {text}")));
                }
                Some(_) => progress.suspend(|| print(&report.failure(seed))),
                None => {}
            }
        }

        report.took += progress.elapsed();
        Ok(report)
    }

    /// The text that is printed at the end of the sweep.
    pub fn summary(&self, report: &Report, is_interrupted: bool) -> String {
        report.summary(&self.remarks(report, is_interrupted))
    }

    /// What the verdict should say about the seeds that have not run.
    pub fn remarks(&self, report: &Report, is_interrupted: bool) -> Vec<String> {
        let mut remarks = Vec::new();
        if self.shard != Shard::WHOLE {
            remarks.push(format!("shard {}", self.shard));
        }

        let reason = if is_interrupted { "interrupted" } else { "time limit reached" };
        match self.remaining(report) {
            Some(count @ 1..) => remarks.push(format!("{reason} with {count} remaining")),
            _ if is_interrupted => remarks.push(reason.into()),
            _ => {}
        }
        remarks
    }

    /// Opens the report file, if there is one, and prints the failures that it has.
    fn resume(&self, print: &dyn Fn(&str)) -> Result<(Option<ReportFile>, Report)> {
        let origin = self.subject.origin.clone();
        let Some(path) = &self.report_file else { return Ok((None, Report::new(origin))) };

        let (file, report) = ReportFile::open(path, origin.with_checksum()?)?;
        if !report.seeds.is_empty() {
            print(&format!("resuming: the report has {}", count_seeds(report.seeds.len() as u64)));
            report.list_failures().lines().for_each(print);
        }
        Ok((Some(file), report))
    }

    /// The seeds of all shards, unless only the time is limited.
    fn range(&self) -> Option<Range<u64>> {
        self.seeds.map(|seeds| self.first..self.first + seeds)
    }

    /// How many seeds of this shard have no result yet, unless only the time is limited.
    fn remaining(&self, report: &Report) -> Option<u64> {
        let range = self.range()?;
        let done = report.seeds.range(range.clone()).filter(|(it, _)| self.shard.contains(**it));
        Some(self.shard.count_in(&range) - done.count() as u64)
    }

    /// Starts the threads that run the seeds which `report` lacks. They wait while the channel is
    /// full, and stop when it is closed.
    fn start_workers(
        &self,
        report: &Report,
        spawn: &mut dyn FnMut(Worker<'a>),
    ) -> Receiver<Record> {
        let Sweep { shard, time, .. } = *self;
        let began = Instant::now();
        let done: BTreeSet<u64> = report.seeds.keys().copied().collect();
        let seeds = self.range().unwrap_or(self.first..u64::MAX);
        let seeds = seeds
            .filter(move |seed| shard.contains(*seed) && !done.contains(seed))
            .take_while(move |_| time.is_none_or(|time| began.elapsed() < time));
        let seeds = Arc::new(Mutex::new(seeds));

        // A sweep with a time limit is complete even if seeds remain.
        let planned = if time.is_some() { None } else { self.range() };
        let jobs = threads::count(self.jobs);
        let (sender, receiver) = mpsc::sync_channel(jobs);
        for _ in 0..jobs {
            let seeds = seeds.clone();
            let sender = sender.clone();
            let origin = report.origin.clone();
            let planned = planned.clone();
            let run = self.subject.run.clone();
            spawn(Box::new(move || {
                for seed in std::iter::from_fn(|| seeds.lock().next()) {
                    let began = Instant::now();
                    let outcome = run(seed);
                    let record =
                        Record::new(origin.clone(), planned.clone(), outcome, began.elapsed());
                    if sender.send(record).is_err() {
                        return;
                    }
                }
            }));
        }
        receiver
    }
}
