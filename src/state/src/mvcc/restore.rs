//! `Restore`: builds a store from the records of a checkpoint, a snapshot or a backup.

use crate::mvcc::digest::of_record;
use crate::mvcc::hash_cursor::CompactionHashes;
use crate::mvcc::index::Index;
use crate::mvcc::index::cursor::Cursor;
use crate::mvcc::key_index::{KeyId, KeyRevision};
use crate::mvcc::key_table::{KeyTable, Search};
use crate::mvcc::log::Version;
use crate::mvcc::owned::owned;
use crate::mvcc::record::{Location, Record, Swept, Value};
use crate::mvcc::record_meta::RecordMeta;
use crate::mvcc::revision::{Point, Revision};
use crate::mvcc::store::{SharedColdValues, Store};
use bytes::Bytes;

/// The revisions of a restored store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Restored {
    /// The saved current revision. If it is below the newest record's revision or the compact
    /// revision, the restored store uses the highest of these.
    pub revision: i64,
    /// The compact revision, or -1. For an etcd snapshot taken during a compaction, it is the
    /// revision of that compaction.
    pub compact_revision: i64,
}

/// A record to restore. The key and value are borrowed, because most are never copied.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)] // The fields of `Record`.
pub struct BorrowedRecord<'a> {
    pub revision: Revision,
    pub tombstone: bool,
    pub key: &'a [u8],
    pub create_revision: i64,
    pub version: i64,
    pub lease: i64,
    pub value: &'a [u8],
}

impl BorrowedRecord<'_> {
    /// The record's part of the state hash. Slow to compute if the value is large, so the caller
    /// may do it on another thread.
    pub fn digest(&self) -> u64 {
        let revision = (self.revision.main, narrow_sub(self.revision.sub));
        of_record(revision, self.meta(), self.key, self.value)
    }

    fn meta(&self) -> RecordMeta {
        let BorrowedRecord { create_revision, version, lease, .. } = *self;
        if self.tombstone {
            RecordMeta::default()
        } else {
            RecordMeta { create_revision, version, lease }
        }
    }
}

fn narrow_sub(sub: i64) -> u32 {
    u32::try_from(sub).expect("a transaction fits into memory")
}

/// Builds a store from records in ascending order of revision.
///
/// Keys arrive in write order, and random inserts slow down as the index grows. Keys are therefore
/// collected in a hash table, and the index is built at the end.
///
/// Data files may hold far more compacted records than fit in memory. Each one is dropped as soon
/// as its superseding record is loaded, so the store never exceeds its previous peak size.
///
/// Invariant: each key is either in `table` or in the store's index.
pub struct Restore {
    store: Store,
    restored: Restored,
    table: KeyTable,
    cursor: Cursor,
}

impl Restore {
    /// Begins an empty store. `cold` reads the values that stay on disk.
    pub fn new(cold: Option<SharedColdValues>, restored: Restored) -> Restore {
        Restore::with_capacity(cold, restored, 0)
    }

    /// Like `new`, but with a hash table for about `keys` keys, which takes 12 bytes for each.
    /// Further keys are inserted into the index one by one, which is slower.
    pub fn with_capacity(
        cold: Option<SharedColdValues>,
        restored: Restored,
        keys: usize,
    ) -> Restore {
        let mut store = Store::new();
        store.cold = cold;
        Restore { store, restored, table: KeyTable::with_capacity(keys), cursor: Cursor::default() }
    }

    /// Builds a store from all of its records, with their values in memory.
    pub fn from_records(records: impl Iterator<Item = Record>, restored: Restored) -> Store {
        let mut restore = Restore::new(None, restored);
        for record in records {
            restore.push(record, None);
        }
        restore.finish()
    }

    /// Adds the next record, with its value in memory or on disk.
    pub fn push(&mut self, record: Record, location: Option<Location>) {
        let value = self.store.value(&record.value).expect("a restored value can be read");
        let Record { revision, tombstone, create_revision, version, lease, .. } = record;
        let key = &record.key[..];
        let value = &value[..];
        let borrowed =
            BorrowedRecord { revision, tombstone, key, create_revision, version, lease, value };
        self.take(borrowed, borrowed.digest(), location);
    }

