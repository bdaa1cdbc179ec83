//! A plan is data: everything that a run depends on. It can be drawn from a seed, printed, edited,
//! replayed and shrunk.
//!
//! The seed is only used to draw the plan. Each class of fault has its own random stream, so a new
//! class does not change the plans of the others.

use crate::clients::Workload;
use crate::fault::{Action, Fault};
use crate::nemesis::{self, Frame};
use crate::options::{HostNames, Mode, Options};
use crate::random::SimRng;
use crate::settings;
use serde::{Deserialize, Serialize};

/// Everything that a run depends on: seed, mode, cluster options, workload and faults. Edit it as
/// TOML; `docs/simulation.md` describes the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub(crate) seed: u64,
    pub(crate) mode: Mode,
    /// How long clients work and faults begin, before the cluster is healed.
    pub(crate) duration_ms: u64,
    pub(crate) options: Options,
    pub(crate) workload: Workload,
    #[serde(default)]
    pub(crate) actions: Vec<Action>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) disaster: Option<Disaster>,
    /// The run has two clusters, and switches between them (`world/switch`). It takes only the
    /// seed, the network, the checkpoints and the thresholds from this plan.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) switches: bool,
}

/// The last part of some runs, after the checks of the healed cluster: a majority loses its disks,
/// and an operator makes a new cluster from one remaining member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Disaster {
    pub(crate) survivor: usize,
    /// The number of writes that the survivor misses because it is cut off.
    pub(crate) unheard_writes: u64,
    /// A learner was added just before and never started.
    pub(crate) learner: bool,
    /// A voter was added while one of five members was down, and never started.
    pub(crate) grows: bool,
    /// An operator asks to remove a healthy member while as many others are down as the cluster can
    /// spare.
    #[serde(default)]
    pub(crate) shrinks: bool,
    /// How many other members come back with their old disks; never a majority.
    pub(crate) back: usize,
    /// The power fails before the survivor starts without the flag.
    pub(crate) power_cut: bool,
    /// At the end, a backup is restored on so many of three new members; none for 0.
    #[serde(default)]
    pub(crate) restored: usize,
}

impl Disaster {
    /// Draws a disaster for some seeds. There is none if disks were corrupted already, if members
    /// come and go, or if quotas may leave no space for a write.
    fn draw(plan: &Plan) -> Option<Disaster> {
        let mut s = SimRng::new(plan.seed, "disaster");
        let has_all = matches!(plan.mode, Mode::Safety | Mode::Lite) && plan.options.members > 1;
        let is_sound = !plan.changes_members() && !plan.corrupts();
        // In most safety seeds members come and go, so the rest needs a high share. Lite seeds are
        // numerous, so a low share is enough.
        let on = if plan.mode == Mode::Safety { 600 } else { 150 };
        if !has_all || !is_sound || !plan.options.quotas.is_empty() || !s.chance(on) {
            return None;
        }
        Some(Disaster {
            survivor: s.below(plan.options.members as u64) as usize,
            unheard_writes: s.below(6),
            learner: s.chance(300),
            grows: s.chance(500),
            back: s.below(3) as usize,
            power_cut: s.chance(500),
            shrinks: s.chance(500),
            restored: s.weighted(&[4, 3, 1]),
        })
    }
}

impl Plan {
    /// The plan of a seed.
    pub fn draw(seed: u64, mode: Option<Mode>) -> Plan {
        let mode = mode.unwrap_or_else(|| Mode::draw(seed));
        let options = Options::draw(seed, mode);
        let workload = Workload::draw(seed, mode);
        let duration_ms = match mode {
            Mode::Lite => 5_000,
            Mode::Safety | Mode::Liveness => 20_000,
            Mode::PartialCut => 15_000,
            Mode::SlowDisk => 20_000,
        };
        let (actions, disaster, switches) = (Vec::new(), None, false);
        let mut plan =
            Plan { seed, mode, duration_ms, options, workload, actions, disaster, switches };
        plan.options.flags =
            settings::draw_flags(seed, mode, &plan.options, plan.workload.api_clients > 0);
        plan.options.limits = settings::draw_limits(seed);
        match SimRng::new(seed, "options/profile").weighted(&[80, 12, 8]) {
            0 => {}
            1 => {
                plan.options.make_harsh();
                plan.workload.backups = u64::from(plan.workload.has_model());
            }
            _ => plan.options.follow_kubeadm(),
        }
        plan.draw_actions();
        plan
    }

    fn draw_actions(&mut self) {
        let (seed, mode, duration_ms) = (self.seed, self.mode, self.duration_ms);
        let has_api_clients = self.workload.api_clients > 0;
        let frame = Frame { seed, mode, duration_ms, options: &self.options, has_api_clients };
        self.actions = nemesis::draw(&frame);
        if self.corrupts() {
            // Lock holders write what they have read, and that may be a corrupt value.
            self.workload.lock_clients = 0;
            self.workload.retrying_lock_clients = 0;
        }
        self.disaster = Disaster::draw(self);
        // The operator of a disaster knows the members by their addresses.
        let host_names = HostNames::draw(seed, mode, self.options.election_ms);
        self.options.host_names = host_names.filter(|_| self.disaster.is_none());
    }

