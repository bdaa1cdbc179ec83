//! The oracle, which decides whether a run passes.

use crate::checker::{Checked, Checker, Row, Run};
use crate::checkers::TABLE;
use crate::coverage::Coverage;
use crate::errors::{Moment, PEER_CALL_FAILED, name_of};
use crate::guarantee::{Guarantee, Violation};
use crate::history::rejections::error_of;
use crate::observation::Observation;
use crate::view::View;
use sim_machine::clock::SimClock;
use sim_machine::time::Nanos;
use sim_plan::Plan;
use std::collections::{BTreeMap, BTreeSet};

/// Passes each observation of a run to the checkers that the table in `checkers/mod.rs` selects,
/// and then adds it to the [`View`].
pub struct Oracle {
    view: View,
    checkers: Vec<Instance>,
    coverage: Coverage,
    required_calls: BTreeSet<usize>,
    is_history_checked: bool,
    verdict: Option<Violation>,
}

/// A checker with its rows of the table.
struct Instance {
    checker: Box<dyn Checker>,
    rows: Vec<&'static Row>,
    /// The rows for the current kind of run and phase.
    selected: Vec<&'static Row>,
}

impl Instance {
    /// Whether the table exempts the run from a guarantee of this checker. One that the rows forgot
    /// to list is never exempt.
    fn is_exempt(&self, guarantee: Guarantee) -> bool {
        let lists = |row: &&Row| row.guarantees.contains(&guarantee);
        self.rows.iter().any(lists) && !self.selected.iter().any(lists)
    }
}

impl Oracle {
    /// The oracle for a run of `plan`. `ids` maps the ID of each initial member to its slot.
    pub fn new(plan: &Plan, ids: BTreeMap<u64, usize>) -> Oracle {
        let mut checkers: Vec<Instance> = Vec::new();
        for row in TABLE {
            match checkers.iter_mut().find(|known| (known.rows[0].name)() == (row.name)()) {
                Some(known) => known.rows.push(row),
                None => {
                    let checker = (row.create)();
                    checkers.push(Instance { checker, rows: vec![row], selected: Vec::new() });
                }
            }
        }

        let mut oracle = Oracle {
            view: View::new(plan, ids),
            checkers,
            coverage: Coverage::default(),
            required_calls: BTreeSet::new(),
            is_history_checked: false,
            verdict: None,
        };
        oracle.select_rows();
        oracle
    }

    /// Sets the clocks of the members, which the history records with each entry and call.
    pub fn set_clocks(&mut self, clocks: Vec<SimClock>) {
        self.view.clocks = clocks;
    }

    /// Moves the time forward, so that the view's faults and grace periods end on time.
    pub fn advance(&mut self, now: Nanos) {
        self.view.now = now;
        self.view.ledger.advance(now);
    }

    /// Checks and records an observation, and returns the violations that it reveals.
    pub fn observe(&mut self, observation: Observation<'_>) -> Vec<Violation> {
        let mut violations = Vec::new();
        for position in 0..self.checkers.len() {
            violations
                .extend(self.ask(position, |checker, run| checker.observe(&observation, run)));
        }
        if self.verdict.is_none() {
            self.verdict = violations.first().cloned();
        }

        match observation {
            Observation::Restored { .. } => self.is_history_checked = false,
            Observation::PeerCallFailed { name, moment } => {
                self.coverage.record_error(name, PEER_CALL_FAILED, moment);
            }
            Observation::Returned { number, outcome: Err(status), .. }
                if let Some(error) = error_of(status) =>
            {
                let rpc = self.view.history.calls[number].request.name();
                self.coverage.record_error(rpc, name_of(&error), Moment::Any);
            }
            _ => {}
        }
        let selection = (self.view.kind, self.view.phase);
        let facts = self.view.record(observation);
        if selection != (self.view.kind, self.view.phase) {
            self.select_rows();
        }

        for (member, fact) in facts {
            violations.extend(self.observe(Observation::Fact { member, fact }));
        }
        violations
    }

    /// Ends the history and checks it, unless that was done before. Returns the first violation.
    pub fn check_history(&mut self) -> Option<Violation> {
        if std::mem::replace(&mut self.is_history_checked, true) {
            return None;
        }
        self.view.end_history();
        let violation = (0..self.checkers.len())
            .find_map(|position| self.ask(position, |checker, run| checker.finish(run)));
        self.select_rows();

        // A wrong response says more about a bug than a cluster that is stuck.
        let is_replaced =
            self.verdict.as_ref().is_none_or(|it| it.guarantee == Guarantee::Liveness);
        if violation.is_some() && is_replaced {
            self.verdict.clone_from(&violation);
        }
        violation
    }

    /// Records that the run has reached a coverage point.
    pub fn reach(&mut self, point: &'static str) {
        self.coverage.reach(point);
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    /// The violation for which the run fails.
    pub fn verdict(&self) -> Option<&Violation> {
        self.verdict.as_ref()
    }

    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// The number of calls whose failure would have been a violation.
    pub fn required_calls(&self) -> usize {
        self.required_calls.len()
    }

    fn select_rows(&mut self) {
        for Instance { rows, selected, .. } in &mut self.checkers {
            selected.clone_from(rows);
            selected.retain(|row| row.scope.includes(self.view.kind, self.view.phase));
        }
    }

    /// Runs `check` on a checker if the table selects it, and returns the violation that it finds.
    fn ask(
        &mut self,
        position: usize,
        check: impl FnOnce(&mut dyn Checker, &mut Run<'_>) -> Checked,
    ) -> Option<Violation> {
        let instance = &mut self.checkers[position];
        if instance.selected.is_empty() {
            return None;
        }

        let mut run = Run {
            now: self.view.now,
            view: &self.view,
            coverage: &mut self.coverage,
            required_calls: &mut self.required_calls,
            rows: &instance.selected,
        };
        let violation = check(&mut *instance.checker, &mut run).err()?;
        if instance.is_exempt(violation.guarantee) { None } else { Some(violation) }
    }
}
