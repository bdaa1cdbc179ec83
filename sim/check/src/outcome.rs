//! The result of a run: a verdict, the trace, coverage points and figures.

use crate::coverage::{Coverage, deserialize_counts};
use crate::expectation::{self, Unmet};
use crate::guarantee::{Guarantee, Violation};
use crate::history::History;
use detcd_timeline::record::Record;
use serde::{Deserialize, Serialize};
use sim_plan::Plan;
use sim_plan::fault::{Fault, FaultKind};
use std::collections::BTreeMap;

/// The result of one plan.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub plan: Plan,
    pub violation: Option<Violation>,
    pub trace_hash: u64,
    pub trace_lines: u64,
    /// All lines if they were requested, otherwise the last ones.
    pub trace: Vec<String>,
    pub coverage: Coverage,
    pub totals: Totals,
    /// The data of a timeline, if the whole trace was requested.
    pub record: Option<Record>,
    /// The client history, if the whole trace was requested.
    pub history: Option<History>,
}

/// Why a run failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RunFailed {
    #[error("seed {seed}: {violation}")]
    Violated { seed: u64, violation: Violation },
    #[error("seed {seed}: the run did not reach `{point}`, which is in `required_coverage`")]
    MissedCoverage { seed: u64, point: String },
    #[error("seed {seed}: {unmet}")]
    Unexpected { seed: u64, unmet: Unmet },
}

impl Outcome {
    /// Checks whether the run passed.
    ///
    /// # Errors
    /// Returns an error if the run violated a guarantee, differs from the plan's `expect`, or
    /// missed a coverage point in `required_coverage`.
    pub fn check(&self) -> Result<(), RunFailed> {
        let seed = self.plan.seed;
        if let Some(violation) = &self.violation {
            return Err(RunFailed::Violated { seed, violation: violation.brief() });
        }

        if let Some(expected) = &self.plan.expect {
            expectation::check(expected, self.record.as_ref())
                .map_err(|unmet| RunFailed::Unexpected { seed, unmet })?;
        }

        match self.plan.required_coverage.iter().find(|point| self.coverage.count(point) == 0) {
            Some(point) => Err(RunFailed::MissedCoverage { seed, point: point.clone() }),
            None => Ok(()),
        }
    }

    /// The outcome of a run that ended in a panic. Its other results are lost.
    pub fn panicked(plan: &Plan, text: String) -> Outcome {
        Outcome {
            plan: plan.clone(),
            violation: Some(Violation::new(Guarantee::NoPanic, None, text)),
            trace_hash: 0,
            trace_lines: 0,
            trace: Vec::new(),
            coverage: Coverage::default(),
            totals: Totals { runs: 1, ..Totals::default() },
            record: None,
            history: None,
        }
    }
}

/// Aggregate statistics for one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub runs: u64,
    pub simulated_ms: u64,
    pub operations: u64,
    pub acknowledged: u64,
    /// The number of operations that had to succeed, because no fault affected them, or because a
    /// persistent degradation required it.
    pub required_to_succeed: u64,
    /// Operations whose client never learned whether they took effect.
    pub unknown: u64,
    pub elections: u64,
    /// How often a member replaced entries that were durable on it.
    pub truncated_logs: u64,
    pub installed_snapshots: u64,
    pub faults: u64,
    /// The number of injected faults, by the name of their class.
    #[serde(deserialize_with = "deserialize_counts")]
    pub faults_by_class: BTreeMap<&'static str, u64>,
    pub faults_by_kind: BTreeMap<FaultKind, u64>,
    pub runs_with_fault: BTreeMap<FaultKind, u64>,
    /// Run counts by initial cluster size.
    pub clusters: BTreeMap<usize, u64>,
    /// Runs in which a majority lost data.
    pub majority_data_loss_runs: u64,
    /// Runs whose members were the pods of a StatefulSet.
    pub statefulset_runs: u64,
    /// The checks that ran after the healing, by name.
    #[serde(deserialize_with = "deserialize_counts")]
    pub post_heal_checks: BTreeMap<&'static str, u64>,
    /// Runs that acknowledged nothing after their first fault.
    pub silent_runs: u64,
    /// Runs with 3 members or more, 3 faults or more and 50 acknowledged operations or more.
    pub full_runs: u64,
}

impl Totals {
    /// Counts a fault of a single run.
    pub fn note_fault(&mut self, fault: &Fault) {
        self.faults += 1;
        *self.faults_by_class.entry(fault.class()).or_default() += 1;
        *self.faults_by_kind.entry(fault.kind()).or_default() += 1;
        self.runs_with_fault.insert(fault.kind(), 1);
    }

    pub fn add(&mut self, other: &Totals) {
        self.runs += other.runs;
        self.simulated_ms += other.simulated_ms;
        self.operations += other.operations;
        self.acknowledged += other.acknowledged;
        self.required_to_succeed += other.required_to_succeed;
        self.unknown += other.unknown;
        self.elections += other.elections;
        self.truncated_logs += other.truncated_logs;
        self.installed_snapshots += other.installed_snapshots;
        self.faults += other.faults;
        self.silent_runs += other.silent_runs;
        self.full_runs += other.full_runs;
        self.majority_data_loss_runs += other.majority_data_loss_runs;
        self.statefulset_runs += other.statefulset_runs;

        add_counts(&mut self.faults_by_class, &other.faults_by_class);
        add_counts(&mut self.faults_by_kind, &other.faults_by_kind);
        add_counts(&mut self.runs_with_fault, &other.runs_with_fault);
        add_counts(&mut self.clusters, &other.clusters);
        add_counts(&mut self.post_heal_checks, &other.post_heal_checks);
    }
}

fn add_counts<K: Copy + Ord>(sums: &mut BTreeMap<K, u64>, counts: &BTreeMap<K, u64>) {
    for (key, count) in counts {
        *sums.entry(*key).or_default() += count;
    }
}
