//! The interface of a checker.

use crate::coverage::Coverage;
use crate::guarantee::{Guarantee, Violation};
use crate::observation::Observation;
use crate::scope::{ClientKind, Scope};
use crate::view::View;
use sim_machine::time::Nanos;
use std::collections::BTreeSet;

/// The first violation that a checker has found, if any.
pub(crate) type Checked = Result<(), Violation>;

/// Checks some guarantees during one run. It implements either method, or both.
pub(crate) trait Checker: Send {
    /// Called for each observation, before `run.view` includes it.
    fn observe(&mut self, _observation: &Observation<'_>, _run: &mut Run<'_>) -> Checked {
        Ok(())
    }

    /// Called when `run.view.history` is complete.
    fn finish(&mut self, _run: &mut Run<'_>) -> Checked {
        Ok(())
    }
}

/// A row of the table of checkers. The rows of one checker share its state.
pub(crate) struct Row {
    /// Identifies the checker.
    pub(crate) name: fn() -> &'static str,
    pub(crate) create: fn() -> Box<dyn Checker>,
    pub(crate) guarantees: &'static [Guarantee],
    pub(crate) scope: Scope,
}

/// The row in which the checker `C` checks `guarantees` within `scope`.
pub(crate) const fn row<C: Checker + Default + 'static>(
    scope: Scope,
    guarantees: &'static [Guarantee],
) -> Row {
    Row { name: std::any::type_name::<C>, create: || Box::new(C::default()), guarantees, scope }
}

/// What a checker knows about its run, and where it records what it has checked.
pub(crate) struct Run<'a> {
    pub(crate) now: Nanos,
    pub(crate) view: &'a View,
    pub(crate) coverage: &'a mut Coverage,
    /// The numbers of the calls whose failure would have been a violation, for the summary.
    pub(crate) required_calls: &'a mut BTreeSet<usize>,
    /// The checker's rows that apply now.
    pub(crate) rows: &'a [&'static Row],
}

impl Run<'_> {
    /// Reports that a guarantee is violated now.
    pub(crate) fn fail(&self, guarantee: Guarantee, text: impl Into<String>) -> Checked {
        Err(Violation::new(guarantee, Some(self.now), text))
    }
}

/// Whether one of `rows` checks `guarantee` for the requests of this kind of client.
pub(crate) fn covers(rows: &[&Row], guarantee: Guarantee, client: ClientKind) -> bool {
    rows.iter().any(|row| {
        row.guarantees.contains(&guarantee) && row.scope.client.is_none_or(|only| only == client)
    })
}
