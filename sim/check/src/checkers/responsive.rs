//! Checks that no task starves a member's other tasks by running too long without yielding.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::observation::Observation;

/// The records that a task may always visit between two yields. This covers work that the server
/// limits by entries, events or bytes instead of keys. The most that was seen in hundreds of runs
/// is 8,600 records.
const BASE_RECORDS: u64 = 10_000;
/// The further records for each key that the server's `apply_step_keys` allows in a step.
const RECORDS_PER_KEY: u64 = 8;

#[derive(Default)]
pub(super) struct Responsive;

impl Checker for Responsive {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        let text = match *observation {
            Observation::Worked { member, records } => {
                run.coverage.mark_exercised(Guarantee::Responsive);
                let limit =
                    BASE_RECORDS + RECORDS_PER_KEY * run.view.plan.options.apply_step_keys as u64;
                if records <= limit {
                    return Ok(());
                }
                format!("m{member} scanned {records} records without yielding (limit {limit})")
            }
            Observation::BlockedOnDisk { member } => {
                format!("m{member} blocks on its disk, which stops probes and heartbeats")
            }
            _ => return Ok(()),
        };
        run.fail(Guarantee::Responsive, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use sim_plan::Plan;

    #[test]
    fn long_or_blocking_step_is_reported() {
        let mut plan = Plan::default();
        plan.options.apply_step_keys = 1;
        let mut cluster = Fixture::stopped(plan);
        let worked = |records| Observation::Worked { member: 2, records };

        cluster.accepts(worked(BASE_RECORDS + RECORDS_PER_KEY));
        cluster.rejects(Guarantee::Responsive, worked(BASE_RECORDS + RECORDS_PER_KEY + 1));
        cluster.rejects(Guarantee::Responsive, Observation::BlockedOnDisk { member: 2 });
    }
}
