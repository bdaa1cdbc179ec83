//! Dense plans pack many events into a short run, making rare states common.
//!
//! An ordinary plan is fault-free for most of its run, because only then can a slow request or an
//! election be flagged as a bug. A dense plan trades that away: clients stress one [`Focus`], a
//! fault occurs about once per election timeout, and task steps are delayed throughout. Since that
//! explains any latency, only safety and the final recovery are checked.

use crate::clients::{MANY_KEYS, Weights, Workload};
use crate::fault::{Action, Fault};
use crate::focus::Focus;
use crate::nemesis::{self, PlanContext};
use crate::options::{Mode, Options, Size, Thresholds};
use crate::{Plan, World, post_heal_check};
use sim_machine::random::SimRng;

const HEARTBEAT_MS: u64 = 25;
const ELECTION_MS: u64 = 150;
/// The share of dense plans that run the lagging-member workload.
const LAGGING_PER_MILLE: u64 = 80;

impl Plan {
    /// Generates a dense plan. `members` overrides the cluster size, and must be at least 3.
    pub fn dense(seed: u64, size: Size, members: Option<usize>) -> Plan {
        let mut rng = SimRng::new(seed, "dense");
        let focus = Focus::generate(seed);
        let mut plan = Plan::without_faults(seed, Mode::Safety, Size::Small);
        plan.duration_ms = focus.duration_ms() * if size == Size::Large { 4 } else { 1 };

        let options = &mut plan.options;
        options.set_members(if rng.chance(100) { 5 } else { 3 });
        options.choose_members(members);
        options.heartbeat_ms = HEARTBEAT_MS;
        options.election_ms = ELECTION_MS;
        options.latency_us.1 = options.latency_us.1.min(3_000);
        options.checkpoint_entries = rng.log_between(15, 150);
        // Subtracting 1 makes 0 possible on a logarithmic scale.
        options.checkpoints.keep_entries = rng.log_between(1, 60) - 1;
        options.thresholds = low_thresholds(seed, &mut rng);
        options.thresholds.short_timeouts = SimRng::new(seed, "timeouts").chance(600);
        if options.thresholds.may_throttle {
            // Backpressure applies to writes only when the byte threshold triggers a checkpoint.
            options.checkpoints.log_bytes = rng.log_between(256, 4 << 10);
        }
        // Short reads and JSON are expensive, and ordinary plans already cover them.
        options.wire = crate::options::Wire::default();
        if SimRng::new(seed, "lagging").chance(LAGGING_PER_MILLE) {
            plan.focus_on_lagging(&mut rng, size);
            return plan;
        }
        focus.adjust_options(&mut rng, options);

        let workload = &mut plan.workload;
        workload.clients = 6;
        workload.operations = plan.duration_ms / 4;
        // A client must not spend the run waiting for one lost call.
        workload.timeout_ms = rng.log_between(ELECTION_MS / 2, 3 * ELECTION_MS);
        focus.adjust_workload(workload);
        workload.revokes = workload.users;

        let Plan { mode, duration_ms, .. } = plan;
        let context =
            PlanContext { seed, mode, size, duration_ms, is_dense: true, options: &plan.options };
        plan.actions = nemesis::generate_dense(&context, focus);
        plan.add_real_clients(Some(focus));

        let mut rng = SimRng::new(seed, "post-heal checks");
        let mut shares = post_heal_check::DENSE_SHARES.into_iter();
        let picked = shares
            .find(|(check, per_mille)| plan.is_eligible_for(*check) && rng.chance(*per_mille));
        plan.checks.extend(picked.map(|(check, _)| check));
        plan
    }

    /// Changes the data that the clients of a dense or store plan write: hundreds of keys, large
    /// values, or reused names and IDs. They send fewer requests, to keep the cost of the run.
    pub fn vary_data(&mut self) {
        if self.aim_at_races() {
            return;
        }

        let mut rng = SimRng::new(self.seed, "workload/data");
        let workload = &mut self.workload;
        // The smallest quota has space only for the usual keys and values.
        let has_space = self.options.quotas.is_empty();

        // Many keys, large values, reused names, or no change. With a quota, the first two fall
        // back to reused names.
        match rng.weighted(&[3, 3, 3, 1]) {
            _ if workload.lagging => {}
            0 if has_space => {
                workload.keys = rng.between(MANY_KEYS, 2 * MANY_KEYS);
                // Only transactions write enough keys in so short a run.
                workload.weights.transaction = 4 + workload.weights.any / 8;
                workload.operations /= 3;
            }
            1 if has_space => {
                // A transaction with a hundred large values would dominate the run.
                workload.keys = workload.keys.min(MANY_KEYS / 10);
                workload.large_values_per_mille = rng.between(50, 200);
                workload.operations /= 2;
                // madsim takes a millisecond per chunk of a snapshot, and these plans write about a
                // megabyte. Tiny chunks would exceed the time limit for catching up.
                let chunk_bytes = &mut self.options.checkpoints.piece_bytes;
                *chunk_bytes = (*chunk_bytes).max(2 << 10);
            }
            0..=2 => {
                workload.reuse_per_mille = rng.between(100, 400);
                workload.operations = workload.operations * 3 / 4;
            }
            _ => {}
        }
    }

