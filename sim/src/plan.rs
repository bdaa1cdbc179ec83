//! A plan is data: everything that a run depends on. It can be drawn from a seed, printed, edited,
//! replayed and shrunk.
//!
//! The seed is only used to draw the plan. Each class of fault has its own random stream, so a new
//! class does not change the plans of the others.

use crate::clients::Workload;
use crate::fault::{Action, Fault};
use crate::focus::Focus;
use crate::nemesis::Frame;
use crate::options::{HostNames, Mode, Options, Size};
use crate::post_heal_check::{PostHealCheck, suits_many_keys};
use crate::random::SimRng;
use crate::second_phase::Phase;
use crate::{nemesis, settings};
use serde::{Deserialize, Serialize};

/// The share of the suitable checks that a large plan runs.
const LARGE_PLAN_PER_MILLE: u64 = 400;
/// The longest duration of a plan. A run that simulates ten minutes counts as stuck, and healing
/// needs some of that time.
const DURATION_MS_MAX: u64 = 480_000;

/// Everything that a run depends on: seed, mode, cluster options, workload and faults. Edit it as
/// TOML; `docs/simulation.md` describes the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub(crate) seed: u64,
    pub(crate) mode: Mode,
    /// How long clients work and faults begin, before the cluster is healed.
    pub(crate) duration_ms: u64,
    /// What is tried on the cluster after it has healed. With none, a run shows only its faults.
    #[serde(default)]
    pub(crate) checks: Vec<PostHealCheck>,
    /// For an incident: the row of `sim/mutants.toml` with which it must fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mutant: Option<String>,
    /// For a story: the coverage points that it tells of, and must reach.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shows: Vec<String>,
    pub(crate) options: Options,
    pub(crate) workload: Workload,
    #[serde(default)]
    pub(crate) actions: Vec<Action>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) second_phase: Option<Phase>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) disaster: Option<Disaster>,
    /// The run has two clusters, and switches between them (`world/switch`). It takes only the
    /// seed, the network, the checkpoints and the thresholds from this plan.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) switches: bool,
    /// A majority loses data (`world/beyond_raft`). The run takes only the seed, the network and
    /// the thresholds from this plan.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) beyond_raft: bool,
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
    fn draw(plan: &Plan, size: Size) -> Option<Disaster> {
        let mut s = SimRng::new(plan.seed, "disaster");
        let has_all = matches!(plan.mode, Mode::Safety | Mode::Lite) && plan.options.members > 1;
        let is_sound = !plan.changes_members() && !plan.corrupts();
        // In most large safety plans members come and go, so the rest needs a high share.
        let on = if plan.mode == Mode::Safety && size == Size::Large { 600 } else { 120 };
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
    /// The plan that the deep search draws from a seed. Without a mode, that is drawn too.
    pub fn draw(seed: u64, mode: Option<Mode>) -> Plan {
        Plan::draw_sized(seed, mode, Size::Large)
    }

    pub(crate) fn draw_sized(seed: u64, mode: Option<Mode>, size: Size) -> Plan {
        let mode = mode.unwrap_or_else(|| Mode::draw(seed, size));
        let duration_ms = match (size, mode) {
            (Size::Small, _) => SimRng::new(seed, "duration").between(30, 50) * 100,
            (Size::Large, Mode::Lite) => 5_000,
            (Size::Large, Mode::PartialCut) => 15_000,
            (Size::Large, Mode::Safety | Mode::Liveness | Mode::SlowDisk) => 20_000,
        };
        let mut plan = Plan {
            seed,
            mode,
            duration_ms,
            checks: Vec::new(),
            options: Options::draw(seed, mode, size),
            workload: Workload::draw(seed, mode),
            actions: Vec::new(),
            second_phase: None,
            mutant: None,
            shows: Vec::new(),
            disaster: None,
            switches: false,
            beyond_raft: false,
        };
        if size == Size::Small {
            plan.workload.make_small(seed);
        }

        plan.options.flags = settings::draw_flags(seed, mode, &plan.options);
        plan.options.limits = settings::draw_limits(seed);
        let profile = SimRng::new(seed, "options/profile").weighted(&[72, 14, 14]);
        match (Focus::draw(seed, mode), profile) {
            (Some(focus), _) => {
                focus.fit_workload(&mut plan.workload);
                focus.fit_options(seed, &mut plan.options);
            }
            (None, 0) => {}
            (None, 1) => {
                plan.options.make_harsh();
                plan.workload.backups = 1;
            }
            (None, _) => plan.options.follow_kubeadm(),
        }

        plan.draw_actions(size);
        plan.second_phase = Some(Phase::draw(seed, mode, &plan.options));
        plan.checks = plan.draw_checks(size);
        // This fault only copies a disk. Without the check that puts the copy back, it is no fault.
        if !plan.checks.contains(&PostHealCheck::Rollback) {
            plan.actions.retain(|action| !matches!(action.fault, Fault::Rollback { .. }));
        }
        plan
    }

    fn draw_actions(&mut self, size: Size) {
        let (seed, mode, duration_ms) = (self.seed, self.mode, self.duration_ms);
        let options = &self.options;
        let frame = Frame { seed, mode, size, duration_ms, options };
        self.actions = nemesis::draw(&frame);
        self.disaster = Disaster::draw(self, size);
        // The operator of a disaster knows the members by their addresses.
        let host_names = HostNames::draw(seed, mode, self.options.election_ms, duration_ms);
        self.options.host_names = host_names.filter(|_| self.disaster.is_none());
    }

    /// Draws the checks of a plan whose faults are drawn: at most one for a small plan.
    fn draw_checks(&self, size: Size) -> Vec<PostHealCheck> {
        let mut rng = SimRng::new(self.seed, "post-heal checks");
        let mut checks = Vec::new();
        for (check, per_mille) in crate::post_heal_check::SHARES {
            let per_mille = if size == Size::Large { LARGE_PLAN_PER_MILLE } else { per_mille };
            if self.suits(check) && rng.chance(per_mille) {
                checks.push(check);
            }
        }

        // The disaster takes the place of the check.
        if size == Size::Small {
            checks.truncate(usize::from(self.disaster.is_none()));
        }
        checks
    }

    /// Whether the check is worth drawing for this plan. It may still find that the run has left
    /// nothing for it to do, for example because a member's disk was corrupted.
    pub(crate) fn suits(&self, check: PostHealCheck) -> bool {
        use PostHealCheck::*;

        let options = &self.options;
        let heals_all = matches!(self.mode, Mode::Safety | Mode::Lite);
        let keeps_members = heals_all && !self.changes_members();
        let spares_one = keeps_members && options.members >= 3;
        let accepts_all_writes = options.quotas.is_empty() && !self.corrupts();
        let takes_large_requests =
            !["max-txn-ops", "max-request-bytes"].iter().any(|it| options.flags.contains_key(*it));

        match check {
            // Otherwise each leader saves the remaining time of the script's leases anyway.
            LeaseFailover => {
                spares_one && accepts_all_writes && options.lease_checkpoint_ms > 10_000
            }
            WrongUrls => spares_one && accepts_all_writes,
            Rollback => {
                let copies_a_disk = self.has_fault(|fault| matches!(fault, Fault::Rollback { .. }));
                spares_one && accepts_all_writes && copies_a_disk
            }
            Space => keeps_members && accepts_all_writes && takes_large_requests,
            LargeKeyspace => {
                heals_all && accepts_all_writes && takes_large_requests && suits_many_keys(options)
            }
        }
    }

    /// The plan of a run with two clusters, whose faults follow from the seed.
    pub(crate) fn switches(seed: u64) -> Plan {
        let plan = Plan::draw(seed, Some(Mode::Safety));
        Plan {
            switches: true,
            checks: Vec::new(),
            actions: Vec::new(),
            second_phase: None,
            disaster: None,
            ..plan
        }
    }

    /// The plan of a run in which a majority loses data. Its faults follow from the seed.
    pub(crate) fn beyond_raft(seed: u64) -> Plan {
        let plan = Plan::draw(seed, Some(Mode::Safety));
        Plan {
            beyond_raft: true,
            checks: Vec::new(),
            actions: Vec::new(),
            second_phase: None,
            disaster: None,
            ..plan
        }
    }

    /// Whether the faults of the run are the plan's actions. Otherwise it can't be shrunk, and has
    /// no timeline.
    pub(crate) fn lists_faults(&self) -> bool {
        !self.switches && !self.beyond_raft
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
        plan.workload = Workload { clients: 1, operations: 300, ..plan.workload.plain() };
        plan.second_phase = None;
        (plan.actions, plan.disaster) = (Vec::new(), None);
        plan.checks.clear();
        plan
    }

    /// The highest possible number of members: the initial members, and those that an action adds.
    pub(crate) fn slots(&self) -> usize {
        let slot = |action: &Action| match action.fault {
            Fault::AddMember { slot, .. } | Fault::ReplaceMember { slot, .. } => slot + 1,
            _ => 0,
        };
        self.all_actions().map(slot).fold(self.options.members, usize::max)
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
        self.all_actions().any(changes)
    }

    /// The actions of both phases.
    pub(crate) fn all_actions(&self) -> impl Iterator<Item = &Action> {
        self.actions.iter().chain(self.second_phase.iter().flat_map(|phase| &phase.actions))
    }

    /// Whether `is_meant` holds for any fault.
    pub(crate) fn has_fault(&self, is_meant: impl Fn(&Fault) -> bool) -> bool {
        self.all_actions().any(|action| is_meant(&action.fault))
    }

    /// Whether a fault corrupts a state in memory.
    pub(crate) fn corrupts(&self) -> bool {
        self.all_actions().any(|action| matches!(action.fault, Fault::Corrupt { .. }))
    }

    /// Whether some of that corruption can only be found by checking the values.
    pub(crate) fn hides_corruption(&self) -> bool {
        self.all_actions().any(|action| matches!(action.fault, Fault::Corrupt { shows: false, .. }))
    }

    /// The plan as a file.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("a plan consists of what TOML has")
    }

    /// Reads a plan from a file, whose actions may be in any order.
    ///
    /// # Errors
    /// A text for the author of the file, if it is no plan or could not be run as it is written.
    pub fn from_toml(text: &str) -> Result<Plan, String> {
        let mut plan: Plan = toml::from_str(text).map_err(|e| e.to_string())?;
        plan.actions.sort_by_key(|action| action.at_ms);

        if plan.options.members == 0 {
            return Err("`members` must be at least 1".to_string());
        }
        if plan.duration_ms > DURATION_MS_MAX {
            return Err(format!("`duration_ms` must be at most {DURATION_MS_MAX}"));
        }
        if let Some(last) = plan.actions.last()
            && last.at_ms > plan.duration_ms
        {
            return Err(format!("the action at {} ms begins after `duration_ms`", last.at_ms));
        }
        for Action { at_ms, fault, after } in plan.all_actions() {
            if after.is_none() && crate::fault::describe::with_trigger(fault, 0) != *fault {
                return Err(format!(
                    "the action at {at_ms} ms aims at a trigger, but has no `after`"
                ));
            }
        }
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::FaultKind;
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
    fn an_edited_plan_runs_as_it_is_written_or_is_refused() {
        let text = Plan::draw(7, Some(Mode::Lite)).to_toml();
        let with_kill = |fields: &str| {
            let kill = "[[actions]]\nfault = 'kill'\ntarget = 'leader'\ndown_ms = 1";
            Plan::from_toml(&format!("{text}\n{kill}\n{fields}"))
        };
        let refusal = |from, to| Plan::from_toml(&text.replacen(from, to, 1)).unwrap_err();

        assert_eq!(with_kill("at_ms = 0").unwrap().actions[0].at_ms, 0);
        assert!(with_kill("at_ms = 9000").unwrap_err().contains("after `duration_ms`"));
        assert!(with_kill("at_ms = 0\nfor_ms = 1").unwrap_err().contains("unknown field"));
        assert!(refusal("\nmembers = 3", "\nmembers = 0").contains("at least 1"));
        assert!(refusal("duration_ms = 5000", "duration_ms = 700000").contains("at most"));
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
                    assert!(*down_ms <= 1_250, "{lite:?}");
                }
            }
            let plan = Plan::draw(seed, None);
            assert!([1, 3, 5].contains(&plan.options.members));
            assert!(plan.actions.windows(2).all(|w| w[0].at_ms <= w[1].at_ms));
            assert!(plan.actions.iter().all(|a| a.at_ms < plan.duration_ms), "{plan:?}");
            for action in plan.actions.iter().chain(&lite.actions) {
                *classes.entry(action.fault.class()).or_default() += 1;
            }
        }
        assert_eq!(classes.len(), 52, "every class is drawn: {classes:?}");
    }

    #[test]
    fn a_small_plan_has_one_check_at_most_and_each_is_drawn() {
        let mut drawn = std::collections::BTreeSet::new();
        for seed in 0..2_000 {
            let plan = Plan::draw_sized(seed, None, Size::Small);
            assert!(plan.checks.len() + usize::from(plan.disaster.is_some()) <= 1, "{plan:?}");

            let copies_a_disk = plan.has_fault(|fault| matches!(fault, Fault::Rollback { .. }));
            assert_eq!(copies_a_disk, plan.checks.contains(&PostHealCheck::Rollback), "{plan:?}");
            drawn.extend(plan.checks);
        }
        assert_eq!(drawn.len(), crate::post_heal_check::SHARES.len(), "{drawn:?}");
    }

    /// The percentage of the first 2,000 small plans for which `holds` is true.
    fn percent_of_small_plans(holds: impl Fn(&Plan) -> bool) -> usize {
        let plans = (0..2_000).map(|seed| Plan::draw_sized(seed, None, Size::Small));
        plans.filter(holds).count() / 20
    }

    #[test]
    fn small_plans_have_the_clusters_that_people_run() {
        for (members, expected) in [(1, 15..30), (3, 55..80), (5, 5..20)] {
            let percent = percent_of_small_plans(|plan| plan.options.members == members);
            assert!(expected.contains(&percent), "{percent} % have {members} members");
        }

        let changes_three = |plan: &Plan| plan.options.members == 3 && plan.changes_members();
        assert!(percent_of_small_plans(changes_three) >= 10);
    }

    #[test]
    fn partitions_crashes_slow_syncs_and_clock_skew_are_common_in_small_plans() {
        use FaultKind::{Clock, Crash, Partition, SlowDisk};
        for kind in [Partition, Crash, SlowDisk, Clock] {
            let percent = percent_of_small_plans(|plan| plan.has_fault(|it| it.kind() == kind));
            assert!(percent >= 45, "{percent} % have {}", kind.plural());
        }
    }
}
