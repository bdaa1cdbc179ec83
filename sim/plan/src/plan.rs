//! A plan is data: everything that a run depends on. It can be generated from a seed, printed,
//! edited, replayed and shrunk.
//!
//! The seed generates the plan, and also drives the run's scheduling, latencies and requests. Each
//! fault class has its own random stream, so adding a class does not change the others.

use crate::availability::{Degradation, MembershipChange};
use crate::bounds::{self, MEMBERS_MAX, OutOfRange};
use crate::clients::{Weights, Workload};
use crate::fault::describe::targets_trigger;
use crate::fault::{Action, Fault, FaultKind};
use crate::nemesis::PlanContext;
use crate::options::{HostNames, Mode, NORMAL_CLOCK_RATES, Options, Size, Transport};
use crate::post_heal_check::{PostHealCheck, supports_large_keyspace};
use crate::second_phase::Phase;
use crate::world::{PODS_MAX, World};
use crate::{faults_of, nemesis, settings, spelling};
use serde::{Deserialize, Serialize};
use sim_machine::random::SimRng;
use std::ops::Range;

/// The chance that a large plan runs each of the post-heal checks that it is able to run.
const LARGE_PLAN_PER_MILLE: u64 = 400;
/// The longest duration of a plan. A run that simulates ten minutes counts as stuck, and healing
/// needs some of that time.
pub(crate) const DURATION_MS_MAX: u64 = 480_000;

/// Everything that a run depends on: seed, mode, cluster options, workload and faults. Edit it as
/// TOML; `docs/internals/simulation-reference.md` describes the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Plan {
    pub seed: u64,
    #[serde(skip_serializing_if = "World::is_cluster")]
    pub world: World,
    pub mode: Mode,
    /// Duration of the workload and fault injection, before the cluster is healed.
    pub duration_ms: u64,
    /// The scripted checks that run after the cluster has healed.
    pub checks: Vec<PostHealCheck>,
    /// For an incident: the row of `sim/mutants.toml` with which it must fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mutant: Option<String>,
    /// For an incident: the coverage points that the run must reach for its description to hold.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub required_coverage: Vec<String>,
    /// For an incident: the outage that the run must reproduce.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expect: Option<Expectation>,
    pub options: Options,
    pub workload: Workload,
    pub actions: Vec<Action>,
    /// In the `availability` mode, this takes the place of the actions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<Degradation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_phase: Option<Phase>,
    /// A scenario's script injects the faults. Plan files cannot set this.
    #[serde(skip)]
    pub is_scripted: bool,
    /// The run serves real clients until its user ends it. Plan files cannot set this.
    #[serde(skip)]
    pub is_endless: bool,
    /// The number of members that a script may add.
    #[serde(skip)]
    pub spare_members: usize,
    /// The options of each member, if such a script gives them different flags.
    #[serde(skip)]
    pub member_options: Vec<Options>,
}

impl Default for Plan {
    /// The plan of an empty file: three members under light load for 20 seconds, without faults.
    fn default() -> Plan {
        Plan {
            seed: 1,
            world: World::Cluster,
            mode: Mode::Safety,
            duration_ms: 20_000,
            checks: Vec::new(),
            mutant: None,
            required_coverage: Vec::new(),
            expect: None,
            options: Options::default(),
            workload: Workload::standard(),
            actions: Vec::new(),
            condition: None,
            second_phase: None,
            is_scripted: false,
            is_endless: false,
            spare_members: 0,
            member_options: Vec::new(),
        }
    }
}

