//! Creates a backup from everything readable in a damaged directory, including corrupt data files.
//!
//! The result may be a state that the cluster never had, so it is not written back to the
//! directory. The operator restores it as a new cluster instead.

use super::{Checkpoints, ReadableLog, Salvage};
use crate::backup::bbolt::{Payload, Plan, Writer};
use crate::checkpoint::manifest::Manifest;
use crate::data_dir::DataDir;
use crate::data_file::intact_records::IntactRecords;
use crate::data_file::record::{Record, RecordRevision};
use crate::data_file::{DataFile, DataFileMeta, HINT_DIR};
use crate::error::StorageError;
use crate::vote::VoteFiles;
use crate::wal::segment;
use bytes::Bytes;
use detcd_env::Disk;
use detcd_proto::etcdserverpb::compare::CompareTarget;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{Compare, TxnRequest};
use detcd_raft::{Entry, EntryKind, Loss};
use detcd_state::alarm::Alarms;
use detcd_state::apply::buckets::{self, put_record_head, put_record_tail, record_key};
use detcd_state::apply::request::{self, Op};
use detcd_state::apply::{BadSection, InvalidEntry, Outcome, Position, StateMachine};
use detcd_state::lease::Lessor;
use detcd_state::membership::Members;
use detcd_state::mvcc::{
    BorrowedRecord, Export, RecordRef, Restore, Restored, Revision, Store, Value,
};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A placeholder for a lost value during log replay, so that compares still see the key.
const LOST_VALUE: &[u8] = b"\0detcd: this value is lost\0";

/// A summary of what a salvaged backup contains and what was lost.
#[derive(Debug, Default)]
pub struct SalvagedBackup {
    /// The backup's revision.
    pub revision: i64,
    /// Whether the backup has all earlier revisions that the member had not compacted.
    pub has_history: bool,
    /// The number of keys.
    pub keys: u64,
    /// The keys omitted because their latest value was lost.
    pub lost_keys: Vec<Bytes>,
    /// Revisions with lost records whose keys are not known.
    pub gaps: Vec<RangeInclusive<i64>>,
    /// The keys whose values may be wrong, because a replayed entry may have had a different
    /// outcome than it did in the cluster:
    /// - A transaction compares a lost value.
    /// - A transaction compares anything after records or entries were lost. Even revisions may
    ///   differ then, because a delete that finds no key does not raise the revision.
    /// - A write is rejected after lost entries, which may have granted its lease.
    pub uncertain_keys: BTreeSet<Bytes>,
}

/// Why a backup can't be salvaged from a damaged directory.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The data directory can't be read.
    #[error("{0}")]
    Storage(StorageError),
    /// A section of the checkpoint's manifest can't be decoded.
    #[error("{0}")]
    Manifest(BadSection),
    /// A log entry is readable, but the state machine rejects it.
    #[error("entry {index} can't be applied: {error}")]
    Entry {
        /// Its index in the Raft log.
        index: u64,
        /// Why it is invalid.
        error: InvalidEntry,
    },
    /// The backup can't be written.
    #[error("cannot write {path}: {error}")]
    Write {
        /// The output file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
}

/// A record for the `key` bucket, encoded as the concatenation of `head`, `value` and `tail`.
struct EncodedRecord {
    revision: Revision,
    tombstone: bool,
    head: Vec<u8>,
    value: Bytes,
    tail: Vec<u8>,
}

impl EncodedRecord {
    fn new(record: &RecordRef, value: &Bytes) -> EncodedRecord {
        let mut head = Vec::new();
        let mut tail = Vec::new();
        put_record_head(record, &mut head);
        put_record_tail(record.lease, &mut tail);

        let RecordRef { revision, tombstone, .. } = *record;
        EncodedRecord { revision, tombstone, head, value: value.clone(), tail }
    }
}

impl Salvage {
    /// Switches to a checkpoint with corrupt data files if that checkpoint, together with the log
    /// after it, recovers a later state. The returned value may only be used with `write_backup`.
    ///
    /// # Errors
    ///
    /// See `read`.
    pub async fn with_corrupt_files(
        self,
        dir: &DataDir,
        votes: &VoteFiles,
    ) -> Result<Salvage, StorageError> {
        let Some(other) = self.after_corrupt_checkpoint(dir, votes).await? else { return Ok(self) };
        if other.last_kept_entry() <= self.last_kept_entry() {
            return Ok(self);
        }
        Ok(self.switch_to(other))
    }

