//! Runs your own service beside a simulated detcd cluster.

use crate::backend::Backend;
use crate::disturbance::{self, Disturbance, Drawn};
use crate::files::FileError;
use crate::random::SimRng;
use crate::run::Panic;
use crate::time::Nanos;
use crate::{incident, run, shrink, world};
use detcd_env::{Clock, Disk};
use detcd_timeline::record::{Broken, Record, What};
use futures::future::join_all;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::sleep;

/// How many lines of its log a failure prints.
const LINES_SHOWN: usize = 30;

/// Runs your own service beside a simulated detcd cluster, while nodes suffer [`Disturbance`]s.
///
/// A seed decides when that happens. So a failure can be repeated exactly, as often as you like. A
/// run fails if anything in it panics, so a check is an `assert!` in your service or beside it.
///
/// ```no_run
/// use detcd_client::{Client, Config};
/// use detcd_proto::etcdserverpb::PutRequest;
/// use sim::{Node, SimCluster, Simulation};
/// use std::time::Duration;
///
/// async fn service(node: Node, config: Config) -> detcd_client::Result<()> {
///     let value = node.clock().wall().as_secs().to_string().into();
///     let request = PutRequest { key: "started".into(), value, ..PutRequest::default() };
///     Client::connect(config).await?.call(request).await.map(drop)
/// }
///
/// async fn scenario(cluster: SimCluster) {
///     let config = Config { endpoints: cluster.urls(), ..Config::default() };
///     cluster.start("service", move |node| {
///         let config = config.clone();
///         async move { while service(node.clone(), config.clone()).await.is_err() {} }
///     });
///     cluster.disturb(Duration::from_secs(60)).await;
/// }
///
/// for seed in 0..100 {
///     Simulation::new(seed).run(scenario).unwrap_or_else(|failure| panic!("{failure}"));
/// }
/// ```
///
/// `examples/lock-holder/` is a whole package to copy. Five things are different in a simulation:
///
/// - The package is built with `--cfg madsim`. Its `tokio` is the crate `madsim-tokio`.
/// - A service reaches the members with `detcd-client`. Other client libraries open real
///   connections, and here there are none.
/// - Faults of clocks and disks reach a service through [`Node::clock`] and [`Node::disk`]. The
///   timers of tokio, and so the timeouts of the client, keep the true time.
/// - A service may not start threads or use real files. So that a seed gives the same run each
///   time, every `tokio::select!` begins with `biased;`, and `tokio::sync::watch` has one receiver.
/// - A response that is lost may never come. Every call needs a timeout.
#[derive(Clone, Debug)]
pub struct Simulation {
    seed: u64,
    members: usize,
}

impl Simulation {
    /// A run with three members. The seed decides every random choice.
    pub fn new(seed: u64) -> Simulation {
        Simulation { seed, members: 3 }
    }

    /// Sets the number of members.
    pub fn members(self, members: usize) -> Simulation {
        assert!((1..=9).contains(&members), "a cluster has 1 to 9 members, not {members}");
        Simulation { members, ..self }
    }

    /// Starts the members, waits until they have a leader, and runs `scenario` to its end.
    ///
    /// Fails if the scenario or a service panics, if a member breaks a guarantee of detcd, or if
    /// the run takes more than an hour of simulated time. Then `scenario` is run again with fewer
    /// of the faults of [`SimCluster::disturb`], as long as it panics at the same place. So it must
    /// keep nothing from one run to the next. The timeline of the smallest run is written to
    /// `target/timelines`.
    pub fn run<T, F>(
        &self,
        scenario: impl Fn(SimCluster) -> F + Clone + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (mut reason, mut log) = match self.run_once(None, scenario.clone()) {
            (Ok(result), _) => return Ok(result),
            (Err(reason), log) => (reason, log),
        };
        let faults_at_first = log.begun.len();

        shrink::drop_chunks(log.begun.clone(), |kept| {
            match self.run_once(Some(kept.to_vec()), scenario.clone()) {
                (Err(panic), smaller_log) if panic.location() == reason.location() => {
                    reason = panic;
                    log = smaller_log;
                    true
                }
                _ => false,
            }
        });

        let page = self.write_page(log.record, &reason);
        let faults_left = log.begun.len();
        Err(Failure { seed: self.seed, reason, log: log.lines, faults_left, faults_at_first, page })
    }

