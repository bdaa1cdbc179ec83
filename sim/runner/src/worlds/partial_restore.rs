//! Restores a backup on only some members of a new cluster. The rest start empty, with the same
//! settings and in any order, and must not outvote the restored data.
//!
//! The new cluster has its own members and does not report to the old cluster's checkers. If
//! members refuse to start or reject each other, the operator follows their advice and has the
//! empty ones join. Every member must then serve the backup's data.

use detcd_env::MemDisk;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::mvccpb::KeyValue;
use detcd_server::Caller;
use detcd_storage::{BackupFile, RestoreOptions, restore};
use madsim::runtime::{Handle, NodeHandle};
use sim_check::guarantee::{Guarantee, Violation};
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::host::{Machine, spawn_on, unobserved};
use sim_cluster::network::addresses::{channel, client_url, peer_address, peer_url};
use sim_machine::clock::SimClock;
use sim_machine::directories::DATA_DIR;
use sim_machine::random::SimRng;
use sim_machine::timer;
use sim_plan::options::Options;
use sim_plan::settings;
use sim_settings::Start;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The members of the new cluster. Their addresses come after those of all other members.
const MEMBERS: [usize; 3] = [100, 101, 102];
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of attempts to read from a member, an election timeout apart.
const ATTEMPTS_MAX: usize = 30;

/// One host of the new cluster.
struct Host {
    member: usize,
    event_log: SharedEventLog,
    node: NodeHandle,
    disk: MemDisk,
    /// The process has exited, as it does if it refuses to start, and must be started again.
    has_exited: Arc<AtomicBool>,
}

/// Restores a backup of `source` on `restored` of three members. Runs on the operator's node.
pub(crate) async fn run(
    cluster: &Cluster,
    source: usize,
    restored: usize,
) -> Result<(), Violation> {
    // The check is skipped, not failed, if the source can't provide its keys and a backup.
    let Some(saved) = read(source, 0).await else { return Ok(()) };
    let backup = timer::timeout(10 * ELECTION_TIMEOUT, take_backup(cluster, source)).await;
    let Ok(Some(backup)) = backup else { return Ok(()) };

    // An empty backup has nothing to lose, and a compacted revision can't be compared.
    if saved.keys.is_empty() || read(source, saved.revision).await.is_none() {
        return Ok(());
    }

    let mut rng = SimRng::new(cluster.plan().seed, "partial restore");
    let mut members = MEMBERS.map(|member| Host::new(member, cluster.event_log().clone()));
    for host in &members[..restored] {
        host.restore(&backup).await;
    }
    for host in &members {
        let delay_ms = if rng.chance(500) { rng.below(4_000) } else { 0 };
        host.start(/* joins */ false, Duration::from_millis(delay_ms), rng.next());
    }

    // Give the members time to elect a leader and to compare their states.
    tokio::time::sleep(12 * ELECTION_TIMEOUT).await;
    for host in &members {
        if host.has_exited.load(Ordering::Relaxed) {
            let is_restored = host.member < MEMBERS[0] + restored;
            if is_restored {
                cluster.event_log().reach("restored member exited: a cluster exists");
            } else {
                cluster.event_log().reach("empty member exited: a peer was restored");
            }
        }
    }

    let compared = compare(&mut members, restored, &saved, &mut rng).await;
    for host in &members {
        Handle::current().kill(host.node.id());
    }

    let Err(RestoreViolation { guarantee, reason }) = compared else {
        cluster.event_log().reach("backup restored on some members");
        return Ok(());
    };
    let text = format!("a backup was restored on {restored} of 3 members, and {reason}");
    Err(Violation::new(guarantee, Some(cluster.event_log().now()), text))
}

/// A guarantee that the new cluster has broken.
struct RestoreViolation {
    guarantee: Guarantee,
    /// Completes the sentence "a backup was restored, and ...".
    reason: String,
}

/// The response to a read of all keys.
struct Keyspace {
    /// The member's current revision, even if an older one was read.
    revision: i64,
    keys: Vec<KeyValue>,
}

