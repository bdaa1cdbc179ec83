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
    /// The second result is false if the record does not follow from the store's content: a normal
    /// write would have given it another sub revision, create revision or version.
    pub(crate) fn write_copied(&mut self, kv: &KeyValue, sub: u32) -> (Change, bool) {
        let main = kv.mod_revision;
        let tombstone = kv.version == 0;
        assert!(main > self.revision, "a copy of {main} at revision {}", self.revision);

        // The first record of a revision begins a transaction, possibly after a gap.
        if self.unfinished == 0 {
            self.revision = main - 1;
            self.live_before = self.live();
        }
        let is_next = sub == self.unfinished;
        self.unfinished = sub + 1;

        let found = self.index.get(&self.keys, &kv.key);
        let newest = found.map(|id| self.keys.entry(id).newest());
        let live = newest.filter(|mark| !mark.tombstone).map(|mark| self.record(mark));
        let (prev, prev_is_cold) = live.map_or((None, false), |record| self.as_prev(record));
        let replaced_sum = live.map(|record| self.sum(record));

        // Usually the record is what a normal delete or put would write.
        if tombstone
            && prev.is_some()
            && let Some(id) = found
        {
            return (self.write_delete((main, sub), id), is_next);
        }
        let is_next_version = match &prev {
            Some(prev) => {
                kv.create_revision == prev.create_revision && kv.version == prev.version + 1
            }
            None => kv.create_revision == main && kv.version == 1,
        };
        if !tombstone && is_next_version {
            return (self.write_put((main, sub), &kv.key, owned(&kv.value), kv.lease), is_next);
        }

        // Otherwise the source has compacted the versions before it. The key's create revision may
        // change without a delete, so drop `queues`, which cache keys by create revision.
        self.queues = Queues::default();
        let mark = Mark { main, sub, tombstone };
        let id = found.unwrap_or_else(|| self.keys.add(&kv.key, mark));
        match newest {
            None => self.index.insert(&self.keys, id, !tombstone),
            Some(newest) => {
                if newest.tombstone && !tombstone {
                    self.supersede_tombstone(main, newest);
                    self.index.set_live(&self.keys, id, true);
                }
                if let Some(sum) = replaced_sum {
                    self.count_garbage(main, sum);
                }
                self.keys.entry_mut(id).push(mark);
            }
        }

        let KeyValue { create_revision, version, lease, .. } = *kv;
        let numbers = Numbers { create_revision, version, lease };
        let digest = of_record((main, sub), numbers, &kv.key, &kv.value);
        let value = Value::Resident(owned(&kv.value));
        self.add_record(Version::new((main, sub), id, value, digest), numbers);

        let kv = KeyValue { key: self.keys.bytes(id), ..kv.clone() };
        (Change { kv, prev, prev_is_cold, deleted: tombstone, sub: i64::from(sub) }, false)
    }

    /// Ends the revision of the last `write_copied`.
    pub(crate) fn end_copied(&mut self) {
        assert!(self.unfinished > 0, "revision {} has no record", self.revision + 1);
        self.revision += 1;
        self.unfinished = 0;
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
