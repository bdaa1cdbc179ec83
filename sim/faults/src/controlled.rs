//! Faults that run as in a plan, but that a script or the user of a served cluster can end early.

use crate::{ms, schedule};
use futures::FutureExt;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::owned::AbortOnDrop;
use sim_machine::time::MILLISECOND;
use sim_machine::timer::Timer;
use sim_plan::fault::{Action, Fault, describe};
use std::cell::{Cell, RefCell};
use std::pin::pin;
use tokio::time::{Instant, sleep_until};

pub struct ControlledFaults {
    cluster: Cluster,
    running: RefCell<Vec<Running>>,
    overrides: schedule::Overrides,
    was_healed: Cell<bool>,
}

struct Running {
    /// Its number in the timeline.
    number: usize,
    class: &'static str,
    is_scheduled: bool,
    task: AbortOnDrop,
}

impl ControlledFaults {
    pub fn new(cluster: Cluster) -> ControlledFaults {
        ControlledFaults {
            cluster,
            running: RefCell::default(),
            overrides: schedule::Overrides::default(),
            was_healed: Cell::new(false),
        }
    }

    /// Starts a fault now, and returns its description.
    pub fn inject(&self, fault: Fault) -> String {
        let members = describe::affected_members(&fault, |target| self.cluster.resolve(target));
        let description = describe::describe(&fault, &members);
        let action = Action::at(self.cluster.event_log().now() / MILLISECOND, fault);
        self.start(action, None, /* is_scheduled */ false);
        description
    }

    /// Starts each action when it is due, counting from now, until the first [`heal`](Self::heal).
    /// A fault that is still active at `held_from` lasts until it is healed.
    pub async fn schedule(
        &self,
        actions: impl Iterator<Item = Action>,
        held_from: Option<Instant>,
    ) {
        let start = Instant::now();
        for action in actions {
            // madsim sleeps for at least a millisecond, which would separate simultaneous actions.
            let due = start + ms(action.at_ms);
            if Instant::now() < due {
                sleep_until(due).await;
            }
            if self.was_healed.get() {
                return;
            }
            self.start(action, held_from, /* is_scheduled */ true);
        }
    }

    /// Ends the scheduled faults, but not the injected ones.
    pub async fn end_scheduled(&self) {
        self.end_if(|fault| fault.is_scheduled).await;
    }

    /// Ends all faults and the schedule, and starts the members that are down.
    pub async fn heal(&self) {
        self.was_healed.set(true);
        self.end_if(|_| true).await;

        self.cluster.traffic_faults().clear();
        for member in self.cluster.current() {
            if !self.cluster.event_log().view().members[member].is_retired {
                self.cluster.heal_member(member);
            }
        }
    }

    pub fn was_healed(&self) -> bool {
        self.was_healed.get()
    }

    fn start(&self, action: Action, held_from: Option<Instant>, is_scheduled: bool) {
        let number = self.cluster.add_scripted_fault(&action.fault);
        let class = action.fault.class();
        let cluster = self.cluster.clone();
        let overrides = self.overrides.clone();

        let mut task = async move {
            let mut fault = pin!(schedule::execute(cluster, number, action, overrides));
            let Some(held_from) = held_from else { return fault.await };
            tokio::select! {
                biased;
                () = &mut fault => {}
                // A fault that is no longer polled stays in effect until it is dropped.
                () = Timer::new(held_from) => std::future::pending().await,
            }
        }
        .boxed();

        // Poll once, so that the fault is in effect before its request is answered.
        if (&mut task).now_or_never().is_none() {
            let task = AbortOnDrop(tokio::spawn(task));
            let mut running = self.running.borrow_mut();
            running.retain(|fault| !fault.task.0.is_finished());
            running.push(Running { number, class, is_scheduled, task });
        }
    }

    async fn end_if(&self, matches: impl Fn(&Running) -> bool) {
        let ended = Vec::from_iter(self.running.borrow_mut().extract_if(.., |it| matches(it)));
        for Running { number, class, mut task, .. } in ended {
            // An aborted task drops its fault, which undoes it.
            task.0.abort();
            if (&mut task.0).await.is_err() {
                schedule::announce_end(&self.cluster, number, class);
            }
        }
    }
}
