//! Simulates simultaneous data loss on two or all of three members, whose disks are corrupted,
//! rolled back or wiped. This exceeds Raft's fault model, so the only requirement is that data
//! readable on some disk after the faults is still on some disk after the repairs.
//!
//! Each value is random, so the check searches the raw bytes of all files for it, and uses no code
//! of the server. The faults derive from the seed, and are not in the plan.

use detcd_env::log::MemOutput;
use detcd_env::recorder::NoRecorder;
use detcd_env::{Disk, Env};
use detcd_proto::etcdserverpb::PutRequest;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use futures::executor::block_on;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use sim_check::guarantee::{Guarantee, Violation};
use sim_check::outcome::Outcome;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::members::cluster::EPOCH;
use sim_cluster::members::host::{Machine, spawn_on};
use sim_cluster::network::addresses::{channel, client_url, peer_address, peer_url};
use sim_cluster::network::sockets;
use sim_machine::clock::SimClock;
use sim_machine::directories::DATA_DIR;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use sim_machine::random::SimRng;
use sim_machine::secrets::SimSecrets;
use sim_machine::timer::{sleep, timeout};
use sim_plan::Plan;
use sim_plan::options::Options;
use sim_plan::settings;
use sim_settings::Start;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const MEMBERS: usize = 3;
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause between two puts. Each gets its own batch in the log, which also records that the
/// previous one is committed.
const PUT_PAUSE: Duration = Duration::from_millis(30);

/// The machine of one member. It outlives the member's processes.
struct Host {
    node: NodeId,
    disk: SimDisk,
    log: MemOutput,
}

/// The three members of a run, and the puts that they have acknowledged.
struct World {
    options: Options,
    event_log: SharedEventLog,
    rng: SimRng,
    hosts: Vec<Host>,
    /// Maps the middle eight bytes of each acknowledged value to the number of its put. These bytes
    /// are random, so they appear unchanged even in a compressed data file.
    puts: BTreeMap<[u8; 8], usize>,
}

/// Executes a plan with `majority_data_loss`.
pub(crate) async fn simulate(plan: Plan, keep_trace: bool) -> Outcome {
    let event_log = SharedEventLog::new(Default::default(), 0, keep_trace);
    sockets::begin(plan.seed, &plan.options);
    let world = World::new(&plan, event_log.clone());

    let runtime = Handle::current();
    let operator = runtime.create_node().name("operator").ip([10, 0, 1, 1].into()).build();
    operator.spawn(world.execute()).await.expect("operator panicked");
    runtime.kill(operator.id());
    // madsim frees a killed task only when it is next due to run, so let some time pass.
    tokio::time::sleep(Duration::from_secs(1)).await;

    let mut outcome = event_log.outcome(plan);
    outcome.totals.majority_data_loss_runs = 1;
    outcome
}

impl World {
    /// Creates the nodes and disks of the members, with random checkpoint and segment sizes.
    fn new(plan: &Plan, event_log: SharedEventLog) -> World {
        let mut rng = SimRng::new(plan.seed, "beyond raft");
        let options = Options {
            heartbeat_ms: 100,
            election_ms: ELECTION_TIMEOUT.as_millis() as u64,
            checkpoint_entries: rng.log_between(5, 200),
            wal_segment_bytes: 1 << (11 + rng.below(4)),
            ..Options::production(MEMBERS)
        };

        let runtime = Handle::current();
        let mut hosts = Vec::new();
        for member in 0..MEMBERS {
            let node = runtime.create_node().name(format!("m{member}"));
            hosts.push(Host {
                node: node.ip(peer_address(member).ip()).build().id(),
                disk: SimDisk::new(plan.seed, &format!("disk/{member}"), DiskFaults::none()),
                log: MemOutput::default(),
            });
        }
        World { options, event_log, rng, hosts, puts: BTreeMap::new() }
    }

