//! The six machines of a simulated migration between two clusters, and their faults.

use detcd_env::log::MemOutput;
use detcd_env::recorder::NoRecorder;
use detcd_env::{Disk, Env, MemDisk, SeededSecrets};
use detcd_server::Handle as Server;
use detcd_storage::{BackupFile, RestoreOptions, restore};
use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::members::cluster::EPOCH;
use sim_cluster::members::host::Machine;
use sim_cluster::network::addresses::{client_address, peer_address, peer_url};
use sim_machine::clock::SimClock;
use sim_machine::directories::DATA_DIR;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use sim_machine::random::SimRng;
use sim_machine::timer::sleep;
use sim_plan::Plan;
use sim_plan::options::Options;
use sim_plan::settings::{self, Flags, Start};
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The members of the source cluster.
pub(super) const SOURCE: Range<usize> = 0..3;
/// The members of the cluster that follows the source.
pub(super) const COPY: Range<usize> = 3..6;

/// The member's own client port, which never forwards to another cluster.
pub(super) fn own_address(member: usize) -> SocketAddr {
    client_address(member)
}

/// The address that clients know for a member of the source and its counterpart in the copy. The
/// counterpart listens there.
pub(super) fn public_address(member: usize) -> SocketAddr {
    SocketAddr::new(client_address(SOURCE.end + member % SOURCE.end).ip(), 2279)
}

/// What outlives the processes of a member.
struct Slot {
    disk: SimDisk,
    log: MemOutput,
    server: Mutex<Option<Server>>,
    boots: Mutex<u64>,
    /// If this is set, the next process starts from this backup instead of `disk`.
    restore: Mutex<Option<Restore>>,
}

/// A backup to restore.
struct Restore {
    backup: Vec<u8>,
    /// By how much the revision is raised.
    bump: u64,
}

struct Member {
    node: NodeId,
    slot: Arc<Slot>,
}

#[derive(Clone, Copy)]
enum FaultKind {
    Kill,
    PowerCut,
    Pause,
    /// Cuts a member off from its own cluster.
    CutFromPeers,
    /// Cuts a member off from the other cluster.
    CutFromOthers,
}

impl FaultKind {
    const ALL: [FaultKind; 5] =
        [Self::Kill, Self::PowerCut, Self::Pause, Self::CutFromPeers, Self::CutFromOthers];

    /// The name in the trace.
    fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::PowerCut => "power cut",
            Self::Pause => "pause",
            Self::CutFromPeers => "cut from peers",
            Self::CutFromOthers => "cut from others",
        }
    }
}

/// The nodes of both clusters and of their clients.
pub(super) struct Machines {
    runtime: Handle,
    event_log: SharedEventLog,
    members: Vec<Member>,
    clients: Mutex<Vec<NodeId>>,
    /// The members with a fault.
    disturbed: Mutex<Vec<usize>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}

fn own_cluster(member: usize) -> Range<usize> {
    if SOURCE.contains(&member) { SOURCE } else { COPY }
}

fn other_cluster(member: usize) -> Range<usize> {
    if SOURCE.contains(&member) { COPY } else { SOURCE }
}

fn url(address: SocketAddr) -> String {
    format!("http://{address}")
}

/// The flags of a member. With `is_local`, a member of the copy follows only its counterpart in the
/// source, as if the two shared a machine.
fn flags(options: &Options, member: usize, is_local: bool) -> Flags {
    let members = own_cluster(member);
    let start = Start {
        name: format!("m{member}"),
        client_url: url(own_address(member)),
        peer_urls: vec![peer_url(member)],
        peer_ports: vec![peer_address(member).port()],
        cluster: members.map(|other| (format!("m{other}"), vec![peer_url(other)])).collect(),
        token: settings::TOKEN,
        ..Start::default()
    };
    let mut flags = settings::flags(options, &start);
    flags.insert("advertise-client-urls".into(), url(public_address(member)));

    if COPY.contains(&member) {
        let source: Vec<String> = SOURCE.map(|other| url(own_address(other))).collect();
        let local = source[member - SOURCE.end].clone();
        flags.insert("follow".into(), if is_local { local.clone() } else { source.join(",") });
        flags.insert("forward-url".into(), local);
        flags.insert("listen-front-urls".into(), url(public_address(member)));
    }
    flags
}

