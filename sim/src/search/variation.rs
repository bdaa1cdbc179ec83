//! Varies a plan, within the rules by which plans are drawn (`plan.rs`, `nemesis.rs`).

use crate::fault::Fault;
use crate::options::{Mode, Options, Size};
use crate::plan::Plan;
use crate::random::SimRng;

/// Seeds are below this. TOML has no numbers of 64 bits without a sign.
pub(super) const SEEDS: u64 = 1 << 48;

/// The plan under a new seed, mostly with one more change.
pub(super) fn vary(plan: &Plan, rng: &mut SimRng) -> Plan {
    let mut plan = Plan { seed: rng.below(SEEDS), ..plan.clone() };
    let drawn = Options::draw(plan.seed, plan.mode, Size::Large);
    // In the other modes, what is demanded depends on the faults and their times.
    let has_free_faults = matches!(plan.mode, Mode::Safety | Mode::Liveness | Mode::Lite);
    match rng.weighted(&[3, 4, 2, 2, 1, 1]) {
        1 if has_free_faults => shift_faults(&mut plan, rng),
        2 if has_free_faults => {
            plan.actions.retain(|action| is_fixed(&action.fault) || rng.chance(800));
        }
        3 => plan.options.thresholds = drawn.thresholds,
        4 if !plan.options.flags.contains_key("enable-grpc-gateway") => {
            plan.options.wire = drawn.wire;
        }
        5 if !plan.options.kubeadm => plan.options.make_harsh(),
        _ => {}
    }
    plan
}

/// New members get their numbers in order, and old builds need their upgrade.
fn is_fixed(fault: &Fault) -> bool {
    matches!(fault, Fault::AddMember { .. } | Fault::ReplaceMember { .. } | Fault::Upgrade { .. })
}

/// Moves some faults, but not beyond the first and the last one.
fn shift_faults(plan: &mut Plan, rng: &mut SimRng) {
    let (Some(first), Some(last)) = (plan.actions.first(), plan.actions.last()) else { return };
    let (first, last) = (first.at_ms, last.at_ms);
    let most = rng.log_between(10, 2_000);
    for action in &mut plan.actions {
        if !is_fixed(&action.fault) && rng.chance(400) {
            let moved = (action.at_ms + rng.below(2 * most)).saturating_sub(most);
            action.at_ms = moved.max(first).min(last);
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
