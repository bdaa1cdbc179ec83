//! Makes a backup of all that can be read in a damaged directory, also in corrupt data files.
//!
//! Such a state is none that the cluster ever had. So it does not go back into the directory: a
//! restore makes a new cluster of it.

use super::{Checkpoints, ReadableLog, Salvage};
use crate::bbolt::{Payload, Writer};
use crate::data_dir::DataDir;
use crate::data_file::readable::Readable;
use crate::data_file::{DataFile, DataFileMeta, HINT_DIR};
use crate::error::StorageError;
use crate::manifest::Manifest;
use crate::record::{Record, RecordRevision};
use crate::segment;
use crate::vote::VoteFiles;
use bytes::Bytes;
use detcd_env::Disk;
use detcd_proto::etcdserverpb::compare::CompareTarget;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{Compare, TxnRequest};
use detcd_raft::{Entry, EntryKind};
use detcd_state::alarm::Alarms;
use detcd_state::apply::buckets::{self, put_record_head, put_record_tail, record_key};
use detcd_state::apply::request::{self, Op};
use detcd_state::apply::{Outcome, Position, StateMachine};
use detcd_state::lease::Lessor;
use detcd_state::membership::Members;
use detcd_state::mvcc::{BorrowedRecord, RecordRef, Restore, Restored, Revision, Store, Value};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

/// Stands for a lost value while the log is applied, so that compares still see its key.
const LOST_VALUE: &[u8] = b"\0detcd: this value is lost\0";

/// What a salvaged backup has, and what it lacks.
#[derive(Debug, Default)]
pub struct SalvagedBackup {
    /// Its revision. It has no history before that.
    pub revision: i64,
    /// The number of its keys.
    pub keys: u64,
    /// The keys that are left out, because their last value is lost.
    pub lost_keys: Vec<Bytes>,
    /// Revisions with lost records whose keys are not known.
    pub gaps: Vec<RangeInclusive<i64>>,
    /// The keys of transactions in the log that may have taken another branch because of the loss.
    /// After a gap any may: an entry that finds no key to delete takes no revision. Behind a
    /// hole in the log, also the keys of refused writes: the hole may have granted their lease.
    pub doubtful_keys: BTreeSet<Bytes>,
}

impl Salvage {
    /// Prefers a checkpoint with corrupt data files, if that and the log after it reach further.
    /// The result is only for `write_backup`.
    ///
    /// # Errors
    /// As `read`.
    pub fn with_corrupt_files(
        self,
        dir: &DataDir,
        votes: &VoteFiles,
    ) -> Result<Salvage, StorageError> {
        let Some(newest) = self.corrupt_checkpoints.first().cloned() else { return Ok(self) };
        let names = segment::names(&**dir.disk(), &dir.wal_dir())?;
        let found = Checkpoints { intact: Some(newest), ..Checkpoints::default() };
        let other = Salvage::of(dir, votes, self.metadata, &names, found)?;
        if other.kept() <= self.kept() {
            return Ok(self);
        }
        let older = self.corrupt_checkpoints.into_iter().nth(1).or(self.checkpoint);
        Ok(Salvage { damage: self.damage, older, ..other })
    }

    /// Applies `log` to what is left of the checkpoint, and writes the last value of each key to a
    /// new file on `target`, in etcd's format. The whole state is in memory meanwhile.
    ///
    /// # Errors
    /// When the file exists or can't be written, or the state can't be built.
    pub async fn write_backup(
        &self,
        dir: &DataDir,
        log: &ReadableLog,
        target: &dyn Disk,
        path: &Path,
    ) -> Result<SalvagedBackup, String> {
        let mut backup = SalvagedBackup::default();
        let mut lacks_values = false;
        let mut state = match &self.checkpoint {
            Some(manifest) => {
                let found = records(dir, manifest, self.older.as_ref()).await;
                let Readable { records, gaps } = found.map_err(|error| error.to_string())?;
                lacks_values = records.iter().any(|record| record.value == LOST_VALUE);
                backup.gaps = gaps;
                load(manifest, records)?
            }
            None => StateMachine::new(
                Store::new(),
                Lessor::new(1),
                Members::default(),
                Alarms::default(),
            ),
        };

        let mut is_behind_hole = false;
        for entry in &log.entries {
            let lost_count = entry.index - state.applied().index - 1;
            state.skip_lost_entries(lost_count);
            is_behind_hole |= lost_count > 0;

            let refused = |what| format!("entry {} can't be applied: {what}", entry.index);
            let mut applying = state.begin(entry, Duration::ZERO).map_err(refused)?;
            let applied = state.go_on(&mut applying, &mut usize::MAX.clone());
            let outcome = applied.expect("all values are in memory").expect("there is no bound");

            let doubt = if is_behind_hole {
                Doubt::LostEntries
            } else if !backup.gaps.is_empty() {
                Doubt::LostRevisions
            } else if lacks_values {
                Doubt::LostValues
            } else {
                Doubt::None
            };
            track_doubt(&mut backup.doubtful_keys, entry, &outcome, doubt);
        }

        state.migration.check_imported().map_err(|error| error.to_string())?;
        backup.revision = state.store.revision();
        let _compacted_already = state.store.compact(backup.revision);
        // A key whose lease has ended was deleted with it, in a gap.
        let is_kept = |lease| backup.gaps.is_empty() || lease == 0 || state.lessor.exists(lease);
        let mut kept = Vec::new();
        each_key(&state, |record, value| {
            if value == LOST_VALUE {
                backup.lost_keys.push(Bytes::copy_from_slice(record.key));
            } else if is_kept(record.lease) {
                let (mut head, mut tail) = (Vec::new(), Vec::new());
                put_record_head(record, &mut head);
                put_record_tail(record.lease, &mut tail);
                kept.push((record.revision, [head.into(), value.clone(), tail.into()]));
            }
        });
        backup.keys = kept.len() as u64;
        backup.lost_keys.sort();
        let written = write(target, path, &state, &kept).await;
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        Ok(backup)
    }
}

