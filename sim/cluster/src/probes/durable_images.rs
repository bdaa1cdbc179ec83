//! Looks for the last committed entry in the durable image of each disk: what would be left after a
//! power cut, without the page cache.

use crate::directories::{DATA_DIR, wal_dir};
use crate::members::cluster::Cluster;
use detcd_env::Disk;
use detcd_raft::Loss;
use detcd_storage::checkpoint::{Recovery, recover};
use detcd_storage::{
    DataDir, StorageError, VoteFiles, WalOptions, replay_without_checkpoint, verify_file,
};
use futures::executor::block_on;
use sim_check::observation::{DurableEntry, Observation};
use std::path::Path;
use std::sync::Arc;

/// Has the oracle check the disks as if the power of all members failed now.
pub fn check(cluster: &Cluster) {
    let event_log = cluster.event_log();
    let index = event_log.view().log.commit_index;
    let images: Vec<DurableEntry> =
        (0..cluster.slot_count()).map(|member| read(cluster, member, index)).collect();
    event_log.observe(Observation::Disks(&images));
}

/// The state with which the member would start if its power failed now; `None` if recovery fails.
fn recover_image(cluster: &Cluster, member: usize) -> Option<Recovery> {
    let image: Arc<dyn Disk> = Arc::new(cluster.disk(member).durable_image());
    // The copy of the disk has no latency, so this never waits.
    let recovering = async {
        let data_dir = DataDir::open(image, Path::new(DATA_DIR)).await?;
        let recovery = recover(&data_dir, WalOptions::default()).await?;
        for file in recovery.checkpoint.iter().flat_map(|checkpoint| &checkpoint.files) {
            verify_file(file).await?;
        }
        Ok::<Recovery, StorageError>(recovery)
    };
    block_on(recovering).ok()
}

/// Looks for `index` in the WAL of a member whose recovery fails. That WAL counts only if the plan
/// has corrupted the member's disk. Otherwise it is reported as empty, with `EndsAt(0)`.
fn read_log_only(cluster: &Cluster, member: usize, index: u64) -> DurableEntry {
    if !cluster.is_corrupt(member) {
        return DurableEntry::EndsAt(0);
    }

    let image = cluster.disk(member).durable_image();
    let Ok(log) = block_on(replay_without_checkpoint(&image, &wal_dir(&image))) else {
        return DurableEntry::EndsAt(0);
    };
    match log.entries.iter().rev().find(|entry| entry.index == index) {
        Some(entry) => DurableEntry::Holds { term: entry.term },
        // The entry had moved from the WAL into a checkpoint, which is now corrupt.
        None if log.base.index >= index => DurableEntry::Destroyed,
        None => DurableEntry::EndsAt(log.last_index),
    }
}

/// What the disk of a member holds at `index`.
fn read(cluster: &Cluster, member: usize, index: u64) -> DurableEntry {
    if cluster.is_log_corrupt(member) {
        return DurableEntry::Destroyed;
    }

    let found = find_entry(cluster, member, index);
    match found {
        DurableEntry::EndsAt(_) => loss_after_read_errors(cluster, member).unwrap_or(found),
        _ => found,
    }
}

/// The loss that a member's durable vote records, if some of its reads have failed. A member can't
/// tell repeated read errors from a bad sector, so it repairs a WAL whose files are intact.
fn loss_after_read_errors(cluster: &Cluster, member: usize) -> Option<DurableEntry> {
    let disk = cluster.disk(member);
    if disk.counters().temporary_read_errors == 0 {
        return None;
    }

    let image = Arc::new(disk.durable_image());
    let data_dir = block_on(DataDir::open(image.clone(), Path::new(DATA_DIR))).ok()?;
    let votes = block_on(VoteFiles::open(image, &data_dir.vote_dir())).ok()?;
    match votes.get()?.loss {
        Loss::Entries { term, index } => {
            Some(DurableEntry::RecordedLoss { last_term: term, last_index: index })
        }
        Loss::None | Loss::Unknown => None,
    }
}

/// Looks for `index` in the member's checkpoint and WAL.
fn find_entry(cluster: &Cluster, member: usize, index: u64) -> DurableEntry {
    let Some(recovery) = recover_image(cluster, member) else {
        return read_log_only(cluster, member, index);
    };

    if recovery.wal.segment_count() > 1 {
        cluster.event_log().reach("WAL segment rotated");
    }
    if recovery.wal.first_segment() > 0 {
        cluster.event_log().reach("WAL segment deleted");
    }

    if recovery.checkpoint.is_some_and(|checkpoint| checkpoint.manifest.applied_index >= index) {
        return DurableEntry::Covered;
    }
    match recovery.log.entries.iter().rev().find(|entry| entry.index == index) {
        Some(entry) => DurableEntry::Holds { term: entry.term },
        None => DurableEntry::EndsAt(recovery.wal.last_index()),
    }
}
