//! The part of Kubernetes that the members see: the API server, and the pods with their volumes.

use super::observer::Observer;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Env, ProcessSignal};
use detcd_server::{Kubernetes, KubernetesError};
use futures::future::BoxFuture;
use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use sim_check::guarantee::Guarantee;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::members::cluster::{EPOCH, healthy_disk};
use sim_cluster::members::host::{Machine, spawn_on};
use sim_cluster::network::addresses::{client_url, peer_address};
use sim_cluster::network::host_names::{pod_name, pod_url};
use sim_machine::clock::SimClock;
use sim_machine::disk::SimDisk;
use sim_machine::random::SimRng;
use sim_machine::secrets::SimSecrets;
use sim_machine::time::{Nanos, SECOND};
use sim_machine::timer::sleep;
use sim_plan::Plan;
use sim_plan::options::Options;
use sim_plan::settings;
use sim_settings::Start;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum number of replicas in a run.
pub(super) const PODS_MAX: usize = 5;
/// The time for a request to the API server, and again for its response.
const API_LATENCY: Duration = Duration::from_millis(5);
/// Delay before an exited process is restarted.
const RESTART_DELAY: Nanos = SECOND / 2;

/// What the API server knows.
#[derive(Debug, Default)]
struct Objects {
    replicas: usize,
    /// Pods below this ordinal have a PersistentVolumeClaim. Claims are retained after a
    /// scale-down.
    claims: usize,
    is_down: bool,
}

#[derive(Debug, Default)]
struct ApiServer(Mutex<Objects>);

impl ApiServer {
    fn objects(&self) -> MutexGuard<'_, Objects> {
        self.0.lock()
    }

    /// Responds to a request. The response may be outdated when it arrives.
    async fn get<T>(&self, read: impl FnOnce(&Objects) -> T) -> Result<T, KubernetesError> {
        sleep(API_LATENCY).await;
        if self.objects().is_down {
            return Err(KubernetesError::Rejected("the API server is down".into()));
        }

        let response = read(&self.objects());
        sleep(API_LATENCY).await;
        Ok(response)
    }
}

impl Kubernetes for ApiServer {
    fn replicas<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<usize, KubernetesError>> {
        Box::pin(self.get(|objects| objects.replicas))
    }

    fn has_claim<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, KubernetesError>> {
        Box::pin(self.get(move |objects| {
            (0..objects.claims).any(|pod| name == format!("data-{}", pod_name(pod)))
        }))
    }
}

/// A pod and its volume, which outlive its processes.
struct Pod {
    node: NodeId,
    volume: SimDisk,
    /// Sends signals to its process, and is closed once that has exited. `None` while it is down.
    process: Option<mpsc::Sender<ProcessSignal>>,
    /// Whether the process has received SIGTERM.
    is_terminating: bool,
    /// No process starts before this time.
    down_until: Nanos,
}

/// The StatefulSet of a run, with its faults.
pub(super) struct StatefulSet {
    options: Options,
    event_log: SharedEventLog,
    observer: Observer,
    rng: SimRng,
    api_server: Arc<ApiServer>,
    api_server_down_until: Nanos,
    pods: Vec<Pod>,
    empty_volume: SimDisk,
    /// The links that are cut, as their sending and receiving pods, and until when.
    cuts: BTreeMap<(usize, usize), Nanos>,
    /// The time at which all faults so far will have ended.
    faults_end: Nanos,
}

impl StatefulSet {
    /// Creates a StatefulSet with no replicas.
    pub(super) fn new(plan: &Plan, event_log: SharedEventLog, observer: Observer) -> StatefulSet {
        let runtime = Handle::current();
        let mut pods = Vec::new();
        for pod in 0..PODS_MAX {
            let node = runtime.create_node().name(format!("m{pod}"));
            pods.push(Pod {
                node: node.ip(peer_address(pod).ip()).build().id(),
                volume: SimDisk::new(
                    plan.seed,
                    &format!("disk/{pod}"),
                    healthy_disk(&plan.options),
                ),
                process: None,
                is_terminating: false,
                down_until: 0,
            });
        }

        StatefulSet {
            options: plan.options.clone(),
            event_log,
            observer,
            rng: SimRng::new(plan.seed, "statefulset/processes"),
            api_server: Arc::default(),
            api_server_down_until: 0,
            empty_volume: pods[0].volume.durable_image(),
            pods,
            cuts: BTreeMap::new(),
            faults_end: 0,
        }
    }

    pub(super) fn replicas(&self) -> usize {
        self.api_server.objects().replicas
    }

    pub(super) fn faults_end(&self) -> Nanos {
        self.faults_end
    }

    /// Sets the number of pods. Those beyond it get SIGTERM, and are not started again.
    pub(super) fn scale(&mut self, replicas: usize) {
        self.event_log.line(format_args!("the set is scaled to {replicas}"));
        if replicas < self.replicas() {
            self.event_log.reach("StatefulSet scaled down");
        }
        {
            let mut objects = self.api_server.objects();
            objects.replicas = replicas;
            objects.claims = objects.claims.max(replicas);
        }
        for pod in replicas..PODS_MAX {
            self.terminate(pod);
        }
    }