    /// Like `with_corrupt_files`, but always switches to the newest readable checkpoint, for a
    /// caller that can't replay the entries before it.
    ///
    /// # Errors
    ///
    /// See `read`.
    pub async fn with_newest_checkpoint(
        self,
        dir: &DataDir,
        votes: &VoteFiles,
    ) -> Result<Salvage, StorageError> {
        let Some(other) = self.after_corrupt_checkpoint(dir, votes).await? else { return Ok(self) };
        Ok(self.switch_to(other))
    }

    /// Scans the log after the newest checkpoint with corrupt data files, if there is one.
    async fn after_corrupt_checkpoint(
        &self,
        dir: &DataDir,
        votes: &VoteFiles,
    ) -> Result<Option<Salvage>, StorageError> {
        let Some(newest) = self.corrupt_checkpoints.first().cloned() else { return Ok(None) };
        let names = segment::names(&**dir.disk(), &dir.wal_dir()).await?;
        let found = Checkpoints { intact: Some(newest), ..Checkpoints::default() };
        Salvage::of(dir, votes, self.metadata, &names, found).await.map(Some)
    }

    /// Completes the result of `after_corrupt_checkpoint` with the damage and the older checkpoint.
    fn switch_to(self, other: Salvage) -> Salvage {
        let older = self.corrupt_checkpoints.into_iter().nth(1).or(self.checkpoint);
        Salvage { damage: self.damage, older, ..other }
    }

    /// Applies `log` to the readable part of the checkpoint, and writes each key's latest value to
    /// a new etcd-format file on `target`. Holds the entire state in memory.
    ///
    /// # Errors
    ///
    /// Fails if the file already exists or can't be written, or the state can't be built.
    pub async fn write_backup(
        &self,
        dir: &DataDir,
        log: &ReadableLog,
        target: &dyn Disk,
        path: &Path,
    ) -> Result<SalvagedBackup, SalvageError> {
        let (state, backup) = self.replay(dir, log).await?;
        save(target, path, state, SalvagedBackup { has_history: false, ..backup }).await
    }

    /// Like `write_backup`, but also saves the history, unless an entry or a record was lost.
    ///
    /// # Errors
    ///
    /// See `write_backup`.
    pub async fn write_backup_with_history(
        &self,
        dir: &DataDir,
        log: &ReadableLog,
        target: &dyn Disk,
        path: &Path,
    ) -> Result<SalvagedBackup, SalvageError> {
        let (state, backup) = self.replay(dir, log).await?;
        save(target, path, state, backup).await
    }

    /// Applies `log` to the readable part of the checkpoint. In the returned summary, `has_history`
    /// says whether the state's history is complete, and the keys are not counted yet.
    async fn replay(
        &self,
        dir: &DataDir,
        log: &ReadableLog,
    ) -> Result<(StateMachine, SalvagedBackup), SalvageError> {
        let mut backup = SalvagedBackup::default();
        let mut lacks_values = false;
        let mut state = match &self.checkpoint {
            Some(manifest) => {
                let found = records(dir, manifest, self.older.as_ref()).await;
                let IntactRecords { records, gaps } = found.map_err(SalvageError::Storage)?;
                lacks_values = records.iter().any(|record| record.value == LOST_VALUE);
                backup.gaps = gaps;
                load(manifest, records).map_err(SalvageError::Manifest)?
            }
            None => StateMachine::new(
                Store::new(),
                Lessor::new(1),
                Members::default(),
                Alarms::default(),
            ),
        };

        // The log may have holes. After the first, outcomes may differ from those in the cluster.
        let mut is_behind_hole = false;
        for entry in &log.entries {
            let lost_count = entry.index - state.applied().index - 1;
            state.skip_lost_entries(lost_count);
            is_behind_hole |= lost_count > 0;

            let mut applying = state
                .begin(entry, Duration::ZERO)
                .map_err(|error| SalvageError::Entry { index: entry.index, error })?;
            let mut unlimited_budget = usize::MAX;
            let applied = state.resume_apply(&mut applying, &mut unlimited_budget);
            let outcome =
                applied.expect("all values are in memory").expect("the budget is unlimited");

            let uncertainty = if is_behind_hole {
                Uncertainty::LostEntries
            } else if !backup.gaps.is_empty() {
                Uncertainty::LostRevisions
            } else if lacks_values {
                Uncertainty::LostValues
            } else {
                Uncertainty::None
            };
            track_uncertainty(&mut backup.uncertain_keys, entry, &outcome, uncertainty);
        }

        let has_lost_entries = is_behind_hole || self.loss.max(self.earlier_loss) != Loss::None;
        backup.has_history = !has_lost_entries && !lacks_values && backup.gaps.is_empty();
        backup.revision = state.store.revision();
        Ok((state, backup))
    }
}

