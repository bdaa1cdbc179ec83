//! A user's own application, on simulated machines beside the cluster.

use crate::app_machine::{AppMachine, Channel, Main};
use crate::cluster::{Cluster, Member};
use crate::faults::ActiveFault;
use futures::FutureExt;
use sim_cluster::network::instances::Process;
use sim_cluster::owned::Undo;
use sim_plan::fault::Fault;
use sim_plan::fault::describe::names;
use sim_plan::fault::instance::InstanceFault;
use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

/// An application on its own machine. Clones refer to the same application.
#[derive(Clone)]
pub struct App {
    cluster: Cluster,
    machine: Arc<AppMachine>,
    /// The numbers of its crashes, which may have ended.
    crashes: Rc<RefCell<Vec<usize>>>,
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

        let machine = AppMachine::launch(&self.sim, name, main);
        self.apps.borrow_mut().push(machine.clone());
        App { cluster: self.clone(), machine, crashes: Rc::default() }
    }

    /// Keeps all applications down until the results are dropped.
    pub(crate) fn hold_apps_down(&self) -> Vec<Undo> {
        self.apps.borrow().iter().map(|app| app.hold_down("is stopped")).collect()
    }
}

/// A fault lasts until it is [ended](ActiveFault::end), or until [`Cluster::heal`].
impl App {
    /// Kills all tasks of the application. It starts again when the fault ends. Unlike after a real
    /// crash, its destructors run, but they cannot reach the network.
    pub fn crash(&self) -> ActiveFault {
        let like = Fault::KillInstance(InstanceFault::default());
        let fault = self
            .begin(like, format!("kill {}", self.name()), || self.machine.hold_down("is killed"));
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
        let like = Fault::PauseInstance(InstanceFault::default());
        self.begin(like, format!("pause {}", self.name()), || self.machine.clone().pause())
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

        let like = Fault::PartitionInstance(InstanceFault::default());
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