    /// Adds the next record, with its digest. With a location, the value stays on disk.
    pub fn take(&mut self, record: BorrowedRecord, digest: u64, location: Option<Location>) {
        let store = &mut self.store;
        let main = record.revision.main;
        assert!(main >= store.revision, "record {main} after revision {}", store.revision);
        store.revision = main;

        if record.tombstone && main < self.restored.compact_revision {
            return self.drop_key(record);
        }

        // Add the revision to its key, with the same accounting as for a write.
        let sub = narrow_sub(record.revision.sub);
        let mark = KeyRevision { main, sub, tombstone: record.tombstone };
        let id = match self.table.search(&store.keys, record.key) {
            Search::Found { id, .. } => {
                self.add_revision(id, mark);
                id
            }
            Search::Vacant(vacancy) => {
                let id = store.keys.add(record.key, mark);
                self.table.insert(vacancy, id);
                id
            }
            Search::Full => self.add_to_index(record.key, mark),
        };

        assert!(record.tombstone || record.version > 0, "a put has a version: {record:?}");
        let value = if record.tombstone {
            Value::Resident(Bytes::new())
        } else if let Some(location) = location {
            Value::Cold(location)
        } else {
            Value::Resident(owned(record.value))
        };
        self.store.add_record(Version::new((main, sub), id, value, digest), record.meta());
    }

    /// Applies a compacted tombstone: removes its key, if that was loaded, and stores nothing.
    fn drop_key(&mut self, tombstone: BorrowedRecord) {
        let BorrowedRecord { revision, key, .. } = tombstone;
        let Store { index, keys, .. } = &mut self.store;
        let found = match self.table.search(keys, key) {
            Search::Found { id, position } => {
                self.table.remove(position);
                Some(id)
            }
            Search::Vacant(_) => None,
            Search::Full => index.get(keys, key).inspect(|&id| {
                // `Index::remove` requires a key that is not live, and invalidates the cursor.
                index.set_live(keys, id, false);
                index.remove(keys, id);
                self.cursor = Cursor::default();
            }),
        };
        if let Some(id) = found {
            self.drop_record(self.store.keys.entry(id).newest(), revision.main);
            self.store.keys.remove(id);
        }

        // Report the tombstone as swept, although it was never in the log.
        self.store.swept_records.push(Swept {
            revision,
            superseded_at: revision.main,
            tombstone: Some(owned(key)),
            bytes: u32::try_from(key.len()).expect("a key is shorter than 4 GiB"),
        });
    }

    /// Removes a compacted record, and takes it out of the store's size and hash.
    fn drop_record(&mut self, mark: KeyRevision, superseded_at: i64) {
        let store = &mut self.store;
        // A tombstone was already counted as garbage when it was added.
        if !mark.tombstone {
            let sum = store.sum(store.record(mark));
            store.totals.remove_put(sum);
        }
        store.remove_record(mark.main, mark.sub, superseded_at);
    }

    /// Adds a revision for a key that does not fit in the hash table, using the index instead.
    fn add_to_index(&mut self, key: &[u8], mark: KeyRevision) -> KeyId {
        let Store { index, keys, .. } = &mut self.store;
        match index.find_near(&mut self.cursor, keys, key) {
            Ok(id) => {
                if keys.entry(id).newest().tombstone != mark.tombstone {
                    index.set_live(keys, id, !mark.tombstone);
                }
                self.add_revision(id, mark);
                id
            }
            Err(at) => {
                let id = keys.add(key, mark);
                index.insert_near(&mut self.cursor, keys, at, id, !mark.tombstone);
                id
            }
        }
    }

    /// Adds a revision to a key that has one already, and accounts for the one that it replaces.
    fn add_revision(&mut self, id: KeyId, mark: KeyRevision) {
        let store = &mut self.store;
        let newest = store.keys.entry(id).newest();
        // `mark` may be a tombstone too, if the put between the two was compacted away.
        if newest.tombstone {
            store.supersede_tombstone(mark.main, newest);
        }
        store.keys.entry_mut(id).push(mark);

        // The replaced record is dropped now if it is compacted, or else counted as future garbage.
        if mark.main <= self.restored.compact_revision {
            store.keys.entry_mut(id).pop_oldest();
            self.drop_record(newest, mark.main);
        } else if !newest.tombstone {
            let sum = store.sum(store.record(newest));
            store.totals.count_garbage(mark.main, sum);
        }
    }

    /// The compacted records that were dropped since the last call.
    pub fn take_swept(&mut self) -> Vec<Swept> {
        self.store.take_swept()
    }

    /// Replaces the hash table with an index of all keys. This sorts them, so the caller may do it
    /// on another thread. Otherwise `finish` does it.
    pub fn build_index(&mut self) {
        // Without a table, all keys are in the index already.
        if !self.table.has_slots() {
            return;
        }

        // Free these first, because the sort needs memory too.
        self.table = KeyTable::default();
        self.store.index = Index::default();
        self.cursor = Cursor::default();

        self.store.index = Index::build(&self.store.keys);
    }

    /// See `Store::key_memory_bytes`.
    pub fn key_memory_bytes(&self) -> usize {
        self.store.key_memory_bytes()
    }

