//! `Store`: every version of every key since the last compaction. Values are in memory or on disk.

use crate::mvcc::change::{Change, ColdValue};
use crate::mvcc::digest::of_record;
use crate::mvcc::hash_cursor::CompactionHashes;
use crate::mvcc::index::Index;
use crate::mvcc::jumps::Jumps;
use crate::mvcc::key_index::{KeyId, KeyRevision, Keys};
use crate::mvcc::log::{RevisionLog, Version};
use crate::mvcc::next_pages::NextPages;
use crate::mvcc::pins::Pins;
use crate::mvcc::queue::Queues;
use crate::mvcc::record::{ColdValues, Swept, Value};
use crate::mvcc::record_meta::RecordMeta;
use crate::mvcc::revision::Point;
use crate::mvcc::sums::Sum;
use crate::mvcc::totals::Totals;
use bytes::Bytes;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::{Error, Result};
use std::sync::Arc;

/// The bytes that the quota counts for a record besides its key and its value. All members must use
/// the same number, because the result is part of the replicated state.
pub(crate) const RECORD_OVERHEAD_BYTES: u64 = 96;

/// The version of the computation behind `state_hash`. Hashes of different versions can't be
/// compared.
pub const STATE_HASH_VERSION: u32 = 1;

/// Reads the values that are not in memory.
pub(crate) type SharedColdValues = Arc<dyn ColdValues + Send + Sync>;

/// The multi-version store.
///
/// Invariants:
/// - Every key in `index` has at least one record in `log`; `keys` lists exactly the records of
///   each key that `log` holds.
/// - Responses at a revision not below `compacted` do not depend on how far the physical removal of
///   records (`swept`) has come, and neither do `live_bytes` and `state_hash`.
/// - `revision` never decreases.
/// - While a transaction is under way, its changes have a revision after `revision`: readers at a
///   revision, `live_bytes` and `state_hash` do not see them.
pub struct Store {
    pub(super) log: RevisionLog,
    pub(super) keys: Keys,
    pub(super) index: Index,
    pub(super) queues: Queues,
    pub(super) next_pages: NextPages,
    pub(super) revision: i64,
    pub(super) jumps: Jumps,
    /// The number of changes made by the in-progress transaction.
    pub(super) unfinished: u32,
    /// Whether the in-progress transaction has attached a key to a lease or detached one.
    pub(super) changes_lease_keys: bool,
    /// The revisions pinned by readers. The sweep does not remove records that are visible at these
    /// revisions.
    pub(super) pins: Pins,
    pub(super) compacted: i64,
    /// Physical removal is complete for a compaction at this revision.
    pub(super) swept: i64,
    /// The position at which the sweep continues.
    pub(super) sweep_position: Point,
    pub(super) totals: Totals,
    pub(super) compaction_hashes: CompactionHashes,
    pub(super) cold: Option<SharedColdValues>,
    pub(super) resident_bytes: u64,
    /// Records that were physically removed since the last call of `take_swept`.
    pub(super) swept_records: Vec<Swept>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("revision", &self.revision)
            .field("compacted", &self.compacted)
            .field("keys", &self.key_count())
            .field("records", &self.record_count())
            .finish_non_exhaustive()
    }
}

impl Default for Store {
    fn default() -> Store {
        Store::new()
    }
}

impl Store {
    /// An empty store, at revision 1 and, as in etcd, with compact revision -1 until the first
    /// compaction.
    pub fn new() -> Store {
        Store {
            log: RevisionLog::default(),
            keys: Keys::default(),
            index: Index::default(),
            queues: Queues::default(),
            next_pages: NextPages::default(),
            revision: 1,
            jumps: Jumps::default(),
            unfinished: 0,
            changes_lease_keys: false,
            pins: Pins::default(),
            compacted: -1,
            swept: -1,
            sweep_position: Point { main: 0, sub: 0 },
            totals: Totals::default(),
            compaction_hashes: CompactionHashes::default(),
            cold: None,
            resident_bytes: 0,
            swept_records: Vec::new(),
        }
    }