    /// Makes half of the dense plans about leases, locks or users aim at races between requests.
    /// Returns whether this plan is one of them.
    fn aim_at_races(&mut self) -> bool {
        let mut rng = SimRng::new(self.seed, "workload/races");
        let focus = Focus::generate(self.seed);
        let has_races = matches!(focus, Focus::Leases | Focus::Locks | Focus::Users);
        if self.world == World::Store || self.workload.lagging || !has_races || !rng.chance(500) {
            return false;
        }

        // Under constant faults, a lease rarely lasts its TTL under one leader, and setting up the
        // users takes most of the run. The faults therefore begin halfway through.
        let begin_ms = self.duration_ms / 2;
        self.actions
            .retain(|it| it.at_ms >= begin_ms || matches!(it.fault, Fault::SlowSteps { .. }));
        self.workload.operations /= 2;

        // A user whose name is reused loses its roles, so a plan has only one of the two.
        if focus == Focus::Users && rng.chance(500) {
            self.workload.many_roles = true;
            // Most plans lower the size of the permission cache so far that no user fits.
            self.options.thresholds.lowered_per_mille = 300;
        } else {
            self.workload.reuse_per_mille = 500;
        }
        true
    }

    /// Replaces the clients with the lagging-member workload, which injects its own faults.
    fn focus_on_lagging(&mut self, rng: &mut SimRng, size: Size) {
        self.duration_ms = if size == Size::Large { 16_000 } else { 4_000 };
        self.actions =
            vec![Action::at(0, Fault::SlowSteps { up_to_ms: 2, for_ms: self.duration_ms })];
        self.workload = Workload {
            clients: 0,
            lagging: true,
            users: rng.chance(750),
            timeout_ms: 4 * ELECTION_MS,
            ..self.workload.plain()
        };

        // Every request must reach its handler and time out there, instead of waiting in a queue.
        let options = &mut self.options;
        options.thresholds.short_timeouts = true;
        options.thresholds.may_throttle = false;
        options.pending_max = Options::production(options.members).pending_max;
        options.limits.clear();
        options.quotas.clear();
        options.flags.remove("max-concurrent-streams");
    }

    /// Generates the settings and the requests of one run of the store fuzzer (`runner/store`).
    pub fn store(seed: u64) -> Plan {
        let mut rng = SimRng::new(seed, "store");
        let mut plan = Plan::without_faults(seed, Mode::Safety, Size::Small);
        plan.world = World::Store;

        plan.options = Options {
            // The longest timeout with which a lease may still have a TTL of one second.
            election_ms: 600,
            wal_segment_bytes: rng.log_between(1, 16) << 12,
            checkpoint_entries: rng.log_between(5, 150),
            checkpoints: plan.options.checkpoints,
            backups: plan.options.backups,
            disks: plan.options.disks,
            cold_reads_per_mille: plan.options.cold_reads_per_mille,
            watch_queue: rng.log_between(1, 32) as usize,
            catch_up_changes: rng.log_between(1, 32) as usize,
            apply_step_keys: rng.log_between(1, 32) as usize,
            lease_checkpoint_ms: rng.log_between(100, 1_000),
            thresholds: low_thresholds(seed, &mut rng),
            // A limit this low forces watch responses to be fragmented.
            flags: [("max-request-bytes".into(), rng.pick(&[1_024, 8_192]).to_string())].into(),
            ..Options::production(1)
        };

        let compact = rng.log_between(2, 30);
        let weights = Weights { any: 100, compact, ..plan.workload.weights };
        plan.workload = Workload {
            clients: rng.between(4, 12),
            operations: 800,
            keys: plan.workload.keys.max(6),
            watchers: rng.below(4),
            lease_clients: *rng.pick(&[0, 2, 12]),
            backups: rng.below(2),
            follow_ups_per_mille: plan.workload.follow_ups_per_mille,
            weights,
            ..Workload::default()
        };
        plan
    }
}

/// Generates thresholds of which most are at their minimum, or near it.
fn low_thresholds(seed: u64, rng: &mut SimRng) -> Thresholds {
    let spread = *rng.pick(&[1, 4, 16]);
    // Throttling reduces throughput, so most plans disable it.
    let may_throttle = SimRng::new(seed, "throttles").chance(300);
    Thresholds { seed, lowered_per_mille: 700, spread, may_throttle, short_timeouts: false }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::FaultKind;
    use std::collections::BTreeSet;

    #[test]
    fn a_dense_plan_has_many_faults_of_few_classes() {
        for seed in 0..300 {
            let plan = Plan::dense(seed, Size::Small, None);
            let timed: Vec<_> = plan.actions.iter().filter(|it| it.after.is_none()).collect();
            let classes: BTreeSet<_> = timed.iter().map(|action| action.fault.class()).collect();

            let has_many = timed.len() as u64 > plan.duration_ms / ELECTION_MS / 3;
            assert!(has_many || plan.workload.lagging, "{plan:?}");
            let short_classes = classes.iter().filter(|class| **class != "fail-peer-calls");
            assert!(short_classes.count() <= 4, "{classes:?}");
            assert!(matches!(timed[0].fault, Fault::SlowSteps { .. }));
            assert_eq!(Plan::from_toml(&plan.to_toml()), Ok(plan));
        }
    }

    #[test]
    fn a_dense_plan_corrupts_nothing_while_members_change() {
        for seed in 0..2_000 {
            let plan = Plan::dense(seed, Size::Small, None);
            let corrupts = plan.has_fault(|fault| fault.kind() == FaultKind::Corruption);

            assert!(!(corrupts && plan.changes_members()), "{plan:?}");
        }
    }
}
