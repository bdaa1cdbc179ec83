//! The handle through which a script observes the cluster and runs concurrent tasks.

use crate::app_machine::AppMachine;
use crate::assertions::Assertions;
use crate::machine::Machine;
use crate::time::{DEFAULT_TIMEOUT, expect_within, millis, poll, sleep, timeout, until};
use futures::FutureExt;
use futures::future::{AbortHandle, abortable};
use sim_check::guarantee::Guarantee;
use sim_cluster::members::cluster::Cluster as SimCluster;
use sim_faults::ongoing::Faults;
use sim_machine::random::SimRng;
use sim_plan::fault::trigger::TriggerEvent;
use sim_report::scenario::FaultSelection;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, Location};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;

/// The number of a member: 0 is `m0` in traces, and so on.
pub type Member = usize;

/// A simulated cluster. Clones refer to the same cluster.
///
/// Methods that wait for something fail the scenario after 60 simulated seconds.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) sim: SimCluster,
    pub(crate) faults: Rc<Faults>,
    /// The client machines, by name.
    machines: Rc<RefCell<BTreeMap<String, Rc<Machine>>>>,
    pub(crate) apps: Rc<RefCell<Vec<Arc<AppMachine>>>>,
    /// Which of the random faults to inject. Unset if the script is not that of a test.
    pub(crate) fault_selection: Rc<OnceCell<Arc<FaultSelection>>>,
    tasks: Rc<RefCell<Vec<AbortHandle>>>,
    spawned: Rc<RefCell<Vec<Spawned>>>,
    /// The number of random number generators that the script has created.
    rng_count: Rc<Cell<u64>>,
}

/// A task that the script has spawned.
struct Spawned {
    location: &'static Location<'static>,
    /// Closes when the task ends.
    completion: oneshot::Sender<()>,
}

impl Cluster {
    pub(crate) fn new(sim: SimCluster) -> Cluster {
        Cluster {
            faults: Rc::new(Faults::new(sim.clone())),
            machines: Rc::default(),
            apps: Rc::default(),
            fault_selection: Rc::default(),
            tasks: Rc::default(),
            spawned: Rc::default(),
            rng_count: Rc::default(),
            sim,
        }
    }

    /// The current members, including learners and members that are down.
    pub fn members(&self) -> Vec<Member> {
        self.sim.current()
    }

    /// The current members except `member`, such as the followers of a leader.
    pub fn others(&self, member: Member) -> Vec<Member> {
        self.members().into_iter().filter(|other| *other != member).collect()
    }

    /// The id by which the API identifies a member.
    ///
    /// # Panics
    /// If the member has not been added.
    #[track_caller]
    pub fn id(&self, member: Member) -> u64 {
        self.check_member(member);
        let id = self.sim.event_log().view().id_of(member);
        id.expect("the member should have been added")
    }

    /// Waits until a quorum recognizes a running leader, and returns it.
    ///
    /// Right after a fault this may still be the old leader; see [`new_leader`](Self::new_leader).
    #[track_caller]
    pub fn leader(&self) -> impl Future<Output = Member> {
        poll("a leader", || self.current_leader())
    }

    /// Waits until a quorum recognizes a leader other than `old`, and returns it.
    #[track_caller]
    pub fn new_leader(&self, old: Member) -> impl Future<Output = Member> {
        poll("a new leader", move || self.current_leader().filter(|leader| *leader != old))
    }

    /// The running leader that a quorum recognizes at this moment, if any.
    pub fn current_leader(&self) -> Option<Member> {
        let view = self.sim.event_log().view();
        let leader = view.last_elected()?;
        let voters = view.voters();
        let views = &view.members;

        let supporters = voters.iter().filter(|voter| views[**voter].leader == Some(leader));
        let has_quorum = supporters.count() > voters.len() / 2;
        (views[leader].is_leader && has_quorum && !self.sim.is_paused(leader)).then_some(leader)
    }

    /// The term of the most recently elected leader.
    pub fn term(&self) -> u64 {
        self.sim.event_log().view().last_term()
    }

    /// Everything that a member has logged so far, across restarts, as one JSON object per line.
    #[track_caller]
    pub fn log(&self, member: Member) -> String {
        self.check_member(member);
        let [log, _audit_log] = self.sim.logs(member);
        log
    }

    /// Waits until a member has logged `text` since it was last started.
    #[track_caller]
    pub fn wait_for_log(&self, member: Member, text: &str) -> impl Future<Output = ()> {
        self.check_member(member);
        poll(text, move || {
            let log = self.log(member);
            log[self.sim.state(member).log_start..].contains(text).then_some(())
        })
    }