    /// Raises the revision without writing a record.
    pub(crate) fn skip_revisions(&mut self, count: u64) {
        self.revision = self.revision.saturating_add_unsigned(count);
    }

    /// The completed jumps, and whether one is pending.
    pub fn jumps(&self) -> &Jumps {
        &self.jumps
    }

    /// Sets the jumps of a store that was loaded from a checkpoint.
    pub(crate) fn set_jumps(&mut self, jumps: Jumps) {
        self.jumps = jumps;
    }

    /// Jumps to the `proposed` revision, or by a fixed distance if the store has reached it.
    pub(crate) fn jump(&mut self, proposed: i64) {
        self.revision = self.jumps.push(self.revision, proposed);
    }

    /// The revision before the last `count` writes. Skipped revisions do not count, or a single
    /// jump would exceed any retention.
    pub fn revision_before(&self, count: i64) -> i64 {
        self.jumps.count_back(self.revision, count)
    }

    /// The revision of the last transaction that changed something, or of a later jump.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Whether a transaction has made changes and is not complete.
    pub(crate) fn is_writing(&self) -> bool {
        self.unfinished > 0
    }

    /// The approximate number of records and keys that were looked at or changed since the last
    /// call.
    pub fn take_work(&self) -> u64 {
        self.log.work.take() + self.index.work.take()
    }

    /// The revision of the last compaction; -1 if there was none.
    pub fn compact_revision(&self) -> i64 {
        self.compacted
    }

    /// The size counted against the quota: the key, value and overhead of every uncompacted record.
    /// It depends only on the applied state.
    pub fn live_bytes(&self) -> u64 {
        self.totals.live().bytes
    }

    /// A hash of the store's replicated data: the revision, the compact revision, and all
    /// uncompacted records, regardless of order.
    pub fn state_hash(&self) -> u64 {
        self.totals.state_hash(self.revision, self.compacted)
    }

    /// Includes the result of a complete recheck in the state hash, so that other members see it.
    pub fn set_corruption(&mut self, corruption: u64) {
        self.totals.corruption = corruption;
    }

    /// Whether the last recheck found corruption.
    pub fn is_corrupt(&self) -> bool {
        self.totals.corruption != 0
    }

    /// The number of live keys.
    pub fn key_count(&self) -> u64 {
        self.index.live()
    }

    /// The number of records in the log, including compacted records that the sweep has not removed
    /// yet.
    pub(crate) fn record_count(&self) -> usize {
        self.log.len()
    }

    /// The version of `key` that a reader at `revision` sees; none if the revision is compacted.
    /// Panics if the value is on disk and cannot be read now.
    ///
    /// The version before a change is `value_at(key, mod_revision - 1)`.
    pub fn value_at(&self, key: &[u8], revision: i64) -> Option<KeyValue> {
        if revision < self.compacted {
            return None;
        }
        let id = self.index.get(&self.keys, key)?;
        let record = self.visible_at(id, Point::after(revision))?;
        match self.key_value(record) {
            Ok(kv) => Some(kv),
            Err(error) => panic!("the value of revision {} of a key: {error}", record.main),
        }
    }

    /// Reads the version that a change replaced, with its value. The revision before it must
    /// not be compacted, or the caller must have pinned it.
    pub(super) fn read_prev(&self, change: &Change) -> Result<Option<KeyValue>> {
        let mut prev = change.prev.clone();
        if let (Some(prev), Some(ColdValue { sub, .. })) = (&mut prev, change.cold_prev) {
            self.check_prev_not_swept(change)?;
            let record = self.record_found_earlier(prev.mod_revision, sub)?;
            prev.value = self.value(&record.value)?;
        }
        Ok(prev)
    }