/// Writes `state` to a new file, with its history if `backup` says so, and completes that summary.
async fn save(
    target: &dyn Disk,
    path: &Path,
    mut state: StateMachine,
    mut backup: SalvagedBackup,
) -> Result<SalvagedBackup, SalvageError> {
    let mut kept = Vec::new();
    if backup.has_history {
        each_key(&state, |_, _| backup.keys += 1);
        each_record(&state, state.store.compact_revision(), |record, value| {
            kept.push(EncodedRecord::new(record, value));
        });
    } else {
        // This fails only if all history is compacted already.
        let _compacted_already = state.store.compact(backup.revision);
        kept = encode_keys(&state, &mut backup);
    }

    let written = write(target, path, &state, &kept).await;
    written.map_err(|error| SalvageError::Write { path: path.to_path_buf(), error })?;
    Ok(backup)
}

/// Encodes the last record of each surviving key. Fills in `keys` and `lost_keys` of `backup`.
fn encode_keys(state: &StateMachine, backup: &mut SalvagedBackup) -> Vec<EncodedRecord> {
    let mut kept = Vec::new();
    each_key(state, |record, value| {
        if value == LOST_VALUE {
            backup.lost_keys.push(Bytes::copy_from_slice(record.key));
            return;
        }

        // If the key's lease is gone, the key was deleted with it, and that tombstone is in a gap.
        if !backup.gaps.is_empty() && record.lease != 0 && !state.lessor.exists(record.lease) {
            return;
        }

        kept.push(EncodedRecord::new(record, value));
    });

    backup.keys = kept.len() as u64;
    backup.lost_keys.sort();
    kept
}

/// Why replaying an entry may give a different outcome than it had in the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Uncertainty {
    None,
    LostValues,
    LostRevisions,
    LostEntries,
}

impl Uncertainty {
    /// Whether this kind of data loss can change the result of `compare`.
    fn affects(self, compare: &Compare) -> bool {
        match self {
            Uncertainty::None => false,
            Uncertainty::LostValues => compare.target() == CompareTarget::Value,
            Uncertainty::LostRevisions | Uncertainty::LostEntries => true,
        }
    }
}

/// Updates the set of doubtful keys after applying an entry. A doubtful outcome adds every key that
/// the entry mentions or changed, while a reliable one removes the keys that it changed.
fn track_uncertainty(
    uncertain: &mut BTreeSet<Bytes>,
    entry: &Entry,
    outcome: &Outcome,
    uncertainty: Uncertainty,
) {
    if entry.kind != EntryKind::Normal {
        return;
    }

    let mut is_uncertain = uncertainty == Uncertainty::LostEntries && outcome.result.is_err();
    let mut named = Vec::new();
    match request::try_decode(&entry.data).ok().and_then(|request| request.op) {
        Some(Op::Txn(txn)) => is_uncertain |= inspect(&txn, uncertainty, &mut named),
        Some(Op::Put(put)) => {
            is_uncertain |= put.ignore_value && uncertainty != Uncertainty::None;
            named.push(put.key);
        }
        Some(Op::DeleteRange(delete)) => named.push(delete.key),
        Some(_) | None => {}
    }

    let changes = outcome.revisions.iter().flat_map(|revision| revision.changes.iter());
    let changed = changes.map(|change| change.kv.key.clone());
    if is_uncertain {
        uncertain.extend(changed.chain(named));
    } else {
        for key in changed {
            uncertain.remove(&key);
        }
    }
}

/// Whether a transaction has a doubtful compare. Adds the keys that any of its branches writes.
fn inspect(txn: &TxnRequest, uncertainty: Uncertainty, keys: &mut Vec<Bytes>) -> bool {
    let mut has_uncertainty = txn.compare.iter().any(|compare| uncertainty.affects(compare));
    for request in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
        match request {
            Request::RequestPut(put) => keys.push(put.key.clone()),
            Request::RequestDeleteRange(delete) => keys.push(delete.key.clone()),
            Request::RequestTxn(inner) => has_uncertainty |= inspect(inner, uncertainty, keys),
            Request::RequestRange(_) => {}
        }
    }
    has_uncertainty
}

