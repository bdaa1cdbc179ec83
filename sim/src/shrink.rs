//! Shrinks a failing plan: removes classes of faults, single faults, operations, clients, members
//! and kinds of requests, as long as the same guarantee is still broken.

use crate::checker::Guarantee;
use crate::clients::Workload;
use crate::fault::{Action, Fault, Target};
use crate::options::Options;
use crate::plan::Plan;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest plan that was found to violate the same guarantee.
    pub plan: Plan,
    pub(crate) guarantee: Guarantee,
    pub(crate) runs: u64,
}

/// Shrinks `plan`, which breaks `guarantee`. `breaks` runs a plan and returns the guarantee that it
/// broke.
pub(crate) fn shrink(
    plan: &Plan,
    guarantee: Guarantee,
    limit: Duration,
    breaks: &dyn Fn(&Plan) -> Option<Guarantee>,
) -> Shrunk {
    let mut search =
        Search { best: plan.clone(), guarantee, runs: 0, until: Instant::now() + limit, breaks };
    loop {
        let before = search.best.clone();
        search.drop_classes();
        search.drop_actions();
        search.shorten();
        search.fewer_clients();
        search.fewer_members();
        search.fewer_others();
        search.simpler_world();
        if search.best == before || search.out_of_time() {
            return Shrunk { plan: search.best, guarantee, runs: search.runs };
        }
    }
}

/// Drops halves of `items`, then quarters, down to single ones, as long as the rest still `fails`
/// (delta debugging).
pub(crate) fn drop_chunks<T: Clone>(mut items: Vec<T>, mut fails: impl FnMut(&[T]) -> bool) {
    let mut chunk = items.len().div_ceil(2);
    while chunk > 0 {
        let mut from = 0;
        while from < items.len() {
            let rest = [&items[..from], &items[(from + chunk).min(items.len())..]].concat();
            match fails(&rest) {
                true => items = rest,
                false => from += chunk,
            }
        }
        chunk /= 2;
    }
}

struct Search<'a> {
    best: Plan,
    guarantee: Guarantee,
    runs: u64,
    until: Instant,
    breaks: &'a dyn Fn(&Plan) -> Option<Guarantee>,
}

