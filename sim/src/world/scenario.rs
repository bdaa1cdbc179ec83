//! The simulated cluster beside which [`crate::scenario`] runs a service: members with the settings
//! of the shipped server, and no faults but those that the scenario asks for.

use super::event_log::{SharedEventLog, record};
use super::harness::addresses::client_url;
use super::harness::cluster::{self, Cluster, Stop};
use super::harness::waiting::wait_for_leader;
use crate::backend::{Backend, Entrypoint};
use crate::clock::{SimClock, TRUE_RATE};
use crate::disk::SimDisk;
use crate::disk::faults::DiskFaults;
use crate::disturbance::Disturbance;
use crate::options::Options;
use crate::plan::Plan;
use crate::time::Nanos;
use detcd_env::{Clock, Disk};
use detcd_timeline::record::{Loss, Record, What};
use madsim::runtime::Handle;
use madsim::task::NodeId;
use std::cell::OnceCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::mpsc;

/// A run that simulates more time than this is stuck.
const SIMULATED_MAX: Duration = Duration::from_secs(3_600);

/// Runs a scenario beside new members, and returns its result. Panics if a member breaks a
/// guarantee. After any panic, `keep` gets the data of the timeline.
pub(crate) fn run<T, F>(
    seed: u64,
    members: usize,
    scenario: impl FnOnce(Arc<dyn Backend>) -> F,
    keep: impl FnOnce(Record),
) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let mut plan = Plan::idle(seed);
    plan.options = Options::shipped(members);
    let nodes = OnceCell::new();
    let runtime = super::harness::runtime(&plan, SIMULATED_MAX);

    let result =
        catch_unwind(AssertUnwindSafe(|| runtime.block_on(simulate(&plan, &nodes, scenario))));
    result.unwrap_or_else(|panic| {
        if let Some(record) = nodes.get().and_then(|nodes| nodes.record()) {
            keep(record);
        }
        resume_unwind(panic)
    })
}

/// Starts the members and runs the scenario. Fills in `nodes`, so that the caller can still get the
/// timeline after a panic.
async fn simulate<T, F>(
    plan: &Plan,
    nodes: &OnceCell<Arc<Nodes>>,
    scenario: impl FnOnce(Arc<dyn Backend>) -> F,
) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let event_log =
        SharedEventLog::new(cluster::ids(&plan.options), plan.places(), /* keep_trace */ true);
    let (cluster, stops) = Cluster::start(plan, &event_log);

    // Turn off the checks of the history and of causes: a scenario's calls and faults bypass both.
    event_log.lock().is_judged = true;

    let nodes = nodes.get_or_init(|| Arc::new(Nodes::new(cluster.clone())));
    let supervisor = tokio::spawn(supervise(cluster.clone(), stops));
    wait_for_leader(&cluster, &(0..plan.options.members).collect::<Vec<_>>()).await;

    // The scenario has a node of its own, so that it can send requests too.
    let node = nodes.runtime.create_node().name("scenario").ip([10, 1, 0, 0].into()).build();
    let scenario = node.spawn(scenario(nodes.clone()));
    let result = tokio::select! {
        biased;
        () = event_log.broken() => {
            let violation = event_log.lock().violation.clone().expect("it was just recorded");
            panic!("detcd has broken a guarantee: {violation}");
        }
        result = scenario => result.expect("nobody stops the scenario"),
    };

    supervisor.abort();
    nodes.kill_all();
    // madsim frees a killed task only when it is next due to run, so let some time pass.
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.prune();
    result
}

/// Reports members that stop by themselves, and makes the runtime forget finished tasks.
async fn supervise(cluster: Cluster, mut stops: mpsc::UnboundedReceiver<Stop>) {
    loop {
        match tokio::time::timeout(Duration::from_secs(1), stops.recv()).await {
            Ok(Some(stop)) => {
                let is_killed = cluster.is_held_down(stop.member);
                if cluster.boots(stop.member) == stop.boot && !is_killed {
                    cluster::needless(cluster.event_log(), &stop);
                }
            }
            Ok(None) => return,
            Err(_) => cluster.prune(),
        }
    }
}

/// The members and the nodes of the services.
struct Nodes {
    cluster: Cluster,
    runtime: Handle,
    /// First the members, then the services. The node of the scenario is not among them.
    machines: Mutex<Vec<Machine>>,
}

/// The parts of a node that survive a restart of its process.
#[derive(Clone)]
struct Machine {
    name: String,
    id: NodeId,
    clock: SimClock,
    disk: SimDisk,
}

impl Nodes {
    fn new(cluster: Cluster) -> Nodes {
        let runtime = Handle::current();
        let mut machines = Vec::new();
        for member in 0..cluster.members() {
            let name = format!("m{member}");
            let id = runtime.get_node(name.as_str()).expect("the members are there").id();
            let clock = cluster.clock(member).clone();
            let disk = cluster.disk(member).clone();
            machines.push(Machine { name, id, clock, disk });
        }
        Nodes { cluster, machines: Mutex::new(machines), runtime }
    }