/// Reads the intact records of a checkpoint, and takes lost ones from the `older` checkpoint.
async fn records(
    dir: &DataDir,
    manifest: &Manifest,
    older: Option<&Manifest>,
) -> Result<IntactRecords, StorageError> {
    let mut found = readable(dir, manifest).await?;
    let lost = found.records.iter().filter(|record| record.value == LOST_VALUE);
    let lost: BTreeSet<RecordRevision> = lost.map(Record::revision).collect();
    let Some(older) = older else { return Ok(found) };
    if found.gaps.is_empty() && lost.is_empty() {
        return Ok(found);
    }

    // Copy all tombstones too. A recovered record may belong to a deleted key whose tombstone the
    // newer checkpoint has already dropped.
    let fallback = readable(dir, older).await?;
    for record in fallback.records {
        let is_in_gap = found.gaps.iter().any(|gap| gap.contains(&record.main));
        if record.tombstone || lost.contains(&record.revision()) || is_in_gap {
            found.records.push(record);
        }
    }

    // Of two records with the same revision, keep the one that has its value.
    found.records.sort_by_key(|record| (record.revision(), record.value == LOST_VALUE));
    found.records.dedup_by_key(|record| record.revision());

    if !found.gaps.is_empty() {
        // A gap remains wherever the older checkpoint also has a gap or ends too early.
        let mut unknown = fallback.gaps;
        unknown.push(older.revision + 1..=i64::MAX);
        let mut remaining = intersections(&unknown, &found.gaps);

        // A compaction since the older checkpoint may have dropped tombstones that neither has.
        remaining.push(older.revision + 1..=manifest.compact_revision);
        found.gaps = merged(remaining);
    }
    Ok(found)
}

/// The overlap of each of `ranges` with each of `others`. Some of the results may be empty.
fn intersections(
    ranges: &[RangeInclusive<i64>],
    others: &[RangeInclusive<i64>],
) -> Vec<RangeInclusive<i64>> {
    let mut overlaps = Vec::new();
    for range in ranges {
        for other in others {
            overlaps.push(*range.start().max(other.start())..=*range.end().min(other.end()));
        }
    }
    overlaps
}

/// Sorts ranges, drops the empty ones, and joins those that touch.
fn merged(mut gaps: Vec<RangeInclusive<i64>>) -> Vec<RangeInclusive<i64>> {
    gaps.retain(|gap| !gap.is_empty());
    gaps.sort_by_key(|gap| *gap.start());

    let mut joined: Vec<RangeInclusive<i64>> = Vec::new();
    for gap in gaps {
        if let Some(previous) = joined.last_mut()
            && previous.end() + 1 >= *gap.start()
        {
            *previous = *previous.start()..=*previous.end().max(gap.end());
        } else {
            joined.push(gap);
        }
    }
    joined
}

/// Reads the recoverable contents of a checkpoint's data files.
async fn readable(dir: &DataDir, manifest: &Manifest) -> Result<IntactRecords, StorageError> {
    let disk = &**dir.disk();
    let dir = dir.checkpoint_dir();

    let mut all = IntactRecords::default();
    for meta in &manifest.files {
        let mut found = IntactRecords::of(disk, &dir, meta).await?;
        if !found.gaps.is_empty()
            && let Some(records) = fill_gaps(disk, &dir, meta, &found.records).await
        {
            found = IntactRecords { records, gaps: Vec::new() };
        }
        all.records.extend(found.records);
        all.gaps.extend(found.gaps);
    }
    Ok(IntactRecords { gaps: merged(all.gaps), ..all })
}

/// Builds the state machine from a manifest and its records.
fn load(manifest: &Manifest, records: Vec<Record>) -> Result<StateMachine, BadSection> {
    let Manifest { revision, compact_revision, .. } = *manifest;
    let mut restore = Restore::new(None, Restored { revision, compact_revision });
    for Record { main, sub, tombstone, key, create_revision, version, lease, value } in records {
        let record = BorrowedRecord {
            revision: Revision::new(main, sub),
            tombstone,
            key: &key,
            create_revision,
            version,
            lease,
            value: &value,
        };
        restore.take(record, record.digest(), None);
    }

    let store = restore.finish();
    let applied = Position { index: manifest.applied_index, term: manifest.applied_term };
    // The minimum TTL of 1 is irrelevant here, because it applies only to new proposals.
    StateMachine::from_image(store, applied, &manifest.sections, 1)
}

