//! Sums up the results of a sweep's seeds.

use super::record::{Origin, Record};
use crate::summary;
use anyhow::{Result, bail, ensure};
use detcd_env::escape::{printable, printable_lines};
use sim_check::coverage::{self, Coverage};
use sim_check::guarantee::Violation;
use sim_check::outcome::Totals;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The length at which the list of failures cuts a violation short.
const VIOLATION_CHARS_MAX: usize = 400;

/// The results of a sweep.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub origin: Origin,
    pub totals: Totals,
    pub coverage: Coverage,
    pub(super) seeds: BTreeMap<u64, SeedResult>,
    /// The failed seeds with their violations.
    pub failures: BTreeMap<u64, Violation>,
    /// The start and end of each range of seeds that a sweep set out to run.
    planned: BTreeSet<(u64, u64)>,
    /// The duration of the sweep. Seeds from a report file count as if they ran on one thread.
    pub(super) took: Duration,
}

/// What a report keeps about each seed.
#[derive(Clone, Debug)]
pub(super) struct SeedResult {
    trace_hash: String,
    pub(super) took: Duration,
}

impl Report {
    pub(super) fn new(origin: Origin) -> Report {
        Report { origin, ..Report::default() }
    }

    /// Adds the result of a seed, unless the report already has it.
    ///
    /// Fails if the record has another origin, or contradicts an earlier one.
    pub(super) fn add(&mut self, record: Record) -> Result<()> {
        let Record { origin, seed, trace_hash, violation, .. } = record;
        ensure!(
            origin.matches(&self.origin),
            "seed {seed} was run by {origin}, but this sweep is of {}; each build and set of \
             filters needs its own report",
            self.origin
        );
        self.planned.extend(record.sweep.map(|seeds| (seeds.start, seeds.end)));

        if let Some(known) = self.seeds.get(&seed) {
            ensure!(
                known.trace_hash == trace_hash && self.failures.get(&seed) == violation.as_ref(),
                "seed {seed} has two different results (trace hashes {} and {trace_hash}): the \
                 report was edited, or the run is not deterministic",
                known.trace_hash
            );
            return Ok(());
        }

        let took = Duration::from_millis(record.took_ms);
        self.seeds.insert(seed, SeedResult { trace_hash, took });
        self.failures.extend(violation.map(|violation| (seed, violation)));
        self.totals.add(&record.totals);
        self.coverage.add(&record.coverage);
        Ok(())
    }

    /// The number of seeds that have a result.
    pub fn seed_count(&self) -> usize {
        self.seeds.len()
    }

    /// The sum of the times that the seeds took.
    pub(super) fn seeds_took(&self) -> Duration {
        self.seeds.values().map(|result| result.took).sum()
    }

    /// Describes the planned seeds without a result, as when a shard was killed or left out.
    pub fn missing(&self) -> Option<String> {
        let mut count = 0;
        let mut lowest = None;
        // The ranges may overlap, and are sorted by their start.
        let mut counted_to = 0;
        for &(start, end) in &self.planned {
            let mut seeds = start.max(counted_to)..end;
            if seeds.is_empty() {
                continue;
            }
            counted_to = end;
            count += seeds.end - seeds.start - self.seeds.range(seeds.clone()).count() as u64;
            lowest = lowest.or_else(|| seeds.find(|seed| !self.seeds.contains_key(seed)));
        }

        let lowest = lowest?;
        Some(format!("no result for {}, from seed {lowest} on", count_seeds(count)))
    }

    /// Formats the failure of a seed, with the command to reproduce it.
    pub(super) fn failure(&self, seed: u64) -> String {
        let violation = self.failures[&seed].to_string();
        let short: String = violation.chars().take(VIOLATION_CHARS_MAX).collect();
        let build = &self.origin.build;
        let command = self.origin.replay_command(seed);
        printable_lines(&format!("FAILED seed {seed} of {build}: {short}\n  reproduce: {command}"))
    }

    /// Formats all failures, each with a line end.
    pub fn list_failures(&self) -> String {
        self.failures.keys().map(|seed| self.failure(*seed) + "\n").collect()
    }

    /// The line that says how many seeds have passed, followed by `remarks`.
    pub fn verdict(&self, remarks: &[String]) -> String {
        let runs = self.seeds.len() as u64;
        let mut text = match self.failures.len() {
            0 => format!("\n{} passed", count_seeds(runs)),
            failed => format!("\n{failed} of {runs} seeds FAILED"),
        };
        let range = self.seeds.keys().next().zip(self.seeds.keys().next_back());
        if let Some((lowest, highest)) = range {
            text += &format!(" (seeds {lowest} to {highest})");
        }
        for remark in remarks {
            text += &format!("; {remark}");
        }
        text + "\n"
    }

    /// The text that is printed at the end of a sweep: the verdict, and the totals.
    pub fn summary(&self, remarks: &[String]) -> String {
        let mut text = self.verdict(remarks);
        let Some(lowest) = self.seeds.keys().next() else { return text };
        let seed = self.failures.keys().next().unwrap_or(lowest);
        text += &summary::summary(&self.totals, &self.coverage, self.took);
        text + &format!("Replay one: {}\n", printable(&self.origin.replay_command(*seed)))
    }

    /// Checks that the sweep found no failure.
    pub fn check(&self) -> Result<()> {
        if !self.failures.is_empty() {
            bail!("{} of {} seeds failed", self.failures.len(), self.seeds.len());
        }
        Ok(())
    }

    /// Checks that the default sweep was thorough enough to find bugs: its runs must inject faults
    /// into a working cluster and reach all required coverage points.
    pub fn check_coverage(&self) -> Result<()> {
        let Totals { runs, silent_runs, full_runs, .. } = self.totals;
        // At most 5% of the runs may have no successful call after their first fault.
        if silent_runs * 20 > runs {
            bail!("{silent_runs} of {runs} seeds acknowledged no request after a fault");
        }
        if full_runs * 2 < runs {
            bail!("only {full_runs} of {runs} seeds have 3 members, 3 faults and 50 responses");
        }

        for guarantee in coverage::must_be_exercised() {
            if self.coverage.exercised(guarantee) == 0 {
                bail!("the {guarantee:?} checker was not exercised by any seed");
            }
        }

        let missing = self.coverage.missing(coverage::REQUIRED);
        if !missing.is_empty() {
            bail!("coverage points that were never reached: {}", missing.join(", "));
        }
        let missing = self.coverage.missing_errors();
        if !missing.is_empty() {
            bail!("errors that no call returned: {}", missing.join(", "));
        }
        Ok(())
    }
}

/// Formats a number of seeds, such as `1 seed`.
pub(super) fn count_seeds(count: u64) -> String {
    format!("{count} seed{}", if count == 1 { "" } else { "s" })
}