    /// Writes data, damages the disks, lets the members repair themselves, and checks what is left.
    async fn execute(mut self) {
        // Write in two rounds, so that a rollback to `old_disks` loses the second one.
        let empty_disk = self.hosts[0].disk.durable_image();
        self.run_cluster().await;
        let old_disks: Vec<SimDisk> =
            self.hosts.iter().map(|host| host.disk.durable_image()).collect();
        self.run_cluster().await;

        // The first two members are always hit, and start first, so that they can be a majority.
        let mut order = [0, 1, 2];
        self.rng.shuffle(&mut order);
        let victims = if self.rng.chance(500) { &order[..2] } else { &order[..] };
        for &member in victims {
            // The relative odds of a rollback, a wipe, and damage to single files.
            let weights = if member == order[2] { [1, 1, 8] } else { [6, 1, 3] };
            match self.rng.weighted(&weights) {
                0 => self.replace_disk(member, &old_disks[member], "rolled back"),
                1 => self.replace_disk(member, &empty_disk, "wiped"),
                _ => {
                    let files = 1 + self.rng.below(3);
                    for _ in 0..files {
                        self.damage_file(member);
                    }
                }
            }
        }

        // This is the data that the repairs must not destroy.
        let readable: Vec<BTreeSet<usize>> =
            (0..MEMBERS).map(|member| self.committed_puts(member)).collect();

        // The two damaged members may form a diverging history before the third one returns. The
        // power cut may then interrupt the repairs.
        self.start(order[0]);
        self.start(order[1]);
        if self.rng.chance(700) {
            self.put_random_keys(order[0]).await;
        }
        self.start(order[2]);
        sleep(ELECTION_TIMEOUT * self.rng.below(10) as u32).await;
        self.cut_power();
        // Further checkpoints delete whatever the repairs have left behind.
        self.run_cluster().await;

        self.check(&readable);
    }

    /// Starts all members, writes for a while, and cuts their power.
    async fn run_cluster(&mut self) {
        for member in 0..MEMBERS {
            self.start(member);
        }
        let member = self.rng.index(MEMBERS);
        self.put_random_keys(member).await;
        sleep(6 * ELECTION_TIMEOUT).await;
        self.cut_power();
    }

    /// Waits for an election, and puts up to 40 keys. Stops at the first failure, which is allowed.
    async fn put_random_keys(&mut self, member: usize) {
        sleep(5 * ELECTION_TIMEOUT).await;
        let mut client = KvClient::new(channel(member));
        for _ in 0..5 + self.rng.below(36) {
            let words = [self.rng.next(), self.rng.next(), self.rng.next()].map(u64::to_le_bytes);
            let key = format!("{:x}", self.rng.next()).into();
            let put = PutRequest { key, value: words.concat().into(), ..PutRequest::default() };
            if !matches!(timeout(2 * ELECTION_TIMEOUT, client.put(put)).await, Ok(Ok(_))) {
                break;
            }
            self.puts.insert(words[1], self.puts.len());
            sleep(PUT_PAUSE).await;
        }
        self.event_log.line(format_args!("{} puts are acknowledged", self.puts.len()));
    }

    /// Starts a process of `member` on its existing disk.
    fn start(&mut self, member: usize) {
        let host = &self.hosts[member];
        let seed = self.rng.next();
        let env = Env {
            clock: Arc::new(SimClock::new(EPOCH + Duration::from_nanos(self.event_log.now()))),
            disk: Arc::new(host.disk.clone()),
            seed,
            secrets: Arc::new(SimSecrets::new(!seed)),
            recorder: Arc::new(NoRecorder),
        };
        let start = Start {
            name: format!("m{member}"),
            client_url: client_url(member),
            peer_urls: vec![peer_url(member)],
            peer_ports: vec![peer_address(member).port()],
            cluster: (0..MEMBERS).map(|peer| (format!("m{peer}"), vec![peer_url(peer)])).collect(),
            token: settings::TOKEN,
            ..Start::default()
        };
        let flags = sim_settings::flags(&self.options, &start);
        let mut machine = Machine::new(member, &self.options, env, self.event_log.clone());
        machine.outputs[0] = host.log.clone();

        // An exit is not a violation here: a member that halts or refuses to start loses no data.
        let event_log = self.event_log.clone();
        let node = Handle::current().get_node(host.node).expect("node should exist");
        spawn_on(&node, move || async move {
            let (code, last_line) = machine.run(flags).await;
            event_log.line(format_args!("m{member} exits with {code}: {last_line}"));
        });
    }

