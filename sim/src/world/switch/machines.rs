//! The six machines of a run with switches, and their faults.

use crate::clock::SimClock;
use crate::directories::DATA_DIR;
use crate::disk::SimDisk;
use crate::disk::faults::DiskFaults;
use crate::options::Options;
use crate::plan::Plan;
use crate::random::SimRng;
use crate::settings::{self, Flags, Start};
use crate::timer::sleep;
use crate::world::event_log::SharedEventLog;
use crate::world::harness::addresses::{client_address, peer_address, peer_url};
use crate::world::harness::cluster::EPOCH;
use crate::world::harness::host::Machine;
use detcd_env::log::MemOutput;
use detcd_env::recorder::NoRecorder;
use detcd_env::{Disk, Env, MemDisk, SeededSecrets};
use detcd_server::Handle as Server;
use detcd_storage::{BackupFile, RestoreOptions, restore};
use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub(super) const SOURCE: Range<usize> = 0..3;
pub(super) const COPY: Range<usize> = 3..6;

/// The port of a member that is not in front.
pub(super) fn own_address(member: usize) -> SocketAddr {
    client_address(member)
}

/// The address that clients have for a member of the source, and for the one in front of it.
pub(super) fn public_address(member: usize) -> SocketAddr {
    SocketAddr::new(client_address(SOURCE.end + member % SOURCE.end).ip(), 2279)
}

/// What outlives the processes of a member.
struct Slot {
    disk: SimDisk,
    log: MemOutput,
    server: Mutex<Option<Server>>,
    boots: Mutex<u64>,
    /// A backup, and by how much its revision is raised. The next process is a restore of it.
    restore: Mutex<Option<(Vec<u8>, u64)>>,
}

pub(super) struct Machines {
    runtime: Handle,
    event_log: SharedEventLog,
    slots: Vec<(NodeId, Arc<Slot>)>,
    clients: Mutex<Vec<NodeId>>,
    /// The members with a fault.
    disturbed: Mutex<Vec<usize>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}

