//! A user's own application, on simulated machines beside the cluster.

use crate::cluster::{Cluster, Member};
use crate::faults::ActiveFault;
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
use sim_plan::fault::describe::names;
use sim_plan::fault::{Fault, Target};
use sim_report::isolation::take_panic;
use std::cell::RefCell;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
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
type Main = dyn Fn(Channel) -> LocalBoxFuture<'static, Result<(), String>> + Send + Sync;

/// An application on its own machine. Clones refer to the same application.
#[derive(Clone)]
pub struct App {
    cluster: Cluster,
    machine: Arc<AppMachine>,
    /// The numbers of its crashes, which may have ended.
    crashes: Rc<RefCell<Vec<usize>>>,
}

/// The part of an application that its own tasks and its faults share.
pub(crate) struct AppMachine {
    sim: SimCluster,
    name: String,
    /// Its number in the trace.
    client: u64,
    node: NodeId,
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

/// # Applications
impl Cluster {
    /// Starts your own code on a new machine, and returns a handle for faults on that machine.
    ///
    /// `main` is called at every start, with a new [`Channel`]. If it returns an error, the machine
    /// restarts after a second. If it panics, the scenario fails. It must spawn, sleep and read the
    /// time through madsim's tokio. Its requests and `tracing` events appear in the trace.
    ///
    /// The checkers cannot predict an application's requests, so from now on they check only the
    /// members themselves, and no longer the responses to any client.
    ///
    /// # Panics
    /// If the name is taken, or has characters other than letters, digits, `-` and `_`.
    #[track_caller]
    pub fn start_app<F, E>(
        &self,
        name: &str,
        main: impl Fn(Channel) -> F + Send + Sync + 'static,
    ) -> App
    where
        F: Future<Output = Result<(), E>> + 'static,
        E: Display,
    {
        let main = move |channel| {
            main(channel).map(|result| result.map_err(|error| error.to_string())).boxed_local()
        };
        self.start_boxed_app(name, Box::new(main))
    }

    #[track_caller]
    fn start_boxed_app(&self, name: &str, main: Box<Main>) -> App {
        crate::machine::check_name(name);
        let event_log = self.sim.event_log();
        let is_taken = event_log.lock().client_names.values().any(|other| other == name);
        assert!(!is_taken, "there is already a client or an application named {name}");

        let client = Caller::new(&self.sim).client;
        let node = self.sim.client_node(client).id();
        event_log.lock().client_names.insert(client, name.to_string());
        event_log.lock().has_application = true;
        logs::trace_application(event_log, node, name);

        let (sim, name) = (self.sim.clone(), name.to_string());
        let machine =
            Arc::new(AppMachine { sim, name, client, node, main, state: Mutex::default() });
        machine.start();
        self.apps.borrow_mut().push(machine.clone());
        self.app(machine)
    }

    pub(crate) fn app(&self, machine: Arc<AppMachine>) -> App {
        App { cluster: self.clone(), machine, crashes: Rc::default() }
    }

    /// Keeps all applications down until the results are dropped.
    pub(crate) fn hold_apps_down(&self) -> Vec<Undo> {
        self.apps.borrow().iter().map(AppMachine::hold_down).collect()
    }
}

/// A fault lasts until it is [ended](ActiveFault::end), or until [`Cluster::heal`].
impl App {
    /// Kills all tasks of the application. It starts again when the fault ends. Unlike after a real
    /// crash, its destructors run, but they cannot reach the network.
    pub fn crash(&self) -> ActiveFault {
        let like = Fault::Kill { target: Target::Any(0), down_ms: 0 };
        let fault = self.begin(like, format!("kill {}", self.name()), || self.machine.hold_down());
        self.crashes.borrow_mut().push(fault.number);
        fault
    }

    /// Starts the application after a [`crash`](Self::crash). If it is running, it is killed first.
    pub fn restart(&self) {
        self.crash();
        for number in self.crashes.take() {
            self.cluster.faults.end(number);
        }
    }

    /// Suspends all tasks of the application while time passes, as a long garbage collection or a
    /// VM migration does.
    pub fn pause(&self) -> ActiveFault {
        let like = Fault::Pause { target: Target::Any(0), for_ms: 0 };
        self.begin(like, format!("pause {}", self.name()), || self.machine.pause())
    }

    /// Blocks all traffic between the application and these members.
    #[track_caller]
    pub fn partition(&self, members: &[Member]) -> ActiveFault {
        let sim = &self.cluster.sim;
        let mut links = Vec::new();
        for member in members {
            self.cluster.check_member(*member);
            links.extend(sim.links_to_client(*member, self.machine.node));
        }

        let like = Fault::CutClients { target: Target::Any(0), for_ms: 0 };
        self.begin(like, format!("partition {} from {}", self.name(), names(members)), || {
            sim.cut(links)
        })
    }

    /// Blocks all traffic between the application and the cluster.
    pub fn isolate(&self) -> ActiveFault {
        self.partition(&self.cluster.members())
    }

    /// The name that it was started with.
    pub fn name(&self) -> &str {
        &self.machine.name
    }

    fn begin(&self, like: Fault, words: String, apply: impl FnOnce() -> Undo) -> ActiveFault {
        let faults = self.cluster.faults.clone();
        ActiveFault { number: faults.begin_outside(like, words, apply), faults }
    }
}

impl AppMachine {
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
        let mut endpoints = self.sim.current();
        SimRng::new(self.sim.plan().seed, &label).shuffle(&mut endpoints);

        let wire = Caller::numbered(&self.sim, self.client).application_wire(endpoints);
        Channel::new(tower::service_fn(move |request| {
            wire(request).map(|response| response.map_err(BoxError::from))
        }))
    }

    fn hold_down(self: &Arc<Self>) -> Undo {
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

    fn pause(self: &Arc<Self>) -> Undo {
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
