//! The part of Kubernetes that the members see: the API server, and the pods with their volumes.

use super::observer::Observer;
use detcd_env::ProcessSignal;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_server::{Kubernetes, KubernetesError};
use futures::future::BoxFuture;
use madsim::net::NetSim;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::launcher::{Launch, Machine, founder};
use sim_cluster::members::cluster::healthy_disk;
use sim_cluster::network::host_names::{pod_name, pod_url};
use sim_machine::disk::{SimDisk, Stall, Stalled};
use sim_machine::time::{Nanos, SECOND};
use sim_machine::timer::sleep;
use sim_plan::options::Options;
use sim_plan::{PODS_MAX, Plan};
use sim_settings::Start;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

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

    /// The record is always lost, so that only the check of the other volumes prevents a second
    /// cluster. A record would hide that check's bugs.
    fn recorded_cluster<'a>(
        &'a self,
        _: &'a str,
    ) -> BoxFuture<'a, Result<String, KubernetesError>> {
        Box::pin(self.get(|_| String::new()))
    }

    fn record_cluster<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<(), KubernetesError>> {
        Box::pin(self.get(|_| ()))
    }
}

/// A pod and its volume, which outlive its processes.
struct Pod {
    machine: Machine,
    /// Whether the kubelet believes that a process is running.
    has_process: bool,
    /// Whether the process has received SIGTERM.
    is_terminating: bool,
    /// No process starts before this time.
    down_until: Nanos,
}

/// The StatefulSet of a run, with its faults.
pub(super) struct StatefulSet {
    options: Arc<Options>,
    event_log: SharedEventLog,
    observer: Observer,
    api_server: Arc<ApiServer>,
    api_server_down_until: Nanos,
    pods: Vec<Pod>,
    empty_volume: SimDisk,
    /// The links that are cut, as their sending and receiving pods, and until when.
    cuts: BTreeMap<(usize, usize), Nanos>,
    /// The stalls of volumes, and until when they last.
    stalls: Vec<(Nanos, Stall)>,
    /// The time at which all faults so far will have ended.
    faults_end: Nanos,
}

impl StatefulSet {
    /// Creates a StatefulSet with no replicas.
    pub(super) fn new(plan: &Plan, event_log: SharedEventLog, observer: Observer) -> StatefulSet {
        let mut pods = Vec::new();
        for pod in 0..PODS_MAX {
            let machine = Machine::new(pod, plan.seed, healthy_disk(&plan.options), &event_log);
            pods.push(Pod { machine, has_process: false, is_terminating: false, down_until: 0 });
        }

        StatefulSet {
            options: Arc::new(plan.options.clone()),
            event_log,
            observer,
            api_server: Arc::default(),
            api_server_down_until: 0,
            empty_volume: pods[0].machine.disk.durable_image(),
            pods,
            cuts: BTreeMap::new(),
            stalls: Vec::new(),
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
        self.stalls.retain(|(until, _)| *until > now);
        for ((from, to), _) in self.cuts.extract_if(.., |_, until| *until <= now) {
            NetSim::current().unclog_link(self.pods[from].machine.node, self.pods[to].machine.node);
        }

        for pod in 0..PODS_MAX {
            if self.pods[pod].has_process && !self.pods[pod].machine.is_running() {
                self.kill(pod);
                self.keep_down(pod, RESTART_DELAY);
            }

            let Pod { has_process, down_until, .. } = self.pods[pod];
            if !has_process && down_until <= now && pod < self.replicas() {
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
        self.pods[pod].machine.cut_power();
        self.keep_down(pod, time);
    }

    /// Stops a pod for a time, and gives it an empty volume.
    pub(super) fn replace_volume(&mut self, pod: usize, time: Nanos) {
        self.cut_power(pod, time);
        self.event_log.line(format_args!("m{pod} gets an empty volume"));
        self.pods[pod].machine.disk.roll_back_to(&self.empty_volume);
        self.observer.lost_volume(pod);
    }

    /// Sends SIGTERM to the process of a pod, once.
    pub(super) fn terminate(&mut self, pod: usize) {
        let Pod { machine, is_terminating, .. } = &mut self.pods[pod];
        if !*is_terminating && machine.signal(ProcessSignal::Terminate) {
            *is_terminating = true;
            self.event_log.line(format_args!("m{pod} gets SIGTERM"));
        }
    }

    pub(super) fn stall_syncs(&mut self, pod: usize, time: Nanos) {
        self.event_log.line(format_args!("the syncs of m{pod} stall"));
        let until = self.fault_until(time);
        self.stalls.push((until, self.pods[pod].machine.disk.stall(Stalled::Device)));
    }

    pub(super) fn cut_link(&mut self, from: usize, to: usize, time: Nanos) {
        self.event_log.line(format_args!("the link from m{from} to m{to} is cut"));
        let until = self.fault_until(time);
        self.cuts.insert((from, to), until);
        NetSim::current().clog_link(self.pods[from].machine.node, self.pods[to].machine.node);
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

    /// Ends all tasks of a pod.
    fn kill(&mut self, pod: usize) {
        let Pod { machine, has_process, is_terminating, .. } = &mut self.pods[pod];
        *has_process = false;
        *is_terminating = false;
        machine.kill();
    }

    /// Starts a process with the chart's flags, which list no other members.
    fn start(&mut self, pod: usize) {
        self.event_log.line(format_args!("m{pod} starts"));
        let start = Start {
            name: pod_name(pod),
            peer_urls: vec![pod_url(pod)],
            cluster: vec![(pod_name(pod), vec![pod_url(pod)])],
            ..founder(pod, &[])
        };

        let mut launch = Launch::new(self.options.clone(), &start);
        launch.flags.remove("max-learners");
        launch.kubernetes = Some(self.api_server.clone());
        launch.observer = self.observer.of_pod(pod);
        self.pods[pod].has_process = true;
        self.pods[pod].machine.launch(launch);
    }
}
