//! Adds workloads of the production client to a generated plan, with faults that are aimed at its
//! reconnections.

use crate::Plan;
use crate::fault::trigger::{Trigger, TriggerEvent};
use crate::fault::{Action, Direction, Fault, Target};
use crate::focus::Focus;
use crate::options::Mode;
use sim_machine::random::SimRng;

impl Plan {
    /// In some plans, replaces simulated watchers and lease or lock clients with production
    /// clients. `focus` is that of a dense plan.
    pub(crate) fn add_real_clients(&mut self, focus: Option<Focus>) {
        let mut rng = SimRng::new(self.seed, "workload/real clients");
        let (watch_per_mille, lock_per_mille) = match focus {
            Some(Focus::Watches) => (600, 0),
            Some(Focus::Locks) => (0, 500),
            Some(Focus::Users | Focus::Members) | None => (150, 150),
            Some(_) => (50, 50),
        };

        if rng.chance(watch_per_mille) {
            let workload = &mut self.workload;
            workload.real_watch_clients = if focus == Some(Focus::Watches) { 2 } else { 1 };
            workload.watchers = workload.watchers.saturating_sub(workload.real_watch_clients);
        }
        if rng.chance(lock_per_mille) {
            let workload = &mut self.workload;
            workload.real_lock_clients = rng.between(2, 3);
            workload.lock_clients = workload.lock_clients.saturating_sub(2);
            workload.lease_clients = workload.lease_clients.saturating_sub(1);
        }

        if self.workload.real_watch_clients + self.workload.real_lock_clients > 0 {
            self.break_reconnections(&mut rng);
        }
        if self.workload.real_lock_clients > 0 && rng.chance(400) {
            self.partition_lock_holder(&mut rng);
        }
        self.actions.sort_by_key(|action| action.at_ms);
    }

    /// Adds faults that hit a member just after a client has opened a watch or reconnected there.
    fn break_reconnections(&mut self, rng: &mut SimRng) {
        use TriggerEvent::{ClientReconnected, WatchCreated};

        // The first fault usually causes the reconnection for which the others wait.
        let at_ms = rng.below(self.duration_ms / 2);
        for event in [WatchCreated, ClientReconnected, WatchCreated] {
            let after = Some(Trigger { event, nth: rng.between(1, 3) });
            let fault = self.disconnecting_fault(rng);
            self.actions.push(Action { at_ms, fault, after });
        }
    }

    /// A fault that makes the triggering member useless to its clients.
    fn disconnecting_fault(&self, rng: &mut SimRng) -> Fault {
        let target = Target::Trigger;
        // This mode has only crashes, and needs the member back in time to recover.
        let (kinds, timeouts) = if self.mode == Mode::CrashAndCorrupt { (2, 2) } else { (7, 3) };
        let longest_ms = timeouts * self.options.election_ms;
        let for_ms = rng.log_between(self.options.heartbeat_ms, longest_ms);
        match rng.below(kinds) {
            0 => Fault::Kill { target, down_ms: for_ms },
            1 => Fault::Terminate { target, signals: 1, down_ms: for_ms },
            2 => Fault::Pause { target, for_ms },
            3 => Fault::Isolate { target, direction: Direction::Both, for_ms },
            _ => {
                Fault::ResetConnections { target, times: rng.between(1, 3), period_ms: for_ms / 2 }
            }
        }
    }

    /// Partitions the clients from all members while one of them holds a lock, for long enough
    /// that a one-second lease expires.
    fn partition_lock_holder(&mut self, rng: &mut SimRng) {
        if self.mode == Mode::CrashAndCorrupt {
            return;
        }

        let at_ms = rng.below(self.duration_ms / 4);
        let for_ms = rng.between(900, 1_500);
        let after = Some(Trigger { event: TriggerEvent::LockHeld, nth: 1 });
        for member in 0..self.options.members {
            let fault = Fault::CutClients { target: Target::Member(member), for_ms };
            self.actions.push(Action { at_ms, fault, after });
        }
    }
}
