//! Generates only the faults that a user has chosen with `--faults`.

use super::{
    Class, MEMBERS, MEMORY_CORRUPTION, PlanContext, add_faults, assign_slots, general_classes,
    generate_triggered, maybe_drop_most_faults, members_min, upgrade,
};
use crate::fault::{Action, Fault, FaultKind};
use crate::options::{Mode, Options, Size};
use crate::spelling;
use sim_machine::random::SimRng;
use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

/// The names that choose all classes of a kind, each followed by its other spellings.
pub(crate) const GROUPS: [(FaultKind, &[&str]); 11] = [
    (FaultKind::Partition, &["partitions", "partition"]),
    (FaultKind::Crash, &["crashes", "crash"]),
    (FaultKind::SlowDisk, &["slow-fsync"]),
    (FaultKind::Clock, &["clock-skew"]),
    (FaultKind::Network, &["network"]),
    (FaultKind::Pause, &["pauses"]),
    (FaultKind::DiskError, &["disk-errors"]),
    (FaultKind::Corruption, &["corruption"]),
    (FaultKind::Membership, &["membership"]),
    (FaultKind::Operation, &["operations"]),
    (FaultKind::Overload, &["overload"]),
];

/// Classes that occur only in plans which are built around them, and the mode of those plans.
const NOT_CHOOSABLE: [(&str, &str); 9] = [
    ("rollback", "crash-and-corrupt"),
    ("data-stall", "availability"),
    ("slow-steps", "dense"),
    ("greedy", "safety"),
    ("lose-disk", "majority-data-loss"),
    ("force-new-cluster", "majority-data-loss"),
    ("replace-volume", "statefulset"),
    ("scale", "statefulset"),
    ("api-server-outage", "statefulset"),
];

/// A plan has at most one upgrade.
const UPGRADE: Class = Class { name: "upgrade", generate: upgrade, per_ten_seconds: 0 };

/// A small plan has no time for faults of more names or classes than these.
const SMALL_NAMES_MAX: usize = 4;
const SMALL_CLASSES_MAX: usize = 4;

/// A set of fault groups, such as `partitions`, and single classes, such as `power-cut`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultChoice {
    /// One bit for each of [`all_names`].
    bits: u128,
}

/// A name in `--faults` is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidFaultName {
    #[error("unknown fault {0:?}; did you mean `{1}`?")]
    Misspelled(String, &'static str),
    #[error("unknown fault {0:?}; valid names are {names}", names = all_names().join(", "))]
    Unknown(String),
    #[error("`{0}` needs a special plan and cannot be chosen; it occurs with `--mode {1}`")]
    NotChoosable(&'static str, &'static str),
}

impl FaultChoice {
    /// The chosen names, in a fixed order.
    fn names(self) -> Vec<&'static str> {
        let names = all_names().into_iter().enumerate();
        names.filter(|(bit, _)| self.bits >> bit & 1 == 1).map(|(_, name)| name).collect()
    }

    pub fn includes(self, fault: &Fault) -> bool {
        self.classes().any(|class| class.name == fault.class())
    }

    /// Whether any chosen class needs more than one member.
    pub(crate) fn needs_peers(self) -> bool {
        self.classes().any(|class| effective_members_min(class) > 1)
    }

    /// The smallest cluster in which each chosen name has a fault, and the name that requires it.
    pub fn members_min(self) -> (usize, &'static str) {
        let sizes = self.names().into_iter().map(|name| {
            let sizes = self.classes_of(name).into_iter().map(effective_members_min);
            (sizes.min().expect("each name has a class"), name)
        });
        sizes.max().expect("a choice is not empty")
    }

    fn classes(self) -> impl Iterator<Item = &'static Class> {
        self.names().into_iter().flat_map(move |name| self.classes_of(name))
    }

    /// The classes that one of the chosen names stands for.
    fn classes_of(self, name: &str) -> Vec<&'static Class> {
        let Some((kind, _)) = GROUPS.iter().find(|(_, names)| names[0] == name) else {
            return all_classes().filter(|class| class.name == name).collect();
        };

        // A group omits the classes that would inject something which was not chosen.
        let names = self.names();
        let is_covered = |class: &&Class| match class.name {
            "stale-leader" | "late-responses" => names.contains(&"clock-skew"),
            "isolate-after-transfer" => names.contains(&"operations"),
            "read-stall" => false,
            _ => true,
        };
        all_classes().filter(|class| kind_of(class) == *kind).filter(is_covered).collect()
    }

    /// Generates a plan's actions in chronological order. At least one of them has no trigger.
    pub(crate) fn generate(self, context: &PlanContext) -> Vec<Action> {
        let mut rng = SimRng::new(context.seed, "nemesis/chosen");
        let is_small = context.size == Size::Small;
        let mut names = self.names();
        rng.shuffle(&mut names);
        if is_small {
            names.truncate(SMALL_NAMES_MAX);
        }

        let mut picked: Vec<&Class> = Vec::new();
        for name in &names {
            let mut classes = self.classes_of(name);
            classes.retain(|class| {
                context.options.members >= effective_members_min(class)
                    && picked.iter().all(|other| can_combine(class, other))
            });
            rng.shuffle(&mut classes);

            let count_max = if is_small { SMALL_CLASSES_MAX / names.len() } else { classes.len() };
            picked.extend(classes.into_iter().take(1 + rng.index(count_max.max(1))));
        }

        let mut actions = Vec::new();
        for class in picked {
            add_faults(&mut rng, context, class, &mut actions);
        }
        maybe_drop_most_faults(context, &mut actions);
        generate_triggered(context, &[], &mut actions);
        actions.retain(|action| action.after.is_none() || self.includes(&action.fault));

        actions.sort_by_key(|action| action.at_ms);
        assign_slots(context, &mut actions);
        actions
    }
}

