//! Simulates simultaneous data loss on two or all of three members, whose disks are corrupted,
//! rolled back or wiped. This exceeds Raft's fault model, so the only requirement is that data
//! readable on some disk after the faults is still on some disk after the repairs.
//!
//! The faults derive from the seed, and are not in the plan.

use detcd_env::Disk;
use detcd_env::recorder::{Event, Recorder};
use detcd_proto::etcdserverpb::PutRequest;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use futures::executor::block_on;
use sim_check::history::Call;
use sim_check::history::calls::{Request, Response};
use sim_check::observation::Observation;
use sim_check::observation::samples::File;
use sim_check::outcome::Outcome;
use sim_cluster::directories::DATA_DIR;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::launcher::{Exit, Launch, Machine, Observer, founder};
use sim_cluster::network::addresses::channel;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use sim_machine::random::SimRng;
use sim_machine::timer::{sleep, timeout};
use sim_plan::options::Options;
use sim_plan::{DATA_LOSS_MEMBERS as MEMBERS, Plan};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause between two puts. Each gets its own batch in the log, which also records that the
/// previous one is committed.
const PUT_PAUSE: Duration = Duration::from_millis(30);

/// Passes the events of a member to the oracle, and traces its exit. That is no violation here: a
/// member that halts or does not start loses no data.
#[derive(Clone)]
struct MemberObserver {
    member: usize,
    event_log: SharedEventLog,
}

impl Recorder for MemberObserver {
    fn record(&self, event: &Event) {
        self.event_log.observe(Observation::Reported { member: self.member, event });
    }
}

impl Observer for MemberObserver {
    fn recorder(&self, _seed: u64) -> Arc<dyn Recorder> {
        Arc::new(self.clone())
    }

    fn exited(&self, Exit { code, last_line }: &Exit) {
        self.event_log.line(format_args!("m{} exits with {code}: {last_line}", self.member));
    }
}

/// The three members of a run.
struct World {
    options: Arc<Options>,
    event_log: SharedEventLog,
    rng: SimRng,
    machines: Vec<Machine>,
}

/// Executes a plan with `majority_data_loss`.
pub(crate) async fn simulate(plan: Plan, keep_trace: bool) -> Outcome {
    let operate = |event_log| World::new(&plan, event_log).execute();
    let mut outcome = super::simulate(&plan, keep_trace, operate).await;
    outcome.totals.majority_data_loss_runs = 1;
    outcome
}

impl World {
    /// Creates the machines of the members, with random checkpoint and segment sizes.
    fn new(plan: &Plan, event_log: SharedEventLog) -> World {
        let mut rng = SimRng::new(plan.seed, "beyond raft");
        let options = Options {
            heartbeat_ms: 100,
            election_ms: ELECTION_TIMEOUT.as_millis() as u64,
            checkpoint_entries: rng.log_between(5, 200),
            wal_segment_bytes: 1 << (11 + rng.below(4)),
            ..Options::production(MEMBERS)
        };

        let machine = |member| Machine::new(member, plan.seed, DiskFaults::none(), &event_log);
        let machines = (0..MEMBERS).map(machine).collect();
        World { options: Arc::new(options), event_log, rng, machines }
    }

    /// Writes data, damages the disks, lets the members repair themselves, and checks what is left.
    async fn execute(mut self) {
        // Write in two rounds, so that a rollback to `old_disks` loses the second one.
        let empty_disk = self.machines[0].disk.durable_image();
        self.run_cluster().await;
        let old_disks: Vec<SimDisk> =
            self.machines.iter().map(|machine| machine.disk.durable_image()).collect();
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
        self.event_log.observe(Observation::FilesAfterLoss(&self.files()));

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

        self.event_log.observe(Observation::FilesAfterRepairs(&self.files()));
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
            let sent = timeout(2 * ELECTION_TIMEOUT, client.put(put.clone())).await;
            let Ok(Ok(response)) = sent else { break };

            let outcome = Some(Ok(Response::Put(response.into_inner())));
            let call = Call { context: Default::default(), request: Request::Put(put), outcome };
            self.event_log.observe(Observation::Called(call));
            sleep(PUT_PAUSE).await;
        }
        let count = self.event_log.view().history.calls.len();
        self.event_log.line(format_args!("{count} puts are acknowledged"));
    }

    /// Starts a process of `member` on its existing disk.
    fn start(&self, member: usize) {
        let launch = Launch::new(self.options.clone(), &founder(member, &[0, 1, 2]));
        let observer = Box::new(MemberObserver { member, event_log: self.event_log.clone() });
        self.machines[member].launch(Launch { observer, ..launch });
    }

    /// Cuts the power of all members. They stay down until `start`.
    fn cut_power(&self) {
        for machine in &self.machines {
            machine.cut_power();
        }
    }

    /// Gives the member's disk the contents of `other`. `description` goes to the trace.
    fn replace_disk(&self, member: usize, other: &SimDisk, description: &str) {
        self.event_log.line(format_args!("the disk of m{member} is {description}"));
        self.event_log.lock().totals.faults += 1;
        self.machines[member].disk.roll_back_to(other);
    }

    /// Picks a random file of a member, and flips a bit in it, truncates it, or deletes it.
    fn damage_file(&mut self, member: usize) {
        let disk = &self.machines[member].disk;
        let files = files_below(disk, &Path::new(DATA_DIR).join("member"));
        let File { path, bytes } = self.rng.pick(&files);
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

    /// The files of each member.
    fn files(&self) -> Vec<Vec<File>> {
        self.machines.iter().map(|it| files_below(&it.disk, Path::new(DATA_DIR))).collect()
    }
}

/// The paths and contents of all files below `dir`, except the file that reserves disk space.
fn files_below(disk: &SimDisk, dir: &Path) -> Vec<File> {
    let mut files = Vec::new();
    for name in
        block_on(disk.list(dir)).unwrap_or_default().iter().filter(|name| *name != "reserve")
    {
        let path = dir.join(name);
        match disk.durable_bytes(&path) {
            Some(bytes) => files.push(File { path, bytes }),
            None => files.extend(files_below(disk, &path)),
        }
    }
    files
}
