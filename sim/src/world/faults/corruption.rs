//! Corrupts values in the memory of members, and checks after the faults that the corruption is
//! gone.

use crate::checker::containment::{self, FOUND_WITHIN};
use crate::checker::raft::Fact;
use crate::fault::Fault;
use crate::world::harness::cluster::Cluster;
use bytes::Bytes;
use detcd_server::Handle;
use detcd_state::mvcc::{Revision, Value};
use detcd_storage::data_file::Stored;
use detcd_storage::record::RecordRevision;
use std::time::Duration;

/// A checkpoint is nearly due when this many entries are missing.
const NEARLY: u64 = 3;
/// The time between two checks for that, and the highest number of checks.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const POLLS_MAX: usize = 1_000;

/// Flips a bit in a value of the target. If the plan has no other faults but leadership transfers,
/// also waits until the target has found the corruption.
pub(crate) async fn corrupt(cluster: &Cluster, fault: &Fault) {
    let Fault::Corrupt { target, nth, shows, unwritten } = *fault else {
        unreachable!("{fault:?} is another fault");
    };
    let member = cluster.resolve(target);
    let from = if unwritten { nearly_due(cluster, member).await } else { 0 };
    let Some(server) = cluster.server(member).filter(|_| !cluster.is_corrupt(member)) else {
        return;
    };
    let flipped = server.internals.repairs.write().flip_bit(from, nth);
    let Some(revision) = flipped else { return };
    let Revision { main, .. } = revision;
    if let Some(value) = corrupt_value(&server, revision) {
        drop(tokio::spawn(watch_data_files(cluster.clone(), member, revision, value)));
    }
    let event_log = cluster.event_log();
    event_log.line(format_args!("m{member} has a flipped bit in the value of revision {main}"));
    event_log.fact(member, Fact::Corrupted);
    cluster.mark_damaged(member);
    if from > 0 {
        event_log.reach("value corrupt before it was persisted");
    }
    if shows {
        let corruption = corruption(&server);
        server.internals.repairs.write().set_corruption(corruption);
    }
    let is_calm =
        |fault: &Fault| matches!(fault, Fault::Corrupt { .. } | Fault::TransferLeader { .. });
    if cluster.plan().actions.iter().all(|action| is_calm(&action.fault)) {
        tokio::time::sleep(Duration::from_nanos(FOUND_WITHIN)).await;
        look(cluster, &[member]);
        report(cluster, &[member]);
    }
}

/// Waits for a limited time until the next checkpoint of a member is nearly due. Returns the first
/// revision that the previous checkpoint does not hold.
async fn nearly_due(cluster: &Cluster, member: usize) -> i64 {
    let entries = cluster.plan().options.checkpoint_entries;
    for _ in 0..POLLS_MAX {
        let view = cluster.event_log().lock().members[member].clone();
        let (index, revision) = view.checkpoint;
        if view.up && view.applied + NEARLY >= index + entries {
            return revision + 1;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    0
}

/// The value of a record in memory, if it is corrupt. A second flip may have repaired it.
fn corrupt_value(server: &Handle, revision: Revision) -> Option<Bytes> {
    let state = server.state.read();
    if state.store.is_intact(revision, revision) {
        return None;
    }
    let record = state.store.records(revision).next().filter(|r| r.revision == revision)?;
    match &record.value {
        Value::Resident(value) => Some(value.clone()),
        Value::Cold(_) => None,
    }
}

/// Checks whether the next checkpoint of a member contains its corrupt value.
async fn watch_data_files(cluster: Cluster, member: usize, revision: Revision, flipped: Bytes) {
    let boot = cluster.boots(member);
    for _ in 0..POLLS_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        if cluster.boots(member) != boot || cluster.event_log().is_broken() {
            return;
        }
        let (_, written) = cluster.event_log().lock().members[member].checkpoint;
        let Some(server) = cluster.server(member).filter(|_| written >= revision.main) else {
            continue;
        };
        if is_in_data_file(&server, revision, &flipped).await {
            let at = cluster.event_log().now();
            cluster.event_log().violated(containment::persisted(at, member, revision.main));
        }
        return;
    }
}

async fn is_in_data_file(server: &Handle, revision: Revision, value: &Bytes) -> bool {
    let files = &server.internals.files;
    let at = RecordRevision { main: revision.main, sub: revision.sub };
    for file in files.metas().iter().filter_map(|meta| files.get(meta.id)) {
        let mut scan = file.scan_from(at);
        while let Ok(Some(Stored { record, .. })) = scan.next().await
            && record.revision() <= at
        {
            if record.revision() == at && record.value == *value {
                return true;
            }
        }
    }
    false
}

/// The difference between the true hash of the memory's contents and the hash that the member
/// keeps.
fn corruption(server: &Handle) -> u64 {
    let state = server.state.read();
    let (mut next, mut corruption) = (Some(Revision::default()), 0_u64);
    while let Some(from) = next {
        let step = state.store.recheck(from, usize::MAX);
        (next, corruption) = (step.next, corruption.wrapping_add(step.corruption));
    }
    corruption
}

/// Updates which members are intact. A member is intact if its state is the one that belongs to its
/// index and its memory has no corruption. The corrupt value may have been compacted away, or read
/// from the disk again.
fn look(cluster: &Cluster, members: &[usize]) {
    for member in members {
        let is_damaged = cluster.event_log().lock().corruption[*member].since.is_some();
        let Some(server) = cluster.server(*member).filter(|_| is_damaged) else { continue };
        let agrees = cluster.event_log().lock().raft.agrees(*member);
        if agrees && corruption(&server) == 0 && !server.state.read().store.is_corrupt() {
            cluster.event_log().fact(*member, Fact::Sound);
        }
    }
}

/// Whether none of these members has a corrupt state or regards its state as corrupt.
pub(crate) fn is_over(cluster: &Cluster, members: &[usize]) -> bool {
    look(cluster, members);
    let event_log = cluster.event_log().lock();
    let is_well = |m: &usize| {
        event_log.corruption[*m].since.is_none() && event_log.corruption[*m].distrusted.is_none()
    };
    members.iter().all(is_well)
}

/// Reports the first of these members whose corruption was not repaired or was written to disk.
/// From there the corruption would come back with a valid checksum.
pub(crate) fn report(cluster: &Cluster, members: &[usize]) {
    let at = cluster.event_log().now();
    for member in members {
        let server = cluster.server(*member);
        let written = server.and_then(|server| server.state.read().store.corrupt_on_disk());
        if let Some(Revision { main, .. }) = written {
            return cluster.event_log().violated(containment::persisted(at, *member, main));
        }
        let corruption = cluster.event_log().lock().corruption[*member];
        if corruption.since.is_some() || corruption.distrusted.is_some() {
            return cluster.event_log().violated(containment::not_found(at, *member, &corruption));
        }
    }
}