impl Search<'_> {
    fn out_of_time(&self) -> bool {
        Instant::now() >= self.until
    }

    /// Keeps `plan` if it fails the same way.
    fn attempt(&mut self, plan: Plan) -> bool {
        if plan == self.best || self.out_of_time() {
            return false;
        }
        self.runs += 1;
        let fails = (self.breaks)(&plan) == Some(self.guarantee);
        if fails {
            self.best = plan;
        }
        fails
    }

    /// Drops all actions of one class after the other, and then what comes after the healing.
    fn drop_classes(&mut self) {
        let mut classes: Vec<&str> = self.best.actions.iter().map(|a| a.fault.class()).collect();
        classes.sort_unstable();
        classes.dedup();
        for class in classes {
            let mut plan = self.best.clone();
            plan.actions.retain(|action| action.fault.class() != class);
            self.attempt(plan);
        }
        self.attempt(Plan { second_phase: None, ..self.best.clone() });
        for check in self.best.checks.clone() {
            let mut plan = self.best.clone();
            plan.checks.retain(|other| *other != check);
            self.attempt(plan);
        }
        let mut plan = self.best.clone();
        if plan.disaster.take().is_some() {
            self.attempt(plan);
        }
    }

    fn drop_actions(&mut self) {
        drop_chunks(self.best.actions.clone(), |actions| {
            self.attempt(Plan { actions: actions.to_vec(), ..self.best.clone() })
        });
    }

    /// Ends the run earlier, and with fewer operations.
    fn shorten(&mut self) {
        for (numerator, denominator) in [(1, 2), (3, 4), (9, 10)] {
            let mut plan = self.best.clone();
            plan.duration_ms = plan.duration_ms * numerator / denominator;
            plan.workload.operations = plan.workload.operations * numerator / denominator;
            plan.actions.retain(|a| a.at_ms < plan.duration_ms);
            while self.attempt(plan.clone()) {
                plan.duration_ms = plan.duration_ms * numerator / denominator;
                plan.workload.operations = plan.workload.operations * numerator / denominator;
                plan.actions.retain(|a| a.at_ms < plan.duration_ms);
            }
            let mut plan = self.best.clone();
            plan.workload.operations = plan.workload.operations * numerator / denominator;
            self.attempt(plan);
        }
    }

    fn fewer_clients(&mut self) {
        while self.best.workload.clients > 1 {
            let mut plan = self.best.clone();
            plan.workload.clients -= 1;
            if !self.attempt(plan) {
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
            plan.disaster = plan.disaster.filter(|d| members > 1 && d.survivor < members);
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

    /// Tries the plan without watchers, leases and locks.
    fn fewer_others(&mut self) {
        let keep: [fn(&mut Workload) -> &mut u64; 6] = [
            |w| &mut w.rushing_clients,
            |w| &mut w.watchers,
            |w| &mut w.lease_clients,
            |w| &mut w.lock_clients,
            |w| &mut w.backups,
            |w| &mut w.lock_waiters,
        ];
        for count in keep {
            let mut plan = self.best.clone();
            *count(&mut plan.workload) = 0;
            if !self.attempt(plan.clone()) {
                *count(&mut plan.workload) = 1;
                if *count(&mut self.best.workload.clone()) > 1 {
                    self.attempt(plan);
                }
            }
        }
    }

    fn simpler_world(&mut self) {
        let mut plan = self.best.clone();
        plan.workload.watchers = 0;
        self.attempt(plan);
        let mut plan = self.best.clone();
        plan.options.clock_rates = vec![1000; plan.options.members];
        self.attempt(plan);
        let simpler: [fn(&mut Options); 5] = [
            |options| options.host_names = None,
            |options| options.wire = None,
            |options| options.flags.clear(),
            |options| options.limits.clear(),
            |options| options.thresholds.lowered_per_mille = 0,
        ];
        for simplify in simpler {
            let mut plan = self.best.clone();
            simplify(&mut plan.options);
            self.attempt(plan);
        }
        let mut plan = self.best.clone();
        plan.workload.keys = 1;
        self.attempt(plan);
        let weights = self.best.workload.weights.clone();
        for kind in 0..4 {
            let mut plan = self.best.clone();
            let w = &mut plan.workload.weights;
            match kind {
                0 => w.range = 0,
                1 => w.delete = 0,
                2 => w.transaction = 0,
                _ => w.compact = 0,
            }
            if plan.workload.weights != weights {
                self.attempt(plan);
            }
        }
    }
}

/// Whether at most a minority is corrupt. Otherwise a smaller plan could fail for another reason.
fn corrupts_minority_only(plan: &Plan) -> bool {
    let members = plan.options.members;
    let corrupt = |action: &Action| {
        let (Fault::BitRot { target: Target::Member(member), .. }
        | Fault::LogDamage { target: Target::Member(member), .. }
        | Fault::DataFileRot { target: Target::Member(member), .. }
        | Fault::ValueRot { target: Target::Member(member), .. }
        | Fault::InstallRot { target: Target::Member(member), .. }
        | Fault::OfferRot { target: Target::Member(member), .. }
        | Fault::CheckpointRot { target: Target::Member(member), .. }
        | Fault::ReleasedRot { target: Target::Member(member), .. }
        | Fault::MisdirectedWrite { target: Target::Member(member), .. }
        | Fault::Corrupt { target: Target::Member(member), .. }) = action.fault
        else {
            return None;
        };
        Some(member % members)
    };
    let corrupt: BTreeSet<usize> = plan.actions.iter().filter_map(corrupt).collect();
    corrupt.len() <= (members - 1) / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Mode;

    #[test]
    fn no_more_than_a_minority_stays_corrupt() {
        let rot = |member| Action {
            after: None,
            at_ms: 100,
            fault: Fault::ReleasedRot {
                target: Target::Member(member),
                within_ms: 10,
                down_ms: 10,
            },
        };
        let mut plan = Plan::draw(1, Some(Mode::Lite));
        plan.actions = vec![rot(1)];
        for (members, kept) in [(1, false), (2, false), (3, true)] {
            plan.options.members = members;
            assert_eq!(corrupts_minority_only(&plan), kept, "{members}");
        }
        plan.actions.push(rot(2));
        assert!(!corrupts_minority_only(&plan));
        plan.options.members = 5;
        assert!(corrupts_minority_only(&plan));
    }

    #[test]
    fn what_is_not_needed_is_dropped() {
        let plan = (0..)
            .map(|seed| Plan::draw(seed, Some(Mode::Safety)))
            .find(|p| {
                let classes: Vec<_> = p.actions.iter().map(|a| a.fault.class()).collect();
                classes.contains(&"kill") && classes.contains(&"pause") && classes.len() > 12
            })
            .expect("some seed has them");
        // It fails whenever a kill and a pause are left and there are more than 40 operations.
        let breaks = |plan: &Plan| {
            let has = |class| plan.actions.iter().any(|a: &Action| a.fault.class() == class);
            let fails = has("kill") && has("pause") && plan.workload.operations > 40;
            fails.then_some(Guarantee::Linearizability)
        };
        let limit = Duration::from_secs(60);
        let shrunk = shrink(&plan, Guarantee::Linearizability, limit, &breaks);
        let classes: Vec<_> = shrunk.plan.actions.iter().map(|a| a.fault.class()).collect();
        assert_eq!(classes.len(), 2, "{classes:?}");
        assert!(shrunk.plan.workload.operations <= 100, "{}", shrunk.plan.workload.operations);
        assert_eq!(shrunk.plan.workload.clients, 1);
        assert_eq!(shrunk.plan.options.members, 1);
        assert!(!shrunk.plan.actions.iter().any(|a| matches!(a.fault, Fault::Loss { .. })));
    }
}