/// What clients must experience in a run. `sim_check::expectation` checks it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Expectation {
    /// The minimum and maximum duration of the longest outage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage_ms: Option<(u64, u64)>,
    /// The minimum and maximum total duration of all outages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downtime_ms: Option<(u64, u64)>,
    /// The minimum and maximum number of new leaders after the first fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub elections: Option<(u64, u64)>,
    /// The error message with which at least one request must fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The reason [`Plan::from_toml`] rejected its input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPlan {
    /// The text is not TOML, or a field is missing, unknown or of the wrong type.
    #[error("{}", spelling::with_suggestion(.0))]
    Toml(#[from] toml::de::Error),
    /// A number is too high or too low.
    #[error(transparent)]
    OutOfRange(#[from] OutOfRange),
    /// The run would last so long that it counts as stuck.
    #[error("`duration_ms` must be at most {DURATION_MS_MAX}")]
    TooLong,
    /// The action with this `at_ms` would begin after the faults have ended.
    #[error("the action at {0} ms begins after `duration_ms`")]
    ActionTooLate(u64),
    /// The action with this `at_ms` has the target `trigger`, but waits for no event.
    #[error("the action at {0} ms targets a trigger, but has no `after`")]
    MissingTrigger(u64),
    /// The simulated network samples each latency from a range, which must not be empty.
    #[error("a latency range must not be empty")]
    EmptyLatencyRange,
    /// The checkers' time limits would not hold.
    #[error("`clock_rates` must be within {NORMAL_CLOCK_RATES:?}; use the fault `clock-rate`")]
    UnusualClockRate,
    /// A setting was given as a flag instead of an option, so the checkers would not see it.
    #[error("use `{option}` instead of the flag `{flag}`")]
    OptionAsFlag {
        /// The flag of the server.
        flag: &'static str,
        /// The field of `[options]` that sets it.
        option: &'static str,
    },
    /// `[options.limits]` has a name that the simulator does not know.
    #[error("there is no limit `{0}`; delete it from `[options.limits]`")]
    UnknownLimit(String),
    /// All request weights are zero.
    #[error("at least one of the `weights` must be above 0")]
    NoRequests,
    /// With 0 in this field, the run would never end, or would panic.
    #[error("`{0}` must be above 0")]
    Zero(&'static str),
    /// The world would ignore a part of the plan, or could not run it.
    #[error("a plan with this `world` must have {0}")]
    UnsupportedByWorld(&'static str),
    /// A field of an action has a value with which the fault is impossible.
    #[error("in the action at {at_ms} ms, {rule}")]
    ImpossibleFault {
        /// The time of the action.
        at_ms: u64,
        /// What the field must be.
        rule: &'static str,
    },
    /// The action with this `at_ms` would have no effect.
    #[error("the action at {0} ms affects individual links, so members must use TCP")]
    LinksWithoutTcp(u64),
    /// The availability requirements cannot be computed, or the run would not exercise them.
    #[error("a plan with a `condition` must have {0}")]
    InvalidCondition(&'static str),
    #[error("this `condition` needs a `duration_ms` of at least {0}")]
    TooShortForCondition(u64),
}

impl Plan {
    /// Generates the deep search's plan for a seed, picking a random mode if none is given.
    pub fn generate(seed: u64, mode: Option<Mode>) -> Plan {
        Plan::generate_sized(seed, mode, Size::Large)
    }

    /// Generates a complete plan from a seed: options, workload, faults and post-heal checks. Picks
    /// a random mode if none is given.
    pub fn generate_sized(seed: u64, mode: Option<Mode>, size: Size) -> Plan {
        let mode = mode.unwrap_or_else(|| Mode::generate(seed, size));
        Plan::ordinary(seed, mode, size, None)
    }

    /// Generates a plan of one mode. `members` overrides the cluster size, and must be at least
    /// [`Mode::members_min`].
    pub fn ordinary(seed: u64, mode: Mode, size: Size, members: Option<usize>) -> Plan {
        if mode == Mode::Availability {
            return Plan::availability(seed, members);
        }

        let mut plan = Plan::without_faults(seed, mode, size);
        plan.options.choose_members(members);
        plan.apply_random_profile();

        plan.generate_actions(size);
        plan.add_real_clients(/* focus */ None);
        plan.second_phase = Some(Phase::generate(seed, mode, &plan.options));
        plan.checks = plan.pick_checks(size);

        // The scripts that run after healing send large requests, and do not retry them.
        plan.options.thresholds.short_timeouts =
            plan.checks.is_empty() && SimRng::new(seed, "timeouts").chance(500);

        // `Fault::Rollback` only copies a disk. It is useless without the check that restores it.
        if !plan.checks.contains(&PostHealCheck::Rollback) {
            plan.actions.retain(|action| !matches!(action.fault, Fault::Rollback { .. }));
        }
        plan
    }

    /// Generates the duration, the options and the workload.
    pub(crate) fn without_faults(seed: u64, mode: Mode, size: Size) -> Plan {
        let duration_ms = match (size, mode) {
            (Size::Small, _) => SimRng::new(seed, "duration").between(30, 50) * 100,
            (Size::Large, Mode::CrashAndCorrupt) => 5_000,
            (Size::Large, Mode::Safety | Mode::Liveness | Mode::Availability) => 20_000,
        };
        let mut plan = Plan {
            seed,
            mode,
            duration_ms,
            options: Options::generate(seed, mode, size),
            workload: Workload::generate(seed, mode),
            ..Plan::default()
        };
        if size == Size::Small {
            plan.workload.make_small(seed);
        }

        plan.options.flags = settings::generate_flags(seed, mode, &plan.options);
        plan.options.limits = settings::generate_limits(seed);
        plan
    }

    /// Overrides some of the independently generated options with a set that belongs together: the
    /// harshest one, or kubeadm's.
    pub(crate) fn apply_random_profile(&mut self) {
        match SimRng::new(self.seed, "options/profile").weighted(&[72, 14, 14]) {
            0 => {}
            1 => {
                self.options.use_extreme_values();
                self.workload.backups = 1;
            }
            _ => self.options.use_kubeadm_settings(),
        }
    }

    /// Generates the timed faults and the DNS faults.
    fn generate_actions(&mut self, size: Size) {
        let Plan { seed, mode, duration_ms, .. } = *self;
        let context =
            PlanContext { seed, mode, size, duration_ms, is_dense: false, options: &self.options };
        self.actions = nemesis::generate(&context);
        self.options.host_names =
            HostNames::generate(seed, mode, self.options.election_ms, duration_ms);
    }

    /// Picks the checks that run after healing: at most one for a small plan. The faults must have
    /// been generated before.
    fn pick_checks(&self, size: Size) -> Vec<PostHealCheck> {
        let mut rng = SimRng::new(self.seed, "post-heal checks");
        let mut checks = Vec::new();
        for (check, per_mille) in crate::post_heal_check::SHARES {
            let per_mille = if size == Size::Large { LARGE_PLAN_PER_MILLE } else { per_mille };
            if self.is_eligible_for(check) && rng.chance(per_mille) {
                checks.push(check);
            }
        }

        if size == Size::Small {
            checks.truncate(1);
        }
        checks
    }

    /// Whether this plan is eligible for the check. The check may still be skipped at run time, for
    /// example because a member's disk was corrupted.
    pub fn is_eligible_for(&self, check: PostHealCheck) -> bool {
        use PostHealCheck::*;

        let options = &self.options;
        let heals_all = matches!(self.mode, Mode::Safety | Mode::CrashAndCorrupt);
        let keeps_members = heals_all && !self.changes_members();
        let can_lose_one = keeps_members && options.members >= 3;
        let accepts_all_writes = options.quotas.is_empty() && !self.corrupts_memory();
        let takes_large_requests = !options.flags.contains_key("max-txn-ops")
            && !options.flags.contains_key("max-request-bytes");

        match check {
            LeaseFailover | WrongUrls => can_lose_one && accepts_all_writes,
            Rollback => {
                let copies_a_disk = self.has_fault(|fault| matches!(fault, Fault::Rollback { .. }));
                can_lose_one && accepts_all_writes && copies_a_disk
            }
            Space => keeps_members && accepts_all_writes && takes_large_requests,
            LargeKeyspace => {
                heals_all
                    && accepts_all_writes
                    && takes_large_requests
                    && supports_large_keyspace(options)
            }
            CatchUp => {
                // Ordinary faults already leave followers behind by more than a smaller window.
                let window = options.checkpoints;
                let has_large_window = window.keep_entries >= 30 && window.keep_bytes >= 1 << 20;
                can_lose_one && accepts_all_writes && takes_large_requests && has_large_window
            }
            // These use IP addresses.
            Copies | QuorumGuard => {
                can_lose_one && accepts_all_writes && options.host_names.is_none()
            }
            Recovery | LostVolumes => self.world == check.world(),
        }
    }

    /// A plan without faults for a world other than the usual cluster. It has a light load, and
    /// production settings except for those of the disks and checkpoints.
    pub(crate) fn of_world(seed: u64, world: World, members: usize) -> Plan {
        let generated = Plan::without_faults(seed, Mode::Safety, Size::Small);
        let options = Options {
            election_ms: 500,
            wal_segment_bytes: generated.options.wal_segment_bytes,
            checkpoint_entries: SimRng::new(seed, "world").log_between(5, 200),
            checkpoints: generated.options.checkpoints,
            disks: generated.options.disks,
            ..Options::production(members)
        };
        let workload = Workload {
            clients: 2,
            operations: 150,
            keys: generated.workload.keys.min(40),
            timeout_ms: 500,
            weights: generated.workload.weights,
            ..Workload::default()
        };
        Plan { seed, world, options, workload, ..Plan::default() }
    }

    /// Adds ordinary faults to the actions of such a plan, and sorts them.
    pub(crate) fn add_background_faults(&mut self) {
        let Plan { seed, mode, duration_ms, .. } = *self;
        let options = &Options { members: self.slots(), ..self.options.clone() };
        let context =
            PlanContext { seed, mode, size: Size::Small, duration_ms, is_dense: false, options };
        self.actions.extend(nemesis::generate_background(&context));
        self.actions.sort_by_key(|action| action.at_ms);
    }

    /// The plan of a nearly idle cluster: three members, five simulated minutes, one operation a
    /// second, and no faults.
    pub fn idle(seed: u64) -> Plan {
        let mut plan = Plan::generate(seed, Some(Mode::Safety));
        plan.duration_ms = 300_000;
        plan.options.thresholds.short_timeouts = false;
        plan.options.set_members(3);
        plan.options.quotas.clear();
        plan.options.host_names = None;
        plan.workload = Workload { clients: 1, operations: 300, ..plan.workload.plain() };
        plan.second_phase = None;
        plan.actions.clear();
        plan.checks.clear();
        plan
    }

    /// The maximum number of members: the initial members, and those that an action adds.
    pub fn slots(&self) -> usize {
        let mut slots = self.options.members + self.spare_members;
        if self.world == World::StatefulSet {
            slots = slots.max(PODS_MAX);
        }
        if self.condition.as_ref().is_some_and(|it| it.change == Some(MembershipChange::Add)) {
            slots += 1;
        }
        for action in self.all_actions() {
            if let Fault::AddMember { slot, .. } | Fault::ReplaceMember { slot, .. } = action.fault
            {
                slots = slots.max(slot + 1);
            }
        }
        slots
    }

    /// The slots of the members that replace those whose logs the faults have destroyed. They
    /// follow the other slots.
    pub fn replacement_slots(&self) -> Range<usize> {
        let may_destroy_a_log = self.has_fault(|fault| fault.kind() == FaultKind::Corruption);
        let minority = if may_destroy_a_log { (self.options.members - 1) / 2 } else { 0 };
        self.slots()..self.slots() + minority
    }

    /// Whether members are added, updated, removed or replaced.
    pub fn changes_members(&self) -> bool {
        self.spare_members > 0
            || self.condition.as_ref().is_some_and(|it| it.change.is_some())
            || self.has_fault(|fault| fault.kind() == FaultKind::Membership)
    }

    /// The actions of the first phase, with those that bring about its persistent degradation.
    pub fn first_actions(&self) -> Vec<Action> {
        match &self.condition {
            Some(condition) => condition.actions(&self.options, self.duration_ms),
            None => self.actions.clone(),
        }
    }

    /// The actions that are written in the plan, for both phases.
    pub fn all_actions(&self) -> impl Iterator<Item = &Action> {
        self.actions.iter().chain(self.second_phase.iter().flat_map(|phase| &phase.actions))
    }

    /// Whether `predicate` holds for any fault.
    pub fn has_fault(&self, predicate: impl Fn(&Fault) -> bool) -> bool {
        self.all_actions().any(|action| predicate(&action.fault))
    }

    /// Whether a fault corrupts a state in memory.
    pub fn corrupts_memory(&self) -> bool {
        self.all_actions().any(|action| matches!(action.fault, Fault::CorruptMemory { .. }))
    }

    /// Whether a fault corrupts a value in memory without changing the state hash. Only a check of
    /// the values finds that.
    pub fn hides_corruption(&self) -> bool {
        self.all_actions()
            .any(|action| matches!(action.fault, Fault::CorruptMemory { changes_hash: false, .. }))
    }

    /// The plan as TOML, which [`Plan::from_toml`] reads back.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("plan should serialize to TOML")
    }

    /// Reads a plan from a file, whose actions may be in any order.
    ///
    /// # Errors
    /// If the text is not a plan, or the plan could not run as it is written.
    pub fn from_toml(text: &str) -> Result<Plan, InvalidPlan> {
        let mut plan: Plan = toml::from_str(text)?;
        plan.actions.sort_by_key(|action| action.at_ms);
        if let Some(at_ms) = plan.workload.diagnose_at_ms {
            if at_ms >= plan.duration_ms {
                return Err(InvalidPlan::ActionTooLate(at_ms));
            }
            // The diagnosis reads flight recordings, which simulated members omit by default.
            plan.options.flags.entry("flight-recorder-bytes".into()).or_insert("1048576".into());
        }

        plan.validate_numbers()?;
        plan.validate_options()?;
        plan.validate_for_world()?;
        if let Some(condition) = &plan.condition {
            plan.validate_for_condition(condition)?;
        }
        plan.validate_phase(plan.duration_ms, &plan.actions)?;
        if let Some(phase) = &plan.second_phase {
            plan.validate_phase(phase.duration_ms, &phase.actions)?;
        }
        Ok(plan)
    }

    /// Rejects out-of-range numbers.
    pub(crate) fn validate_numbers(&self) -> Result<(), OutOfRange> {
        // The number of slots is computed from the plan, which is safe only after a first pass.
        bounds::check(self, MEMBERS_MAX)?;
        bounds::check(self, self.slots() as i64)
    }

    /// Rejects options that the simulator or its checkers can't handle. `InvalidPlan` has the
    /// reasons.
    fn validate_options(&self) -> Result<(), InvalidPlan> {
        let options = &self.options;
        if options.latency_us.0 >= options.latency_us.1 {
            return Err(InvalidPlan::EmptyLatencyRange);
        }
        if !options.clock_rates.iter().all(|rate| NORMAL_CLOCK_RATES.contains(rate)) {
            return Err(InvalidPlan::UnusualClockRate);
        }
        for (flag, option) in [
            ("quota-backend-bytes", "quotas"),
            ("election-timeout", "election_ms"),
            ("heartbeat-interval", "heartbeat_ms"),
        ] {
            if options.flags.contains_key(flag) {
                return Err(InvalidPlan::OptionAsFlag { flag, option });
            }
        }
        if let Some(name) = options.limits.keys().find(|name| !settings::is_limit(name)) {
            return Err(InvalidPlan::UnknownLimit(name.clone()));
        }
        if self.workload.weights == Weights::default() {
            return Err(InvalidPlan::NoRequests);
        }
        if options.apply_step_keys == 0 {
            return Err(InvalidPlan::Zero("apply_step_keys"));
        }
        if options.thresholds.lowered_per_mille > 0 && options.thresholds.spread == 0 {
            return Err(InvalidPlan::Zero("spread"));
        }
        Ok(())
    }

    /// Rejects what the plan's world would silently ignore, or can't do.
    fn validate_for_world(&self) -> Result<(), InvalidPlan> {
        let Plan { options, workload, .. } = self;
        let rules: &[(bool, &str)] = match self.world {
            World::Cluster => {
                &[(!options.flags.contains_key("statefulset"), "no flag `statefulset`")]
            }
            World::MajorityDataLoss => &[(self.second_phase.is_none(), "no `second_phase`")],
            World::StatefulSet => &[
                (options.members <= PODS_MAX, "at most five members"),
                (
                    options.flags.get("statefulset").is_some_and(|value| value == "true"),
                    "`options.flags.statefulset = \"true\"`",
                ),
                (options.transport != Transport::MadsimTonic, "members that use TCP"),
                (!self.changes_members(), "no membership changes by an operator"),
            ],
            World::Store => &[
                (self.all_actions().next().is_none(), "no actions"),
                (options.members == 1, "one member"),
                (workload.lock_clients == 0, "no `lock_clients`"),
                (workload.diagnose_at_ms.is_none(), "no `diagnose_at_ms`"),
                (workload.operations > 0, "some `operations`"),
                (self.duration_ms >= 100, "a `duration_ms` of at least 100"),
            ],
        };
        let is_cluster = self.world.is_cluster();
        let has_real_clients = workload.real_lock_clients + workload.real_watch_clients > 0;
        let common = [
            (is_cluster || self.mode == Mode::Safety, "the mode `safety`"),
            (is_cluster || !workload.users, "no users"),
            (is_cluster || !workload.archiver, "no `archiver`"),
            (is_cluster || !has_real_clients, "no `real_lock_clients` or `real_watch_clients`"),
            (self.checks.iter().all(|it| it.world() == self.world), "no `checks` of another world"),
        ];

        match rules.iter().chain(&common).find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(InvalidPlan::UnsupportedByWorld(rule)),
            None => Ok(()),
        }
    }

    /// Rejects a plan that has faults besides its condition, or would not exercise the availability
    /// requirements.
    fn validate_for_condition(&self, condition: &Degradation) -> Result<(), InvalidPlan> {
        if let Some(rule) = condition.violated_rule(&self.options) {
            return Err(InvalidPlan::InvalidCondition(rule));
        }
        if self.mode != Mode::Availability || !self.actions.is_empty() {
            return Err(InvalidPlan::InvalidCondition("the mode `availability`, and no actions"));
        }

        match condition.duration_ms_min(&self.options) {
            None => Err(InvalidPlan::InvalidCondition(
                "a majority that can sync and talk, or a leader that must stay",
            )),
            Some(ms) if self.duration_ms < ms => Err(InvalidPlan::TooShortForCondition(ms)),
            Some(_) => Ok(()),
        }
    }

    /// The rule that a field of this fault breaks, if any.
    pub(crate) fn violated_rule(&self, fault: &Fault) -> Option<&'static str> {
        match fault {
            // In `majority-data-loss`, this only makes the copy that `lose-disk` reverts to.
            Fault::Rollback { .. } if self.world == World::MajorityDataLoss => None,
            faults_of!(Corruption) if !self.world.is_cluster() => Some("`world` must be `cluster`"),
            faults_of!(DataLoss) if self.world != World::MajorityDataLoss => {
                Some("`world` must be `majority-data-loss`")
            }
            faults_of!(Kubernetes) if self.world != World::StatefulSet => {
                Some("`world` must be `statefulset`")
            }
            Fault::ClockRate { per_mille: 0, .. }
            | Fault::StaleLeader { per_mille: 0, .. }
            | Fault::LateResponses { per_mille: 0, .. } => Some("`per_mille` must be above 0"),
            Fault::Loss { per_mille: 1001.., .. }
            | Fault::ReadError { per_mille: 1001.., .. }
            | Fault::FailPeerCalls { per_mille: 1001.., .. } => {
                Some("`per_mille` must be at most 1000")
            }
            Fault::ResetLinks { links, .. }
                if links.is_empty() || links.iter().any(|(one, other)| one == other) =>
            {
                Some("`links` must list pairs of different members")
            }
            Fault::DiskError(error) => error.violated_rule(),
            Fault::Terminate { signals: 0 | 3.., .. } => Some("`signals` must be 1 or 2"),
            _ => None,
        }
    }

    /// Rejects a phase that is too long, or that has a fault which could not run as written.
    fn validate_phase(&self, duration_ms: u64, actions: &[Action]) -> Result<(), InvalidPlan> {
        if duration_ms > DURATION_MS_MAX {
            return Err(InvalidPlan::TooLong);
        }

        for Action { at_ms, fault, after } in actions {
            if *at_ms > duration_ms {
                return Err(InvalidPlan::ActionTooLate(*at_ms));
            }
            if after.is_none() && targets_trigger(fault) {
                return Err(InvalidPlan::MissingTrigger(*at_ms));
            }
            if let Some(rule) = self.violated_rule(fault) {
                return Err(InvalidPlan::ImpossibleFault { at_ms: *at_ms, rule });
            }
            match fault {
                Fault::Delay { from_ms, to_ms, .. } if from_ms >= to_ms => {
                    return Err(InvalidPlan::EmptyLatencyRange);
                }
                Fault::FsyncSlow { from_ms, to_ms, .. } if from_ms > to_ms => {
                    return Err(InvalidPlan::EmptyLatencyRange);
                }
                Fault::LagMember { .. } if !self.options.uses_tcp() => {
                    return Err(InvalidPlan::LinksWithoutTcp(*at_ms));
                }
                Fault::Delay { links, .. }
                | Fault::Loss { links, .. }
                | Fault::ResetLinks { links, .. }
                    if !links.is_empty() && !self.options.uses_tcp() =>
                {
                    return Err(InvalidPlan::LinksWithoutTcp(*at_ms));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::sync::LazyLock;

    /// The small plans of the first seeds, at least 2,000 of which have actions. The tests share
    /// them, because each takes milliseconds to generate in an unoptimized build.
    static SMALL_PLANS: LazyLock<Vec<Plan>> = LazyLock::new(|| {
        let mut plans = Vec::new();
        let mut with_actions = 0;
        while with_actions < 2_000 {
            let plan = Plan::generate_sized(plans.len() as u64, None, Size::Small);
            with_actions += usize::from(plan.condition.is_none());
            plans.push(plan);
        }
        plans
    });

    #[test]
    fn plan_round_trips_through_toml() {
        for seed in 0..300 {
            let plan = Plan::generate(seed, None);
            let text = plan.to_toml();
            assert_eq!(Plan::from_toml(&text), Ok(plan), "{text}");
        }
    }

    #[test]
    fn edited_plan_is_rejected_unless_runnable_as_written() {
        let text = Plan::generate(7, Some(Mode::CrashAndCorrupt)).to_toml();
        let with_kill = |fields: &str| {
            let kill = "[[actions]]\nfault = 'kill'\ntarget = 'leader'\ndown_ms = 1";
            Plan::from_toml(&format!("{text}\n{kill}\n{fields}"))
        };
        let rejection =
            |from, to| Plan::from_toml(&text.replacen(from, to, 1)).unwrap_err().to_string();

        // Actions may be out of order, but must lie within the run and have only known fields.
        assert_eq!(with_kill("at_ms = 0").unwrap().actions[0].at_ms, 0);
        assert!(with_kill("at_ms = 9000").unwrap_err().to_string().contains("after `duration_ms`"));
        assert!(
            with_kill("at_ms = 0\ntimes = 1").unwrap_err().to_string().contains("unknown field")
        );
        assert!(rejection("\nmembers = 3", "\nmembers = 0").contains("from 1 to 32"));
        assert!(rejection("duration_ms = 5000", "duration_ms = 700000").contains("at most"));
    }

    /// The error with which a valid plan is rejected after `edit`.
    fn error_after(edit: impl FnOnce(&mut Plan)) -> InvalidPlan {
        let mut plan = Plan::generate(7, Some(Mode::Safety));
        edit(&mut plan);
        Plan::from_toml(&plan.to_toml()).unwrap_err()
    }

    #[test]
    fn a_reversed_range_of_fsync_latencies_is_rejected() {
        let text = "[[actions]]\nat_ms = 1\nfault = 'slow-fsync'\ntarget = 'm0'\n\
                    for_ms = 9\nfrom_ms = 50\nto_ms = 5";

        assert_eq!(Plan::from_toml(text).unwrap_err(), InvalidPlan::EmptyLatencyRange);
    }

    #[test]
    fn options_that_cannot_be_simulated_are_rejected() {
        use InvalidPlan::{EmptyLatencyRange, NoRequests, UnusualClockRate, Zero};

        assert_eq!(error_after(|plan| plan.options.latency_us = (5, 5)), EmptyLatencyRange);
        assert_eq!(error_after(|plan| plan.options.clock_rates = vec![500]), UnusualClockRate);
        assert_eq!(error_after(|plan| plan.options.apply_step_keys = 0), Zero("apply_step_keys"));
        assert_eq!(error_after(|plan| plan.workload.weights = Weights::default()), NoRequests);
    }

    #[test]
    fn flag_that_duplicates_an_option_is_rejected() {
        for (flag, value) in [("quota-backend-bytes", "1"), ("election-timeout", "5000")] {
            let error =
                error_after(|plan| _ = plan.options.flags.insert(flag.into(), value.into()));

            assert!(matches!(error, InvalidPlan::OptionAsFlag { .. }), "{flag}: {error}");
        }
    }

    #[test]
    fn packet_loss_above_100_percent_is_rejected() {
        let loss = Fault::Loss { links: vec![], per_mille: 2_000, for_ms: 1 };

        let error = error_after(|plan| plan.actions = vec![Action::at(9, loss)]);

        assert!(matches!(error, InvalidPlan::ImpossibleFault { at_ms: 9, .. }), "{error}");
    }

    #[test]
    fn reset_of_no_link_is_rejected() {
        for links in [vec![], vec![(0, 0)]] {
            let reset = Fault::ResetLinks { links, for_ms: 1 };

            let error = error_after(|plan| plan.actions = vec![Action::at(9, reset)]);

            assert!(matches!(error, InvalidPlan::ImpossibleFault { at_ms: 9, .. }), "{error}");
        }
    }

    #[test]
    fn fault_after_the_end_of_the_second_phase_is_rejected() {
        let fault = Fault::CutClients { target: crate::fault::Target::Leader, for_ms: 60_000 };
        let phase = Phase { duration_ms: 5, actions: vec![Action::at(9, fault)] };

        let error = error_after(|plan| plan.second_phase = Some(phase));

        assert_eq!(error, InvalidPlan::ActionTooLate(9));
    }

    #[test]
    fn condition_with_uncheckable_requirements_is_rejected() {
        fn is_rejected(edit: impl FnOnce(&mut Plan)) -> bool {
            let mut plan = Plan::availability(7, None);
            edit(&mut plan);
            matches!(Plan::from_toml(&plan.to_toml()), Err(InvalidPlan::InvalidCondition(_)))
        }

        assert!(!is_rejected(|_| {}));
        assert!(is_rejected(|plan| plan.options.members += 1));
        assert!(is_rejected(|plan| plan.options.transport = Transport::MadsimTonic));
        assert!(is_rejected(|plan| plan.actions = plan.first_actions()));
    }

    #[test]
    fn plan_that_is_too_short_for_its_condition_is_told_the_minimum() {
        let mut plan = Plan::availability(7, None);
        let minimum = plan.duration_ms;
        plan.duration_ms -= 1;

        let result = Plan::from_toml(&plan.to_toml());

        assert_eq!(result, Err(InvalidPlan::TooShortForCondition(minimum)));
    }

    #[test]
    fn worlds_reject_settings_that_would_raise_false_alarms() {
        let pods = "world = 'statefulset'\noptions.flags.statefulset";
        let losses = "world = 'majority-data-loss'";
        assert!(Plan::from_toml(&format!("{pods} = 'true'")).is_ok());
        assert!(Plan::from_toml(losses).is_ok());

        for text in [
            format!("{pods} = 'false'"),
            format!("{pods} = 'true'\noptions.transport = 'madsim-tonic'"),
            format!("{losses}\nmode = 'liveness'"),
            format!("{losses}\nworkload.archiver = true"),
            format!("{losses}\nworkload.real_lock_clients = 1"),
        ] {
            let result = Plan::from_toml(&text);
            assert!(matches!(result, Err(InvalidPlan::UnsupportedByWorld(_))), "{text}");
        }
    }

    #[test]
    fn unknown_limit_is_rejected() {
        let result = Plan::from_toml("options.limits.max_json_bytes = 1000");

        assert_eq!(result, Err(InvalidPlan::UnknownLimit("max_json_bytes".into())));
    }

    #[test]
    fn store_fuzzer_rejects_unsupported_plans() {
        fn read(edit: impl FnOnce(&mut Plan)) -> Result<Plan, InvalidPlan> {
            let mut plan = Plan::store(7);
            edit(&mut plan);
            Plan::from_toml(&plan.to_toml())
        }
        let loss = vec![Action::at(9, Fault::Loss { links: vec![], per_mille: 10, for_ms: 1 })];

        use InvalidPlan::{UnsupportedByWorld, Zero};
        assert_eq!(read(|_| {}), Ok(Plan::store(7)));
        assert_eq!(read(|plan| plan.actions = loss), Err(UnsupportedByWorld("no actions")));
        assert_eq!(read(|plan| plan.options.members = 3), Err(UnsupportedByWorld("one member")));
        assert_eq!(read(|plan| plan.workload.users = true), Err(UnsupportedByWorld("no users")));
        assert!(matches!(read(|plan| plan.workload.operations = 0), Err(UnsupportedByWorld(_))));
        assert!(matches!(read(|plan| plan.duration_ms = 50), Err(UnsupportedByWorld(_))));
        assert_eq!(read(|plan| plan.options.thresholds.spread = 0), Err(Zero("spread")));
    }

    #[test]
    fn plans_of_other_worlds_round_trip_through_toml() {
        for plan in
            (0..50).flat_map(|seed| [Plan::majority_data_loss(seed), Plan::statefulset(seed)])
        {
            assert_eq!(Plan::from_toml(&plan.to_toml()), Ok(plan));
        }
    }

    #[test]
    fn faults_checks_and_flags_of_another_world_are_rejected() {
        for text in [
            "checks = ['lost-volumes']",
            "options.flags.statefulset = 'true'",
            "actions = [{ at_ms = 1, fault = 'scale', replicas = 3 }]",
            "actions = [{ at_ms = 1, fault = 'force-new-cluster', target = 'm0', down_ms = 1 }]",
            "world = 'majority-data-loss'\nchecks = ['catch-up']",
            "world = 'majority-data-loss'\n\
             actions = [{ at_ms = 1, fault = 'bit-rot', target = 'm0', down_ms = 1 }]",
        ] {
            let error = Plan::from_toml(text).unwrap_err().to_string();
            assert!(error.contains("`world`"), "{text}: {error}");
        }
    }

    #[test]
    fn crash_and_corrupt_plans_leave_time_to_recover() {
        for seed in 0..400 {
            let plan = Plan::generate(seed, Some(Mode::CrashAndCorrupt));

            assert_eq!((plan.options.members, plan.duration_ms), (3, 5_000));
            assert!(plan.options.election_ms <= 600, "{plan:?}");
            for action in &plan.actions {
                if let Fault::Kill { down_ms, .. } | Fault::PowerCutAll { down_ms } = action.fault {
                    assert!(down_ms <= 1_250, "{plan:?}");
                }
            }
        }
    }

    #[test]
    fn generated_plans_satisfy_mode_constraints() {
        for seed in 0..400 {
            let plan = Plan::generate(seed, None);

            let sizes: &[usize] = if plan.condition.is_some() { &[2, 3, 4, 5] } else { &[1, 3, 5] };
            assert!(sizes.contains(&plan.options.members));
            assert!(plan.actions.is_sorted_by_key(|action| action.at_ms));
            assert!(plan.actions.iter().all(|action| action.at_ms < plan.duration_ms), "{plan:?}");
        }
    }

    #[test]
    fn every_fault_class_is_generated() {
        let mut classes = BTreeSet::new();
        for seed in 0..400 {
            for mode in [None, Some(Mode::CrashAndCorrupt)] {
                let plan = Plan::generate(seed, mode);
                classes.extend(plan.actions.iter().map(|action| action.fault.class()));
            }
        }

        assert_eq!(classes.len(), 59, "{classes:?}");
    }

    #[test]
    fn small_plans_cover_all_post_heal_checks_with_at_most_one_each() {
        let mut generated: BTreeSet<&PostHealCheck> = BTreeSet::new();
        for plan in SMALL_PLANS.iter() {
            assert!(plan.checks.len() <= 1, "{plan:?}");

            let copies_a_disk = plan.has_fault(|fault| matches!(fault, Fault::Rollback { .. }));
            assert_eq!(copies_a_disk, plan.checks.contains(&PostHealCheck::Rollback), "{plan:?}");
            generated.extend(&plan.checks);
        }
        assert_eq!(generated.len(), crate::post_heal_check::SHARES.len(), "{generated:?}");
    }

    /// The percentage of the first 2,000 small plans with actions for which `holds` is true.
    fn percent_of_small_plans(holds: impl Fn(&Plan) -> bool) -> usize {
        let with_actions = SMALL_PLANS.iter().filter(|plan| plan.condition.is_none());
        with_actions.filter(|plan| holds(plan)).count() / 20
    }

    #[test]
    fn small_plans_have_realistic_cluster_sizes() {
        for (members, expected) in [(1, 15..30), (3, 55..80), (5, 5..20)] {
            let percent = percent_of_small_plans(|plan| plan.options.members == members);
            assert!(expected.contains(&percent), "{percent} % have {members} members");
        }

        let changes_three = |plan: &Plan| plan.options.members == 3 && plan.changes_members();
        assert!(percent_of_small_plans(changes_three) >= 10);
    }

    #[test]
    fn nine_seeds_in_ten_and_plan_files_use_the_transport_of_production() {
        // Other kinds of plans use it at least as often as dense ones.
        let plans = (0..500).map(|seed| Plan::dense(seed, Size::Small, None));
        let over_tcp = plans.filter(|plan| plan.options.uses_tcp()).count();

        assert!((450..495).contains(&over_tcp), "{over_tcp}");
        assert!(Plan::from_toml("").unwrap().options.uses_tcp());
    }

    #[test]
    fn partitions_crashes_slow_syncs_and_clock_skew_are_common_in_small_plans() {
        use FaultKind::{Clock, Crash, Partition, SlowDisk};
        for kind in [Partition, Crash, SlowDisk, Clock] {
            let percent = percent_of_small_plans(|plan| plan.has_fault(|it| it.kind() == kind));
            assert!(percent >= 45, "{percent} % have {}", kind.plural());
        }
    }

    #[test]
    fn every_plan_field_rejects_the_maximum_integer() {
        let mut tried = BTreeSet::new();
        for seed in 0..300 {
            let text = Plan::generate(seed, None).to_toml();
            for line in text.lines() {
                let Some((field, value)) = line.split_once(" = ") else { continue };
                if field == "seed"
                    || value.parse::<i64>().is_err()
                    || !tried.insert(field.to_string())
                {
                    continue;
                }

                let edited =
                    text.replace(&format!("\n{line}\n"), &format!("\n{field} = {}\n", i64::MAX));
                let rejection = Plan::from_toml(&edited).unwrap_err();
                assert!(rejection.to_string().contains(field), "{field}: {rejection}");
            }
        }
        assert!(tried.len() > 80, "{tried:?}");
    }

    #[test]
    fn faults_must_reference_existing_members() {
        let text = Plan::generate(7, Some(Mode::CrashAndCorrupt)).to_toml();
        let with_cut = |member: usize| {
            let cut = "[[actions]]\nat_ms = 0\nfault = 'cut-links'\nshape = 'directed'\nfor_ms = 1";
            Plan::from_toml(&format!("{text}\n{cut}\nlinks = [[0, {member}]]"))
        };

        with_cut(2).unwrap();
        assert_eq!(with_cut(3).unwrap_err().to_string(), "`links` must be from 0 to 2");
    }

    #[test]
    fn omitted_fields_take_their_defaults() {
        assert_eq!(Plan::from_toml(""), Ok(Plan::default()));

        let text = "options.members = 5\noptions.checkpoints.keep_entries = 7\n\
                    workload.weights.put = 1";
        let mut expected = Plan::default();
        expected.options.members = 5;
        expected.options.checkpoints.keep_entries = 7;
        expected.workload.weights = Weights { put: 1, ..Weights::default() };
        assert_eq!(Plan::from_toml(text), Ok(expected));
    }
}