/// With `is_local`, a member of the copy knows only the member of the source on its machine.
fn flags(options: &Options, member: usize, is_local: bool) -> Flags {
    let url = |address: SocketAddr| format!("http://{address}");
    let members = if SOURCE.contains(&member) { SOURCE } else { COPY };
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

/// The disk and the flags of a member of the new source, which has the public address itself.
async fn restored(
    options: &Options,
    member: usize,
    backup: Vec<u8>,
    bump: u64,
) -> (Arc<dyn Disk>, Flags) {
    let start = Start {
        name: format!("m{member}"),
        client_url: format!("http://{}", public_address(member)),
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
    let file = BackupFile::open(&*disk, path, false).expect("a backup can be read");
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
    async fn run(self: Arc<Self>, member: usize, plan: Plan, event_log: SharedEventLog) {
        let Options { checkpoint_entries, checkpoints, apply_step_keys, .. } = plan.options;
        let shipped = Options { heartbeat_ms: 100, election_ms: 500, ..Options::shipped(3) };
        let options = Options { checkpoint_entries, checkpoints, apply_step_keys, ..shipped };
        *lock(&self.boots) += 1;
        let seed = SimRng::new(plan.seed, &format!("member/{member}/{}", lock(&self.boots))).next();

        let backup = lock(&self.restore).take();
        let (disk, flags) = match backup {
            Some((backup, bump)) => restored(&options, member, backup, bump).await,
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

impl Machines {
    pub(super) fn start(plan: &Plan, event_log: &SharedEventLog) -> Arc<Machines> {
        let runtime = Handle::current();
        let slot = |member: usize| {
            let disk = SimDisk::new(plan.seed, &format!("disk/{member}"), DiskFaults::default());
            disk.set_faults(|faults| {
                faults.sync_latency = Duration::from_micros(100)..Duration::from_millis(3);
            });
            let (log, server, boots) = Default::default();
            let slot = Arc::new(Slot { disk, log, server, boots, restore: Mutex::default() });
            let (process, plan, event_log) = (slot.clone(), plan.clone(), event_log.clone());
            let node = runtime.create_node().name(format!("m{member}"));
            let node = node.ip(peer_address(member).ip());
            let node =
                node.init(move || process.clone().run(member, plan.clone(), event_log.clone()));
            (node.build().id(), slot)
        };
        let (slots, event_log) = ((0..COPY.end).map(slot).collect(), event_log.clone());
        let (clients, disturbed) = Default::default();
        Arc::new(Machines { runtime, event_log, slots, clients, disturbed })
    }

    pub(super) fn server(&self, member: usize) -> Option<Server> {
        lock(&self.slots[member].1.server).clone()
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
            self.begin("kill", member, 0..0);
        }
        for member in COPY {
            *lock(&self.slots[member].1.restore) = Some((backup.clone(), bump));
            self.end("kill", member, 0..0);
        }
    }

    /// Draws a fault for one member or a whole cluster, and completes when it is over.
    pub(super) async fn disturb(&self, rng: &mut SimRng) {
        let cluster = if rng.chance(750) { COPY } else { SOURCE };
        let leads =
            |member: &usize| self.server(*member).is_some_and(|s| s.status.view().is_leader);
        let any = cluster.start + rng.index(cluster.len());
        let mut targets = match rng.weighted(&[4, 4, 1]) {
            0 => vec![cluster.clone().find(leads).unwrap_or(any)],
            1 => vec![any],
            _ => cluster.clone().collect(),
        };
        targets.retain(|member| !lock(&self.disturbed).contains(member));
        lock(&self.disturbed).extend(&targets);
        let kind = *rng.pick(&["kill", "power cut", "pause", "cut from peers", "cut from others"]);
        let time = Duration::from_millis(rng.log_between(100, 7_000));
        self.event_log.line(format_args!("{kind} of {targets:?} for {time:?}"));
        self.event_log.lock().totals.faults += 1;
        let others = if cluster == COPY { SOURCE } else { COPY };
        let cut = if kind == "cut from peers" { cluster } else { others };
        targets.iter().for_each(|member| self.begin(kind, *member, cut.clone()));
        sleep(time).await;
        targets.iter().for_each(|member| self.end(kind, *member, cut.clone()));
        lock(&self.disturbed).retain(|member| !targets.contains(member));
    }

    fn links(&self, member: usize, cut: Range<usize>) -> Vec<(NodeId, NodeId)> {
        let (node, others) = (self.slots[member].0, cut.filter(|other| *other != member));
        others.map(|other| self.slots[other].0).flat_map(|to| [(node, to), (to, node)]).collect()
    }

    fn begin(&self, kind: &str, member: usize, cut: Range<usize>) {
        let ((node, slot), net) = (&self.slots[member], NetSim::current());
        match kind {
            "kill" | "power cut" => {
                self.runtime.kill(*node);
                *lock(&slot.server) = None;
                if kind == "kill" { slot.disk.kill() } else { slot.disk.power_cut() }
            }
            "pause" => self.runtime.pause(*node),
            _ => self.links(member, cut).into_iter().for_each(|(from, to)| net.clog_link(from, to)),
        }
    }

    fn end(&self, kind: &str, member: usize, cut: Range<usize>) {
        let (node, net) = (self.slots[member].0, NetSim::current());
        match kind {
            "kill" | "power cut" => {
                // A restart without a kill leaves the address in use.
                self.runtime.kill(node);
                self.runtime.restart(node);
            }
            "pause" => self.runtime.resume(node),
            _ => self.links(member, cut).into_iter().for_each(|(a, b)| net.unclog_link(a, b)),
        }
    }

    /// Ends all processes, so that nothing outlives the run. Returns the lines of their logs.
    pub(super) fn kill_all(&self) -> Vec<String> {
        lock(&self.clients).iter().for_each(|node| self.runtime.kill(*node));
        let mut lines = Vec::new();
        for (member, (node, slot)) in self.slots.iter().enumerate() {
            self.runtime.resume(*node);
            self.runtime.kill(*node);
            *lock(&slot.server) = None;
            lines.extend(slot.log.text().lines().map(|line| format!("log of m{member}: {line}\n")));
        }
        lines
    }
}
