//! Plans that have only the faults which a user has chosen.

use crate::Plan;
use crate::fault::Fault;
use crate::nemesis::{FaultChoice, PlanContext};
use crate::options::{Mode, Size};
use crate::second_phase::Phase;
use sim_machine::random::SimRng;

impl Plan {
    /// Generates a `safety` plan with at least one of the chosen faults, and no others. `members`
    /// overrides the cluster size, and must be at least [`FaultChoice::members_min`].
    ///
    /// The plan has no post-heal checks, host names or archiver, because each of those
    /// injects its own faults.
    pub fn aimed(seed: u64, size: Size, faults: FaultChoice, members: Option<usize>) -> Plan {
        let mode = Mode::Safety;
        let mut plan = Plan::without_faults(seed, mode, size);

        let generated = plan.options.members.max(if faults.needs_peers() { 3 } else { 1 });
        plan.options.choose_members(members.or(Some(generated)));
        plan.apply_random_profile();
        plan.options.thresholds.short_timeouts = SimRng::new(seed, "timeouts").chance(500);
        plan.workload.archiver = false;

        let duration_ms = plan.duration_ms;
        let context =
            PlanContext { seed, mode, size, duration_ms, is_dense: false, options: &plan.options };
        plan.actions = faults.generate(&context);

        let upgrades = plan.has_fault(|fault| matches!(fault, Fault::Upgrade { .. }));
        plan.options.old_members = if upgrades { plan.options.members } else { 0 };

        let mut phase = Phase::generate(seed, mode, &plan.options);
        if !phase.actions.iter().all(|action| faults.includes(&action.fault)) {
            phase.actions.clear();
        }
        plan.second_phase = Some(phase);
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::FaultKind::{self, *};
    use std::collections::BTreeSet;

    #[test]
    fn plan_has_at_least_one_chosen_fault_and_no_others() {
        let choices: [(&str, &[FaultKind], _); 5] = [
            ("clock-skew,slow-fsync", &[SlowDisk, Clock], Some(5)),
            ("partitions,crashes", &[Partition, Crash], Some(1)),
            ("partitions", &[Partition], Some(2)),
            ("corruption,membership", &[Corruption, Membership], None),
            ("upgrade", &[Operation], None),
        ];
        for (list, kinds, members) in choices {
            let mut generated = BTreeSet::new();
            for seed in 0..40 {
                let size = if seed % 10 == 0 { Size::Large } else { Size::Small };
                let plan = Plan::aimed(seed, size, list.parse().unwrap(), members);

                generated.extend(plan.all_actions().map(|action| action.fault.kind()));
                assert!(plan.actions.iter().any(|action| action.after.is_none()), "{plan:?}");
                assert!(plan.checks.is_empty(), "{plan:?}");
                assert!(plan.options.host_names.is_none() && !plan.workload.archiver, "{plan:?}");
                assert!(!(plan.changes_members() && plan.has_fault(|it| it.kind() == Corruption)));
                assert!(members.is_none_or(|members| members == plan.options.members));
                assert_eq!(Plan::from_toml(&plan.to_toml()), Ok(plan));
            }
            assert_eq!(Vec::from_iter(generated), kinds, "{list}");
        }
    }
}
