//! Compares everything in the history with the reference model (`api/`).

use crate::api;
use crate::causes::conditions::Conditions;
use crate::checker::{Checked, Checker, Run};
use crate::scope::RunKind;

#[derive(Default)]
pub(super) struct Model;

impl Checker for Model {
    fn finish(&mut self, run: &mut Run<'_>) -> Checked {
        // The store fuzzer's faults are not in the ledger, so its conditions are unknown.
        let unknown = Conditions::unknown(run.view.conditions().timing);
        let conditions =
            if run.view.kind == RunKind::Store { &unknown } else { run.view.conditions() };
        api::check::check(&run.view.history, conditions, run.coverage)
    }
}
