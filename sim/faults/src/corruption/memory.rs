//! Corrupts values in the memory of members, and finds out where the corruption is left.

use bytes::Bytes;
use detcd_server::Handle;
use detcd_state::mvcc::fault_injection::find_corrupt_on_disk;
use detcd_state::mvcc::{Recheck, Revision, Value};
use detcd_storage::data_file::Stored;
use detcd_storage::record::RecordRevision;
use sim_check::checkers::DETECTION_TIME_MAX;
use sim_check::observation::{Fact, Observation};
use sim_cluster::members::cluster::Cluster;
use sim_plan::fault::Fault;
use std::time::Duration;

/// A checkpoint is nearly due when it is this many entries away.
const NEARLY_DUE_ENTRIES: u64 = 3;
/// How often a task checks whether a checkpoint is nearly due, or has been written.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The maximum number of polls while a task waits for a checkpoint.
const POLLS_MAX: usize = 1_000;

/// Flips a bit in a value of the target, and waits for `DETECTION_TIME_MAX`. If the plan has no
/// other faults but leadership transfers, the corruption must be gone by then.
pub(crate) async fn corrupt(cluster: &Cluster, fault: &Fault) {
    let Fault::CorruptMemory { target, nth, changes_hash, unwritten } = *fault else {
        unreachable!("{fault:?} is another fault");
    };
    let member = cluster.resolve(target);
    // With `unwritten`, hit a value that the next checkpoint is about to write. 0 allows any value.
    let from_revision =
        if unwritten { wait_until_checkpoint_is_near(cluster, member).await } else { 0 };
    let Some(server) = cluster.server(member) else { return };
    // Skip a member whose disk has unrepaired damage.
    if cluster.is_corrupt(member) {
        return;
    }

    let flipped = server.internals.repairs.write().flip_bit(from_revision, nth);
    let Some(revision) = flipped else { return };
    if let Some(value) = corrupt_value(&server, revision) {
        drop(tokio::spawn(watch_data_files(cluster.clone(), member, revision, value)));
    }

    let event_log = cluster.event_log();
    let main = revision.main;
    event_log.line(format_args!("m{member} has a flipped bit in the value of revision {main}"));
    event_log.fact(member, Fact::Corrupted);
    cluster.mark_damaged(member);
    if from_revision > 0 {
        event_log.reach("value corrupt before it was persisted");
    }

    // Reflect the flipped bit in the state hash immediately.
    if changes_hash {
        let difference = hash_difference(&server);
        server.internals.repairs.write().set_corruption(difference);
    }

    // Other faults may delay the repair, so its deadline holds only without them.
    let is_undisturbed = cluster.plan().actions.iter().all(|action| {
        matches!(action.fault, Fault::CorruptMemory { .. } | Fault::TransferLeader { .. })
    });
    // Wait in either case, so that later faults in the plan do not affect the schedule.
    tokio::time::sleep(Duration::from_nanos(DETECTION_TIME_MAX)).await;
    if is_undisturbed {
        record_intact_members(cluster, &[member]);
        report_written_values(cluster, &[member]);
        event_log.observe(Observation::DetectionTimeOver { member });
    }
}

/// Waits for a limited time until the next checkpoint of a member is nearly due. Returns the first
/// revision that the previous checkpoint does not hold, or 0 after a timeout.
async fn wait_until_checkpoint_is_near(cluster: &Cluster, member: usize) -> i64 {
    let entries = cluster.plan().options.checkpoint_entries;
    for _ in 0..POLLS_MAX {
        let view = cluster.event_log().view().members[member].clone();
        if view.up && view.applied + NEARLY_DUE_ENTRIES >= view.checkpoint_index + entries {
            return view.checkpoint_revision + 1;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    0
}

/// The value of a record in memory, if it is corrupt. A second flip may have repaired it.
fn corrupt_value(server: &Handle, revision: Revision) -> Option<Bytes> {
    let state = server.state.read();
    if Recheck::is_intact(&state.store, revision, revision) {
        return None;
    }
    let record =
        state.store.records(revision).next().filter(|record| record.revision == revision)?;
    match &record.value {
        Value::Resident(value) => Some(value.clone()),
        Value::Cold(_) => None,
    }
}

/// Waits for the member's checkpoint that covers `revision`, and tells the oracle if it has the
/// corrupt value `flipped`. Gives up if the member restarts.
async fn watch_data_files(cluster: Cluster, member: usize, revision: Revision, flipped: Bytes) {
    let boot = cluster.boots(member);
    for _ in 0..POLLS_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        if cluster.boots(member) != boot || cluster.event_log().has_violation() {
            return;
        }

        let checkpointed = cluster.event_log().view().members[member].checkpoint_revision;
        let Some(server) = cluster.server(member) else { continue };
        if checkpointed < revision.main {
            continue;
        }

        if is_in_data_file(&server, revision, &flipped).await {
            let revision = revision.main;
            cluster.event_log().observe(Observation::CorruptValueOnDisk { member, revision });
        }
        return;
    }
}

/// Whether any data file of the server has `value` in its record of `revision`.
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

/// Rehashes all records in memory, and returns the difference from the hash that the member
/// maintains incrementally. It is 0 without corruption.
fn hash_difference(server: &Handle) -> u64 {
    let state = server.state.read();
    let mut recheck = Recheck::default();
    loop {
        if let Some(difference) = recheck.step(&state.store, usize::MAX) {
            return difference;
        }
    }
}

/// Tells the oracle which corrupted members are intact again: their state hash is right for
/// their applied index, and their memory has no corruption. That can happen without a repair, if
/// the corrupt value was compacted away or read from the disk again.
fn record_intact_members(cluster: &Cluster, members: &[usize]) {
    for member in members {
        let is_damaged = cluster.event_log().view().corruption[*member].since.is_some();
        let Some(server) = cluster.server(*member) else { continue };
        if !is_damaged {
            continue;
        }

        let agrees = cluster.event_log().view().log.has_agreed_state(*member);
        if agrees && hash_difference(&server) == 0 && !server.state.read().store.is_corrupt() {
            cluster.event_log().fact(*member, Fact::Intact);
        }
    }
}

/// Whether none of these members has a corrupt state or regards its state as corrupt.
pub(crate) fn is_over(cluster: &Cluster, members: &[usize]) -> bool {
    record_intact_members(cluster, members);
    members.iter().all(|member| cluster.event_log().view().corruption[*member].is_over())
}

/// Tells the oracle which of these members have written a corrupt value to disk.
pub(crate) fn report_written_values(cluster: &Cluster, members: &[usize]) {
    for &member in members {
        let server = cluster.server(member);
        let written = server.and_then(|server| find_corrupt_on_disk(&server.state.read().store));
        if let Some(Revision { main: revision, .. }) = written {
            cluster.event_log().observe(Observation::CorruptValueOnDisk { member, revision });
        }
    }
}