impl FromStr for FaultChoice {
    type Err = InvalidFaultName;

    /// Parses a comma-separated list of names.
    fn from_str(list: &str) -> Result<FaultChoice, InvalidFaultName> {
        let names = all_names();
        let mut bits = 0;
        for name in list.split(',').map(str::trim) {
            let group = GROUPS.iter().find(|(_, spellings)| spellings.contains(&name));
            let name = group.map_or(name, |(_, spellings)| spellings[0]);
            let bit = names.iter().position(|known| *known == name);
            bits |= 1 << bit.ok_or_else(|| InvalidFaultName::new(name))?;
        }
        Ok(FaultChoice { bits })
    }
}

impl fmt::Display for FaultChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().join(","))
    }
}

impl InvalidFaultName {
    fn new(name: &str) -> InvalidFaultName {
        if let Some((class, mode)) = NOT_CHOOSABLE.iter().find(|(class, _)| *class == name) {
            return InvalidFaultName::NotChoosable(class, mode);
        }
        match spelling::closest(&name.to_lowercase(), all_names().into_iter()) {
            Some(closest) => InvalidFaultName::Misspelled(name.into(), closest),
            None => InvalidFaultName::Unknown(name.into()),
        }
    }
}

/// The names of all groups, and then those of all classes.
fn all_names() -> Vec<&'static str> {
    let groups = GROUPS.iter().map(|(_, spellings)| spellings[0]);
    groups.chain(all_classes().map(|class| class.name)).collect()
}

fn all_classes() -> impl Iterator<Item = &'static Class> {
    let classes = general_classes().chain(&MEMORY_CORRUPTION).chain(&MEMBERS).chain([&UPGRADE]);
    classes.filter(|class| NOT_CHOOSABLE.iter().all(|(name, _)| *name != class.name))
}

/// The kind of a class, taken from a sample so that only [`Fault::kind`] has to list the kinds.
fn kind_of(class: &Class) -> FaultKind {
    static OPTIONS: LazyLock<Options> = LazyLock::new(Options::default);
    let context = PlanContext {
        seed: 0,
        mode: Mode::Safety,
        size: Size::Small,
        duration_ms: 5_000,
        is_dense: false,
        options: &OPTIONS,
    };
    (class.generate)(&mut SimRng::from_state(0), &context).kind()
}

/// The smallest cluster on which a class has an effect. Without peers, `flap` cuts no link.
fn effective_members_min(class: &Class) -> usize {
    if class.name == "flap" { 2 } else { members_min(class) }
}

/// Whether one plan may have both of two different classes. After corruption, the members that
/// leave could be the ones with the last intact copies.
fn can_combine(one: &Class, other: &Class) -> bool {
    let kinds = [kind_of(one), kind_of(other)];
    let risks_data =
        kinds.contains(&FaultKind::Corruption) && kinds.contains(&FaultKind::Membership);
    one.name != other.name && !risks_data
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(list: &str) -> FaultChoice {
        list.parse().unwrap()
    }

    #[test]
    fn every_name_can_be_chosen_alone() {
        for name in all_names() {
            assert_eq!(choice(name).to_string(), name);
            assert!(choice(name).members_min().0 <= 3, "{name}");
        }
    }

    #[test]
    fn order_and_spelling_do_not_matter() {
        assert_eq!(choice("clock-skew, crash,crashes").to_string(), "crashes,clock-skew");
    }

    #[test]
    fn invalid_names_are_explained() {
        for (list, hint) in [
            ("crashes,partitons", "did you mean `partitions`?"),
            ("Clock_Skew", "did you mean `clock-skew`?"),
            ("crashes,", "valid names are partitions, crashes, slow-fsync, clock-skew"),
            ("slow-steps", "--mode dense"),
        ] {
            let error = list.parse::<FaultChoice>().unwrap_err().to_string();
            assert!(error.contains(hint), "{error}");
        }
    }

    #[test]
    fn partitions_slow_a_clock_only_together_with_clock_skew() {
        let target = crate::fault::Target::Leader;
        let stale_leader = Fault::StaleLeader { target, per_mille: 500, for_ms: 1 };

        assert!(!choice("partitions").includes(&stale_leader));
        assert!(choice("partitions,clock-skew").includes(&stale_leader));
    }
}