    /// Fails with `Compacted` if the sweep may have removed a version that was replaced in the
    /// revision of `change`.
    pub(super) fn check_prev_not_swept(&self, change: &Change) -> Result<()> {
        self.check_not_swept(Point { main: change.kv.mod_revision, sub: 0 })
    }

    /// The record of key `id` that a reader at `point` sees.
    pub(super) fn visible_at(&self, id: KeyId, point: Point) -> Option<&Version> {
        self.revision_at(id, point).map(|mark| self.record(mark))
    }

    /// The revision of key `id` that a reader at `point` sees. It is cheaper than the record.
    pub(super) fn revision_at(&self, id: KeyId, point: Point) -> Option<KeyRevision> {
        self.keys.entry(id).before(point.main, point.sub).filter(|mark| !mark.tombstone)
    }

    /// The record for one revision of a key.
    pub(super) fn record(&self, mark: KeyRevision) -> &Version {
        self.log.find(mark.main, mark.sub).expect("every revision of a key has its record")
    }

    /// A record that an earlier step of a read has found. Fails with `Compacted` if it is gone,
    /// which can happen despite a pin if this store has replaced a corrupt one.
    pub(super) fn record_found_earlier(&self, main: i64, sub: u32) -> Result<&Version> {
        self.log.find(main, sub).ok_or(Error::Compacted)
    }

    /// Converts a record to an API `KeyValue`, omitting the value.
    pub(super) fn without_value(&self, record: &Version) -> KeyValue {
        let RecordMeta { create_revision, version, lease } = self.log.meta(record);
        KeyValue {
            key: self.keys.bytes(record.key),
            create_revision,
            mod_revision: record.main,
            version,
            value: Bytes::new(),
            lease,
        }
    }

    pub(super) fn key_value(&self, record: &Version) -> Result<KeyValue> {
        let mut kv = self.without_value(record);
        kv.value = self.value(&record.value)?;
        Ok(kv)
    }

    /// The bytes of a value. Fails with `Unreadable` if it is on disk and can't be read now.
    pub(super) fn value(&self, value: &Value) -> Result<Bytes> {
        match value {
            Value::Resident(bytes) => Ok(bytes.clone()),
            Value::Cold(location) => {
                let cold = self.cold.as_ref().expect("a store with cold values can read them");
                let bytes = cold.read(*location)?;
                assert_eq!(bytes.len(), location.len as usize, "value at {location:?}");
                Ok(bytes)
            }
        }
    }

    /// Converts a record to the `(prev, cold_prev)` fields of the change that supersedes it.
    /// Never reads from disk, so a cold value is left empty.
    pub(super) fn as_prev(&self, record: &Version) -> (Option<KeyValue>, Option<ColdValue>) {
        if record.tombstone() {
            return (None, None);
        }
        let (kv, cold) = self.with_resident_value(record);
        (Some(kv), cold)
    }

    /// Converts a record to an API `KeyValue`. A cold value is left empty, and identified instead.
    pub(super) fn with_resident_value(&self, record: &Version) -> (KeyValue, Option<ColdValue>) {
        let kv = self.without_value(record);
        match &record.value {
            Value::Resident(bytes) => (KeyValue { value: bytes.clone(), ..kv }, None),
            Value::Cold(location) => (kv, Some(ColdValue { sub: record.sub, len: location.len })),
        }
    }