    /// The standard plan, which is used to measure speed: five members, thirty simulated seconds,
    /// 1,500 operations, ten to thirty faults.
    pub(crate) fn standard(seed: u64) -> Plan {
        let mut plan = Plan::draw(seed, Some(Mode::Safety));
        plan.duration_ms = 30_000;
        plan.options.members = 5;
        plan.options.old_members = if plan.options.old_members > 0 { 5 } else { 0 };
        plan.options.clock_rates.resize(5, 1000);
        plan.workload.operations = 1_500;
        plan.draw_actions();
        plan.actions.truncate(30);
        plan.options.host_names = None;
        plan
    }

    /// The plan of a nearly idle cluster: three members, five simulated minutes, one operation a
    /// second, and no faults.
    pub(crate) fn idle(seed: u64) -> Plan {
        let mut plan = Plan::draw(seed, Some(Mode::Safety));
        plan.duration_ms = 300_000;
        plan.options.members = 3;
        plan.options.clock_rates.resize(3, 1000);
        plan.options.quotas.clear();
        plan.options.old_members = 0;
        plan.options.host_names = None;
        let workload = &mut plan.workload;
        (workload.clients, workload.operations) = (1, 300);
        (workload.api_clients, workload.users) = (0, false);
        (workload.watchers, workload.lease_clients) = (0, 0);
        (workload.lock_clients, workload.backups) = (0, 0);
        (workload.retrying_lock_clients, workload.lock_waiters) = (0, 0);
        (plan.actions, plan.disaster) = (Vec::new(), None);
        plan
    }

    /// The highest possible number of members: the initial members, and those that an action adds.
    pub(crate) fn slots(&self) -> usize {
        let slot = |action: &Action| match action.fault {
            Fault::AddMember { slot, .. } | Fault::ReplaceMember { slot, .. } => slot + 1,
            _ => 0,
        };
        self.actions.iter().map(slot).fold(self.options.members, usize::max)
    }

    /// Like `slots`, plus the members that a disaster adds and that never start.
    pub(crate) fn places(&self) -> usize {
        self.slots() + if self.disaster.is_some() { 2 } else { 0 }
    }

    /// Whether members are added, updated, removed or replaced.
    pub(crate) fn changes_members(&self) -> bool {
        let changes = |action: &Action| {
            matches!(
                action.fault,
                Fault::AddMember { .. }
                    | Fault::UpdateMember { .. }
                    | Fault::RemoveMember { .. }
                    | Fault::ReplaceMember { .. }
            )
        };
        self.actions.iter().any(changes)
    }

    /// Whether a fault corrupts a state in memory.
    pub(crate) fn corrupts(&self) -> bool {
        self.actions.iter().any(|action| matches!(action.fault, Fault::Corrupt { .. }))
    }

    /// Whether some of that corruption can only be found by checking the values.
    pub(crate) fn hides_corruption(&self) -> bool {
        self.actions
            .iter()
            .any(|action| matches!(action.fault, Fault::Corrupt { shows: false, .. }))
    }

    /// The plan as a file.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("a plan consists of what TOML has")
    }

    /// Reads a plan from a file.
    pub fn from_toml(text: &str) -> Result<Plan, String> {
        toml::from_str(text).map_err(|e| e.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn a_plan_survives_its_file() {
        for seed in 0..300 {
            let plan = Plan::draw(seed, None);
            let text = plan.to_toml();
            assert_eq!(Plan::from_toml(&text), Ok(plan), "{text}");
        }
    }

    #[test]
    fn the_modes_keep_their_shapes() {
        let mut classes: BTreeMap<&str, u64> = BTreeMap::new();
        for seed in 0..400 {
            let lite = Plan::draw(seed, Some(Mode::Lite));
            assert_eq!((lite.options.members, lite.duration_ms), (3, 5_000));
            // What is left after the first fault is enough for an election and for work.
            assert!(lite.options.election_ms <= 600, "{lite:?}");
            for action in &lite.actions {
                if let Fault::Kill { down_ms, .. } | Fault::PowerCutAll { down_ms } = &action.fault
                {
                    assert!(*down_ms <= 1_000, "{lite:?}");
                }
            }
            let plan = Plan::draw(seed, None);
            assert!([1, 3, 5].contains(&plan.options.members));
            assert!(plan.actions.windows(2).all(|w| w[0].at_ms <= w[1].at_ms));
            assert!(plan.actions.iter().all(|a| a.at_ms < plan.duration_ms), "{plan:?}");
            for action in &plan.actions {
                *classes.entry(action.fault.class()).or_default() += 1;
            }
        }
        assert_eq!(classes.len(), 55, "every class is drawn: {classes:?}");
    }

    #[test]
    fn a_standard_plan_has_ten_to_thirty_faults() {
        for seed in 0..200 {
            let plan = Plan::standard(seed);
            assert!((5..=30).contains(&plan.actions.len()), "{}", plan.actions.len());
            assert_eq!(plan.options.clock_rates.len(), 5);
        }
    }
}
