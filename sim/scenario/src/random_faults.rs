//! Seeded random faults on a cluster and its applications.

use crate::cluster::{Cluster, Member};
use crate::faults::{ActiveFault, Skew};
use crate::time::{millis, secs, sleep};
use futures::future::join;
use sim_machine::random::SimRng;
use sim_plan::fault::{Fault, Target};
use std::time::Duration;
use tokio::time::Instant;

/// # Random faults
impl Cluster {
    /// Injects faults that the seed chooses, for `time`, and ends them. Call [`heal`](Self::heal)
    /// afterwards to wait until the cluster has recovered.
    ///
    /// Up to two faults are active at once, each for 0.2 to 15 seconds, and none destroys data.
    /// Members crash, lose power, shut down, pause, are partitioned, hand over the leadership, or
    /// get a slow network, a slow or hung disk, or a clock that jumps or is up to 25% off.
    /// [Applications](Self::start_app) crash, pause, or are partitioned from members.
    pub async fn random_faults(&self, time: Duration) {
        let until = Instant::now() + time;
        join(self.faults_in_turn(self.rng(), until), self.faults_in_turn(self.rng(), until)).await;
    }

    async fn faults_in_turn(&self, mut rng: SimRng, until: Instant) {
        let time_left = || until.saturating_duration_since(Instant::now());
        loop {
            sleep(millis(rng.between(200, 6_000)).min(time_left())).await;
            if time_left().is_zero() {
                return;
            }

            let time = millis(rng.between(200, 15_000)).min(time_left());
            let fault = self.app_fault(&mut rng).or_else(|| self.member_fault(&mut rng));
            if let Some(fault) = fault {
                sleep(time).await;
                fault.end();
            }
        }
    }

    /// Sometimes begins a fault on an application.
    fn app_fault(&self, rng: &mut SimRng) -> Option<ActiveFault> {
        let apps = self.apps.borrow().clone();
        if apps.is_empty() || !rng.chance(400) {
            return None;
        }

        let app = self.app(rng.pick(&apps).clone());
        Some(match rng.below(4) {
            0 => app.crash(),
            1 => app.pause(),
            2 => app.isolate(),
            _ => app.partition(&[self.random_member(rng)]),
        })
    }

    /// Begins a fault on a member. Returns `None` if the fault ends by itself.
    fn member_fault(&self, rng: &mut SimRng) -> Option<ActiveFault> {
        let member = self.random_member(rng);
        let target = Target::Member(member);
        let others = self.others(member);

        Some(match rng.below(12) {
            0 => self.power_cut(member),
            1 if self.is_running(member) => self.pause(member),
            2 | 3 => self.isolate(member),
            4 if !others.is_empty() => self.block_link(member, *rng.pick(&others)),
            5 if !others.is_empty() => self.delay(member, millis(rng.log_between(20, 1_000))),
            6 => self.slow_fsync(member, millis(rng.log_between(20, 2_000))),
            7 => self.stall_fsync(member),
            8 => {
                let jump = secs(rng.log_between(1, 3_600));
                let skews =
                    [Skew::Ahead(jump), Skew::Behind(jump), Skew::Rate(0.75), Skew::Rate(1.25)];
                self.clock_skew(member, *rng.pick(&skews))
            }
            9 => {
                let terminate = Fault::Terminate { target, signals: 1, down_ms: 2_000 };
                self.inject(rng.pick(&[terminate, Fault::TransferLeader { to: target }]).clone());
                return None;
            }
            _ => self.crash(member),
        })
    }

    /// Prefers the leader, whose faults affect everyone.
    fn random_member(&self, rng: &mut SimRng) -> Member {
        match self.current_leader() {
            Some(leader) if rng.chance(300) => leader,
            _ => *rng.pick(&self.members()),
        }
    }
}
