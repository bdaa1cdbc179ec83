//! Writes the records of another cluster as they are, with their revisions and versions.

use crate::mvcc::change::Change;
use crate::mvcc::digest::of_record;
use crate::mvcc::hash_cursor::CompactionHashes;
use crate::mvcc::index::Walk;
use crate::mvcc::key_index::Mark;
use crate::mvcc::log::Version;
use crate::mvcc::numbers::Numbers;
use crate::mvcc::owned::owned;
use crate::mvcc::queue::Queues;
use crate::mvcc::record::Value;
use crate::mvcc::revision::KeyRange;
use crate::mvcc::store::Store;
use bytes::Bytes;
use detcd_proto::mvccpb::KeyValue;

impl Store {
    /// Writes change `sub` of the revision `kv.mod_revision`, which must be later than the store's.
    /// A version of 0 makes a tombstone. Readers see it after `end_copied`.
    ///
    /// Also returns whether a write to this store would have made the same record.
    pub(crate) fn write_copied(&mut self, kv: &KeyValue, sub: u32) -> (Change, bool) {
        let (main, tombstone) = (kv.mod_revision, kv.version == 0);
        assert!(main > self.revision, "a copy of {main} at revision {}", self.revision);
        if self.unfinished == 0 {
            self.revision = main - 1;
            self.live_before = self.live();
        }
        let is_next = sub == self.unfinished;
        self.unfinished = sub + 1;
        let found = self.index.get(&self.keys, &kv.key);
        let newest = found.map(|id| self.keys.entry(id).newest());
        let live = newest.filter(|mark| !mark.tombstone).map(|mark| self.record(mark));
        let (prev, prev_is_cold) = live.map_or((None, false), |record| self.ended(record));
        let expected = prev.as_ref().map_or((main, 1), |kv| (kv.create_revision, kv.version + 1));
        let ended = live.map(|record| self.sum(record));
        match found {
            Some(id) if tombstone && prev.is_some() => {
                return (self.write_delete((main, sub), id), is_next);
            }
            _ if !tombstone && expected == (kv.create_revision, kv.version) => {
                return (self.write_put((main, sub), &kv.key, owned(&kv.value), kv.lease), is_next);
            }
            _ => {}
        }
        // The versions between this record and the one before were compacted.
        self.queues = Queues::default();
        let mark = Mark { main, sub, tombstone };
        let id = found.unwrap_or_else(|| self.keys.add(&kv.key, mark));
        match newest {
            None => self.index.insert(&self.keys, id, !tombstone),
            Some(newest) => {
                if newest.tombstone && !tombstone {
                    self.spare_no_more(main, newest);
                    self.index.set_live(&self.keys, id, true);
                }
                ended.into_iter().for_each(|sum| self.count_garbage(main, sum));
                self.keys.entry_mut(id).push(mark);
            }
        }
        let KeyValue { create_revision, version, lease, .. } = *kv;
        let numbers = Numbers { create_revision, version, lease };
        let digest = of_record((main, sub), numbers, &kv.key, &kv.value);
        let value = Value::Resident(owned(&kv.value));
        self.enter(Version::new((main, sub), id, value, digest), numbers);
        let (kv, sub) = (KeyValue { key: self.keys.bytes(id), ..kv.clone() }, i64::from(sub));
        (Change { kv, prev, prev_is_cold, deleted: tombstone, sub }, false)
    }

    /// Ends the revision of the last `write_copied`.
    pub(crate) fn end_copied(&mut self) {
        assert!(self.unfinished > 0, "revision {} has no record", self.revision + 1);
        (self.revision, self.unfinished) = (self.revision + 1, 0);
    }

    /// The live keys whose lease has a negative id, each with that id.
    pub(crate) fn keys_of_negative_leases(&self) -> Vec<(Bytes, i64)> {
        let zero = Bytes::from_static(b"\0");
        let all = KeyRange::new(&zero, &zero);

        let mut found = Vec::new();
        self.index.visit(&self.keys, all.bounds(), Walk::Live, &mut |id| {
            let newest = self.record(self.keys.entry(id).newest());
            let lease = self.log.numbers(newest).lease;
            if lease < 0 {
                found.push((self.keys.bytes(id), lease));
            }
            true
        });
        found
    }

    /// Raises the revision and the compact revision to those of an imported snapshot.
    pub(crate) fn end_import(&mut self, revision: i64, compact_revision: i64) {
        self.revision = self.revision.max(revision).max(compact_revision);
        if compact_revision > self.compacted {
            self.compact(compact_revision).expect("the revision was raised to it");
            // The store never had the records that these hashes would cover.
            self.compaction_hashes = CompactionHashes::default();
        }
    }
}
