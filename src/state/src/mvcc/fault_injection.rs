//! Injects memory corruption and detects whether it has reached the disk. Only simulations and
//! tests use this module.

use crate::mvcc::log::Version;
use crate::mvcc::record::Value;
use crate::mvcc::revision::Revision;
use crate::mvcc::store::Store;
use bytes::Bytes;

/// Simulates faulty memory by flipping a bit in the `nth` resident value since revision `from`,
/// at its `nth` byte. Both counts wrap around. Returns the affected revision.
pub fn flip_bit(store: &mut Store, from: i64, nth: usize) -> Option<Revision> {
    let count = resident_records(store, from).count();
    let Version { main, sub, .. } = *resident_records(store, from).nth(nth.checked_rem(count)?)?;

    let record = store.log.find_mut(main, sub).expect("record was just found");
    let Value::Resident(value) = &record.value else {
        unreachable!("only resident values are chosen")
    };
    let mut flipped = value.to_vec();
    flipped[nth % value.len()] ^= 1;
    record.value = Value::Resident(Bytes::from(flipped));
    Some(Revision::new(main, i64::from(sub)))
}

/// Finds the first on-disk value that passes its block checksum but differs from the original
/// value, meaning that it was corrupted before the data file was written. Reads every on-disk
/// value.
pub fn find_corrupt_on_disk(store: &Store) -> Option<Revision> {
    for record in store.log.from(0, 0) {
        if let Value::Cold(location) = &record.value
            && store.survives_compaction(record)
            && let Some(cold) = &store.cold
            && let Ok(value) = cold.read(*location)
            && store.digest(record, &value) != record.digest
        {
            return Some(record.revision());
        }
    }
    None
}

/// The records from revision `from` on that are not compacted and have a value in memory.
fn resident_records(store: &Store, from: i64) -> impl Iterator<Item = &Version> {
    store.log.from(from, 0).filter(|record| match &record.value {
        Value::Resident(value) => !value.is_empty() && store.survives_compaction(record),
        Value::Cold(_) => false,
    })
}
