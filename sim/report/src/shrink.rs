//! Shrinks a failing plan by removing fault classes, individual faults, operations, clients,
//! members, settings and request kinds, as long as the same guarantee is still violated.

use sim_check::guarantee::{Guarantee, Violation};
use sim_machine::time::{MILLISECOND, Nanos};
use sim_plan::Plan;
use sim_plan::clients::Workload;
use sim_plan::fault::{Fault, Target};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use toml::Table;

/// The settings that other steps minimize. Their defaults would make the run larger again.
const SIZES: [&str; 6] = ["members", "clients", "operations", "keys", "probe_ms", "weights"];

/// The shortest election timeout that the server accepts, in heartbeat intervals.
const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;

/// The path to a setting in a plan file, such as `["options", "flags", "log-level"]`.
type Setting = Vec<String>;

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest plan that was found to violate the same guarantee.
    pub plan: Plan,
    pub guarantee: Guarantee,
    pub runs: u64,
    /// Whether the time limit left some simplifications untried.
    timed_out: bool,
}

impl Shrunk {
    /// A line that reports a timeout, or an empty string if shrinking finished.
    pub fn warning(&self) -> &'static str {
        if self.timed_out {
            "WARNING: shrinking timed out; run `shrink` on the resulting plan to continue\n"
        } else {
            ""
        }
    }
}

/// Shrinks `plan`, which fails with `violation`. `find_violation` runs a plan and returns its
/// violation. Faults after the violation are dropped even if that exceeds `limit`.
pub fn shrink(
    plan: &Plan,
    violation: &Violation,
    limit: Duration,
    find_violation: &dyn Fn(&Plan) -> Option<Violation>,
) -> Shrunk {
    let guarantee = violation.guarantee;
    let mut search = Search {
        best: plan.clone(),
        guarantee,
        violated_at: violation.at,
        runs: 0,
        until: Instant::now() + limit,
        timed_out: false,
        find_violation,
    };
    search.drop_later_faults();

    // One simplification may allow another, so repeat until a whole round changes nothing.
    loop {
        let before = search.best.clone();
        search.drop_classes();
        search.drop_steps_after_healing();
        search.drop_actions();
        search.shorten();
        search.fewer_clients();
        search.fewer_members();
        search.fewer_special_clients();
        search.simpler_requests();
        search.drop_settings();
        // A simpler plan may fail earlier.
        search.drop_later_faults();

        if search.best == before || search.timed_out {
            let Search { best, runs, timed_out, .. } = search;
            return Shrunk { plan: best, guarantee, runs, timed_out };
        }
    }
}

/// Drops halves of `items`, then quarters, down to single ones, as long as the rest still `fails`
/// (delta debugging).
pub fn drop_chunks<T: Clone>(mut items: Vec<T>, mut fails: impl FnMut(&[T]) -> bool) {
    let mut chunk = items.len().div_ceil(2);
    while chunk > 0 {
        let mut from = 0;
        while from < items.len() {
            let to = (from + chunk).min(items.len());
            let rest = [&items[..from], &items[to..]].concat();
            if fails(&rest) {
                items = rest;
            } else {
                from += chunk;
            }
        }
        chunk /= 2;
    }
}

struct Search<'a> {
    /// The smallest failing plan so far.
    best: Plan,
    guarantee: Guarantee,
    /// When `best` violates the guarantee, if the checker reports a time.
    violated_at: Option<Nanos>,
    runs: u64,
    until: Instant,
    timed_out: bool,
    find_violation: &'a dyn Fn(&Plan) -> Option<Violation>,
}