    /// Runs the scenario once. `kept` has the numbers of the faults to inject; `None` means all.
    fn run_once<T, F>(
        &self,
        kept: Option<Vec<usize>>,
        scenario: impl FnOnce(SimCluster) -> F + Send + 'static,
    ) -> (Result<T, Panic>, Log)
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let Simulation { seed, members } = *self;
        let names = (0..members).map(|member| format!("m{member}")).collect();
        let log = Arc::new(Mutex::new(Log { names, kept, ..Log::default() }));

        let cluster_log = log.clone();
        let record_log = log.clone();
        let result = run::isolated(seed, move || {
            world::scenario::run(
                seed,
                members,
                move |backend| scenario(SimCluster { seed, members, backend, log: cluster_log }),
                move |record| lock(&record_log).record = Some(record),
            )
        });
        (result, std::mem::take(&mut *lock(&log)))
    }

    /// Writes the timeline of a failed run, and returns its path.
    fn write_page(&self, record: Option<Record>, reason: &Panic) -> Result<PathBuf, PageError> {
        let mut record = record.ok_or(PageError::NoRecord)?;
        record.title = format!("Seed {} of a service", self.seed);
        // If detcd violated no guarantee, the panic came from the scenario.
        record.broken.get_or_insert(Broken {
            guarantee: "A check of the scenario".to_string(),
            at: None,
            text: reason.to_string(),
            is_about_logs: false,
        });

        let path = Path::new(incident::PAGES).join(format!("service-{}.html", self.seed));
        incident::write_page(&detcd_timeline::fold(&record), &path)
            .map_err(|error| PageError::File(Arc::new(error)))?;
        Ok(path)
    }
}

/// Why a [`Failure`] has no timeline.
#[derive(Clone, Debug, thiserror::Error)]
enum PageError {
    #[error("nothing of the run is left")]
    NoRecord,
    #[error(transparent)]
    File(Arc<FileError>),
}

/// The simulated cluster, and the place for your services. Clones are the same cluster.
#[derive(Clone)]
pub struct SimCluster {
    seed: u64,
    members: usize,
    backend: Arc<dyn Backend>,
    log: Arc<Mutex<Log>>,
}

impl SimCluster {
    /// The URLs of the members: the `endpoints` of a client.
    pub fn urls(&self) -> Vec<String> {
        (0..self.members).map(|member| self.backend.url(member)).collect()
    }

    /// Starts a service on a node of its own. `service` is called now and whenever the node starts
    /// again. The node stops when the service returns.
    pub fn start<F>(&self, name: &str, service: impl Fn(Node) -> F + Send + Sync + 'static) -> Node
    where
        F: Future<Output = ()> + Send + 'static,
    {
        assert!(self.nodes().iter().all(|node| node.name != name), "{name} is there already");
        lock(&self.log).names.push(name.to_string());
        let node = self.nodes().pop().expect("it was just added");

        let service_node = node.clone();
        self.backend.start(name, Box::new(move || Box::pin(service(service_node.clone()))));
        node
    }

    /// All nodes: the members `m0`, `m1` and so on, then your services.
    pub fn nodes(&self) -> Vec<Node> {
        let names = lock(&self.log).names.clone().into_iter().enumerate();
        names.map(|(number, name)| Node { number, name, cluster: self.clone() }).collect()
    }

    /// Disturbs the present nodes for as long as `time`, at random times. Up to two nodes are
    /// disturbed at once, so the cluster sometimes has no quorum. At the end all nodes run and are
    /// connected, but a call that was under way may take ten more seconds.
    pub async fn disturb(&self, time: Duration) {
        let nodes = self.nodes();
        let first_number = lock(&self.log).drawn;
        let rng = SimRng::new(self.seed, &format!("disturbances/{first_number}"));
        let drawn = disturbance::draw(rng, time, self.members, nodes.len());
        lock(&self.log).drawn += drawn.len();

        let injections = (first_number..)
            .zip(drawn)
            .map(|(number, fault)| self.inject(&nodes[fault.node], number, fault));
        futures::join!(join_all(injections), sleep(time));
    }

    /// Waits until a drawn fault is due and injects it, unless shrinking has dropped it.
    async fn inject(&self, node: &Node, number: usize, fault: Drawn) {
        sleep(fault.after).await;

        let is_kept = lock(&self.log).kept.as_ref().is_none_or(|kept| kept.contains(&number));
        if is_kept {
            lock(&self.log).begun.push(number);
            node.suffer(fault.disturbance, fault.lasts).await;
        }
    }
}

/// A simulated machine: a member, or one of your services.
#[derive(Clone)]
pub struct Node {
    number: usize,
    name: String,
    cluster: SimCluster,
}

impl Node {
    /// `m0`, `m1` and so on for members, otherwise the name given to [`SimCluster::start`].
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The clock of the node. Outside of a simulation, pass `detcd-env`'s real one in its place.
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.cluster.backend.clock(self.number)
    }

