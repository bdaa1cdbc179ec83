//! Checkpoint storage, cleanup and recovery at startup.
//!
//! Invariants:
//! - A manifest references only durable data files, so it is written after them. Only then may the
//!   log be released and unreferenced files be removed.
//! - The log always continues the newest manifest without a gap. If the newest is corrupted, the
//!   one before it is used only if the log continues that one too; otherwise the member stops.
//!
//! [`recover`] returns an error if either is violated. The simulator also calls it on the durable
//! contents of running members' disks, so it finds a violation without waiting for a power failure.

pub mod manifest;

use crate::checkpoint::manifest::{KEPT, Manifest};
use crate::data_dir::DataDir;
use crate::data_file::{self, DataFile, DataFileMeta};
use crate::directory::{TEMPORARY, mark_damaged};
use crate::discard::{DiscardReason, discard};
use crate::error::{IoContext, StorageError};
use crate::vote::VoteFiles;
use crate::wal::replay::{self, Replayed, replay_without_checkpoint};
use crate::wal::segment::WalMetadata;
use crate::wal::{Wal, WalOptions, WalState};
use detcd_env::Disk;
use detcd_raft::{HardState, Loss};
use std::collections::BTreeSet;
use std::path::Path;

/// A checkpoint with its data files open.
pub struct Checkpoint {
    /// Names the data files, and holds the rest of the state.
    pub manifest: Manifest,
    /// The open data files, in the order that the manifest lists them.
    pub files: Vec<DataFile>,
}

impl Checkpoint {
    /// Reads a manifest and opens its data files.
    ///
    /// # Errors
    /// Fails if a file is missing, unreadable, corrupt or in a newer format, or if a data file does
    /// not match the manifest.
    pub async fn open(
        disk: &dyn Disk,
        dir: &Path,
        sequence: u64,
    ) -> Result<Checkpoint, StorageError> {
        let manifest = Manifest::load(disk, dir, sequence).await?;
        Checkpoint::open_files(disk, dir, manifest).await
    }

    /// Like `open`, for a manifest that is already loaded.
    pub(crate) async fn open_files(
        disk: &dyn Disk,
        dir: &Path,
        manifest: Manifest,
    ) -> Result<Checkpoint, StorageError> {
        let mut files = Vec::with_capacity(manifest.files.len());
        let mut first_corruption = None;
        for expected in &manifest.files {
            match open_listed(disk, dir, expected).await {
                Ok(file) => files.push(file),
                // Continue, because damage must not be repaired if a later file has a newer format.
                Err(error) if error.is_corruption() => {
                    first_corruption = first_corruption.or(Some(error))
                }
                Err(error) => return Err(error),
            }
        }
        first_corruption.map_or(Ok(Checkpoint { manifest, files }), Err)
    }
}

/// Opens a data file, and checks that it is the one that a manifest lists.
pub(crate) async fn open_listed(
    disk: &dyn Disk,
    dir: &Path,
    listed: &DataFileMeta,
) -> Result<DataFile, StorageError> {
    let file = DataFile::open(disk, dir, listed.id).await?;
    if !file.matches(listed) {
        let detail = "manifest lists a different data file with this ID";
        return Err(StorageError::corrupt(&dir.join(data_file::file_name(listed.id)), 0, detail));
    }
    Ok(file)
}

/// The state recovered from disk at startup.
pub struct Recovery {
    /// None before the first checkpoint.
    pub checkpoint: Option<Checkpoint>,
    /// The WAL, open for appending.
    pub wal: Wal,
    /// The content of the WAL after the checkpoint.
    pub log: WalState,
    /// Messages for the operator about problems that recovery worked around.
    pub notes: Vec<String>,
}

