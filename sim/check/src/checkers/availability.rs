//! Checks the service that a plan's persistent degradation still permits.

use crate::availability;
use crate::checker::{Checked, Checker, Run};
use crate::view::View;
use sim_machine::time::MILLISECOND;

#[derive(Default)]
pub(super) struct Availability;

impl Checker for Availability {
    fn finish(&mut self, run: &mut Run<'_>) -> Checked {
        // A violation may have ended the run early.
        let View { plan, history, .. } = run.view;
        if run.now >= plan.duration_ms * MILLISECOND {
            run.required_calls.extend(availability::check(plan, history, run.coverage)?);
        }
        Ok(())
    }
}