    /// The disk of the node, which outlives its processes. It is empty at first.
    pub fn disk(&self) -> Arc<dyn Disk> {
        self.cluster.backend.disk(self.number)
    }

    /// Adds a line to the log that a failure prints, and to the node's lane of the timeline.
    pub fn note(&self, text: impl fmt::Display) {
        let backend = &self.cluster.backend;
        let text = format!("{} {text}", self.name);
        lock(&self.cluster.log).add(backend.now(), &text);
        backend.keep(Some(self.number), What::Note(text));
    }

    /// Disturbs the node for as long as `time`. Call it from the scenario, for one disturbance of
    /// a node at a time, and let it complete. Shrinking never leaves it out.
    pub async fn suffer(&self, disturbance: Disturbance, time: Duration) {
        let SimCluster { backend, log, members, .. } = &self.cluster;
        let is_allowed = self.number >= *members || disturbance != Disturbance::FailingDisk;
        assert!(is_allowed, "{} is a member, and would stop for good", self.name);

        let words = format!("{} {disturbance} for {:.3} s", self.name, time.as_secs_f64());
        let number = lock(log).add(backend.now(), &words);
        let class = disturbance.class();
        backend.keep(None, What::Fault { number, class, words, members: vec![self.number] });

        backend.begin(self.number, disturbance, time);
        sleep(time).await;
        backend.end(self.number, disturbance);
        backend.keep(None, What::FaultOver { number });
    }
}

/// A run that failed, after shrinking. Printing it shows the end of its log with the faults that
/// are left, the path of its timeline, the seed and the reason.
#[derive(Clone, Debug)]
pub struct Failure {
    seed: u64,
    reason: Panic,
    log: Vec<String>,
    /// The number of drawn faults after shrinking.
    faults_left: usize,
    faults_at_first: usize,
    page: Result<PathBuf, PageError>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hidden = self.log.len().saturating_sub(LINES_SHOWN);
        for line in &self.log[hidden..] {
            writeln!(f, "{line}")?;
        }

        writeln!(f, "shrunk to {} of {} faults", self.faults_left, self.faults_at_first)?;
        match &self.page {
            Ok(path) => writeln!(f, "timeline: {}", path.display())?,
            Err(why) => writeln!(f, "no timeline: {why}")?,
        }
        write!(f, "seed {} failed: {}", self.seed, self.reason)
    }
}

impl std::error::Error for Failure {}

/// What has happened in a run. It is still there if the run panics.
#[derive(Default)]
struct Log {
    /// The names of the nodes, indexed by node number.
    names: Vec<String>,
    lines: Vec<String>,
    /// How many faults were drawn. They are numbered in that order.
    drawn: usize,
    /// The numbers of the faults that may begin; `None` for all.
    kept: Option<Vec<usize>>,
    /// The numbers of the faults that have begun.
    begun: Vec<usize>,
    record: Option<Record>,
}

impl Log {
    /// Appends a line with a timestamp, and returns its line number.
    fn add(&mut self, at: Nanos, text: &str) -> usize {
        self.lines.push(format!("{:9.3} s  {text}", Duration::from_nanos(at).as_secs_f64()));
        self.lines.len()
    }
}

fn lock(log: &Mutex<Log>) -> MutexGuard<'_, Log> {
    log.lock().expect("no holder of this lock panics")
}