/// Restores a backup onto a new disk. Returns that disk, and the flags of a member that serves it
/// directly at the public address.
async fn restored(
    options: &Options,
    member: usize,
    backup: Vec<u8>,
    bump: u64,
) -> (Arc<dyn Disk>, Flags) {
    let start = Start {
        name: format!("m{member}"),
        client_url: url(public_address(member)),
        peer_urls: vec![peer_url(member)],
        peer_ports: vec![peer_address(member).port()],
        cluster: COPY.map(|other| (format!("m{other}"), vec![peer_url(other)])).collect(),
        token: "restored",
        ..Start::default()
    };
    let flags = settings::flags(options, &start);

    let disk = Arc::new(MemDisk::new());
    let path = Path::new("/backup.db");
    disk.set_contents(path, backup);
    let file =
        BackupFile::open(&*disk, path, /* skip_hash */ false).await.expect("a backup can be read");
    let options = RestoreOptions {
        name: start.name,
        initial_cluster: start.cluster,
        initial_cluster_token: start.token.into(),
        initial_advertise_peer_urls: start.peer_urls,
        data_dir: DATA_DIR.into(),
        wal_dir: None,
        skip_hash_check: false,
        bump_revision: Some(bump),
    };
    restore(disk.clone(), &file, &options).await.expect("it can be restored");
    (disk, flags)
}

impl Slot {
    /// Runs one process of a member. It must never exit by itself.
    async fn run(self: Arc<Self>, member: usize, plan: Plan, event_log: SharedEventLog) {
        let Options { checkpoint_entries, checkpoints, apply_step_keys, .. } = plan.options;
        let shipped = Options { heartbeat_ms: 100, election_ms: 500, ..Options::shipped(3) };
        let options = Options { checkpoint_entries, checkpoints, apply_step_keys, ..shipped };

        *lock(&self.boots) += 1;
        let seed = SimRng::new(plan.seed, &format!("member/{member}/{}", lock(&self.boots))).next();

        let backup = lock(&self.restore).take();
        let (disk, flags) = match backup {
            Some(Restore { backup, bump }) => restored(&options, member, backup, bump).await,
            None => (Arc::new(self.disk.clone()) as _, flags(&options, member, plan.seed % 2 == 1)),
        };
        let env = Env {
            clock: Arc::new(SimClock::new(EPOCH + Duration::from_nanos(event_log.now()))),
            disk,
            seed,
            secrets: Arc::new(SeededSecrets::new(!seed)),
            recorder: Arc::new(NoRecorder),
        };

        let mut machine = Machine::new(member, &options, env, event_log);
        machine.outputs[0] = self.log.clone();
        machine.on_start = Box::new(move |server| *lock(&self.server) = Some(server.handle()));
        let ended = machine.run(flags).await;
        panic!("m{member} has ended by itself: {ended:?}");
    }
}

impl Member {
    /// Creates the disk and the node of a member. Each start of the node runs a new process.
    fn start(runtime: &Handle, member: usize, plan: Plan, event_log: SharedEventLog) -> Member {
        let disk = SimDisk::new(plan.seed, &format!("disk/{member}"), DiskFaults::default());
        disk.set_faults(|faults| {
            faults.sync_latency = Duration::from_micros(100)..Duration::from_millis(3);
        });
        let slot = Arc::new(Slot {
            disk,
            log: MemOutput::default(),
            server: Mutex::default(),
            boots: Mutex::default(),
            restore: Mutex::default(),
        });

        let process = slot.clone();
        let node = runtime
            .create_node()
            .name(format!("m{member}"))
            .ip(peer_address(member).ip())
            .init(move || process.clone().run(member, plan.clone(), event_log.clone()))
            .build();
        Member { node: node.id(), slot }
    }
}

impl Machines {
    /// Starts the members of both clusters.
    pub(super) fn start(plan: &Plan, event_log: &SharedEventLog) -> Arc<Machines> {
        let runtime = Handle::current();
        let members = SOURCE
            .chain(COPY)
            .map(|member| Member::start(&runtime, member, plan.clone(), event_log.clone()))
            .collect();
        Arc::new(Machines {
            runtime,
            event_log: event_log.clone(),
            members,
            clients: Mutex::default(),
            disturbed: Mutex::default(),
        })
    }

    pub(super) fn server(&self, member: usize) -> Option<Server> {
        lock(&self.members[member].slot.server).clone()
    }

    pub(super) fn client_node(&self, client: u8) -> NodeHandle {
        let node = self.runtime.create_node().name(format!("c{client}"));
        let node = node.ip([10, 0, 1, client + 1].into()).build();
        lock(&self.clients).push(node.id());
        node
    }