    fn machines(&self) -> MutexGuard<'_, Vec<Machine>> {
        self.machines.lock().expect("no holder of this lock panics")
    }

    fn machine(&self, node: usize) -> Machine {
        self.machines()[node].clone()
    }

    fn is_member(&self, node: usize) -> bool {
        node < self.cluster.members()
    }

    fn kill_all(&self) {
        self.cluster.kill_all();
        let machines = self.machines().clone();
        for machine in &machines {
            self.runtime.kill(machine.id);
        }
        self.runtime.kill("scenario");
    }

    /// The data of the timeline, with a lane for each service.
    fn record(&self) -> Option<Record> {
        let mut event_log = self.cluster.event_log().lock();
        let violation = event_log.violation.clone();
        let mut record = record::record(self.cluster.plan(), &mut event_log, violation.as_ref())?;
        record.facts.retain(|(name, _)| name != "faults" && name != "calls");
        record.names = self.machines().iter().map(|machine| machine.name.clone()).collect();
        Some(record)
    }
}

/// Moves the wall clock by `secs` seconds, backwards if that is negative.
fn jump(clock: &SimClock, secs: i64) {
    let by = Duration::from_secs(secs.unsigned_abs());
    if secs < 0 { clock.jump_back(by) } else { clock.jump_forward(by) }
}

impl Backend for Nodes {
    fn now(&self) -> Nanos {
        self.cluster.event_log().now()
    }

    fn url(&self, member: usize) -> String {
        client_url(member)
    }

    /// Creates a node with its own clock and disk for a service. Each start of it runs
    /// `entrypoint`.
    fn start(&self, name: &str, entrypoint: Entrypoint) {
        let number = self.machines().len();
        let [high, low] = u16::try_from(number).expect("few services").to_be_bytes();
        let node = self.runtime.create_node().name(name).ip([10, 1, high, low].into());

        // Call the entrypoint only inside the task: it needs the machine that is added below.
        let entrypoint = Arc::new(entrypoint);
        let node = node.init(move || {
            let entrypoint = entrypoint.clone();
            async move { entrypoint().await }
        });
        let id = node.build().id();

        let clock = SimClock::new(cluster::EPOCH + Duration::from_nanos(self.now()));
        let label = format!("disk/{number}");
        let disk = SimDisk::new(self.cluster.plan().seed, &label, DiskFaults::default());
        self.machines().push(Machine { name: name.to_string(), id, clock, disk });
        self.keep(Some(number), What::Runs);
    }

    fn clock(&self, node: usize) -> Arc<dyn Clock> {
        Arc::new(self.machine(node).clock)
    }

    fn disk(&self, node: usize) -> Arc<dyn Disk> {
        Arc::new(self.machine(node).disk)
    }

    /// Begins a fault on a member or a service. Only a disk stall uses `time`, and ends by itself;
    /// the other faults last until `end`.
    fn begin(&self, node: usize, disturbance: Disturbance, time: Duration) {
        let Machine { id, clock, disk, .. } = self.machine(node);
        match disturbance {
            Disturbance::Kill | Disturbance::PowerCut if self.is_member(node) => {
                self.cluster.hold_down(node, disturbance == Disturbance::PowerCut);
            }
            Disturbance::Kill | Disturbance::PowerCut => {
                self.runtime.kill(id);
                if disturbance == Disturbance::Kill {
                    disk.kill()
                } else {
                    disk.power_cut()
                }
                self.keep(Some(node), What::Ended(Loss::Gone));
            }
            Disturbance::CutOff => self.cluster.net().clog_node(id),
            Disturbance::Pause if self.is_member(node) => self.cluster.pause(node),
            Disturbance::Pause => {
                self.runtime.pause(id);
                self.keep(Some(node), What::Paused);
            }
            Disturbance::ClockRate(ms) => clock.set_rate(ms * (TRUE_RATE / 1000)),
            Disturbance::WallJump(secs) => jump(&clock, secs),
            Disturbance::SlowDisk => disk.set_faults(|faults| {
                faults.sync_latency = Duration::from_millis(50)..Duration::from_millis(500);
            }),
            Disturbance::StalledDisk => disk.stall(time),
            Disturbance::FailingDisk => disk.set_faults(|faults| {
                faults.write_error_per_mille = 500;
                faults.sync_error_per_mille = 500;
            }),
        }
    }

    /// Undoes what `begin` did for this fault.
    fn end(&self, node: usize, disturbance: Disturbance) {
        let Machine { id, clock, disk, .. } = self.machine(node);
        let is_member = self.is_member(node);
        match disturbance {
            Disturbance::Kill | Disturbance::PowerCut if is_member => self.cluster.release(node),
            Disturbance::Kill | Disturbance::PowerCut => {
                self.runtime.restart(id);
                self.keep(Some(node), What::Runs);
            }
            Disturbance::CutOff => self.cluster.net().unclog_node(id),
            Disturbance::Pause if is_member => self.cluster.resume(node),
            Disturbance::Pause => {
                self.runtime.resume(id);
                self.keep(Some(node), What::Resumed);
            }
            Disturbance::ClockRate(_) => clock.set_rate(TRUE_RATE),
            Disturbance::WallJump(secs) => jump(&clock, -secs),
            Disturbance::SlowDisk if is_member => self.cluster.heal_disk(node),
            Disturbance::SlowDisk | Disturbance::FailingDisk => {
                disk.set_faults(|faults| *faults = DiskFaults::default());
            }
            Disturbance::StalledDisk => {}
        }
    }

    fn keep(&self, node: Option<usize>, what: What) {
        self.cluster.event_log().keep(node, || what);
    }
}