/// Why an entry may have another outcome now than it had in the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Doubt {
    None,
    LostValues,
    LostRevisions,
    LostEntries,
}

impl Doubt {
    fn affects(self, compare: &Compare) -> bool {
        match self {
            Doubt::None => false,
            Doubt::LostValues => compare.target() == CompareTarget::Value,
            Doubt::LostRevisions | Doubt::LostEntries => true,
        }
    }
}

/// Adds the keys that an entry may have written otherwise, or removes those that it has settled.
fn track_doubt(doubtful: &mut BTreeSet<Bytes>, entry: &Entry, outcome: &Outcome, doubt: Doubt) {
    if entry.kind != EntryKind::Normal {
        return;
    }

    let mut is_doubtful = doubt == Doubt::LostEntries && outcome.result.is_err();
    let mut named = Vec::new();
    match request::try_decode(&entry.data).ok().and_then(|request| request.op) {
        Some(Op::Txn(txn)) => is_doubtful |= inspect(&txn, doubt, &mut named),
        Some(Op::Put(put)) => {
            is_doubtful |= put.ignore_value && doubt != Doubt::None;
            named.push(put.key);
        }
        Some(Op::DeleteRange(delete)) => named.push(delete.key),
        Some(_) | None => {}
    }

    let changes = outcome.revisions.iter().flat_map(|revision| revision.changes.iter());
    let changed = changes.map(|change| change.kv.key.clone());
    if is_doubtful {
        doubtful.extend(changed.chain(named));
    } else {
        for key in changed {
            doubtful.remove(&key);
        }
    }
}

/// Whether a transaction has a doubtful compare. Adds the keys that any of its branches writes.
fn inspect(txn: &TxnRequest, doubt: Doubt, keys: &mut Vec<Bytes>) -> bool {
    let mut has_doubt = txn.compare.iter().any(|compare| doubt.affects(compare));
    for request in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
        match request {
            Request::RequestPut(put) => keys.push(put.key.clone()),
            Request::RequestDeleteRange(delete) => keys.push(delete.key.clone()),
            Request::RequestTxn(inner) => has_doubt |= inspect(inner, doubt, keys),
            Request::RequestRange(_) => {}
        }
    }
    has_doubt
}

/// What is left of the records of a checkpoint, with those that `older` has in its gaps.
async fn records(
    dir: &DataDir,
    manifest: &Manifest,
    older: Option<&Manifest>,
) -> Result<Readable, StorageError> {
    let mut found = readable(dir, manifest).await?;
    let lost = found.records.iter().filter(|record| record.value == LOST_VALUE);
    let lost: BTreeSet<RecordRevision> = lost.map(Record::revision).collect();
    let Some(older) = older.filter(|_| !found.gaps.is_empty() || !lost.is_empty()) else {
        return Ok(found);
    };
    let Readable { records, gaps } = readable(dir, older).await?;
    // A version in a gap may be dead, and the newer checkpoint may have dropped its tombstone.
    let is_wanted = |record: &Record| {
        record.tombstone
            || lost.contains(&record.revision())
            || found.gaps.iter().any(|gap| gap.contains(&record.main))
    };
    let wanted: Vec<Record> = records.into_iter().filter(is_wanted).collect();
    found.records.extend(wanted);
    found.records.sort_by_key(|record| (record.revision(), record.value == LOST_VALUE));
    found.records.dedup_by_key(|record| record.revision());
    if !found.gaps.is_empty() {
        // Tombstones after the older checkpoint are unknown if a compaction has passed them.
        let dropped = older.revision + 1..=manifest.compact_revision;
        let unknown = gaps.iter().cloned().chain([older.revision + 1..=i64::MAX]);
        let both = unknown.flat_map(|one| {
            found
                .gaps
                .iter()
                .map(move |gap| *one.start().max(gap.start())..=*one.end().min(gap.end()))
        });
        found.gaps = merged(both.chain([dropped]).collect());
    }
    Ok(found)
}