    /// Stops both clusters, and starts a restore of this backup at the public addresses.
    pub(super) fn restore_source(&self, backup: Vec<u8>, bump: u64) {
        for member in SOURCE.chain(COPY) {
            self.begin_fault(FaultKind::Kill, member);
        }
        for member in COPY {
            *lock(&self.members[member].slot.restore) =
                Some(Restore { backup: backup.clone(), bump });
            self.end_fault(FaultKind::Kill, member);
        }
    }

    /// Draws a fault for one member or a whole cluster, and completes when it is over.
    pub(super) async fn disturb(&self, rng: &mut SimRng) {
        let mut targets = self.draw_targets(rng);
        targets.retain(|member| !lock(&self.disturbed).contains(member));
        lock(&self.disturbed).extend(&targets);

        let kind = *rng.pick(&FaultKind::ALL);
        let time = Duration::from_millis(rng.log_between(100, 7_000));
        self.event_log.line(format_args!("{} of {targets:?} for {time:?}", kind.name()));
        self.event_log.lock().totals.faults += 1;

        for member in &targets {
            self.begin_fault(kind, *member);
        }
        sleep(time).await;
        for member in &targets {
            self.end_fault(kind, *member);
        }
        lock(&self.disturbed).retain(|member| !targets.contains(member));
    }

    /// Draws a cluster, and then its leader, a random member, or all its members.
    fn draw_targets(&self, rng: &mut SimRng) -> Vec<usize> {
        let mut cluster = if rng.chance(750) { COPY } else { SOURCE };
        let random_member = cluster.start + rng.index(cluster.len());
        match rng.weighted(&[4, 4, 1]) {
            0 => vec![cluster.find(|member| self.is_leader(*member)).unwrap_or(random_member)],
            1 => vec![random_member],
            _ => cluster.collect(),
        }
    }

    fn is_leader(&self, member: usize) -> bool {
        self.server(member).is_some_and(|server| server.status.view().is_leader)
    }

    fn begin_fault(&self, kind: FaultKind, member: usize) {
        let Member { node, slot } = &self.members[member];
        match kind {
            FaultKind::Kill => {
                self.kill(member);
                slot.disk.kill();
            }
            FaultKind::PowerCut => {
                self.kill(member);
                slot.disk.power_cut();
            }
            FaultKind::Pause => self.runtime.pause(*node),
            FaultKind::CutFromPeers => self.cut(member, own_cluster(member)),
            FaultKind::CutFromOthers => self.cut(member, other_cluster(member)),
        }
    }

    fn end_fault(&self, kind: FaultKind, member: usize) {
        let node = self.members[member].node;
        match kind {
            FaultKind::Kill | FaultKind::PowerCut => {
                // A restart without a kill leaves the address in use.
                self.runtime.kill(node);
                self.runtime.restart(node);
            }
            FaultKind::Pause => self.runtime.resume(node),
            FaultKind::CutFromPeers => self.join(member, own_cluster(member)),
            FaultKind::CutFromOthers => self.join(member, other_cluster(member)),
        }
    }

    fn kill(&self, member: usize) {
        let Member { node, slot } = &self.members[member];
        self.runtime.kill(*node);
        *lock(&slot.server) = None;
    }

    fn cut(&self, member: usize, cluster: Range<usize>) {
        for (from, to) in self.links(member, cluster) {
            NetSim::current().clog_link(from, to);
        }
    }

    fn join(&self, member: usize, cluster: Range<usize>) {
        for (from, to) in self.links(member, cluster) {
            NetSim::current().unclog_link(from, to);
        }
    }

    /// The links between a member and the other members of `cluster`, both ways.
    fn links(&self, member: usize, cluster: Range<usize>) -> Vec<(NodeId, NodeId)> {
        let node = self.members[member].node;
        cluster
            .filter(|other| *other != member)
            .map(|other| self.members[other].node)
            .flat_map(|other| [(node, other), (other, node)])
            .collect()
    }

    /// Ends all processes, so that nothing outlives the run. Returns the lines of their logs.
    pub(super) fn kill_all(&self) -> Vec<String> {
        for node in lock(&self.clients).iter() {
            self.runtime.kill(*node);
        }

        let mut lines = Vec::new();
        for (member, Member { node, slot }) in self.members.iter().enumerate() {
            self.runtime.resume(*node);
            self.kill(member);
            lines.extend(slot.log.text().lines().map(|line| format!("log of m{member}: {line}\n")));
        }
        lines
    }
}
