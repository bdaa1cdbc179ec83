//! Clients that take backups: each reads one from a member at random moments and speeds, and
//! decodes it.

use super::client::Caller;
use crate::checker::{Guarantee, Violation};
use crate::history::Outcome;
use crate::history::backups::Backup;
use crate::model::{Put, Request};
use crate::random::SimRng;
use crate::timer;
use crate::wire;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::BACKUP_NODES;
use detcd_env::MemDisk;
use detcd_server::Handle;
use detcd_state::mvcc::{Record, Value};
use detcd_storage::{BackupFile, RestoreOptions, restore};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A backup that takes longer is given up: its member is down, or waits for a repair.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The highest number of writes that are on their way when a backup begins.
pub(crate) const WRITES_MAX: usize = 32;
/// About how many pauses a slow reader makes.
const PAUSES: u64 = 8;

/// Takes backups until `until`.
pub(crate) async fn run(cluster: Cluster, number: u64, until: Instant) {
    let plan = cluster.plan().clone();
    let mut rng = SimRng::new(plan.seed, &format!("backup/{number}"));
    // A run of a few seconds must have backups too. Its last one may end after the healing.
    let pause_ms_max = (plan.duration_ms / 2).clamp(200, 10_000);
    let margin = TIMEOUT.min(Duration::from_millis(plan.duration_ms / 4));
    loop {
        let pause = Duration::from_millis(rng.log_between(200, pause_ms_max));
        if Instant::now() + pause + margin >= until {
            return;
        }
        tokio::time::sleep(pause).await;
        let member = *rng.pick(&cluster.current());
        if rng.chance(500) {
            write_meanwhile(&cluster, number, &mut rng).await;
        }
        if plan.workload.weights.compact > 0 && rng.chance(300) {
            let task = compact_meanwhile(cluster.clone(), number, rng.log_between(1, 500));
            cluster.add_burst_call(tokio::spawn(task));
        }
        let Some(server) = cluster.server(member) else { continue };
        let begun = cluster.event_log().now();
        let pull = pull(&server, plan.options.election_ms, &mut rng);
        let pulled = timer::timeout(TIMEOUT, pull).await;
        // A flipped bit in memory is also in the backup, until the corruption is found.
        if cluster.event_log().lock().corruption[member].taints(begun) {
            continue;
        }
        if let Ok(Some((begun, file))) = pulled {
            check_backup(&cluster, member, begun, file).await;
        }
    }
}

/// Writes through all members at about the same time, so that many entries are applied while the
/// backup is read. Waits until the writes may be arriving.
async fn write_meanwhile(cluster: &Cluster, number: u64, rng: &mut SimRng) {
    let options = &cluster.plan().options;
    let timeout = Duration::from_millis(options.election_ms);
    let client = BACKUP_NODES + number;
    let caller = Caller::new(client, cluster.members(), timeout, cluster.event_log().clone());
    let members = cluster.current();
    let at = cluster.event_log().now();
    for nth in 0..rng.between(4, WRITES_MAX as u64) {
        let (mut caller, member) = (caller.clone(), members[nth as usize % members.len()]);
        let delay = Duration::from_micros(rng.below(options.latency_us.1));
        let put = Request::Put(Put::of("backup", format!("b{number}-{at}-{nth}")));
        cluster.add_burst_call(tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            caller.ask(member, put).await;
        }));
    }
    // At most about the time that it takes to commit a write.
    let most = 4 * options.latency_us.1 + options.fsync_us.1;
    tokio::time::sleep(Duration::from_micros(rng.below(most))).await;
}

/// Replaces a value that the backup has still to read, and compacts up to the new one.
async fn compact_meanwhile(cluster: Cluster, number: u64, after_ms: u64) {
    tokio::time::sleep(Duration::from_millis(after_ms)).await;
    let (event_log, members) = (cluster.event_log().clone(), cluster.members());
    let timeout = Duration::from_millis(cluster.plan().options.election_ms);
    let mut caller = Caller::new(BACKUP_NODES + number, members, timeout, event_log);
    let member = cluster.current()[0];
    let put = Put::of("backup", format!("b{number}-{}-compacted", cluster.event_log().now()));
    if let Outcome::Done(reply) = caller.ask(member, Request::Put(put)).await {
        caller.ask(member, Request::Compact { revision: reply.revision, physical: false }).await;
        cluster.event_log().reach("compacted during a backup");
    }
}

