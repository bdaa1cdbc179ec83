//! Compares everything in the history with the reference model (`api/`).

use crate::api;
use crate::causes::conditions::Conditions;
use crate::checker::{Checked, Checker, Run, covers};
use crate::guarantee::Guarantee;
use crate::scope::ClientKind;

#[derive(Default)]
pub(super) struct Model;

impl Checker for Model {
    fn finish(&mut self, run: &mut Run<'_>) -> Checked {
        // Without any period that is free of faults, nothing has a deadline.
        let unknown = Conditions::unknown(run.view.conditions().timing);
        let has_deadlines = covers(run.rows, Guarantee::TimelyEvents, ClientKind::Workload);
        let conditions = if has_deadlines { run.view.conditions() } else { &unknown };
        api::check::check(&run.view.history, conditions, run.coverage)
    }
}