    /// The number of records kept so far.
    pub fn records(&self) -> usize {
        self.store.record_count()
    }

    /// Returns the store, compacted and at the revision that `restored` names.
    pub fn finish(mut self) -> Store {
        self.build_index();

        let restored = self.restored;
        let store = &mut self.store;
        store.revision = store.revision.max(restored.revision).max(restored.compact_revision);
        if restored.compact_revision > store.compacted {
            store.compact(restored.compact_revision).expect("the revision was raised to it");
            // Cancel the hash that `compact` scheduled: the records it covers may be long gone.
            store.compaction_hashes = CompactionHashes::default();

            // `take` has already dropped everything that the sweep would remove.
            store.swept = store.compacted;
            store.sweep_position = Point { main: store.compacted, sub: 0 };
        }
        self.store
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: usize = 500;
    const LAST: i64 = 1000;

    /// Puts and deletes of scattered keys, three in each revision.
    fn history() -> impl Iterator<Item = Record> {
        (6..3 * LAST).map(|number| {
            let tombstone = number % 7 == 0;
            let or_zero = |field| if tombstone { 0 } else { field };
            Record {
                revision: Revision::new(number / 3, number % 3),
                tombstone,
                key: format!("key {}", number / 2 * 7919 % KEYS as i64).into(),
                create_revision: or_zero(2),
                version: or_zero(number),
                lease: 0,
                value: Value::Resident(vec![7; or_zero(number % 5) as usize].into()),
            }
        })
    }

    fn restore_with_capacity(keys: usize, compact_revision: i64) -> Store {
        let restored = Restored { revision: LAST, compact_revision };
        let mut restore = Restore::with_capacity(None, restored, keys);
        history().for_each(|record| restore.push(record, None));
        restore.finish()
    }

    #[test]
    fn restored_store_is_independent_of_key_table_capacity() {
        // -1 means never compacted. With capacity 0, all keys go straight into the index.
        for compact_revision in [-1, LAST / 2, LAST] {
            for capacity in [1, KEYS / 3, KEYS, 10 * KEYS] {
                let expected = restore_with_capacity(0, compact_revision);
                let store = restore_with_capacity(capacity, compact_revision);

                assert_eq!(store.take_work(), expected.take_work());
                assert_eq!(store.state_hash(), expected.state_hash());
                assert_eq!(store.live_bytes(), expected.live_bytes());
                assert_eq!(store.key_count(), expected.key_count());
                assert_eq!(store.key_memory_bytes(), expected.key_memory_bytes());
                let first = Revision::default();
                assert!(store.records(first).eq(expected.records(first)));
                store.assert_invariants(std::iter::empty());
            }
        }
    }

    #[test]
    fn dropping_records_while_loading_equals_compacting_afterwards() {
        for compact_revision in (2..30).chain([LAST / 2, LAST - 1]) {
            let mut store = restore_with_capacity(KEYS / 3, compact_revision);
            let mut expected = restore_with_capacity(0, -1);
            expected.compact(compact_revision).unwrap();
            assert_equal_after_sweep(&mut store, &mut expected);

            // A later compaction must also have the same effect on both.
            store.compact(LAST).unwrap();
            expected.compact(LAST).unwrap();
            assert_equal_after_sweep(&mut store, &mut expected);
        }
    }

    /// Finishes both sweeps, then compares the hashes, the sizes and the records that were removed.
    fn assert_equal_after_sweep(store: &mut Store, expected: &mut Store) {
        let [found, expected] = [store, expected].map(|store| {
            while store.compact_step(usize::MAX) {}
            store.assert_invariants(std::iter::empty());
            let mut swept: Vec<_> = store.take_swept().iter().map(|it| it.revision).collect();
            swept.sort();
            (store.state_hash(), store.record_count(), store.keys.len(), swept)
        });
        assert_eq!(found, expected);
    }

    #[test]
    fn compacted_records_do_not_accumulate_while_loading() {
        let mut restore = Restore::new(None, Restored { revision: LAST, compact_revision: LAST });
        for record in history() {
            restore.push(record, None);
            assert!(restore.records() <= KEYS);
        }
    }

    /// One transaction can delete, recreate and delete a key. A checkpoint keeps both tombstones.
    #[test]
    fn only_the_last_tombstone_of_a_key_at_the_compact_revision_counts() {
        let tombstone = history().find(|record| record.tombstone).unwrap();
        let at = |sub: &i64| Record { revision: Revision::new(5, *sub), ..tombstone.clone() };
        let restored = Restored { revision: 5, compact_revision: 5 };

        let both = Restore::from_records([0, 2].iter().map(at), restored);
        let last = Restore::from_records([2].iter().map(at), restored);
        assert_eq!(both.state_hash(), last.state_hash());
    }
}