    /// Waits for the next internal event of this kind, and returns the member on which it occurs.
    /// Use it to time a fault precisely, for example during a snapshot transfer.
    #[track_caller]
    pub fn wait_for(&self, event: TriggerEvent) -> impl Future<Output = Member> {
        expect_within(
            DEFAULT_TIMEOUT,
            format!("TriggerEvent::{event:?}"),
            self.sim.event_log().wait_for(event, 1),
        )
    }

    /// Adds a note to the trace and the timeline, at the current simulated time. Use it instead of
    /// `println!`: `cluster.note(format!("m{leader} holds the lock"))`.
    pub fn note(&self, text: impl Display) {
        self.sim.event_log().note(&text.to_string());
    }

    /// A random number generator derived from the run's seed, so that `--seeds` varies the script
    /// reproducibly. Each call returns an independent generator.
    pub fn rng(&self) -> SimRng {
        let number = self.rng_count.replace(self.rng_count.get() + 1);
        SimRng::new(self.sim.plan().seed, &format!("script/{number}"))
    }

    /// Runs `future` concurrently with the script. A panic in it fails the scenario.
    ///
    /// When the script returns, the scenario waits for the task, so that its assertions run.
    /// [Cancel](Task::cancel) a task that never finishes.
    #[track_caller]
    pub fn spawn<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> Task<T> {
        let (completion, running) = oneshot::channel();
        self.spawned.borrow_mut().push(Spawned { location: Location::caller(), completion });
        self.spawn_background(async move {
            let _running = running;
            future.await
        })
    }

    /// Waits until each task from [`spawn`](Self::spawn) has finished or was canceled.
    pub(crate) async fn join_tasks(&self) {
        let unfinished = || {
            let spawned = self.spawned.borrow();
            spawned.iter().find(|task| !task.completion.is_closed()).map(|task| task.location)
        };

        timeout(DEFAULT_TIMEOUT, until(|| unfinished().is_none().then_some(()))).await;
        if let Some(location) = unfinished() {
            panic!(
                "{location}: this task is still running {DEFAULT_TIMEOUT:?} after the script has \
                 returned; await or cancel it"
            );
        }
    }

    /// Like [`spawn`](Self::spawn), but the task is canceled when the script returns.
    pub(crate) fn spawn_background<T: 'static>(
        &self,
        future: impl Future<Output = T> + 'static,
    ) -> Task<T> {
        let (sender, output) = oneshot::channel();
        let cluster = self.clone();
        let (future, abort) = abortable(async move {
            let _detached = sender.send(cluster.report_panic(future).await);
        });

        self.tasks.borrow_mut().push(abort.clone());
        drop(madsim::task::spawn_local(future));
        Task { output, abort }
    }

    /// The simulator's own cluster, with each member's disk, clock and server. The checkers do not
    /// account for faults injected through it.
    pub fn internals(&self) -> &SimCluster {
        &self.sim
    }

    #[track_caller]
    pub(crate) fn check_member(&self, member: Member) {
        let count = self.sim.slot_count();
        assert!(
            member < count,
            "there is no member {member}: the scenario has {count} machines, numbered from 0; \
             `Scenario::spare_members` reserves more"
        );
    }

    /// The client machine with this name, which is created on first use.
    pub(crate) fn machine(&self, name: &str) -> Rc<Machine> {
        let mut machines = self.machines.borrow_mut();
        let machine = machines.entry(name.to_string());
        machine.or_insert_with(|| Rc::new(Machine::new(&self.sim, name))).clone()
    }

    /// Turns a panic in `future` into a violation, which ends the run but keeps its trace.
    pub(crate) async fn report_panic<T>(&self, future: impl Future<Output = T>) -> T {
        if let Ok(output) = AssertUnwindSafe(future).catch_unwind().await {
            return output;
        }
        self.sim.event_log().fail(Guarantee::Assertion, sim_report::isolation::take_panic());
        std::future::pending().await
    }

    /// Cancels the script's tasks, and closes its streams and connections.
    pub(crate) async fn disconnect(&self) {
        for machine in self.machines.borrow().values() {
            machine.caller.borrow_mut().disconnect();
        }
        for task in self.tasks.take() {
            task.abort();
        }

        // The runtime drops a canceled task when it next schedules it.
        sleep(millis(1)).await;
    }
}

/// A concurrent part of a script. Await it to get its output.
///
/// Dropping the handle leaves the task running.
pub struct Task<T> {
    output: oneshot::Receiver<T>,
    abort: AbortHandle,
}

impl<T> Task<T> {
    /// Whether the task has completed, so that awaiting it would not block.
    pub fn is_finished(&self) -> bool {
        !self.output.is_empty()
    }

    /// Cancels the task and the request that it is waiting for.
    pub fn cancel(self) {
        self.abort.abort();
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let output = ready!(self.output.poll_unpin(context));
        Poll::Ready(output.expect("cannot await a task that `restore` has canceled"))
    }
}
