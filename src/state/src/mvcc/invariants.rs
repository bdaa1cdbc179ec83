//! Checks the store's incrementally maintained state by recomputing it from scratch.

use super::revision::Point;
use super::store::Store;
use super::sums::Sum;
use bytes::Bytes;
use std::collections::BTreeSet;

impl Store {
    /// Checks the invariants of [`Store`] between two transactions. `attached` has each key that
    /// the lessor knows, with its lease ID. This visits every record.
    pub(crate) fn assert_invariants<'a>(&self, attached: impl Iterator<Item = (&'a Bytes, i64)>) {
        let work_before = self.take_work();
        assert!(!self.is_writing(), "a transaction is in progress");
        assert!(self.swept <= self.compacted, "the sweep is ahead of the compaction");
        assert!(self.compacted <= self.revision, "a future revision is compacted");

        let mut total = Sum::default();
        let mut resident_bytes = 0;
        let mut live_keys = 0;
        let mut listed_keys = 0;
        let mut listed_revisions = 0;
        for record in self.log.from(0, 0) {
            assert!(record.main <= self.revision, "record {} is in the future", record.main);
            total.add(self.sum(record));
            resident_bytes += record.value.resident_bytes();

            let newest = self.keys.entry(record.key).newest();
            if newest.main == record.main && newest.sub == record.sub {
                let indexed = self.index.get(&self.keys, self.keys.key(record.key));
                assert!(indexed == Some(record.key), "the index lacks the key of {}", record.main);
                live_keys += u64::from(!record.tombstone());
                listed_keys += 1;
                listed_revisions += self.keys.entry(record.key).revision_count();
            }
        }
        assert_eq!(listed_revisions, self.log.len(), "the keys do not list the log's records");
        assert_eq!(listed_keys, self.keys.len(), "a key has no record");
        assert_eq!(live_keys, self.key_count(), "key count mismatch");
        assert_eq!(resident_bytes, self.resident_bytes, "resident value size mismatch");
        if self.swept == self.compacted {
            assert_eq!(total.bytes, self.live_bytes(), "quota usage mismatch");
        }

        self.log.assert_invariants();
        self.keys.assert_invariants();
        self.index.assert_invariants(&self.keys);
        self.assert_queues();
        for (key, lease) in attached {
            assert_eq!(self.lease_of(key), Some(lease), "lease mismatch for {key:?}");
        }

        // Discard the work counted by this check, so that the simulator does not charge for work
        // that is not done in production.
        self.take_work();
        self.log.work.add(work_before as usize);
    }

    /// Checks that exactly `count` live keys have a lease ID. This visits every record.
    pub(crate) fn assert_leased_key_count(&self, count: usize) {
        let work_before = self.take_work();
        let leased = self.log.from(0, 0).filter(|record| {
            self.log.meta(record).lease != 0 && self.is_newest_at(record, self.revision)
        });
        assert_eq!(leased.count(), count, "a leased key is neither attached nor an orphan");

        self.take_work();
        self.log.work.add(work_before as usize);
    }

    /// Checks that each queue holds exactly the live keys of its range.
    fn assert_queues(&self) {
        for queue in self.queues.iter() {
            let mut live = BTreeSet::new();
            for id in self.keys.ids().filter(|id| queue.range.contains(self.keys.key(*id))) {
                if let Some(record) = self.visible_at(id, Point::after(self.revision)) {
                    live.insert((self.log.meta(record).create_revision, id));
                }
            }
            assert_eq!(queue.keys, live, "queue mismatch for {:?}", queue.range);
        }
    }

    /// The key's current lease, or `None` if the key does not exist.
    fn lease_of(&self, key: &[u8]) -> Option<i64> {
        let id = self.index.get(&self.keys, key)?;
        let record = self.visible_at(id, Point::after(self.revision))?;
        Some(self.log.meta(record).lease)
    }
}
