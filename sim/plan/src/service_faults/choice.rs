//! Selects the faults for a service by name.

use super::Setup;
use super::episodes::{CLIENT_CLASSES, Class, Dice, MEMBER_CLASSES};
use crate::fault::Fault;
use crate::nemesis::GROUPS;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// A set of fault groups, such as `partitions`, and single classes, such as `lose-response`. The
/// default is all faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    names: BTreeSet<&'static str>,
}

/// A name is misspelled, or stands for faults that a service test does not inject.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a fault for a service; valid names are {all}", all = all_names().join(", "))]
pub struct UnknownFault(String);

impl Choice {
    /// Whether any of the chosen faults can occur in `setup`.
    pub fn is_possible(&self, setup: &Setup) -> bool {
        [CLIENT_CLASSES, MEMBER_CLASSES].iter().any(|all| !self.among(all, setup).is_empty())
    }

    /// The `classes` that are chosen, and possible in `setup`.
    pub(super) fn among(&self, classes: &[Class], setup: &Setup) -> Vec<Class> {
        classes.iter().copied().filter(|class| self.allows(&sample(*class), setup)).collect()
    }

    /// Whether a fault is chosen, and possible in `setup`.
    pub(super) fn allows(&self, fault: &Fault, setup: &Setup) -> bool {
        let has_service = !setup.instances.is_empty();
        let has_peers = setup.members > 1;
        let is_possible = match fault {
            Fault::KillInstance(_) => has_service && setup.can_kill,
            Fault::LagMember { .. } => has_service && has_peers,
            Fault::Compact {} => has_service,
            Fault::Isolate { .. }
            | Fault::CutLinks { .. }
            | Fault::Delay { .. }
            | Fault::TransferLeader { .. } => has_peers,
            other => has_service || other.on_instance().is_none(),
        };

        let is_chosen = self.names.contains(fault.class())
            || group_of(fault).is_some_and(|group| self.names.contains(group));
        is_possible && (is_chosen || self.names.is_empty())
    }
}

impl FromStr for Choice {
    type Err = UnknownFault;

    /// Parses a comma-separated list of names.
    fn from_str(list: &str) -> Result<Choice, UnknownFault> {
        let mut names = BTreeSet::new();
        for typed in list.split(',').map(str::trim) {
            let group = GROUPS.iter().find(|(_, spellings)| spellings.contains(&typed));
            let name = group.map_or(typed, |(_, spellings)| spellings[0]);
            let known = all_names().into_iter().find(|known| *known == name);
            names.insert(known.ok_or_else(|| UnknownFault(typed.into()))?);
        }
        Ok(Choice { names })
    }
}

/// The default is empty.
impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.names.iter().copied()).join(","))
    }
}

/// The main fault of an episode of `class`.
fn sample(class: Class) -> Fault {
    let setup = Setup { members: 3, instances: vec![String::new()], can_kill: true };
    class(&mut Dice::new(0, &setup)).actions.swap_remove(0).fault
}

fn group_of(fault: &Fault) -> Option<&'static str> {
    GROUPS.iter().find(|(kind, _)| *kind == fault.kind()).map(|(_, spellings)| spellings[0])
}

/// The names of all groups, and then those of all classes.
fn all_names() -> Vec<&'static str> {
    let faults = Vec::from_iter(CLIENT_CLASSES.iter().chain(MEMBER_CLASSES).map(|it| sample(*it)));
    let groups = BTreeSet::from_iter(faults.iter().filter_map(group_of));
    groups.into_iter().chain(faults.iter().map(Fault::class)).collect()
}