    /// Ends expired faults and starts any desired pods that are not running.
    pub(super) fn reconcile(&mut self) {
        let now = self.event_log.now();
        self.api_server.objects().is_down = now < self.api_server_down_until;
        for ((from, to), _) in self.cuts.extract_if(.., |_, until| *until <= now) {
            NetSim::current().unclog_link(self.pods[from].node, self.pods[to].node);
        }

        for pod in 0..PODS_MAX {
            // A closed signal channel means that the process has exited.
            if self.pods[pod].process.as_ref().is_some_and(|process| process.is_closed()) {
                self.kill(pod);
                self.pods[pod].volume.kill();
                self.keep_down(pod, RESTART_DELAY);
            }

            let Pod { process, down_until, .. } = &self.pods[pod];
            if process.is_none() && *down_until <= now && pod < self.replicas() {
                self.start(pod);
            }
        }
    }

    /// The end of a fault that begins now, and lasts for `time`.
    fn fault_until(&mut self, time: Nanos) -> Nanos {
        let until = self.event_log.now() + time;
        self.faults_end = self.faults_end.max(until);
        until
    }

    /// Delays the next start of a pod.
    pub(super) fn keep_down(&mut self, pod: usize, time: Nanos) {
        self.pods[pod].down_until = self.fault_until(time);
    }

    pub(super) fn cut_power(&mut self, pod: usize, time: Nanos) {
        self.event_log.line(format_args!("m{pod} loses power"));
        self.kill(pod);
        self.pods[pod].volume.power_cut();
        self.keep_down(pod, time);
    }

    /// Stops a pod for a time, and gives it an empty volume.
    pub(super) fn replace_volume(&mut self, pod: usize, time: Nanos) {
        self.cut_power(pod, time);
        self.event_log.line(format_args!("m{pod} gets an empty volume"));
        self.pods[pod].volume.roll_back_to(&self.empty_volume);
        self.observer.lost_volume(pod);
    }

    /// Sends SIGTERM to the process of a pod, once.
    pub(super) fn terminate(&mut self, pod: usize) {
        let Pod { process: Some(process), is_terminating, .. } = &mut self.pods[pod] else {
            return;
        };
        if !*is_terminating && process.try_send(ProcessSignal::Terminate).is_ok() {
            *is_terminating = true;
            self.event_log.line(format_args!("m{pod} gets SIGTERM"));
        }
    }

    pub(super) fn stall_syncs(&mut self, pod: usize, time: Nanos) {
        self.event_log.line(format_args!("the syncs of m{pod} stall"));
        self.fault_until(time);
        self.pods[pod].volume.stall(Duration::from_nanos(time));
    }

    pub(super) fn cut_link(&mut self, from: usize, to: usize, time: Nanos) {
        self.event_log.line(format_args!("the link from m{from} to m{to} is cut"));
        let until = self.fault_until(time);
        self.cuts.insert((from, to), until);
        NetSim::current().clog_link(self.pods[from].node, self.pods[to].node);
    }

    pub(super) fn stop_api_server(&mut self, time: Nanos) {
        self.event_log.line(format_args!("the API server is down"));
        self.api_server_down_until = self.fault_until(time);
    }

    /// Ends all processes, so that nothing outlives the run.
    pub(super) fn kill_all(&mut self) {
        for pod in 0..PODS_MAX {
            self.kill(pod);
        }
    }

    /// Ends all tasks of a pod. Its node comes back without a process.
    fn kill(&mut self, pod: usize) {
        let Pod { node, process, is_terminating, .. } = &mut self.pods[pod];
        *process = None;
        *is_terminating = false;
        Handle::current().kill(*node);
        Handle::current().restart(*node);
    }

    /// Starts a process with the chart's flags, which list no other members.
    fn start(&mut self, pod: usize) {
        self.event_log.line(format_args!("m{pod} starts"));
        let start = Start {
            name: pod_name(pod),
            client_url: client_url(pod),
            peer_urls: vec![pod_url(pod)],
            peer_ports: vec![peer_address(pod).port()],
            cluster: vec![(pod_name(pod), vec![pod_url(pod)])],
            token: settings::TOKEN,
            ..Start::default()
        };
        let mut flags = sim_settings::flags(&self.options, &start);
        flags.remove("max-learners");

        let machine = self.machine(pod);
        self.pods[pod].process = Some(machine.kill.clone());

        let event_log = self.event_log.clone();
        let node = Handle::current().get_node(self.pods[pod].node).expect("node should exist");
        spawn_on(&node, move || async move {
            let (code, last_line) = machine.run(flags).await;
            event_log.line(format_args!("m{pod} exits with {code}"));
            if code != 0 {
                event_log.fail(Guarantee::NoSpuriousExit, format!("m{pod} fails: {last_line}"));
            }
        });
    }

    /// The machine of a pod's next process.
    fn machine(&mut self, pod: usize) -> Machine {
        let seed = self.rng.next();
        let env = Env {
            clock: Arc::new(SimClock::new(EPOCH + Duration::from_nanos(self.event_log.now()))),
            disk: Arc::new(self.pods[pod].volume.clone()),
            seed,
            secrets: Arc::new(SimSecrets::new(!seed)),
            recorder: self.observer.recorder(pod),
        };

        let mut machine = Machine::new(pod, &self.options, env, self.event_log.clone());
        machine.kubernetes = Some(self.api_server.clone());
        let observer = self.observer.clone();
        machine.on_start = Box::new(move |server| observer.started(pod, &server.handle()));
        machine
    }
}