/// Finds the newest valid checkpoint, opens the log after it, and removes unfinished files.
///
/// # Errors
/// Fails on an I/O error or a newer file format, or if the log is corrupt, does not continue a
/// valid checkpoint, ends earlier than the vote files record, or belongs to a different member than
/// the checkpoint. The log is then unchanged.
pub async fn recover(dir: &DataDir, options: WalOptions) -> Result<Recovery, StorageError> {
    let votes = VoteFiles::open(dir.disk().clone(), &dir.vote_dir()).await?;
    recover_before(dir, &votes, options, u64::MAX).await
}

/// Like `recover`, but considers only checkpoints with a sequence number below `before`. Data
/// blocks are verified lazily, so the caller uses this to fall back after finding a corrupt one.
///
/// # Errors
/// Same as `recover`.
pub async fn recover_before(
    dir: &DataDir,
    votes: &VoteFiles,
    options: WalOptions,
    before: u64,
) -> Result<Recovery, StorageError> {
    let disk = dir.disk();
    let checkpoint_dir = dir.checkpoint_dir();

    // Fsync the directory before relying on the manifests in it. Otherwise a power failure could
    // lose a manifest but preserve a change that depends on it, such as a WAL reset.
    disk.sync_dir(&checkpoint_dir).await.context(&checkpoint_dir, "syncing")?;
    remove_unfinished(&**disk, &checkpoint_dir).await?;

    // Find the newest checkpoint that can be opened. Corrupt checkpoints remain on disk until a
    // newer one replaces them.
    let mut notes = Vec::new();
    let mut first_corruption = None;
    let mut checkpoint = None;
    let sequences = Manifest::sequences(&**disk, &checkpoint_dir).await?;
    for sequence in sequences.into_iter().filter(|sequence| *sequence < before) {
        match Checkpoint::open(&**disk, &checkpoint_dir, sequence).await {
            Ok(found) => {
                checkpoint = Some(found);
                break;
            }
            // Fall back to the previous checkpoint. Another I/O error or a newer format is returned
            // instead, because a restart may succeed.
            Err(error) if error.is_corruption() => {
                notes.push(error.to_string());
                first_corruption.get_or_insert(error);
            }
            Err(error) => return Err(error),
        }
    }

    let after = checkpoint.as_ref().map_or(0, |found| found.manifest.applied_index);
    let mut replayed = replay_after(dir, after, options, before, first_corruption).await?;
    votes.check_end(&replayed)?;
    let mut unfinished_install = None;
    if let Some(Checkpoint { manifest, .. }) = &checkpoint {
        check_owner(manifest, &replayed.metadata, &checkpoint_dir)?;
        unfinished_install = needs_reset(&replayed, manifest, dir)?.then_some(manifest);
    }

    // A crash during a WAL repair leaves old segments that look released, although they may have
    // the only copy of the entries that the new log lacks.
    if votes.get().is_some_and(|vote| vote.loss != Loss::None) {
        let segments = replayed.leftovers.extract_if(.., |path| !replay::is_unfinished(path));
        mark_damaged(&**disk, &dir.wal_dir(), &segments.collect::<Vec<_>>()).await?;
    }

    let opened = Wal::from_replayed(disk.clone(), &dir.wal_dir(), options, replayed).await;
    let (mut wal, mut log) = opened?;
    if let Some(manifest) = unfinished_install {
        notes.push(finish_install(&mut wal, &mut log, manifest, dir).await?);
    }
    notes.extend(log.repaired.clone());

    Ok(Recovery { checkpoint, wal, log, notes })
}

/// Reads the log that follows the checkpoint at index `after`, without modifying it.
/// `first_corruption` is the reason why a newer checkpoint could not be opened.
async fn replay_after(
    dir: &DataDir,
    after: u64,
    options: WalOptions,
    before: u64,
    first_corruption: Option<StorageError>,
) -> Result<Replayed, StorageError> {
    let disk = &**dir.disk();
    let wal_dir = dir.wal_dir();
    let replayed = replay::read(disk, &wal_dir, Some(after), options.covered_bytes_max).await;
    match (replayed, first_corruption) {
        // Falling back failed, because the WAL lacks the entries that follow the older checkpoint.
        (Err(StorageError::Missing { .. }), Some(first_corruption)) => Err(first_corruption),
        // The log is intact, but begins after the newest checkpoint that is left.
        (Err(StorageError::Missing { detail, .. }), None)
            if before == u64::MAX
                && replay_without_checkpoint(disk, &wal_dir)
                    .await
                    .is_ok_and(|rest| rest.base.index > after) =>
        {
            let detail = format!("a manifest or the beginning of the log is missing ({detail})");
            Err(StorageError::corrupt(&dir.checkpoint_dir(), 0, detail))
        }
        (replayed, _) => replayed,
    }
}