impl Search<'_> {
    /// Calls [`Search::run`], unless the time limit has passed.
    fn attempt(&mut self, plan: Plan) -> bool {
        if plan != self.best && Instant::now() >= self.until {
            self.timed_out = true;
            return false;
        }
        self.run(plan)
    }

    /// Runs `plan`. If it violates the same guarantee, it becomes the best plan, and this returns
    /// true.
    fn run(&mut self, plan: Plan) -> bool {
        if plan == self.best {
            return false;
        }

        // The result must be a valid plan file. With fewer members or less time, a fault may name
        // a missing member, and a persistent degradation may no longer make sense.
        if Plan::from_toml(&plan.to_toml()).is_err() {
            return false;
        }
        // The server rejects these timeouts, and that exit would pass for any other spurious one.
        if plan.options.election_ms < HEARTBEATS_PER_ELECTION_MIN * plan.options.heartbeat_ms {
            return false;
        }

        self.runs += 1;
        match (self.find_violation)(&plan) {
            Some(violation) if violation.guarantee == self.guarantee => {
                self.best = plan;
                self.violated_at = violation.at;
                true
            }
            _ => false,
        }
    }

    /// Drops the faults that start after the violation, in at most three runs.
    fn drop_later_faults(&mut self) {
        let Some(at) = self.violated_at else { return };
        let at_ms = at / MILLISECOND;
        if at_ms >= self.best.duration_ms {
            return;
        }

        // A wrong response is timestamped with the start of its request, so any fault before the
        // request's timeout may be relevant.
        let timeout_at_ms = at_ms + self.best.workload.timeout_ms;
        for (cutoff_ms, keeps_setup) in [(at_ms, false), (at_ms, true), (timeout_at_ms, true)] {
            let mut plan = self.best.clone();
            plan.actions.retain(|action| {
                action.at_ms <= cutoff_ms || (keeps_setup && affects_setup(&action.fault))
            });
            if !keeps_setup {
                plan.second_phase = None;
            }
            if self.run(plan) {
                return;
            }
        }
    }

    /// Calls [`Search::attempt`] with a changed copy of the best plan.
    fn attempt_change(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        let mut plan = self.best.clone();
        change(&mut plan);
        self.attempt(plan)
    }

    /// For each class of fault, tries the plan without any fault of that class.
    fn drop_classes(&mut self) {
        let classes: BTreeSet<&str> =
            self.best.actions.iter().map(|action| action.fault.class()).collect();
        for class in classes {
            self.attempt_change(|plan| plan.actions.retain(|action| action.fault.class() != class));
        }
    }

    /// Tries the plan without its second phase, and without each post-heal check.
    fn drop_steps_after_healing(&mut self) {
        self.attempt_change(|plan| plan.second_phase = None);
        for check in self.best.checks.clone() {
            self.attempt_change(|plan| plan.checks.retain(|other| *other != check));
        }
    }

    fn drop_actions(&mut self) {
        drop_chunks(self.best.actions.clone(), |actions| {
            self.attempt(Plan { actions: actions.to_vec(), ..self.best.clone() })
        });
    }

    /// Ends the run earlier, and with fewer operations.
    fn shorten(&mut self) {
        for percent in [50, 75, 90] {
            // Repeat for as long as the plan still fails.
            while self.attempt_change(|plan| scale_down(plan, percent)) {}

            let operations = self.best.workload.operations * percent / 100;
            self.attempt_change(|plan| plan.workload.operations = operations);
        }
    }

    fn fewer_clients(&mut self) {
        while self.best.workload.clients > 1 {
            if !self.attempt_change(|plan| plan.workload.clients -= 1) {
                return;
            }
        }
    }

    /// Tries a smaller cluster, without the links to the removed members.
    fn fewer_members(&mut self) {
        let before = self.best.options.members;
        for members in [1, 3].into_iter().filter(|members| *members < before) {
            let mut plan = self.best.clone();
            plan.options.members = members;
            plan.options.clock_rates.truncate(members);
            for action in &mut plan.actions {
                if let Fault::CutLinks { links, .. } = &mut action.fault {
                    links.retain(|(from, to)| *from < members && *to < members);
                }
            }

            if corrupts_minority_only(&plan) && self.attempt(plan) {
                return;
            }
        }
    }

    /// Tries the plan with fewer watchers, lease holders, lock holders and the like.
    fn fewer_special_clients(&mut self) {
        self.attempt_change(|plan| plan.workload.probe_ms = 0);
        self.reduce_count(|workload| &mut workload.racing_clients);
        self.reduce_count(|workload| &mut workload.watchers);
        self.reduce_count(|workload| &mut workload.lease_clients);
        self.reduce_count(|workload| &mut workload.lock_clients);
        self.reduce_count(|workload| &mut workload.backups);
        self.reduce_count(|workload| &mut workload.lock_waiters);
        self.reduce_count(|workload| &mut workload.real_watch_clients);
        self.reduce_count(|workload| &mut workload.real_lock_clients);

        // With the other clients gone, the watchers may no longer be needed.
        self.attempt_change(|plan| plan.workload.watchers = 0);
    }

    /// Tries 0, and then 1, for the field of the workload that `count` selects.
    fn reduce_count(&mut self, count: fn(&mut Workload) -> &mut u64) {
        self.attempt_change(|plan| *count(&mut plan.workload) = 0);
        if *count(&mut self.best.workload) > 1 {
            self.attempt_change(|plan| *count(&mut plan.workload) = 1);
        }
    }

    /// Resets as many of the cluster's and the workload's settings to their defaults as possible.
    fn drop_settings(&mut self) {
        let file = to_table(&self.best);
        let mut settings = changed_settings(&file, &to_table(&Plan::default()));
        settings.retain(|setting| {
            matches!(setting[0].as_str(), "options" | "workload")
                && !SIZES.contains(&setting[1].as_str())
        });

        drop_chunks(settings.clone(), |kept| {
            let mut file = file.clone();
            for setting in settings.iter().filter(|setting| !kept.contains(setting)) {
                remove_setting(&mut file, setting);
            }
            Plan::from_toml(&file.to_string()).is_ok_and(|plan| self.attempt(plan))
        });
    }

    /// Tries a single key, and fewer kinds of requests.
    fn simpler_requests(&mut self) {
        self.attempt_change(|plan| plan.workload.keys = 1);
        self.attempt_change(|plan| plan.workload.weights.range = 0);
        self.attempt_change(|plan| plan.workload.weights.delete = 0);
        self.attempt_change(|plan| plan.workload.weights.transaction = 0);
        self.attempt_change(|plan| plan.workload.weights.compact = 0);
    }
}