/// Completes the `readable` records of a corrupt data file from its hint file, with `LOST_VALUE`
/// for the missing values. `None` if the hint file is damaged, or belongs to another data file.
///
/// A hint file contains every record, with each value replaced by a summary that starts with the
/// data file's fingerprint.
async fn fill_gaps(
    disk: &dyn Disk,
    dir: &Path,
    meta: &DataFileMeta,
    readable: &[Record],
) -> Option<Vec<Record>> {
    let hints = DataFile::open(disk, &dir.join(HINT_DIR), meta.id).await.ok()?;
    let mut scan = hints.scan();
    let mut readable = readable.iter().peekable();

    let mut all = Vec::new();
    while let Some(hint) = scan.next().await.ok()? {
        let hint = hint.record;
        all.push(match readable.next_if(|record| record.revision() == hint.revision()) {
            Some(record) => record.clone(),
            // A hint with an empty value is already the complete record.
            None if hint.value.is_empty() => hint,
            None if hint.value.starts_with(&meta.fingerprint.to_le_bytes()) => {
                Record { value: Bytes::from_static(LOST_VALUE), ..hint }
            }
            None => return None,
        });
    }

    let is_complete = readable.peek().is_none() && all.len() as u64 == meta.records;
    if is_complete { Some(all) } else { None }
}

/// Passes each key's latest record and value to `take`, in revision order.
fn each_key(state: &StateMachine, mut take: impl FnMut(&RecordRef, &Bytes)) {
    each_record(state, state.store.revision(), |record, value| {
        // The empty key is the placeholder record of a restore with `--bump-revision`.
        if !record.tombstone && !record.key.is_empty() {
            take(record, value);
        }
    });
}

/// Passes each record that a compaction at `compacted` keeps to `take`, in revision order.
fn each_record(state: &StateMachine, compacted: i64, mut take: impl FnMut(&RecordRef, &Bytes)) {
    let mut export = Export::new(Revision::default(), state.store.revision(), compacted);
    while export.position().is_some() {
        export.visit_chunk(&state.store, usize::MAX, |record| {
            let value = match record.value {
                Value::Resident(value) => value,
                Value::Cold(location) => unreachable!("a salvaged value is at {location:?}"),
            };
            take(&record, value);
        });
    }
}

/// Writes the backup file durably: a bbolt database, followed by its SHA-256.
async fn write(
    disk: &dyn Disk,
    path: &Path,
    state: &StateMachine,
    kept: &[EncodedRecord],
) -> io::Result<()> {
    let plan = push_buckets(&mut Writer::planning(), state, kept);
    let mut writer = Writer::writing(plan);
    push_buckets(&mut writer, state, kept);

    let file = disk.create(path).await?;
    // With the smallest piece size, this returns all pages.
    let bytes = writer.take(1);
    file.write_at(0, &bytes).await?;
    file.write_at(bytes.len() as u64, &Sha256::digest(&bytes)).await?;
    file.sync().await?;
    disk.sync_dir(std::path::absolute(path)?.parent().unwrap_or(path)).await
}

/// Passes the whole database to `writer`: the metadata buckets, then `kept` as the `key` bucket.
fn push_buckets(writer: &mut Writer, state: &StateMachine, kept: &[EncodedRecord]) -> Plan {
    for bucket in buckets::small_buckets(state) {
        writer.begin(bucket.name);
        for (key, value) in &bucket.items {
            writer.push(key, Payload::Parts(&[value]));
        }
        writer.end();
    }

    writer.begin(buckets::KEY);
    for EncodedRecord { revision, tombstone, head, value, tail } in kept {
        let (key, length) = record_key(*revision, *tombstone);
        writer.push(&key[..length], Payload::Parts(&[head, value, tail]));
    }
    let last = kept.last().map_or(0, |record| record.revision.main);
    let store = &state.store;
    if let Some(key) = buckets::revision_marker(store.revision(), last, store.compact_revision()) {
        writer.push(&key, Payload::Parts(&[]));
    }
    writer.end();
    writer.finish()
}