/// Checks that the manifest and the log belong to the same member of the same cluster.
fn check_owner(
    manifest: &Manifest,
    metadata: &WalMetadata,
    dir: &Path,
) -> Result<(), StorageError> {
    let owner = WalMetadata { cluster_id: manifest.cluster_id, member_id: manifest.member_id };
    if owner == *metadata {
        return Ok(());
    }
    let detail = format!("the checkpoint belongs to {owner:x?} and the log to {metadata:x?}");
    Err(StorageError::corrupt(&dir.join(manifest::file_name(manifest.sequence)), 0, detail))
}

/// Whether a snapshot installation crashed between storing the manifest and resetting the log. Such
/// a log does not continue the checkpoint and must be discarded.
///
/// Only an installed checkpoint allows this. A checkpoint of the member's own state was made from
/// its log, so a log that does not continue it has lost data, perhaps including a vote.
fn needs_reset(log: &Replayed, manifest: &Manifest, dir: &DataDir) -> Result<bool, StorageError> {
    let index = manifest.applied_index;
    let term = manifest.applied_term;

    let is_behind = log.last_index < index;
    let has_other_term = log.term_at_checkpoint.is_some_and(|found| found != term);
    let needs_reset = is_behind || has_other_term;
    if needs_reset && !manifest.installed {
        let detail = format!(
            "the checkpoint reaches index {index} of term {term}, but the log ends at {} with \
             term {:?}",
            log.last_index, log.term_at_checkpoint
        );
        return Err(StorageError::missing(&dir.wal_dir(), detail));
    }
    Ok(needs_reset)
}

/// Resets the log to continue an installed checkpoint, and returns a note for the operator.
async fn finish_install(
    wal: &mut Wal,
    log: &mut WalState,
    manifest: &Manifest,
    dir: &DataDir,
) -> Result<String, StorageError> {
    let wal_dir = &dir.wal_dir();
    let index = manifest.applied_index;
    let term = manifest.applied_term;

    // A vote is only valid for its own term.
    let before = log.hard_state;
    let vote = if term > before.term { None } else { before.vote };
    let hard_state = HardState { term: before.term.max(term), vote, commit: index };
    match wal.reset(index, term, hard_state).await {
        // The snapshot may have filled the disk. Free the segments that it replaces, and retry.
        Err(StorageError::NoSpace { .. }) => {
            wal.release(index).await?;
            dir.disk().await_freed(wal_dir).await.context(wal_dir, "opening")?;
            wal.reset(index, term, hard_state).await?;
        }
        done => done?,
    }

    log.hard_state = hard_state;
    log.entries.clear();
    log.term_at_checkpoint = Some(term);
    Ok(format!("finished installing the snapshot at index {index}, term {term}"))
}

/// The next free numbers for a manifest and a data file of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextNumbers {
    /// The sequence number of the next manifest.
    pub manifest: u64,
    /// The lowest ID that the next data file may have.
    pub file: u64,
}

impl NextNumbers {
    /// Allocates the ID of a data file, after skipping `random` IDs.
    ///
    /// A file keeps its ID when it is sent to a peer, where it would replace another file with that
    /// ID. A plain counter repeats after a VM or volume is reverted, whereas two IDs that each
    /// follow a random gap collide with a probability of at most 2^-31.
    pub fn allocate_file(&mut self, random: u32) -> u64 {
        // Wrap around before the manifest's `next_file` would be out of range.
        if self.file.checked_add(1 << 33).is_none() {
            self.file = 1;
        }

        let id = self.file + u64::from(random);
        self.file = id + 1;
        id
    }
}