fn to_table(plan: &Plan) -> Table {
    Table::try_from(plan).expect("plan should serialize to TOML")
}

/// The settings in `table` that differ from `defaults`.
fn changed_settings(table: &Table, defaults: &Table) -> Vec<Setting> {
    let mut settings = Vec::new();
    for (name, value) in table {
        let default = defaults.get(name);
        if let Some(inner) = value.as_table()
            && let Some(defaults) = default.and_then(toml::Value::as_table)
        {
            for rest in changed_settings(inner, defaults) {
                settings.push([vec![name.clone()], rest].concat());
            }
        } else if default != Some(value) {
            settings.push(vec![name.clone()]);
        }
    }
    settings
}

fn remove_setting(table: &mut Table, setting: &[String]) {
    let (name, rest) = setting.split_first().expect("a path is not empty");
    if rest.is_empty() {
        table.remove(name);
    } else {
        remove_setting(table[name].as_table_mut().expect("the path leads through tables"), rest);
    }
}

/// Whether the cluster or its clients are set up differently for this fault, so that removing it
/// changes the run from the start.
fn affects_setup(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::AddMember { .. }
            | Fault::ReplaceMember { .. }
            | Fault::CorruptMemory { changes_hash: false, .. }
            | Fault::Upgrade { rolls_back: true, .. }
    )
}

/// Reduces the duration and the operations to `percent`, and drops the faults after the new end.
fn scale_down(plan: &mut Plan, percent: u64) {
    plan.duration_ms = plan.duration_ms * percent / 100;
    plan.workload.operations = plan.workload.operations * percent / 100;
    plan.actions.retain(|action| action.at_ms < plan.duration_ms);
    plan.workload.diagnose_at_ms.take_if(|at_ms| *at_ms >= plan.duration_ms);
}

/// Whether at most a minority is corrupt. Otherwise a smaller plan could fail for another reason.
fn corrupts_minority_only(plan: &Plan) -> bool {
    let members = plan.options.members;
    let mut corrupted = BTreeSet::new();
    for action in &plan.actions {
        if let Some(Target::Member(member)) = corrupted_target(&action.fault) {
            corrupted.insert(member % members);
        }
    }
    corrupted.len() <= (members - 1) / 2
}

