//! Generates the random faults for a test of a user's service.
//!
//! None of them destroys data or writes a key, and a real etcd cluster or its network can show each
//! one. They come in lanes, each a sequence of episodes with pauses in between. An episode is one
//! fault, or a few that expose a client bug only together.

mod choice;
mod episodes;

pub use choice::{Choice, UnknownFault};

use crate::fault::Action;
use episodes::{CLIENT_CLASSES, Class, Dice, MEMBER_CLASSES};
use sim_machine::random::SimRng;

/// The chance that a seed uses a class. Fewer classes get more episodes each, and one class cannot
/// mask a bug in all seeds (swarm testing).
const CLASS_PER_MILLE: u64 = 600;

/// What the faults can hit.
#[derive(Clone, Debug)]
pub struct Setup {
    pub members: usize,
    /// The names of the service's instances.
    pub instances: Vec<String>,
    /// Whether an instance can be killed and restarted.
    pub can_kill: bool,
}

struct Lane {
    dice: Dice,
    classes: Vec<Class>,
    /// When its next episode begins.
    next_ms: u64,
}

/// The faults of a seed in chronological order. They never end, unless none of the chosen faults is
/// [possible](Choice::is_possible).
pub fn generate(seed: u64, setup: Setup, choice: &Choice) -> impl Iterator<Item = Action> + use<> {
    let mut rng = SimRng::new(seed, "service faults");
    let mut lanes = lanes(&mut rng, &setup, choice);
    let mut pending = Vec::new();
    if !setup.instances.is_empty() && rng.chance(500) {
        pending = Dice::new(rng.next(), &setup).slow_first_watches();
    }

    let choice = choice.clone();
    std::iter::from_fn(move || {
        loop {
            pending.retain(|action| choice.allows(&action.fault, &setup));
            pending.sort_by_key(|action| action.at_ms);
            let lane = lanes.iter_mut().min_by_key(|lane| lane.next_ms)?;
            if pending.first().is_some_and(|action| action.at_ms <= lane.next_ms) {
                return Some(pending.remove(0));
            }
            pending.extend(lane.next_episode());
        }
    })
}

/// Up to two lanes that aim at the service, and up to two that hit the members.
fn lanes(rng: &mut SimRng, setup: &Setup, choice: &Choice) -> Vec<Lane> {
    let client_classes = pick_classes(rng, choice.among(CLIENT_CLASSES, setup));
    let member_classes = pick_classes(rng, choice.among(MEMBER_CLASSES, setup));

    // Many client bugs need a cluster that works, so that another instance can take over.
    let member_lanes = if client_classes.is_empty() { 2 } else { rng.weighted(&[3, 5, 2]) };
    let client_lanes = 1 + rng.weighted(&[1, 2]);

    let mut lanes = Vec::new();
    for (classes, count) in [(client_classes, client_lanes), (member_classes, member_lanes)] {
        if classes.is_empty() {
            continue;
        }
        for _ in 0..count {
            // A short test must get its faults early.
            let next_ms = rng.log_between(1, 3_000) - 1;
            let dice = Dice::new(rng.next(), setup);
            lanes.push(Lane { dice, classes: classes.clone(), next_ms });
        }
    }
    lanes
}

/// A random subset, which is empty only if `classes` is.
fn pick_classes(rng: &mut SimRng, mut classes: Vec<Class>) -> Vec<Class> {
    rng.shuffle(&mut classes);
    let count: usize = classes.iter().map(|_| usize::from(rng.chance(CLASS_PER_MILLE))).sum();
    classes.truncate(count.max(1));
    classes
}

impl Lane {
    fn next_episode(&mut self) -> Vec<Action> {
        let class = *self.dice.rng.pick(&self.classes);
        let mut episode = class(&mut self.dice);
        for action in &mut episode.actions {
            action.at_ms += self.next_ms;
        }
        self.next_ms += episode.duration_ms + self.dice.rng.between(200, 5_000);
        episode.actions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Plan;
    use std::collections::BTreeSet;

    fn setup(members: usize, instances: &[&str]) -> Setup {
        let instances = instances.iter().map(|name| name.to_string()).collect();
        Setup { members, instances, can_kill: false }
    }

    /// The classes in the first faults of some seeds, after checking that these are valid.
    fn classes(setup: &Setup, choice: &Choice) -> BTreeSet<&'static str> {
        let mut plan = Plan::scripted();
        plan.options.set_members(setup.members);

        let mut classes = BTreeSet::new();
        for seed in 0..30 {
            let actions = Vec::from_iter(generate(seed, setup.clone(), choice).take(30));
            assert!(actions.is_sorted_by_key(|action| action.at_ms));
            for Action { fault, .. } in actions {
                assert_eq!(plan.validate_scripted_fault(&fault), Ok(()), "{fault:?}");
                classes.insert(fault.class());
            }
        }
        classes
    }

    #[test]
    fn only_possible_faults_are_generated() {
        let all = Choice::default();

        let usual = classes(&setup(3, &["a", "b"]), &all);
        let single = classes(&setup(1, &["a"]), &all);
        let without_instances = classes(&setup(3, &[]), &all);

        assert_eq!(usual.len(), CLIENT_CLASSES.len() + MEMBER_CLASSES.len() - 1, "{usual:?}");
        assert!(!usual.contains("kill-instance"));
        assert!(!single.contains("cut-links") && !single.contains("lag-member"));
        assert_eq!(without_instances.len(), MEMBER_CLASSES.len(), "{without_instances:?}");
    }

    #[test]
    fn only_chosen_faults_are_generated() {
        let setup = setup(3, &["a"]);
        let chosen = |names: &str| Vec::from_iter(classes(&setup, &names.parse().unwrap()));

        assert_eq!(chosen("break-watch, pauses"), ["break-watch", "pause", "pause-instance"]);
        assert_eq!(chosen("kill-instance"), [""; 0]);
        for name in ["corruption", "bit-rot", ""] {
            assert!(name.parse::<Choice>().is_err(), "{name}");
        }
    }
}
