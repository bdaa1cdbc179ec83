//! The result of a run: a verdict, the trace, coverage points and figures.

use crate::checker::{Guarantee, Violation};
use crate::coverage::Coverage;
use crate::history::History;
use crate::plan::Plan;
use detcd_timeline::record::Record;
use std::collections::BTreeMap;

/// The result of one plan.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub(crate) plan: Plan,
    pub(crate) violation: Option<Violation>,
    /// A search of a checker ran out of steps.
    pub(crate) inconclusive: bool,
    pub(crate) trace_hash: u64,
    pub(crate) trace_lines: u64,
    /// All lines if they were requested, otherwise the last ones.
    pub(crate) trace: Vec<String>,
    pub(crate) coverage: Coverage,
    pub(crate) totals: Totals,
    /// The data of a timeline, if the whole trace was requested.
    pub(crate) record: Option<Record>,
    /// The history of the clients, if the whole trace was requested.
    pub(crate) history: Option<History>,
}

impl Outcome {
    /// The verdict. The error names the seed and the first guarantee that was violated.
    pub fn check(&self) -> Result<(), String> {
        let seed = self.plan.seed;
        self.violation.as_ref().map_or(Ok(()), |violation| Err(format!("seed {seed}: {violation}")))
    }

    /// The outcome of a run that ended in a panic. Its other results are lost.
    pub(crate) fn panicked(plan: &Plan, text: String) -> Outcome {
        Outcome {
            plan: plan.clone(),
            violation: Some(Violation::new(Guarantee::NoPanic, None, text)),
            inconclusive: false,
            trace_hash: 0,
            trace_lines: 0,
            trace: Vec::new(),
            coverage: Coverage::default(),
            totals: Totals::default(),
            record: None,
            history: None,
        }
    }
}

/// Sums over one run or many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) runs: u64,
    pub(crate) simulated_ms: u64,
    pub(crate) operations: u64,
    pub(crate) acknowledged: u64,
    pub(crate) unknown: u64,
    pub(crate) elections: u64,
    pub(crate) faults: u64,
    /// Faults by class.
    pub(crate) drawn: BTreeMap<&'static str, u64>,
    /// Runs that acknowledged nothing after their first fault.
    pub(crate) silent_runs: u64,
    /// Runs with 3 to 5 members, 5 faults or more and 100 acknowledged operations or more.
    pub(crate) full_runs: u64,
    pub(crate) inconclusive_runs: u64,
    /// The most tasks that a member had.
    pub(crate) tasks_max: u64,
    /// The highest number of records that a task looked at without letting others run.
    pub(crate) step_records_max: u64,
}

impl Totals {
    /// Notes how many tasks a member has.
    pub(crate) fn note_tasks(&mut self, tasks: u64) {
        self.tasks_max = self.tasks_max.max(tasks);
    }

    /// Notes how many records a task looked at without letting others run.
    pub(crate) fn note_step(&mut self, records: u64) {
        self.step_records_max = self.step_records_max.max(records);
    }

    pub(crate) fn add(&mut self, other: &Totals) {
        self.runs += other.runs;
        self.simulated_ms += other.simulated_ms;
        self.operations += other.operations;
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.elections += other.elections;
        self.faults += other.faults;
        self.silent_runs += other.silent_runs;
        self.full_runs += other.full_runs;
        self.inconclusive_runs += other.inconclusive_runs;
        self.note_tasks(other.tasks_max);
        self.note_step(other.step_records_max);
        for (class, count) in &other.drawn {
            *self.drawn.entry(class).or_default() += count;
        }
    }
}
