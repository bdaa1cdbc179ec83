//! The machine on which a user's application runs, and its channel to the cluster.

use crate::time::secs;
use detcd_env::locks::Mutex;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use sim_check::guarantee::Guarantee;
use sim_cluster::caller::Caller;
use sim_cluster::launcher::logs;
use sim_cluster::members::cluster::Cluster as SimCluster;
use sim_cluster::owned::Undo;
use sim_machine::random::SimRng;
use sim_report::isolation::take_panic;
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
/// It connects to all members, sends each RPC to the next one whose connection is ready, and waits
/// while there is none. It retries nothing. A stream stays on its member, and fails when that
/// connection breaks. It sends no keepalive pings and sets no timeout, so an RPC to a paused or
/// partitioned member hangs until the fault ends.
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
    /// The number of faults that keep it down, and of those that pause it.
    holds: u32,
    pauses: u32,
}

impl AppMachine {
    /// Creates the machine, and starts the application on it.
    pub(crate) fn launch(sim: &SimCluster, name: &str, main: Box<Main>) -> Arc<AppMachine> {
        let event_log = sim.event_log();
        let client = Caller::new(sim).client;
        let node = sim.client_node(client).id();
        event_log.lock().client_names.insert(client, name.to_string());
        event_log.lock().has_application = true;
        logs::trace_application(event_log, node, name);

        let (sim, name) = (sim.clone(), name.to_string());
        let machine =
            Arc::new(AppMachine { sim, name, client, node, main, state: Mutex::default() });
        machine.start();
        machine
    }

    fn start(self: &Arc<Self>) {
        let runtime = Handle::current();
        runtime.kill(self.node);
        runtime.restart(self.node);
        self.sim.event_log().line(format_args!("{} starts", self.name));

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
                event_log.note(&format!("{} has finished", self.name));
                Handle::current().kill(self.node);
            }
            Ok(Err(error)) => {
                event_log.note(&format!("{} has failed: {error}", self.name));
                self.sim.undo_after(RESTART_DELAY, self.hold_down());
            }
            Err(_) => {
                event_log.fail(Guarantee::Assertion, format!("{}: {}", self.name, take_panic()))
            }
        }
    }

    /// A channel without connections. Each process begins with a random member.
    fn channel(&self) -> Channel {
        self.state.lock().boots += 1;
        let label = format!("app/{}/{}", self.name, self.state.lock().boots);
        let rng = SimRng::new(self.sim.plan().seed, &label);

        let wire = Caller::numbered(&self.sim, self.client).application_wire(rng);
        Channel::new(tower::service_fn(move |request| {
            wire(request).map(|response| response.map_err(BoxError::from))
        }))
    }

    pub(crate) fn hold_down(self: &Arc<Self>) -> Undo {
        self.state.lock().holds += 1;
        Handle::current().kill(self.node);

        let machine = self.clone();
        self.sim.undo(move |_| {
            let mut state = machine.state.lock();
            state.holds -= 1;
            if state.holds == 0 {
                // The new process is not paused.
                state.pauses = 0;
                drop(state);
                machine.start();
            }
        })
    }

    pub(crate) fn pause(self: &Arc<Self>) -> Undo {
        self.state.lock().pauses += 1;
        Handle::current().pause(self.node);

        let machine = self.clone();
        self.sim.undo(move |_| {
            let mut state = machine.state.lock();
            state.pauses = state.pauses.saturating_sub(1);
            if state.pauses == 0 {
                Handle::current().resume(machine.node);
            }
        })
    }
}
