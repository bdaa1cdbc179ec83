//! Varies a plan, within the rules by which plans are drawn (`plan.rs`, `nemesis.rs`).

use crate::fault::Fault;
use crate::options::{Mode, Options, Size};
use crate::plan::Plan;
use crate::random::SimRng;

/// The exclusive upper bound of drawn seeds. TOML's integers are signed, so not every `u64` fits.
pub(super) const SEEDS: u64 = 1 << 48;

/// Copies a plan with a new seed. Usually it also changes one thing: the times of the faults, their
/// number, or some options.
pub(super) fn vary(plan: &Plan, rng: &mut SimRng) -> Plan {
    let mut plan = Plan { seed: rng.below(SEEDS), ..plan.clone() };
    let drawn = Options::draw(plan.seed, plan.mode, Size::Large);

    // The checks of the other modes rely on their schedules of faults.
    let may_change_faults = matches!(plan.mode, Mode::Safety | Mode::Liveness | Mode::Lite);
    match rng.weighted(&[3, 4, 2, 2, 1, 1]) {
        1 if may_change_faults => shift_faults(&mut plan, rng),
        2 if may_change_faults => {
            plan.actions.retain(|action| is_fixed(&action.fault) || rng.chance(800));
        }
        3 => plan.options.thresholds = drawn.thresholds,
        // That flag is drawn only to turn the JSON gateway off, which `wire` may need.
        4 if !plan.options.flags.contains_key("enable-grpc-gateway") => {
            plan.options.wire = drawn.wire;
        }
        5 if !plan.options.kubeadm => plan.options.make_harsh(),
        _ => {}
    }
    plan
}

/// Whether a fault must be neither moved nor dropped. Members must be added in the order of their
/// slots, and a cluster that begins with an old build needs its upgrade.
fn is_fixed(fault: &Fault) -> bool {
    matches!(fault, Fault::AddMember { .. } | Fault::ReplaceMember { .. } | Fault::Upgrade { .. })
}

/// Moves some faults to an earlier or later time, between those of the first and the last fault.
fn shift_faults(plan: &mut Plan, rng: &mut SimRng) {
    let Some(first_ms) = plan.actions.first().map(|action| action.at_ms) else { return };
    let last_ms = plan.actions.last().map_or(first_ms, |action| action.at_ms);

    let shift_ms_max = rng.log_between(10, 2_000);
    for action in &mut plan.actions {
        if !is_fixed(&action.fault) && rng.chance(400) {
            let moved = (action.at_ms + rng.below(2 * shift_ms_max)).saturating_sub(shift_ms_max);
            action.at_ms = moved.max(first_ms).min(last_ms);
        }
    }
    plan.actions.sort_by_key(|action| action.at_ms);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_varied_plan_has_no_new_fault_and_survives_its_file() {
        let mut rng = SimRng::new(1, "variation");
        for seed in 0..200 {
            let plan = Plan::draw(seed, None);
            let varied = vary(&plan, &mut rng);
            assert_eq!(varied.slots(), plan.slots());
            for action in &varied.actions {
                assert!(plan.actions.iter().any(|old| old.fault == action.fault));
                assert!(action.at_ms < plan.duration_ms);
            }
            assert_eq!(Plan::from_toml(&varied.to_toml()), Ok(varied));
        }
    }
}