/// Sorts ranges, and joins those that touch.
fn merged(mut gaps: Vec<RangeInclusive<i64>>) -> Vec<RangeInclusive<i64>> {
    gaps.retain(|gap| !gap.is_empty());
    gaps.sort_by_key(|gap| *gap.start());
    gaps.dedup_by(|gap, before| {
        let touches = before.end() + 1 >= *gap.start();
        if touches {
            *before = *before.start()..=*before.end().max(gap.end());
        }
        touches
    });
    gaps
}

/// What can be read in the data files of one checkpoint.
async fn readable(dir: &DataDir, manifest: &Manifest) -> Result<Readable, StorageError> {
    let (disk, dir, mut all) = (&**dir.disk(), dir.checkpoint_dir(), Readable::default());
    for meta in &manifest.files {
        let mut found = Readable::of(disk, &dir, meta)?;
        if !found.gaps.is_empty()
            && let Some(records) = fill_gaps(disk, &dir, meta, &found.records).await
        {
            found = Readable { records, gaps: Vec::new() };
        }
        all.records.extend(found.records);
        all.gaps.extend(found.gaps);
    }
    Ok(Readable { gaps: merged(all.gaps), ..all })
}

/// The state of a checkpoint that has these records.
fn load(manifest: &Manifest, records: Vec<Record>) -> Result<StateMachine, String> {
    let mut restore = Restore::new(None);
    for Record { main, sub, tombstone, key, create_revision, version, lease, value } in records {
        let (revision, key, value) = (Revision::new(main, sub), &key[..], &value[..]);
        let record =
            BorrowedRecord { revision, tombstone, key, create_revision, version, lease, value };
        restore.take(record, record.digest(), None);
    }
    let Manifest { revision, compact_revision, .. } = *manifest;
    let store = restore.finish(Restored { revision, compact_revision });
    let applied = Position { index: manifest.applied_index, term: manifest.applied_term };
    StateMachine::from_image(store, applied, &manifest.sections, 1).map_err(|bad| bad.to_string())
}

/// All records of a data file, if it has an intact hint file. That has each record with a summary
/// of its value, which begins with the fingerprint of the data file.
async fn fill_gaps(
    disk: &dyn Disk,
    dir: &Path,
    meta: &DataFileMeta,
    readable: &[Record],
) -> Option<Vec<Record>> {
    let hints = DataFile::open(disk, &dir.join(HINT_DIR), meta.id).await.ok()?;
    let (mut scan, mut readable, mut all) = (hints.scan(), readable.iter().peekable(), Vec::new());
    while let Some(hint) = scan.next().await.ok()? {
        let hint = hint.record;
        all.push(match readable.next_if(|record| record.revision() == hint.revision()) {
            Some(record) => record.clone(),
            None if hint.value.is_empty() => hint,
            None if hint.value.starts_with(&meta.fingerprint.to_le_bytes()) => {
                Record { value: Bytes::from_static(LOST_VALUE), ..hint }
            }
            None => return None,
        });
    }
    (readable.peek().is_none() && all.len() as u64 == meta.records).then_some(all)
}

/// Passes the last record of each key to `take`, with its value, in the order of their revisions.
fn each_key(state: &StateMachine, mut take: impl FnMut(&RecordRef, &Bytes)) {
    let (revision, mut next) = (state.store.revision(), Some(Revision::default()));
    let mut each = |record: RecordRef| match record.value {
        Value::Resident(value) if !record.tombstone && !record.key.is_empty() => {
            take(&record, value)
        }
        Value::Resident(_) => {}
        Value::Cold(location) => unreachable!("a salvaged value is at {location:?}"),
    };
    while let Some(from) = next {
        next = state.store.each_record_at(from, revision, revision, usize::MAX, &mut each);
    }
}

/// `kept` has the revision and the encoded parts of each record.
async fn write(
    disk: &dyn Disk,
    path: &Path,
    state: &StateMachine,
    kept: &[(Revision, [Bytes; 3])],
) -> io::Result<()> {
    let fill = |writer: &mut Writer| {
        for bucket in buckets::small_buckets(state) {
            writer.begin(bucket.name);
            bucket.items.iter().for_each(|(key, value)| writer.push(key, Payload::Parts(&[value])));
            writer.end();
        }
        writer.begin(buckets::KEY);
        for (revision, [head, value, tail]) in kept {
            let (key, length) = record_key(*revision, false);
            writer.push(&key[..length], Payload::Parts(&[head, value, tail]));
        }
        writer.end();
        writer.finish()
    };
    let mut writer = Writer::writing(fill(&mut Writer::planning()));
    fill(&mut writer);
    let (file, bytes) = (disk.create(path)?, writer.take(1));
    file.write_at(0, &bytes)?;
    file.write_at(bytes.len() as u64, &Sha256::digest(&bytes))?;
    file.sync().await?;
    disk.sync_dir(std::path::absolute(path)?.parent().unwrap_or(path)).await
}
