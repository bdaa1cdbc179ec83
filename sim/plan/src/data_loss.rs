//! Generates plans in which a majority of three members is wiped, reverted, restored or damaged,
//! or one member is forced into a new cluster.

use crate::clients::{Weights, Workload};
use crate::fault::{Action, Direction, DiskLoss, Fault, Target};
use crate::post_heal_check::PostHealCheck;
use crate::{Plan, World};
use sim_machine::random::SimRng;

/// The time that follows a loss, in which the histories grow apart, meet, and are repaired.
const ROUND_MS: u64 = 6_000;

impl Plan {
    /// Generates a plan with one or two losses, among ordinary faults.
    pub fn majority_data_loss(seed: u64) -> Plan {
        let mut rng = SimRng::new(seed, "data loss");
        let mut plan = Plan::of_world(seed, World::MajorityDataLoss, 3);
        plan.workload = Workload { watchers: 1, backups: 1, ..plan.workload };
        // A compaction deletes values, so only runs without one can show that no repair does.
        if rng.chance(650) {
            plan.workload.weights = Weights { compact: 0, any: 0, ..plan.workload.weights };
        } else {
            plan.workload.follow_ups_per_mille = 300;
        }

        let copied_at_ms = rng.between(1_500, 3_000);
        let copy = |member| Fault::Rollback { target: Target::Member(member) };
        plan.actions.extend((0..3).map(|member| Action::at(copied_at_ms, copy(member))));
        if rng.chance(200) {
            let learner = Fault::AddMember { slot: 3, learner: true, promote: false };
            plan.actions.push(Action::at(copied_at_ms, learner));
        }

        let first_loss_ms = copied_at_ms + rng.between(500, 2_000);
        let rounds = if rng.chance(300) { 2 } else { 1 };
        plan.duration_ms = first_loss_ms + rounds * ROUND_MS;
        for round in 0..rounds {
            let at_ms = first_loss_ms + round * ROUND_MS;
            plan.actions.extend(generate_loss(&mut rng).map(|fault| Action::at(at_ms, fault)));
        }
        if rounds == 1 && plan.has_fault(renews_cluster) {
            plan.checks.push(PostHealCheck::Recovery);
        }

        // The power cut may interrupt a repair.
        let cut_at_ms = plan.duration_ms - rng.between(1_000, ROUND_MS - 500);
        plan.actions.push(Action::at(cut_at_ms, Fault::PowerCutAll { down_ms: 100 }));
        plan.add_background_faults();
        plan
    }
}

fn renews_cluster(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::LoseDisk { loss: DiskLoss::Restored, .. } | Fault::ForceNewCluster { .. }
    )
}

/// Simultaneous faults, one for each member.
fn generate_loss(rng: &mut SimRng) -> [Fault; 3] {
    use DiskLoss::{Damaged, Restored, Reverted, Wiped};
    let mut targets = [0, 1, 2].map(Target::Member);
    rng.shuffle(&mut targets);
    let [first, second, third] = targets;

    match rng.weighted(&[5, 2, 3]) {
        // Two members return first, and may begin another history before the third one does.
        0 => {
            let losses = [Reverted, Reverted, Reverted, Wiped, Damaged, Damaged];
            let [one, other] = [first, second].map(|target| lose_disk(rng, target, &losses));
            if rng.chance(500) {
                return [one, other, take_away(rng, third)];
            }
            let loss = [Reverted, Wiped, Damaged][rng.weighted(&[1, 1, 8])];
            [one, other, Fault::LoseDisk { target: third, loss, down_ms: away_ms(rng) }]
        }
        // The operator may restore only some members, and leave the others empty or as they were.
        1 => {
            let restored = lose_disk(rng, first, &[Restored]);
            let [one, other] = [second, third].map(|target| {
                if rng.chance(200) {
                    take_away(rng, target)
                } else {
                    lose_disk(rng, target, &[Restored, Wiped])
                }
            });
            [restored, one, other]
        }
        _ => {
            let forced = Fault::ForceNewCluster { target: first, down_ms: rng.between(50, 500) };
            [forced, take_away(rng, second), take_away(rng, third)]
        }
    }
}

fn lose_disk(rng: &mut SimRng, target: Target, losses: &[DiskLoss]) -> Fault {
    Fault::LoseDisk { target, loss: *rng.pick(losses), down_ms: rng.log_between(50, 1_500) }
}

/// Makes a member unreachable for a while. Its data stays intact.
fn take_away(rng: &mut SimRng, target: Target) -> Fault {
    if rng.chance(500) {
        Fault::PowerCut { target, down_ms: away_ms(rng) }
    } else {
        Fault::Isolate { target, direction: Direction::Both, for_ms: away_ms(rng) }
    }
}

/// How long a member stays away, so that the others can elect a leader and write without it.
fn away_ms(rng: &mut SimRng) -> u64 {
    rng.between(2_000, 4_000)
}