/// Returns the next unused numbers for `member_id` after `newest`, skipping those of files left by
/// a crash so that none is reused. Each member's data file IDs start from its own member ID,
/// because a file keeps its ID when sent to a peer.
///
/// # Errors
/// Fails if the directory cannot be listed.
pub async fn next_numbers(
    disk: &dyn Disk,
    dir: &Path,
    member_id: u64,
    newest: Option<&Manifest>,
) -> Result<NextNumbers, StorageError> {
    let names = disk.list(dir).await.context(dir, "listing")?;
    let sequences = names.iter().filter_map(|name| manifest::parse_name(name));
    let next_manifest = sequences.max().map_or(0, |sequence| sequence + 1);

    // The upper 32 bits of the first file IDs are the lower 32 bits of the member id.
    let prefix = member_id << 32;
    let ids = names.iter().filter_map(|name| data_file::parse_name(name));
    let highest_own_id = ids.filter(|id| id >> 32 == prefix >> 32).max().unwrap_or(prefix);
    let mut next_file = highest_own_id + 1;

    // Files with higher ids may have existed and been removed since.
    if let Some(manifest) = newest
        && manifest.member_id == member_id
    {
        next_file = next_file.max(manifest.next_file);
    }
    Ok(NextNumbers { manifest: next_manifest, file: next_file })
}

/// Deletes the temporary files that interrupted writes have left in `dir`.
async fn remove_unfinished(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let names = disk.list(dir).await.context(dir, "listing")?;
    for name in names.iter().filter(|name| name.ends_with(TEMPORARY)) {
        discard(disk, &dir.join(name), DiscardReason::Unfinished).await?;
    }
    Ok(())
}

/// The result of a cleanup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanedUp {
    /// The number of removed files.
    pub removed: usize,
    /// The index up to which WAL entries may be deleted without leaving a gap after any retained
    /// checkpoint. It is 0 until there is an older checkpoint to fall back on, because the whole
    /// WAL is needed until then.
    pub releasable: u64,
    /// The sequence numbers of the intact manifests that are kept, newest first.
    pub manifests: Vec<u64>,
    /// The total size of the data files that only the older kept manifest names.
    pub superseded_bytes: u64,
}

/// Removes all but the newest [`KEPT`] manifests, and any data files that those do not reference.
/// Must be called after storing a manifest. `in_use` protects files needed by a snapshot
/// installation or an unfinished checkpoint.
///
/// A read error may be temporary, so an unreadable manifest is removed only once there are [`KEPT`]
/// newer intact ones. Until then no data file is removed, because it may reference any of them.
///
/// # Errors
/// Fails on an I/O error or a manifest in a newer format.
pub async fn clean_up(
    disk: &dyn Disk,
    dir: &Path,
    in_use: &BTreeSet<u64>,
) -> Result<CleanedUp, StorageError> {
    let mut kept = Vec::new();
    let mut obsolete = Vec::new();
    let mut keeps_unreadable = false;
    for sequence in Manifest::sequences(disk, dir).await? {
        match load_without_sections(disk, dir, sequence).await {
            Ok(manifest) if kept.len() < KEPT => kept.push(manifest),
            Err(StorageError::Corrupt { .. }) if kept.len() < KEPT => keeps_unreadable = true,
            Ok(_) | Err(StorageError::Corrupt { .. }) => {
                obsolete.push(manifest::file_name(sequence))
            }
            Err(error) => return Err(error),
        }
    }

    // Remove the manifests first, durably, so that no manifest is left without its data files.
    remove_all(disk, dir, &obsolete).await?;
    let mut removed = obsolete.len();
    if !keeps_unreadable {
        removed += remove_data_files(disk, dir, &kept, in_use).await?;
    }

    let oldest_index = kept.iter().map(|manifest| manifest.applied_index).min().unwrap_or(0);
    Ok(CleanedUp {
        removed,
        releasable: if kept.len() == KEPT { oldest_index } else { 0 },
        manifests: kept.iter().map(|manifest| manifest.sequence).collect(),
        superseded_bytes: superseded_bytes(&kept),
    })
}

