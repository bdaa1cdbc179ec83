//! StatefulSet pods as the Helm chart runs them. With no configured membership, they bootstrap,
//! join, replace themselves and leave automatically.
//!
//! Pods start in any order, crash, lose their volumes, and are scaled up and down, while links, DNS
//! and the API server fail. There must never be a second cluster, and no acknowledged write may be
//! lost. The faults derive from the seed, and are not in the plan.

mod kubernetes;
mod observer;
mod writers;

use kubernetes::StatefulSet;
use observer::Observer;
use sim_check::guarantee::Guarantee;
use sim_check::outcome::Outcome;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::owned::AbortOnDrop;
use sim_machine::random::SimRng;
use sim_machine::time::{MILLISECOND, Nanos, SECOND};
use sim_machine::timer::sleep;
use sim_plan::{PODS_MAX, Plan};
use sim_scenario::internals::Assertions;
use std::time::Duration;
use writers::Writers;

/// The Kubernetes reconciliation interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time limit for all pods to become voters after the faults end. Join requests time out after 30
/// s, and a pod may need one to remove its former member and one to add itself.
const SETTLING_MAX: Nanos = 75 * SECOND;
/// How long empty pods are given to wrongly bootstrap a second cluster at the end of a run.
const BOOTSTRAP_WINDOW: Nanos = 5 * SECOND;

/// Generates faults and performs permitted operator actions.
struct Operator {
    event_log: SharedEventLog,
    rng: SimRng,
    set: StatefulSet,
    observer: Observer,
    /// The pod that most recently lost its volume. Cleared once all pods are voters again.
    replaced: Option<usize>,
}

/// Executes a plan with `statefulset`.
pub(crate) async fn simulate(plan: Plan, keep_trace: bool) -> Outcome {
    let operate = |event_log: SharedEventLog| {
        let observer = Observer::new(event_log.clone());
        let set = StatefulSet::new(&plan, event_log.clone(), observer.clone());
        let rng = SimRng::new(plan.seed, "statefulset/operator");
        Operator { event_log, rng, set, observer, replaced: None }.execute(plan.clone())
    };

    let mut outcome = super::simulate(&plan, keep_trace, operate).await;
    outcome.totals.statefulset_runs = 1;
    outcome
}

impl Operator {
    /// Injects faults while clients write, lets the cluster settle, and checks what it has kept.
    async fn execute(mut self, plan: Plan) {
        let writers = Writers::new(self.event_log.clone());
        let writing = [0, 1].map(|client| {
            let rng = SimRng::new(plan.seed, &format!("statefulset/client/{client}"));
            AbortOnDrop(tokio::spawn(writers.clone().run(rng)))
        });

        for pod in 0..PODS_MAX {
            let delay = self.pick_duration();
            self.set.keep_down(pod, delay);
        }
        self.set.scale(plan.options.members);

        let end = plan.duration_ms * MILLISECOND;
        while self.event_log.now() < end && !self.event_log.has_violation() {
            let pause = self.pick_duration();
            self.advance_time(pause).await;
            self.inject();
        }

        self.settle().await;
        drop(writing);

        // `advance_time` keeps reconciling the pods while each one is checked.
        for pod in 0..self.set.replicas() {
            tokio::select! {
                biased;
                () = writers.check_all(pod) => {}
                () = self.advance_time(SETTLING_MAX) => {}
            }
        }

        if self.rng.chance(300) {
            self.lose_all_volumes_but_one().await;
        }
        self.set.kill_all();
    }

    /// Picks the length of a fault, or of the pause before the next.
    fn pick_duration(&mut self) -> Nanos {
        self.rng.log_between(50, 4_000) * MILLISECOND
    }

    /// Reconciles for `time`, or until a guarantee is violated.
    async fn advance_time(&mut self, time: Nanos) {
        let until = self.event_log.now() + time;
        while self.event_log.now() < until && !self.event_log.has_violation() {
            self.set.reconcile();
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the voters are exactly the wanted pods, each with the ID that is on its volume.
    fn is_complete(&self) -> bool {
        self.observer.has_voters(self.set.replicas())
    }

    /// Injects one fault, or scales the set.
    fn inject(&mut self) {
        if self.is_complete() {
            self.replaced = None;
        }
        self.event_log.lock().totals.faults += 1;

        // Only pod 0 may bootstrap a cluster, so it is hit more often.
        let pod = if self.rng.chance(300) { 0 } else { self.rng.index(self.set.replicas()) };
        let time = self.pick_duration();
        match self.rng.weighted(&[3, 3, 1, 1, 1, 5, 2, 3]) {
            0 => self.set.cut_power(pod, time),
            1 => self.cut_links(pod, time),
            2 => self.set.stall_syncs(pod, time),
            3 => self.set.terminate(pod),
            4 => self.set.stop_api_server(time),
            5 => self.lose_volume(pod, time),
            6 => {
                self.lose_volume(pod, time);
                self.cut_all_power();
            }
            _ => self.scale(),
        }
    }

    /// Cuts most links of a pod, each in one direction.
    fn cut_links(&mut self, pod: usize, time: Nanos) {
        for other in (0..PODS_MAX).filter(|other| *other != pod) {
            for (from, to) in [(pod, other), (other, pod)] {
                if self.rng.chance(800) {
                    self.set.cut_link(from, to, time);
                }
            }
        }
    }

    /// Stops all pods. They come back in any order.
    fn cut_all_power(&mut self) {
        for pod in 0..PODS_MAX {
            let time = self.pick_duration();
            self.set.cut_power(pod, time);
        }
    }

    /// Replaces a pod's volume within the documented limits: one member at a time, out of at least
    /// three. If a replacement is in progress, that pod loses its volume again.
    fn lose_volume(&mut self, pod: usize, time: Nanos) {
        if self.is_complete() && self.set.replicas() >= 3 {
            self.replaced = Some(pod);
        }
        if let Some(pod) = self.replaced {
            self.set.replace_volume(pod, time);
        }
    }

    /// Changes the replicas to 3, 4 or 5. The chart scales down only while the rest is a quorum, so
    /// a scale-down is skipped unless all pods are voters.
    fn scale(&mut self) {
        let replicas = self.rng.between(3, PODS_MAX as u64) as usize;
        if replicas > self.set.replicas() || self.is_complete() {
            self.set.scale(replicas);
        }
    }

    /// Waits until the faults have ended by themselves, and the cluster is complete.
    async fn settle(&mut self) {
        self.advance_time(self.set.faults_end().saturating_sub(self.event_log.now())).await;
        self.event_log.line(format_args!("all faults healed"));

        let until = self.event_log.now() + SETTLING_MAX;
        while !self.is_complete() && !self.event_log.has_violation() {
            if self.event_log.now() > until {
                let text = format!("the voters do not match the {} pods", self.set.replicas());
                return self.event_log.fail(Guarantee::Liveness, text);
            }
            self.advance_time(100 * MILLISECOND).await;
        }
    }

    /// Wipes every volume except one, whose pod is slow to start. The empty pods must wait for an
    /// operator, even though they form a majority.
    async fn lose_all_volumes_but_one(&mut self) {
        let survivor = self.rng.index(self.set.replicas());
        self.cut_all_power();
        for pod in (0..PODS_MAX).filter(|pod| *pod != survivor) {
            self.set.replace_volume(pod, 0);
        }
        self.advance_time(BOOTSTRAP_WINDOW).await;
    }
}
