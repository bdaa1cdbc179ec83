//! Detects memory corruption by rehashing records and comparing them with the state hash.
//!
//! The state hash reflects each record as it was originally written. Later memory corruption, such
//! as a bit flip, can be detected only by rehashing the record.

use crate::mvcc::log::Version;
use crate::mvcc::record::Value;
use crate::mvcc::revision::Revision;
use crate::mvcc::scan::Scan;
use crate::mvcc::store::Store;

/// An incremental pass that rehashes all records of one store, skipping cold values.
#[derive(Debug)]
pub struct Recheck {
    scan: Scan,
    /// The sum of `corruption_of` over the records visited so far.
    corruption: u64,
}

impl Default for Recheck {
    fn default() -> Recheck {
        Recheck { scan: Scan::starting_at(Revision::default()), corruption: 0 }
    }
}

impl Recheck {
    /// Rehashes up to `max_records` more records. The last step returns the difference between the
    /// state hash and the hash of the records, which is 0 if they are intact.
    pub fn step(&mut self, store: &Store, max_records: usize) -> Option<u64> {
        self.scan.step(store, max_records, |record| {
            self.corruption = self.corruption.wrapping_add(corruption_of(store, record));
        });
        self.scan.position().is_none().then_some(self.corruption)
    }

    /// Rehashes the records from `from` to `last` in a single step, and returns whether they still
    /// match their original digests.
    pub fn is_intact(store: &Store, from: Revision, last: Revision) -> bool {
        store
            .log
            .from(from.main, from.clamped_sub())
            .take_while(|record| record.revision() <= last)
            .all(|record| corruption_of(store, record) == 0)
    }
}

/// The difference between a record's digest now and when it was written; 0 if it is intact.
fn corruption_of(store: &Store, record: &Version) -> u64 {
    match &record.value {
        Value::Resident(value) if store.survives_compaction(record) => {
            store.digest(record, value).wrapping_sub(record.digest)
        }
        Value::Resident(_) | Value::Cold(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::fault_injection::{find_corrupt_on_disk, flip_bit};
    use crate::mvcc::record::Location;
    use crate::mvcc::restore::{Restore, Restored};
    use detcd_proto::etcdserverpb::PutRequest;

    fn put(store: &mut Store, key: &'static str, value: &'static str) {
        let request = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        store.put(&request, &|_| true).expect("a put without a lease");
    }

    fn corruption(store: &Store) -> u64 {
        let mut recheck = Recheck::default();
        loop {
            if let Some(corruption) = recheck.step(store, 2) {
                return corruption;
            }
        }
    }

    #[test]
    fn recheck_detects_a_bit_flip() {
        let mut store = Store::new();
        assert_eq!(flip_bit(&mut store, 0, 3), None);
        ["a", "b", "c", "d", "e"].into_iter().for_each(|key| put(&mut store, key, "some value"));
        let before = store.state_hash();
        assert_eq!(corruption(&store), 0);

        // The index 7 wraps around the five values to the third, "c". 'l' becomes 'm'.
        let at = flip_bit(&mut store, 0, 7).expect("there are values");
        assert_eq!(at, Revision::new(4, 0));
        assert_eq!(store.value_at(b"c", 4).unwrap().value, "some vamue");
        // The state hash uses cached digests, so only a recheck notices the flip.
        assert_eq!(store.state_hash(), before);

        let found = corruption(&store);
        assert_ne!(found, 0);
        assert_eq!(find_corrupt_on_disk(&store), None, "nothing is on a disk");

        // Once it is reported, the corruption changes the state hash that peers compare.
        store.set_corruption(found);
        assert!(store.is_corrupt());
        assert_ne!(store.state_hash(), before);
    }

    #[test]
    fn evicting_a_corrupt_value_restores_its_original_hash() {
        let mut store = Store::new();
        put(&mut store, "a", "some value");
        let before = store.hash_kv(0);
        let at = flip_bit(&mut store, 0, 0).expect("there is a value");
        assert_ne!(store.hash_kv(0), before);

        // The copy on disk is intact, and HashKV uses its checksum after the eviction.
        let crc = crc32c::crc32c(b"some value");
        assert!(store.relocate(at, Location { file: 1, offset: 0, len: 10, crc }));
        assert_eq!(store.hash_kv(0), before);
    }

    #[test]
    fn corruption_equals_the_hash_difference_after_restore() {
        let mut store = Store::new();
        ["a", "b", "c"].into_iter().for_each(|key| put(&mut store, key, "some value"));
        flip_bit(&mut store, 0, 1);

        // A restore recomputes the digests, so its hash includes the flipped bit.
        let restored =
            Restored { revision: store.revision(), compact_revision: store.compact_revision() };
        let records: Vec<_> = store.records(Revision::default()).collect();
        let again = Restore::from_records(records.into_iter(), restored);
        assert_ne!(again.state_hash(), store.state_hash());

        store.set_corruption(corruption(&store));
        assert_eq!(again.state_hash(), store.state_hash());
        assert_eq!(corruption(&again), 0);
    }
}
