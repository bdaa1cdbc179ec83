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
    pub plan: Plan,
    pub violation: Option<Violation>,
    /// A search of a checker ran out of steps.
    pub inconclusive: bool,
    pub trace_hash: u64,
    pub trace_lines: u64,
    /// All lines if they were requested, otherwise the last ones.
    pub trace: Vec<String>,
    pub coverage: Coverage,
    pub totals: Totals,
    /// The data of a timeline, if the whole trace was requested.
    pub record: Option<Record>,
    /// The history of the clients, if the whole trace was requested.
    pub history: Option<History>,
}

impl Outcome {
    /// The verdict. The error names the seed and the first guarantee that was violated.
    pub fn check(&self) -> Result<(), String> {
        let seed = self.plan.seed;
        self.violation.as_ref().map_or(Ok(()), |violation| Err(format!("seed {seed}: {violation}")))
    }

    /// The outcome of a run that ended in a panic. Its other results are lost.
    pub fn panicked(plan: &Plan, text: String) -> Outcome {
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
pub struct Totals {
    pub runs: u64,
    pub simulated_ms: u64,
    pub operations: u64,
    pub acknowledged: u64,
    pub unknown: u64,
    pub elections: u64,
    pub faults: u64,
    /// Faults by class.
    pub drawn: BTreeMap<&'static str, u64>,
    /// Runs that acknowledged nothing after their first fault.
    pub silent_runs: u64,
    /// Runs with 3 to 5 members, 5 faults or more and 100 acknowledged operations or more.
    pub full_runs: u64,
    pub inconclusive_runs: u64,
    /// The most tasks that a member had.
    pub tasks_max: u64,
    /// The highest number of records that a task looked at without letting others run.
    pub step_records_max: u64,
}

impl Totals {
    /// Notes how many tasks a member has.
    pub fn note_tasks(&mut self, tasks: u64) {
        self.tasks_max = self.tasks_max.max(tasks);
    }

    /// Notes how many records a task looked at without letting others run.
    pub fn note_step(&mut self, records: u64) {
        self.step_records_max = self.step_records_max.max(records);
    }

    pub fn add(&mut self, other: &Totals) {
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
