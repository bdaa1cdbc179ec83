//! The handle through which a script observes the cluster and runs concurrent tasks.

use crate::time::{DEFAULT_TIMEOUT, expect_within, millis, poll, sleep};
use futures::FutureExt;
use futures::future::{AbortHandle, abortable};
use madsim::runtime::NodeHandle;
use sim_check::guarantee::Guarantee;
use sim_cluster::caller::Caller;
use sim_cluster::members::cluster::Cluster as SimCluster;
use sim_cluster::owned::Owned;
use sim_plan::fault::trigger::Moment;
use sim_runner::script::Faults;
use std::cell::RefCell;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::rc::Rc;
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
    /// Owns the script's connections, one per member.
    pub(crate) caller: Rc<RefCell<Caller>>,
    /// The machine from which the script sends requests.
    node: NodeHandle,
    tasks: Rc<RefCell<Vec<AbortHandle>>>,
    /// One for each task that the script has spawned. It closes when the task ends.
    completions: Rc<RefCell<Vec<oneshot::Sender<()>>>>,
}

impl Cluster {
    pub(crate) fn new(sim: SimCluster) -> Cluster {
        let caller = Caller::new(&sim);
        Cluster {
            faults: Rc::new(Faults::new(sim.clone())),
            node: sim.client_node(caller.client),
            caller: Rc::new(RefCell::new(caller)),
            tasks: Rc::default(),
            completions: Rc::default(),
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
        let id = self.sim.event_log().lock().id_of(member);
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
        let event_log = self.sim.event_log().lock();
        let leader = event_log.last_elected()?;
        let voters = event_log.voters();
        let views = &event_log.members;

        let supporters = voters.iter().filter(|voter| views[**voter].leader == Some(leader));
        let has_quorum = supporters.count() > voters.len() / 2;
        (views[leader].leads && has_quorum && !self.sim.is_paused(leader)).then_some(leader)
    }

    /// The term of the most recently elected leader.
    pub fn term(&self) -> u64 {
        let event_log = self.sim.event_log().lock();
        event_log.history.leaders.keys().next_back().copied().unwrap_or(0)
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
        poll(text, move || {
            let log = self.log(member);
            log[self.sim.state(member).log_start..].contains(text).then_some(())
        })
    }

    /// Waits for the next internal event of this kind, and returns the member on which it occurs.
    /// Use it to time a fault precisely, for example during a snapshot transfer.
    #[track_caller]
    pub fn wait_for(&self, event: Moment) -> impl Future<Output = Member> {
        expect_within(
            DEFAULT_TIMEOUT,
            format!("Moment::{event:?}"),
            self.sim.event_log().wait_for(event, 1),
        )
    }

    /// Runs `future` concurrently with the script. A panic in it fails the scenario.
    ///
    /// When the script returns, the scenario waits for the task, so that its assertions run.
    /// [Cancel](Task::cancel) a task that never finishes.
    pub fn spawn<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> Task<T> {
        let (completion, running) = oneshot::channel();
        self.completions.borrow_mut().push(completion);
        self.spawn_background(async move {
            let _running = running;
            future.await
        })
    }

    /// Waits until each task from [`spawn`](Self::spawn) has finished or was canceled.
    pub(crate) async fn join_tasks(&self) {
        let are_done =
            || self.completions.borrow().iter().all(|task| task.is_closed()).then_some(());
        poll("the spawned tasks; await or cancel them before the script returns", are_done).await;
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
        let count = self.sim.members();
        assert!(
            member < count,
            "there is no member {member}: the scenario has {count} machines, numbered from 0; \
             `Scenario::spare_members` reserves more"
        );
    }

    /// Runs `future` on the script's machine, which gives it a network address.
    pub(crate) async fn on_client_node<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (sender, output) = oneshot::channel();
        let _task = Owned(self.node.spawn(async move { drop(sender.send(future.await)) }));
        until_run_ends(output).await
    }

    /// Turns a panic in `future` into a violation, which ends the run but keeps its trace.
    pub(crate) async fn report_panic<T>(&self, future: impl Future<Output = T>) -> T {
        if let Ok(output) = AssertUnwindSafe(future).catch_unwind().await {
            return output;
        }
        self.sim.event_log().fail(Guarantee::Assertion, detcd_sim::scenario::take_panic());
        std::future::pending().await
    }

    /// Cancels the script's tasks, and closes its streams and connections.
    pub(crate) async fn disconnect(&self) {
        self.caller.replace(Caller::new(&self.sim));
        for task in self.tasks.take() {
            task.abort();
        }

        // The runtime drops a canceled task when it next schedules it.
        sleep(millis(1)).await;
    }
}

/// Receives the output of a task. The task disappears only while a failed run is being torn down,
/// and the script must not resume then.
async fn until_run_ends<T>(output: oneshot::Receiver<T>) -> T {
    match output.await {
        Ok(output) => output,
        Err(_) => std::future::pending().await,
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
