//! Detects memory corruption by rehashing records and comparing them with the state hash.
//!
//! The state hash reflects each record as it was originally written. Later memory corruption, such
//! as a bit flip, can be detected only by rehashing the record.

use crate::mvcc::log::Version;
use crate::mvcc::record::Value;
use crate::mvcc::revision::Revision;
use crate::mvcc::store::Store;
use bytes::Bytes;

/// An incremental pass that rehashes all records of one store, skipping cold values.
#[derive(Debug, Default)]
pub struct Recheck {
    next: Revision,
    corruption: u64,
}

impl Recheck {
    /// Rehashes up to `max_records` more records. The last step returns the difference between the
    /// state hash and the hash of the records, which is 0 if they are intact.
    pub fn step(&mut self, store: &Store, max_records: usize) -> Option<u64> {
        let next = store.step(self.next, i64::MAX, max_records, |record| {
            self.corruption = self.corruption.wrapping_add(store.corruption_of(record));
        });

        let Some(next) = next else { return Some(self.corruption) };
        self.next = next;
        None
    }
}

impl Store {
    /// Whether the records from `from` to `last` still match their original digests.
    pub fn is_intact(&self, from: Revision, last: Revision) -> bool {
        self.log
            .from(from.main, from.clamped_sub())
            .take_while(|record| record.revision() <= last)
            .all(|record| self.corruption_of(record) == 0)
    }

    /// The difference between a record's digest now and when it was written; 0 if it is intact.
    fn corruption_of(&self, record: &Version) -> u64 {
        match &record.value {
            Value::Resident(value) if self.survives(record) => {
                self.digest(record, value).wrapping_sub(record.digest)
            }
            Value::Resident(_) | Value::Cold(_) => 0,
        }
    }

    /// Finds the first on-disk value that passes its block checksum but differs from the original
    /// value, meaning that it was corrupted before the data file was written. Reads every on-disk
    /// value, so it is intended only for simulations and tests.
    pub fn corrupt_on_disk(&self) -> Option<Revision> {
        let cold = self.cold.as_ref();
        for record in self.log.from(0, 0) {
            if let Value::Cold(location) = &record.value
                && self.survives(record)
                && let Some(cold) = cold
                && let Ok(value) = cold.read(*location)
                && self.digest(record, &value) != record.digest
            {
                return Some(record.revision());
            }
        }
        None
    }

    /// Includes the result of a complete recheck in the state hash, so that other members see it.
    pub fn set_corruption(&mut self, corruption: u64) {
        self.corruption = corruption;
    }

    /// Whether the last recheck found corruption.
    pub fn is_corrupt(&self) -> bool {
        self.corruption != 0
    }

    /// Simulates faulty memory by flipping a bit in the `nth` resident value since revision `from`,
    /// wrapping around. Returns the affected revision. For simulations and tests.
    pub fn flip_bit(&mut self, from: i64, nth: usize) -> Option<Revision> {
        let count = self.resident_records(from).count();
        let Version { main, sub, .. } =
            *self.resident_records(from).nth(nth.checked_rem(count)?)?;

        let record = self.log.find_mut(main, sub).expect("record was just found");
        let Value::Resident(value) = &record.value else {
            unreachable!("only resident values are chosen")
        };
        let mut flipped = value.to_vec();
        flipped[0] ^= 1;
        record.value = Value::Resident(Bytes::from(flipped));
        Some(Revision::new(main, i64::from(sub)))
    }

    /// The records from revision `from` on that are not compacted and have a value in memory.
    fn resident_records(&self, from: i64) -> impl Iterator<Item = &Version> {
        self.log.from(from, 0).filter(|record| match &record.value {
            Value::Resident(value) => !value.is_empty() && self.survives(record),
            Value::Cold(_) => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::record::Location;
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
        assert_eq!(store.flip_bit(0, 3), None);
        ["a", "b", "c", "d", "e"].into_iter().for_each(|key| put(&mut store, key, "some value"));
        let before = store.state_hash();
        assert_eq!(corruption(&store), 0);
        let at = store.flip_bit(0, 7).expect("there are values");
        assert_eq!(at, Revision::new(4, 0));
        assert_eq!(store.value_at(b"c", 4).unwrap().value, "rome value");
        assert_eq!(store.state_hash(), before);
        let found = corruption(&store);
        assert_ne!(found, 0);
        assert_eq!(store.corrupt_on_disk(), None, "nothing is on a disk");
        store.set_corruption(found);
        assert!(store.is_corrupt());
        assert_ne!(store.state_hash(), before);
    }

    #[test]
    fn evicting_a_corrupt_value_restores_its_original_hash() {
        let mut store = Store::new();
        put(&mut store, "a", "some value");
        let before = store.hash_kv(0);
        let at = store.flip_bit(0, 0).expect("there is a value");
        assert_ne!(store.hash_kv(0), before);
        let crc = crc32c::crc32c(b"some value");
        assert!(store.relocate(at, Location { file: 1, offset: 0, len: 10, crc }));
        assert_eq!(store.hash_kv(0), before);
    }

    #[test]
    fn corruption_equals_the_hash_difference_after_restore() {
        let mut store = Store::new();
        ["a", "b", "c"].into_iter().for_each(|key| put(&mut store, key, "some value"));
        store.flip_bit(0, 1);
        let restored = crate::mvcc::restore::Restored {
            revision: store.revision(),
            compact_revision: store.compact_revision(),
        };
        let records: Vec<_> = store.records(Revision::default()).collect();
        let again = Store::restore(records.into_iter(), restored);
        assert_ne!(again.state_hash(), store.state_hash());
        store.set_corruption(corruption(&store));
        assert_eq!(again.state_hash(), store.state_hash());
        assert_eq!(corruption(&again), 0);
    }
}