/// The target whose files or memory a fault corrupts, if any.
fn corrupted_target(fault: &Fault) -> Option<Target> {
    match fault {
        Fault::BitRot { target, .. }
        | Fault::ReadError { target, .. }
        | Fault::FailingReads { target, .. }
        | Fault::CorruptWal { target, .. }
        | Fault::CorruptDataFile { target, .. }
        | Fault::CorruptStoredValue { target, .. }
        | Fault::CorruptIncomingSnapshot { target, .. }
        | Fault::CorruptOutgoingSnapshot { target, .. }
        | Fault::CorruptCheckpoints { target, .. }
        | Fault::CorruptAfterWalRelease { target, .. }
        | Fault::MisdirectedWrite { target, .. }
        | Fault::CorruptMemory { target, .. } => Some(*target),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim_plan::fault::Action;
    use sim_plan::options::Mode;

    #[test]
    fn shrunk_plans_corrupt_at_most_a_minority() {
        let bit_rot = |member| Action {
            after: None,
            at_ms: 100,
            fault: Fault::CorruptAfterWalRelease {
                target: Target::Member(member),
                within_ms: 10,
                down_ms: 10,
            },
        };
        let mut plan = Plan::generate(1, Some(Mode::CrashAndCorrupt));
        plan.actions = vec![bit_rot(1)];
        for (members, kept) in [(1, false), (2, false), (3, true)] {
            plan.options.members = members;
            assert_eq!(corrupts_minority_only(&plan), kept, "{members}");
        }
        plan.actions.push(bit_rot(2));
        assert!(!corrupts_minority_only(&plan));
        plan.options.members = 5;
        assert!(corrupts_minority_only(&plan));
    }

    #[test]
    fn shrinking_drops_irrelevant_parts_of_the_plan() {
        fn has_kill_and_pause(plan: &Plan) -> bool {
            let has = |class| plan.actions.iter().any(|action| action.fault.class() == class);
            has("kill") && has("pause")
        }

        let mut plans = (0..).map(|seed| Plan::generate(seed, Some(Mode::Safety)));
        let plan = plans.find(|plan| has_kill_and_pause(plan) && plan.actions.len() > 12).unwrap();

        // The pretend bug needs a kill, a pause and more than 40 operations.
        let violation = Violation::new(Guarantee::Linearizability, None, "stale read");
        let find_violation = |plan: &Plan| {
            let fails = has_kill_and_pause(plan) && plan.workload.operations > 40;
            fails.then(|| violation.clone())
        };

        let shrunk = shrink(&plan, &violation, Duration::from_secs(60), &find_violation);

        assert_eq!(shrunk.warning(), "");
        assert_eq!(shrunk.plan.actions.len(), 2, "{:?}", shrunk.plan.actions);
        assert!(has_kill_and_pause(&shrunk.plan));
        assert!(shrunk.plan.workload.operations <= 100, "{}", shrunk.plan.workload.operations);
        assert_eq!(shrunk.plan.workload.clients, 1);
        assert_eq!(shrunk.plan.options.members, 1);
    }

    #[test]
    fn shrinking_keeps_only_the_settings_that_matter() {
        let plan = Plan::dense(3, sim_plan::options::Size::Small, None);
        let violation = Violation::new(Guarantee::LockFencing, None, "two holders");
        let find_violation = |smaller: &Plan| {
            let fails = smaller.options.checkpoints.log_bytes == plan.options.checkpoints.log_bytes;
            fails.then(|| violation.clone())
        };

        let shrunk = shrink(&plan, &violation, Duration::from_secs(600), &find_violation).plan;

        let mut expected = sim_plan::options::Options { members: 1, ..Default::default() };
        expected.checkpoints.log_bytes = plan.options.checkpoints.log_bytes;
        assert_eq!(shrunk.options, expected);
        assert_eq!(shrunk.workload.timeout_ms, Workload::standard().timeout_ms);
    }

    #[test]
    fn shrinking_keeps_timeouts_that_the_server_accepts() {
        let mut plan = Plan::default();
        plan.options.heartbeat_ms = 28;
        plan.options.election_ms = 336;
        let violation = Violation::new(Guarantee::NoSpuriousExit, None, "member 1 stopped");
        let find_violation =
            |plan: &Plan| (plan.options.election_ms == 336).then(|| violation.clone());

        let shrunk = shrink(&plan, &violation, Duration::from_secs(600), &find_violation).plan;

        assert_eq!(shrunk.options.heartbeat_ms, 28);
    }

    #[test]
    fn shrunk_plan_can_be_read_back() {
        let kill = Action::at(100, Fault::Kill { target: Target::Member(2), down_ms: 1 });
        let plan = Plan { actions: vec![kill], ..Plan::default() };
        let violation = Violation::new(Guarantee::ApiModel, None, "stale read");
        let find_violation = |plan: &Plan| (!plan.actions.is_empty()).then(|| violation.clone());

        let shrunk = shrink(&plan, &violation, Duration::from_secs(600), &find_violation).plan;

        assert_eq!(Plan::from_toml(&shrunk.to_short_toml()), Ok(shrunk));
    }

    #[test]
    fn a_timeout_is_reported_and_leaves_no_faults_after_the_violation() {
        let kill = |at_ms| Action::at(at_ms, Fault::Kill { target: Target::Leader, down_ms: 1 });
        let plan = Plan { actions: [100, 600, 9_000].map(kill).into(), ..Plan::default() };
        let violation = Violation::new(Guarantee::ApiModel, Some(500 * MILLISECOND), "stale read");

        // The second fault occurs while the request is pending, and may or may not be needed.
        for needed in [1, 2] {
            let find_violation =
                |plan: &Plan| (plan.actions.len() >= needed).then(|| violation.clone());
            let shrunk = shrink(&plan, &violation, Duration::ZERO, &find_violation);

            assert_eq!(shrunk.plan.actions, plan.actions[..needed]);
            assert!(shrunk.warning().contains("timed out"));
        }
    }
}
