//! The only place that starts a simulated daemon.
//!
//! A [`Machine`] has an address, a disk and a clock, and runs one process at a time. That process
//! is the production daemon, from argument parsing to its exit code. An [`Observer`] connects it to
//! the launching run's checkers.

mod host;
pub mod logs;

use crate::event_log::SharedEventLog;
use crate::network::addresses::{client_url, peer_address, peer_url};
use crate::owned::Undo;
use detcd_env::ProcessSignal;
use detcd_env::locks::Mutex;
use detcd_env::log::MemOutput;
use detcd_env::recorder::{NoRecorder, Recorder};
use detcd_proto::HttpService;
use detcd_server::{Kubernetes, Server, StartError};
use detcd_timeline::record::LostWrites;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use sim_machine::clock::SimClock;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use sim_machine::random::SimRng;
use sim_plan::options::Options;
use sim_plan::settings::{Flags, TOKEN};
use sim_settings::Start;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The wall-clock time at which every run begins. It must be well after 2026-01-01, from which
/// the server's revision jumps count.
pub const EPOCH: Duration = Duration::from_secs(1_800_000_000);

/// A machine, which outlives its processes. Clones refer to the same machine.
#[derive(Clone)]
pub struct Machine {
    /// Determines its addresses, and its name in traces: 0 is `m0`.
    pub number: usize,
    pub node: NodeId,
    pub disk: SimDisk,
    pub clock: SimClock,
    /// Where its processes write their log (first) and their audit log (second).
    pub outputs: [MemOutput; 2],
    seed: u64,
    event_log: SharedEventLog,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    boots: u64,
    /// Sends signals to the process, until it exits or is killed.
    signals: Option<mpsc::Sender<ProcessSignal>>,
    exit: Option<Exit>,
}

/// How a process has ended by itself.
#[derive(Clone, Debug)]
pub struct Exit {
    pub code: u8,
    /// Its last line on standard error.
    pub last_line: String,
}

/// What a process is started with.
pub struct Launch {
    pub options: Arc<Options>,
    pub flags: Flags,
    /// The process acts as an older build, with the plan's `old_feature_version`.
    pub is_old: bool,
    /// The API server, if the process runs in a pod.
    pub kubernetes: Option<Arc<dyn Kubernetes>>,
    pub observer: Box<dyn Observer>,
    /// Whether the machine's outputs keep the lines, which would pile up in a run without an end.
    pub keeps_logs: bool,
}

impl Launch {
    /// The current build, outside of Kubernetes, and seen by no checker.
    pub fn new(options: Arc<Options>, start: &Start) -> Launch {
        let flags = sim_settings::flags(&options, start);
        Launch {
            options,
            flags,
            is_old: false,
            kubernetes: None,
            observer: Box::new(Unobserved),
            keeps_logs: true,
        }
    }
}

/// Follows one process. Its methods run inside that process.
pub trait Observer: Send + Sync {
    /// Receives the server's events. `seed` is that of the process.
    fn recorder(&self, _seed: u64) -> Arc<dyn Recorder> {
        Arc::new(NoRecorder)
    }

    fn started(&self, _server: &Server) {}

    /// Replaces the server's own service on the peer port, in order to inject faults there.
    fn peer_service(&self, _server: &Server) -> Option<HttpService> {
        None
    }

    fn start_failed(&self, _error: &StartError) {}

    fn exited(&self, _exit: &Exit) {}
}

struct Unobserved;

impl Observer for Unobserved {}

/// The settings of the machine `number` as one of the `founders` of a cluster.
pub fn founder(number: usize, founders: &[usize]) -> Start {
    Start {
        name: format!("m{number}"),
        client_url: client_url(number),
        peer_urls: vec![peer_url(number)],
        peer_ports: vec![peer_address(number).port()],
        cluster: founders.iter().map(|peer| (format!("m{peer}"), vec![peer_url(*peer)])).collect(),
        token: TOKEN,
        ..Start::default()
    }
}

impl Machine {
    /// A machine with an empty disk and a true clock, and without a process. `seed` is the run's.
    pub fn new(number: usize, seed: u64, disk: DiskFaults, event_log: &SharedEventLog) -> Machine {
        let runtime = Handle::current();
        let node = runtime.create_node().name(format!("m{number}")).ip(peer_address(number).ip());
        Machine {
            number,
            node: node.build().id(),
            disk: SimDisk::new(seed, &format!("disk/{number}"), disk),
            clock: SimClock::new(EPOCH + Duration::from_nanos(event_log.now())),
            outputs: Default::default(),
            seed,
            event_log: event_log.clone(),
            state: Arc::default(),
        }
    }

    /// Starts a process, and ends whatever the previous one has left running.
    pub fn launch(&self, launch: Launch) {
        let (sender, signals) = mpsc::channel(8);
        let boots = self.boots() + 1;
        *self.state.lock() = State { boots, signals: Some(sender), exit: None };

        // A restart without a kill leaves the address in use.
        let runtime = Handle::current();
        runtime.kill(self.node);
        runtime.restart(self.node);

        // A process gets a new seed at every start, as the daemon does.
        let seed = SimRng::new(self.seed, &format!("member/{}/{boots}", self.number)).next();
        let machine = self.clone();
        // The daemon's future is not `Send`, so it has to be created on its node.
        runtime.get_node(self.node).expect("the node should exist").spawn(async move {
            drop(madsim::task::spawn_local(host::run(machine, launch, seed, signals)));
        });
    }

    /// Ends the process immediately, as SIGKILL does. The page cache survives.
    pub fn kill(&self) {
        self.end_process();
        self.disk.kill();
    }

    /// Like [`kill`](Self::kill), but any write that was not synced may be lost or torn.
    pub fn cut_power(&self) -> LostWrites {
        self.end_process();

        let changes = self.disk.unsynced_changes();
        let before = self.disk.counters();
        self.disk.power_cut();
        let after = self.disk.counters();
        LostWrites {
            changes,
            torn: after.torn_writes - before.torn_writes,
            names: after.lost_name_changes - before.lost_name_changes,
        }
    }

    /// Kills the process when the result is dropped.
    pub fn kill_on_drop(&self) -> Undo {
        let machine = self.clone();
        Undo::new(move || machine.kill())
    }

    /// Sends a signal, and returns whether a process has received it.
    pub fn signal(&self, signal: ProcessSignal) -> bool {
        self.state.lock().signals.as_ref().is_some_and(|sender| sender.try_send(signal).is_ok())
    }

    pub fn is_running(&self) -> bool {
        self.state.lock().signals.is_some()
    }

    /// How the latest process has ended, unless it still runs or was killed.
    pub fn exit(&self) -> Option<Exit> {
        self.state.lock().exit.clone()
    }

    /// The number of processes that have been started.
    pub fn boots(&self) -> u64 {
        self.state.lock().boots
    }

    fn end_process(&self) {
        Handle::current().kill(self.node);
        self.state.lock().signals = None;
    }

    fn record_exit(&self, exit: Exit) {
        let mut state = self.state.lock();
        state.signals = None;
        state.exit = Some(exit);
    }
}
