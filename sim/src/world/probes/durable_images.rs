//! Checks what the disks really hold (the durable images, without the page cache): committed
//! entries must be on those of a quorum, whatever has happened.

use crate::checker::raft::DurableEntry;
use crate::directories::{DATA_DIR, wal_dir};
use crate::history::Outcome;
use crate::wire;
use crate::world::event_log::EventLog;
use crate::world::harness::cluster::Cluster;
use detcd_env::Disk;
use detcd_proto::etcdserverpb::request_op;
use detcd_raft::{Entry, EntryKind};
use detcd_state::apply::request::{Op, decode};
use detcd_storage::checkpoint::{Recovery, recover};
use detcd_storage::{DataDir, StorageError, WalOptions, replay_rest, verify_file};
use futures::executor::block_on;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// Checks the disks as if the power of all members failed now.
pub(crate) fn check(cluster: &Cluster) {
    let event_log = cluster.event_log();
    let index = event_log.lock().raft.highest_committed();
    let images: Vec<DurableEntry> =
        (0..cluster.members()).map(|member| read(cluster, member, index)).collect();
    let at = event_log.now();
    let checked = event_log.lock().raft.check_durable(at, &images);
    if let Err(violation) = checked {
        event_log.violated(violation);
    }
}

/// The revisions that no acknowledged write explains, each with the operation in the logs that made
/// it.
pub(crate) fn unexplained(cluster: &Cluster, event_log: &EventLog) -> Vec<(i64, Op)> {
    let gaps = event_log.history.unexplained_revisions();
    if gaps.is_empty() {
        return Vec::new();
    }
    let entries = entries(cluster, event_log);
    let made = |revision: i64| {
        let entry = entries.get(&event_log.raft.entry_of(revision)?)?;
        if entry.kind != EntryKind::Normal || entry.data.is_empty() {
            return None;
        }
        Some((revision, decode(&entry.data).op?))
    };
    gaps.into_iter().filter_map(made).collect()
}

/// Finds which operation of unknown outcome made which of these revisions. This is a hint for the
/// search of `checker::linearizability`, which accepts only what the responses confirm.
pub(crate) fn hints(event_log: &EventLog, unexplained: &[(i64, Op)]) -> BTreeMap<i64, usize> {
    let unknown: Vec<(usize, Op)> = event_log
        .history
        .operations
        .iter()
        .enumerate()
        .filter(|(_, o)| matches!(o.outcome, Outcome::Unknown(_)))
        .filter_map(|(i, o)| wire::op(&o.request).map(|op| (i, op)))
        .collect();
    let hint = |(revision, made): &(i64, Op)| {
        let asked = |wanted: &Op| unknown.iter().find(|(_, op)| op == wanted);
        // The entry itself is tried first, because clients may send the same deletions.
        let (i, _) = asked(made).or_else(|| asked(&is_lock_cleanup(made)?))?;
        Some((*revision, *i))
    };
    unexplained.iter().filter_map(hint).collect()
}

/// Every entry that is in some log, or was there before a checkpoint, by index and term. A member
/// may have released entries for a checkpoint that was never reported, because its process ended
/// with it. If there are several terms at one index, the latest is not always the committed one.
fn entries(cluster: &Cluster, event_log: &EventLog) -> BTreeMap<(u64, u64), Entry> {
    let logs = (0..cluster.members()).filter_map(|member| found(cluster, member));
    let entries = logs.flat_map(|found| found.log.entries);
    let entries = entries.chain(event_log.released.values().cloned());
    entries.map(|entry| ((entry.index, entry.term), entry)).collect()
}

/// The state with which the member would start if its power failed now.
fn found(cluster: &Cluster, member: usize) -> Option<Recovery> {
    let image: Arc<dyn Disk> = Arc::new(cluster.disk(member).durable_image());
    // The copy of the disk has no latency, so this never waits.
    let found = async {
        let data_dir = DataDir::open(image, Path::new(DATA_DIR)).await?;
        let found = recover(&data_dir, WalOptions::default()).await?;
        for file in found.checkpoint.iter().flat_map(|checkpoint| &checkpoint.files) {
            verify_file(file).await?;
        }
        Ok::<Recovery, StorageError>(found)
    };
    block_on(found).ok()
}

/// When the Lock or Election service cleans up after a call, it deletes the caller's key if that is
/// still the one that it made. The history only knows which key this may have been.
fn is_lock_cleanup(op: &Op) -> Option<Op> {
    let Op::Txn(txn) = op else { return None };
    match txn.success.first()?.request.as_ref()? {
        request_op::Request::RequestDeleteRange(delete) if txn.success.len() == 1 => {
            Some(Op::DeleteRange(delete.clone()))
        }
        _ => None,
    }
}

/// What the disk of a member with corrupt checkpoints holds at `index`. All of its log counts.
fn rest(cluster: &Cluster, member: usize, index: u64) -> DurableEntry {
    if !cluster.is_corrupt(member) {
        return DurableEntry::EndsAt(0);
    }
    let image = cluster.disk(member).durable_image();
    let Ok(log) = replay_rest(&image, &wal_dir(&image)) else {
        return DurableEntry::EndsAt(0);
    };
    match log.entries.iter().rev().find(|entry| entry.index == index) {
        Some(entry) => DurableEntry::Holds { term: entry.term },
        None if log.base.index >= index => DurableEntry::Destroyed,
        None => DurableEntry::EndsAt(log.last_index),
    }
}

/// What the disk of a member holds at `index`.
fn read(cluster: &Cluster, member: usize, index: u64) -> DurableEntry {
    if cluster.is_log_corrupt(member) {
        return DurableEntry::Destroyed;
    }
    let Some(found) = found(cluster, member) else { return rest(cluster, member, index) };
    if found.wal.segment_count() > 1 {
        cluster.event_log().reach("segments rolled");
    }
    if found.wal.first_segment() > 0 {
        cluster.event_log().reach("log released");
    }
    if found.checkpoint.is_some_and(|checkpoint| checkpoint.manifest.applied_index >= index) {
        return DurableEntry::Covered;
    }
    match found.log.entries.iter().rev().find(|entry| entry.index == index) {
        Some(entry) => DurableEntry::Holds { term: entry.term },
        None => DurableEntry::EndsAt(found.wal.last_index()),
    }
}