    /// Writes a put as change `sub` of transaction `main`.
    pub(super) fn write_put(
        &mut self,
        (main, sub): (i64, u32),
        key: &[u8],
        value: Bytes,
        lease: i64,
    ) -> Change {
        let mark = KeyRevision { main, sub, tombstone: false };
        let found = self.index.get(&self.keys, key);
        let mut prev = None;
        let mut cold_prev = None;
        let mut create_revision = main;
        let mut version = 1;

        let id = match found {
            Some(id) => {
                let newest = self.keys.entry(id).newest();
                if newest.tombstone {
                    // The key was deleted, and is created again.
                    self.supersede_tombstone(main, newest);
                    self.index.set_live(&self.keys, id, true);
                    self.queues.created(key, main, id);
                } else {
                    // The key is live. Its current version becomes garbage.
                    let record = self.record(newest);
                    (prev, cold_prev) = self.as_prev(record);
                    let before = self.log.meta(record);
                    create_revision = before.create_revision;
                    version = before.version + 1;
                    let sum = self.sum(record);
                    self.totals.count_garbage(main, sum);
                }
                self.keys.entry_mut(id).push(mark);
                id
            }
            None => {
                let id = self.keys.add(key, mark);
                self.index.insert(&self.keys, id, true);
                self.queues.created(key, main, id);
                id
            }
        };

        self.append((main, sub), id, RecordMeta { create_revision, version, lease }, value.clone());
        let key = self.keys.bytes(id);
        let kv = KeyValue { key, create_revision, mod_revision: main, version, value, lease };
        Change { kv, cold_value: None, prev, cold_prev, deleted: false, sub: i64::from(sub) }
    }

    /// Writes a tombstone on a live key as change `sub` of transaction `main`.
    pub(super) fn write_delete(&mut self, (main, sub): (i64, u32), id: KeyId) -> Change {
        let deleted = self.record(self.keys.entry(id).newest());
        assert!(!deleted.tombstone(), "a delete at {main}.{sub} of a key that is deleted");
        let (prev, cold_prev) = self.as_prev(deleted);
        let created = self.log.meta(deleted).create_revision;
        let sum = self.sum(deleted);
        self.totals.count_garbage(main, sum);

        let mark = KeyRevision { main, sub, tombstone: true };
        self.keys.entry_mut(id).push(mark);
        self.index.set_live(&self.keys, id, false);
        self.queues.deleted(self.keys.key(id), created, id);
        self.append((main, sub), id, RecordMeta::default(), Bytes::new());

        let key = prev.as_ref().expect("the key was live").key.clone();
        let kv = KeyValue { key, mod_revision: main, ..KeyValue::default() };
        Change { kv, cold_value: None, prev, cold_prev, deleted: true, sub: i64::from(sub) }
    }

    /// Adds a new record to the log, and to the store's total size and hash.
    fn append(&mut self, (main, sub): (i64, u32), id: KeyId, meta: RecordMeta, value: Bytes) {
        let digest = of_record((main, sub), meta, self.keys.key(id), &value);
        self.add_record(Version::new((main, sub), id, Value::Resident(value), digest), meta);
    }

    /// Like `append`, for a record that already has its digest.
    pub(super) fn add_record(&mut self, record: Version, meta: RecordMeta) {
        self.resident_bytes += record.value.resident_bytes();
        let sum = self.sum(&record);
        if meta.version == 0 {
            self.totals.add_tombstone(record.main, sum);
        } else {
            self.totals.add_put(sum);
        }
        self.log.push(record, meta);
    }

    /// Computes a record's digest (its contribution to the state hash), using `value` as its value.
    pub(super) fn digest(&self, record: &Version, value: &[u8]) -> u64 {
        let key = self.keys.key(record.key);
        of_record((record.main, record.sub), self.log.meta(record), key, value)
    }

    /// A record's contribution to `live_bytes` and the state hash.
    pub(super) fn sum(&self, record: &Version) -> Sum {
        let payload = self.keys.key(record.key).len() + record.value.len();
        Sum { bytes: payload as u64 + RECORD_OVERHEAD_BYTES, hash: record.digest }
    }

    /// Accounts for a put at `main` on a deleted key. A compaction at `main` normally keeps the
    /// tombstones of that revision, but not one that the same transaction has overwritten.
    pub(super) fn supersede_tombstone(&mut self, main: i64, tombstone: KeyRevision) {
        if tombstone.main == main {
            let sum = self.sum(self.record(tombstone));
            self.totals.count_overwritten_tombstone(main, sum);
        }
    }
}
