//! Checks that corrupt memory is repaired quickly if nothing else is wrong.

use super::containment::check_repaired;
use crate::checker::{Checked, Checker, Run};
use crate::observation::Observation;
use sim_machine::time::{Nanos, SECOND};

/// How long corruption may remain unnoticed. The memory is checked every second. States are
/// compared every second too, at an index that was chosen a second before.
pub const DETECTION_TIME_MAX: Nanos = 6 * SECOND;

#[derive(Default)]
pub(super) struct RepairDeadline;

impl Checker for RepairDeadline {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        let Observation::DetectionTimeOver { member } = *observation else { return Ok(()) };
        check_repaired(member, run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use crate::guarantee::Guarantee;
    use crate::observation::Fact;
    use crate::scope::RunKind;

    #[test]
    fn deadline_holds_in_plans_but_not_in_scenarios() {
        let mut cluster = Fixture::healthy();
        cluster.accepts(Observation::DetectionTimeOver { member: 1 });
        cluster.accepts(Observation::Fact { member: 1, fact: Fact::Corrupted });
        cluster
            .rejects(Guarantee::CorruptionContained, Observation::DetectionTimeOver { member: 1 });

        cluster.accepts(Observation::KindChanged(RunKind::Scenario));
        cluster.accepts(Observation::DetectionTimeOver { member: 1 });
    }
}