/// Reads a whole backup. Returns it with the revision that the member had reached when it began, or
/// nothing if the backup ended early.
async fn pull(server: &Handle, slow_ms: u64, rng: &mut SimRng) -> Option<(i64, Vec<u8>)> {
    let mut pieces = server.maintenance.backup(&detcd_server::Caller::anonymous()).await.ok()?;
    let begun = server.state.revision();
    // Some readers are slow, so that the state changes a lot between the first piece and the last.
    let slow = rng.chance(500);
    let mut file = Vec::new();
    let mut pauses = None;
    while let Some(piece) = pieces.recv().await {
        let piece = piece.ok()?;
        file.extend_from_slice(&piece.bytes);
        // The number of pauses does not depend on the number of pieces, so that the reader comes to
        // the end.
        let count = piece.remaining / piece.bytes.len().max(1) as u64 + 1;
        let pauses = *pauses.get_or_insert(1_000 * PAUSES / count);
        if slow && rng.chance(pauses) {
            tokio::time::sleep(Duration::from_millis(rng.between(0, slow_ms))).await;
        }
    }
    Some((begun, file))
}

async fn check_backup(cluster: &Cluster, member: usize, begun: i64, file: Vec<u8>) {
    let event_log = cluster.event_log();
    let at = event_log.now();
    let bytes = file.len();
    let (disk, path) = (Arc::new(MemDisk::new()), Path::new("/backup.db"));
    disk.set_contents(path, file);
    let backup = match BackupFile::open(&*disk, path, false) {
        Ok(file) => match decode(member, (at, begun), &file) {
            Ok(backup) => restored(disk.clone(), &file, backup).await,
            Err(what) => Err(what),
        },
        Err(what) => Err(what),
    };
    match backup {
        Ok(backup) => {
            let (revision, compacted) = (backup.revision, backup.compacted);
            event_log.line(format_args!(
                "a backup of m{member}: {bytes} bytes, revision {revision}, compacted {compacted}"
            ));
            event_log.reach("backup taken");
            event_log.lock().history.backups.push(backup);
        }
        Err(what) => {
            let text = format!("a backup of member {member} can't be read: {what}");
            event_log.violated(Violation::new(Guarantee::BackupIsExact, Some(at), text));
        }
    }
}

/// Checks that a member can be made of the backup.
async fn restored(disk: Arc<MemDisk>, file: &BackupFile, backup: Backup) -> Result<Backup, String> {
    let urls = vec!["http://restored:2380".to_string()];
    let options = RestoreOptions {
        name: "restored".into(),
        initial_cluster: vec![("restored".into(), urls.clone())],
        initial_cluster_token: "restored".into(),
        initial_advertise_peer_urls: urls,
        data_dir: "/restored".into(),
        wal_dir: None,
        skip_hash_check: false,
        bump_revision: None,
    };
    let member = restore(disk, file, &options).await?;
    if (member.revision, member.compact_revision) != (backup.revision, backup.compacted) {
        return Err(format!("a member of it would be at {member:?}"));
    }
    Ok(backup)
}

fn decode(member: usize, (at, begun): (u64, i64), file: &BackupFile) -> Result<Backup, String> {
    let store = file.store()?;
    let (revision, compacted) = (store.revision(), store.compact_revision());
    let mut keys: BTreeMap<String, _> = BTreeMap::new();
    for record in file.records() {
        let record = record?;
        // A record without a key only raises the revision.
        if !record.key.is_empty() {
            let versions: &mut Vec<_> = keys.entry(wire::text(&record.key)).or_default();
            versions.push((record.revision.main, version(record)?));
        }
    }
    Ok(Backup { member, at, begun, revision, compacted, keys })
}

fn version(record: Record) -> Result<Option<crate::model::KeyValue>, String> {
    if record.tombstone {
        return Ok(None);
    }
    let Value::Resident(value) = record.value else {
        return Err("a record of a backup is not in memory".to_string());
    };
    Ok(Some(wire::key_value(detcd_proto::mvccpb::KeyValue {
        key: record.key,
        create_revision: record.create_revision,
        mod_revision: record.revision.main,
        version: record.version,
        value,
        lease: record.lease,
    })))
}
