//! The machine on which a user's application runs, and its channel to the cluster.

use crate::assertions::Assertions;
use crate::time::secs;
use detcd_env::escape::printable;
use detcd_env::locks::Mutex;
use detcd_timeline::service::BarKind;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use sim_check::guarantee::Guarantee;
use sim_check::observation::Observation;
use sim_check::scope::RunKind;
use sim_cluster::caller::Caller;
use sim_cluster::launcher::logs;
use sim_cluster::members::cluster::Cluster as SimCluster;
use sim_cluster::network::instances::Process;
use sim_cluster::owned::Undo;
use sim_machine::random::SimRng;
use sim_machine::time::SECOND;
use sim_report::isolation::take_panic;
use sim_report::watchdog;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;
use tower::BoxError;
use tower::util::BoxCloneSyncService;

/// How long an application stays down after it has returned an error.
const RESTART_DELAY: Duration = secs(1);

/// A gRPC channel to the cluster, for a client built on tonic 0.14. With the `etcd-client` crate
/// and its `raw-channel` feature, pass it to `Client::from_channel` as `Channel::Custom(channel)`.
///
/// It behaves like the channel of `etcd_client::Client::connect` with default options. Each RPC
/// goes to a random member, and fails if that member refuses connections. It retries nothing. A
/// stream stays on its member, and fails when that connection breaks. It sends no keepalive pings
/// and sets no timeout, so an RPC to a paused or partitioned member hangs until the fault ends.
pub type Channel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, BoxError>;

/// The entry point of an application. Its error is already formatted.
pub(crate) type Main = dyn Fn(Channel) -> LocalBoxFuture<'static, Result<(), String>> + Send + Sync;

/// The part of an application that its own tasks and its faults share.
pub(crate) struct AppMachine {
    sim: SimCluster,
    pub(crate) name: String,
    /// Its number in the trace.
    client: u64,
    pub(crate) node: NodeId,
    main: Box<Main>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    boots: u64,
    kills: u64,
    /// The number of faults that keep it down, and of those that pause it.
    holds: u32,
    pauses: u32,
    has_finished: bool,
}

impl AppMachine {
    /// Creates the machine, and starts the application on it.
    pub(crate) fn launch(sim: &SimCluster, name: &str, main: Box<Main>) -> Arc<AppMachine> {
        let event_log = sim.event_log();
        let client = Caller::new(sim).client;
        let node = sim.client_node(client).id();
        event_log.observe(Observation::KindChanged(RunKind::Application));
        logs::trace_application(event_log, node, client);
        watchdog::arm(event_log.now() / SECOND);

        let machine = Arc::new(AppMachine {
            sim: sim.clone(),
            name: name.to_string(),
            client,
            node,
            main,
            state: Mutex::default(),
        });
        sim.add_instance(name, client, node, Some(machine.clone()));
        machine.start();
        machine
    }

    fn start(self: &Arc<Self>) {
        let runtime = Handle::current();
        runtime.kill(self.node);
        runtime.restart(self.node);
        self.sim.event_log().line(format_args!("{} starts", self.name));
        self.set_state(BarKind::Running, "runs");

        // The application's future need not be `Send`, so it has to be created on its node.
        let machine = self.clone();
        runtime.get_node(self.node).expect("the node should exist").spawn(async move {
            drop(madsim::task::spawn_local(machine.run()));
        });
    }

    /// Runs one process of the application.
    async fn run(self: Arc<Self>) {
        let event_log = self.sim.event_log();
        let main = async { (self.main)(self.channel()).await };
        match AssertUnwindSafe(main).catch_unwind().await {
            Ok(Ok(())) => {
                event_log.line(format_args!("{} has finished", self.name));
                self.set_state(BarKind::Down, "has finished");
                self.state.lock().has_finished = true;
                Handle::current().kill(self.node);
            }
            Ok(Err(error)) => {
                event_log.line(format_args!("{} has failed: {}", self.name, printable(&error)));
                event_log.record_instance_error(self.client, &error);
                self.sim.undo_after(RESTART_DELAY, self.hold_down(&format!("failed: {error}")));
            }
            Err(_) => {
                event_log.fail(Guarantee::Assertion, format!("{}: {}", self.name, take_panic()))
            }
        }
    }

    /// A channel without connections.
    fn channel(&self) -> Channel {
        self.state.lock().boots += 1;
        let label = format!("app/{}/{}", self.name, self.state.lock().boots);
        let rng = SimRng::new(self.sim.plan().seed, &label);

        let wire = Caller::numbered(&self.sim, self.client).application_wire(rng);
        Channel::new(tower::service_fn(move |request| {
            wire(request).map(|response| response.map_err(BoxError::from))
        }))
    }

    fn set_state(&self, state: BarKind, text: &str) {
        self.sim.event_log().set_instance_state(self.client, state, text);
    }

    /// Kills the process, and starts a new one when the result is dropped. `reason` is a label for
    /// the timeline.
    pub(crate) fn hold_down(self: &Arc<Self>, reason: &str) -> Undo {
        self.set_state(BarKind::Down, reason);
        self.state.lock().holds += 1;
        self.state.lock().kills += 1;
        Handle::current().kill(self.node);

        let machine = self.clone();
        self.sim.undo(move |_| {
            let mut state = machine.state.lock();
            state.holds -= 1;
            if state.holds == 0 {
                // The new process is not paused.
                state.pauses = 0;
                state.has_finished = false;
                drop(state);
                machine.start();
            }
        })
    }
}

impl Process for AppMachine {
    fn pause(self: Arc<Self>) -> Undo {
        let mut state = self.state.lock();
        if state.holds > 0 || state.has_finished {
            return Undo::new(|| {});
        }
        state.pauses += 1;
        let kills = state.kills;
        drop(state);
        self.set_state(BarKind::Paused, "is paused");
        Handle::current().pause(self.node);

        self.sim.clone().undo(move |_| {
            // A kill has ended the pause already.
            let mut state = self.state.lock();
            if state.kills != kills {
                return;
            }
            state.pauses -= 1;
            if state.pauses == 0 {
                self.set_state(BarKind::Running, "runs again");
                Handle::current().resume(self.node);
            }
        })
    }

    fn kill(self: Arc<Self>) -> Option<Undo> {
        Some(self.hold_down("is killed"))
    }
}
