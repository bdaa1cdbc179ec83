//! Generates plans whose members are the pods of a StatefulSet. They start in any order, crash,
//! lose their volumes, and are scaled up and down, while links, DNS and the API server fail.

use crate::fault::{Action, Fault, Target};
use crate::options::HostNames;
use crate::post_heal_check::PostHealCheck;
use crate::{PODS_MAX, Plan, World};
use sim_machine::random::SimRng;

impl Plan {
    /// Generates a plan in which the pods change the membership by themselves.
    pub fn statefulset(seed: u64) -> Plan {
        let mut rng = SimRng::new(seed, "statefulset");
        let mut plan = Plan::of_world(seed, World::StatefulSet, *rng.pick(&[1, 3, 3, 3, 5]));
        // A pod tries to join once per second, and the leader polls the replica count every three
        // seconds.
        plan.duration_ms = 20_000;
        let options = &mut plan.options;
        options.host_names =
            HostNames::generate(seed, plan.mode, options.election_ms, plan.duration_ms);
        options.flags.insert("statefulset".into(), "true".into());

        plan.actions.extend(restart_in_any_order(&mut rng, 0));
        let mut at_ms = pick_ms(&mut rng);
        while at_ms < plan.duration_ms {
            // Only pod 0 may bootstrap a cluster, so it is hit more often.
            let target =
                if rng.chance(300) { Target::Member(0) } else { Target::Any(rng.index(PODS_MAX)) };
            let fault = match rng.weighted(&[7, 3, 1]) {
                0 => Fault::ReplaceVolume { target, down_ms: pick_ms(&mut rng) },
                1 => Fault::Scale { replicas: rng.between(3, PODS_MAX as u64) as usize },
                _ => Fault::ApiServerOutage { for_ms: pick_ms(&mut rng) },
            };
            plan.actions.push(Action::at(at_ms, fault));
            if rng.chance(180) {
                plan.actions.extend(restart_in_any_order(&mut rng, at_ms));
            }
            at_ms += 2 * pick_ms(&mut rng);
        }
        plan.add_background_faults();

        if rng.chance(300) {
            plan.checks.push(PostHealCheck::LostVolumes);
        }
        plan
    }
}

/// Cuts the power of all pods, each for a different time.
fn restart_in_any_order(rng: &mut SimRng, at_ms: u64) -> [Action; PODS_MAX] {
    std::array::from_fn(|pod| {
        Action::at(at_ms, Fault::PowerCut { target: Target::Member(pod), down_ms: pick_ms(rng) })
    })
}

/// Picks the length of a fault, or of the pause before the next.
fn pick_ms(rng: &mut SimRng) -> u64 {
    rng.log_between(50, 4_000)
}