    /// Cuts the power of all members. Their nodes come back without a process, until `start`.
    fn cut_power(&self) {
        let runtime = Handle::current();
        for host in &self.hosts {
            runtime.kill(host.node);
            host.disk.power_cut();
            runtime.restart(host.node);
        }
    }

    /// Gives the member's disk the contents of `other`. `description` goes to the trace.
    fn replace_disk(&self, member: usize, other: &SimDisk, description: &str) {
        self.event_log.line(format_args!("the disk of m{member} is {description}"));
        self.event_log.lock().totals.faults += 1;
        self.hosts[member].disk.roll_back_to(other);
    }

    /// Picks a random file of a member, and flips a bit in it, truncates it, or deletes it.
    fn damage_file(&mut self, member: usize) {
        let disk = &self.hosts[member].disk;
        let files = files_below(disk, &Path::new(DATA_DIR).join("member"));
        let (path, bytes) = self.rng.pick(&files);
        // Stay out of the preallocated zeros at the end of the file.
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let offset = self.rng.below(used as u64 + 1);

        let (is_done, description) = match self.rng.below(4) {
            0 => (disk.truncate(path, offset), "is cut"),
            1 => (disk.unlink(path), "is deleted"),
            _ => (disk.flip_bit(path, offset, 0), "has a flipped bit"),
        };
        if is_done {
            self.event_log
                .line(format_args!("{} of m{member} {description} at {offset}", path.display()));
            self.event_log.lock().totals.faults += 1;
        }
    }

    /// The puts that a member stores and knows to be committed. Raft may overwrite the last two
    /// puts in its WAL: the final batch may be torn, and only that batch records that the previous
    /// put is committed.
    fn committed_puts(&self, member: usize) -> BTreeSet<usize> {
        let mut puts = self.puts_in(member, ".wal");
        puts.pop_last();
        puts.pop_last();
        &puts | &self.puts_in(member, ".run")
    }

    /// The puts whose values are in the files with this suffix, anywhere in the data directory.
    fn puts_in(&self, member: usize, suffix: &str) -> BTreeSet<usize> {
        let mut puts = BTreeSet::new();
        for (path, bytes) in files_below(&self.hosts[member].disk, Path::new(DATA_DIR)) {
            if path.to_string_lossy().ends_with(suffix) {
                puts.extend(bytes.windows(8).filter_map(|word| self.puts.get(word)));
            }
        }
        puts
    }

    /// Checks that every put that survived the faults is still on some disk. `readable[member]` has
    /// the committed puts that were on that member's disk right after the faults.
    fn check(&self, readable: &[BTreeSet<usize>]) {
        let mut left = BTreeSet::new();
        for member in 0..MEMBERS {
            left.extend(self.puts_in(member, ".wal"));
            left.extend(self.puts_in(member, ".run"));
        }

        for (member, puts) in readable.iter().enumerate() {
            let log = self.hosts[member].log.text();
            if log.contains("set the old files aside") {
                self.event_log.mark_exercised(Guarantee::RepairKeepsData);
                self.event_log.reach("files set aside after majority data loss");
            }

            // A follower that installs a snapshot before it has noticed any problem replaces its
            // files like any lagging follower. The guarantee does not cover that.
            let before_quarantine = log.split("quarantined").next().unwrap_or_default();
            let lost: Vec<&usize> = puts.difference(&left).collect();
            if !lost.is_empty() && !before_quarantine.contains("snapshot installed") {
                let text = format!("m{member} had the puts {lost:?}, and now no disk has them");
                let at = Some(self.event_log.now());
                self.event_log.record_violation(Violation::new(
                    Guarantee::RepairKeepsData,
                    at,
                    text,
                ));
            }
        }
    }
}

/// The paths and contents of all files below `dir`, except the file that reserves disk space.
fn files_below(disk: &SimDisk, dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for name in
        block_on(disk.list(dir)).unwrap_or_default().iter().filter(|name| *name != "reserve")
    {
        let path = dir.join(name);
        match disk.durable_bytes(&path) {
            Some(bytes) => files.push((path, bytes)),
            None => files.extend(files_below(disk, &path)),
        }
    }
    files
}