/// Checks that the restored members serve the backup's data or nothing. Then wipes the other
/// members and lets them join, after which all members must serve that data.
async fn compare(
    members: &mut [Host],
    restored: usize,
    saved: &Keyspace,
    rng: &mut SimRng,
) -> Result<(), RestoreViolation> {
    for host in &members[..restored] {
        serves(host.member, saved).await?;
    }

    for host in &mut members[restored..] {
        host.wipe();
    }

    let mut missing: Vec<usize> = MEMBERS.to_vec();
    for _ in 0..ATTEMPTS_MAX {
        for (number, host) in members.iter_mut().enumerate() {
            let joins = number >= restored;
            host.keep_running(joins, rng.next());
        }
        tokio::time::sleep(ELECTION_TIMEOUT).await;
        for member in missing.clone() {
            if serves(member, saved).await? {
                missing.retain(|other| *other != member);
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
    }

    let reason = format!("m{missing:?} serve nothing after the others have joined");
    Err(RestoreViolation { guarantee: Guarantee::Liveness, reason })
}

/// Whether a member serves the keys of the backup. An unavailable member gives `Ok(false)`, and one
/// that serves other data gives an error.
async fn serves(member: usize, saved: &Keyspace) -> Result<bool, RestoreViolation> {
    let Some(newest) = read(member, 0).await else { return Ok(false) };
    let served = read(member, saved.revision).await;

    let has_other_keys = served.as_ref().is_some_and(|served| served.keys != saved.keys);
    if newest.revision < saved.revision || has_other_keys {
        let reason = format!("m{member} serves different data at revision {}", newest.revision);
        return Err(RestoreViolation { guarantee: Guarantee::BackupIsExact, reason });
    }
    Ok(served.is_some())
}

impl Host {
    fn new(member: usize, event_log: SharedEventLog) -> Host {
        let runtime = Handle::current();
        let node = runtime.create_node().name(format!("m{member}"));
        let node = node.ip(peer_address(member).ip()).build();
        Host { member, event_log, node, disk: MemDisk::new(), has_exited: Arc::default() }
    }

    /// The start settings of this member. With `joins`, it joins an existing cluster.
    fn config(&self, joins: bool) -> Start {
        Start {
            name: format!("m{}", self.member),
            client_url: client_url(self.member),
            peer_urls: vec![peer_url(self.member)],
            peer_ports: vec![peer_address(self.member).port()],
            cluster: MEMBERS.map(|peer| (format!("m{peer}"), vec![peer_url(peer)])).to_vec(),
            token: settings::TOKEN,
            joins,
            ..Start::default()
        }
    }

    /// Restores `backup` into the data directory on this host's disk.
    async fn restore(&self, backup: &[u8]) {
        let path = Path::new("/backup.db");
        self.disk.set_contents(path, backup.to_vec());

        let config = self.config(/* joins */ false);
        let options = RestoreOptions {
            name: config.name,
            initial_cluster: config.cluster,
            initial_cluster_token: config.token.into(),
            initial_advertise_peer_urls: config.peer_urls,
            data_dir: DATA_DIR.into(),
            wal_dir: None,
            skip_hash_check: false,
            bump_revision: None,
        };
        let file = BackupFile::open(&self.disk, path, /* skip_hash */ false)
            .await
            .expect("backup should be readable");
        restore(Arc::new(self.disk.clone()), &file, &options)
            .await
            .expect("restore should succeed");
    }

    /// Starts the member's process after `delay`. Sets `has_exited` when the process exits.
    fn start(&self, joins: bool, delay: Duration, seed: u64) {
        let config = self.config(joins);
        let member = self.member;
        let disk = self.disk.clone();
        let has_exited = self.has_exited.clone();
        let event_log = self.event_log.clone();

        spawn_on(&self.node, move || async move {
            tokio::time::sleep(delay).await;
            let clock = Arc::new(SimClock::new(Duration::from_secs(1_800_000_000)));
            let options =
                Options { wal_segment_bytes: 1 << 16, ..Options::production(MEMBERS.len()) };
            let machine = Machine::new(member, &options, unobserved(clock, disk, seed), event_log);
            machine.run(sim_settings::flags(&options, &config)).await;
            has_exited.store(true, Ordering::Relaxed);
        });
    }

    /// Starts the member again if its process has ended, as a supervisor does.
    fn keep_running(&mut self, joins: bool, seed: u64) {
        if self.has_exited.swap(false, Ordering::Relaxed) {
            self.reboot();
            self.start(joins, Duration::ZERO, seed);
        }
    }

    /// Restarts the node, which kills any tasks that the previous process has left behind.
    fn reboot(&mut self) {
        let runtime = Handle::current();
        runtime.kill(self.node.id());
        runtime.restart(self.node.id());
        self.node = runtime.get_node(self.node.id()).expect("node should exist");
    }

    /// Kills the process and wipes its disk. The next `keep_running` restarts it.
    fn wipe(&mut self) {
        self.reboot();
        self.disk = MemDisk::new();
        self.has_exited.store(true, Ordering::Relaxed);
    }
}

/// Downloads a backup from `member`. Returns `None` if that fails.
async fn take_backup(cluster: &Cluster, member: usize) -> Option<Vec<u8>> {
    let mut pieces = cluster.server(member)?.maintenance.backup(&Caller::anonymous()).await.ok()?;
    let mut file = Vec::new();
    while let Some(piece) = pieces.recv().await {
        let piece = piece.ok()?;
        file.extend_from_slice(&piece.bytes);

        // A complete backup is a whole number of 512-byte blocks, followed by a SHA-256 digest.
        if piece.remaining == 0 && file.len() % 512 == 32 {
            return Some(file);
        }
    }
    None
}

/// Reads all keys at `revision`, where 0 means the newest. Returns `None` if the read fails.
async fn read(member: usize, revision: i64) -> Option<Keyspace> {
    let mut client = KvClient::new(channel(member));
    let request = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        revision,
        ..Default::default()
    };
    let response =
        timer::timeout(ELECTION_TIMEOUT, client.range(request)).await.ok()?.ok()?.into_inner();
    Some(Keyspace { revision: response.header?.revision, keys: response.kvs })
}