/// Verifies a manifest and drops its sections, which can be large.
async fn load_without_sections(
    disk: &dyn Disk,
    dir: &Path,
    sequence: u64,
) -> Result<Manifest, StorageError> {
    let manifest = Manifest::load(disk, dir, sequence).await?;
    Ok(Manifest { sections: Vec::new(), ..manifest })
}

/// The size of the data files referenced only by older manifests. `manifests` is newest first.
fn superseded_bytes(manifests: &[Manifest]) -> u64 {
    let Some((newest, older)) = manifests.split_first() else { return 0 };
    let current_ids: BTreeSet<u64> = newest.files.iter().map(|file| file.id).collect();
    let older_files = older.iter().flat_map(|manifest| &manifest.files);
    older_files.filter(|file| !current_ids.contains(&file.id)).map(|file| file.bytes).sum()
}

/// Removes data files that are neither `in_use` nor referenced by a manifest, such as those left by
/// an interrupted transfer. Removes nothing if a manifest is unreadable.
///
/// # Errors
/// Fails on an I/O error or a manifest in a newer format.
pub async fn remove_leftovers(
    disk: &dyn Disk,
    dir: &Path,
    in_use: &BTreeSet<u64>,
) -> Result<(), StorageError> {
    let mut intact = Vec::new();
    for sequence in Manifest::sequences(disk, dir).await? {
        match load_without_sections(disk, dir, sequence).await {
            Ok(manifest) => intact.push(manifest),
            Err(StorageError::Corrupt { .. }) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    remove_data_files(disk, dir, &intact, in_use).await.map(drop)
}

/// Removes the data files that are neither `in_use` nor named by one of `manifests`. Returns how
/// many there were.
async fn remove_data_files(
    disk: &dyn Disk,
    dir: &Path,
    manifests: &[Manifest],
    in_use: &BTreeSet<u64>,
) -> Result<usize, StorageError> {
    let mut retained = in_use.clone();
    retained.extend(manifests.iter().flat_map(|manifest| &manifest.files).map(|file| file.id));
    let mut names = disk.list(dir).await.context(dir, "listing")?;
    names.retain(|name| data_file::parse_name(name).is_some_and(|id| !retained.contains(&id)));
    remove_all(disk, dir, &names).await?;
    Ok(names.len())
}

/// Durably deletes these files of superseded checkpoints.
async fn remove_all(disk: &dyn Disk, dir: &Path, names: &[String]) -> Result<(), StorageError> {
    for name in names {
        discard(disk, &dir.join(name), DiscardReason::SupersededCheckpoint).await?;
    }
    if names.is_empty() {
        return Ok(());
    }
    disk.sync_dir(dir).await.context(dir, "syncing")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_ids_do_not_repeat_after_a_revert() {
        // `reverted` is the same counter after the VM was reverted to an earlier snapshot.
        let mut next = NextNumbers { manifest: 0, file: 1 };
        let mut reverted = next;

        let first = next.allocate_file(1000);
        assert_ne!(reverted.allocate_file(2000), first);
        assert!(next.allocate_file(0) > first);
    }

    #[test]
    fn file_ids_wrap_around_within_the_valid_range() {
        let mut next = NextNumbers { manifest: 0, file: u64::MAX - (1 << 34) };
        for _ in 0..5 {
            next.allocate_file(u32::MAX);

            let manifest = Manifest { next_file: next.file, ..Manifest::default() };
            Manifest::decode(&manifest.encode(), Path::new("manifest")).unwrap();
        }
        assert!(next.file < 1 << 35);
    }
}
