//! Moves values between memory and disk, for eviction, data file rewrites and repair.

use crate::mvcc::owned::owned;
use crate::mvcc::record::{Location, Value};
use crate::mvcc::revision::Revision;
use crate::mvcc::store::{SharedColdValues, Store};
use bytes::Bytes;

impl Store {
    /// Sets the reader for values that are not in memory.
    pub fn set_cold(&mut self, cold: SharedColdValues) {
        self.cold = Some(cold);
    }

    /// The approximate memory that values take.
    pub fn resident_bytes(&self) -> u64 {
        self.resident_bytes
    }

    /// Points a record's value at `location` and drops it from memory, for eviction and data file
    /// rewrites. Returns false if the record does not exist.
    pub fn relocate(&mut self, revision: Revision, location: Location) -> bool {
        let Ok(sub) = u32::try_from(revision.sub) else { return false };
        let Some(record) = self.log.find_mut(revision.main, sub) else { return false };
        self.resident_bytes -= record.value.resident_bytes();
        record.value = Value::Cold(location);
        true
    }

    /// Updates the location of a cold value. Returns false if there is no such value.
    pub fn update_cold_location(&mut self, revision: Revision, location: Location) -> bool {
        let Ok(sub) = u32::try_from(revision.sub) else { return false };
        let Some(record) = self.log.find_mut(revision.main, sub) else { return false };
        let is_cold = matches!(record.value, Value::Cold(_));
        if is_cold {
            assert_eq!(location.len as usize, record.value.len(), "value of {revision:?}");
            record.value = Value::Cold(location);
        }
        is_cold
    }

    /// Replaces a value that is corrupt on disk with a copy from another member, which is kept in
    /// memory. Returns false if there is no such value, or the copy does not match its digest.
    pub fn repair_value(&mut self, revision: Revision, value: &[u8]) -> bool {
        let Ok(sub) = u32::try_from(revision.sub) else { return false };
        let Some(record) = self.log.find(revision.main, sub) else { return false };
        if record.tombstone() || self.digest(record, value) != record.digest {
            return false;
        }

        let record = self.log.find_mut(revision.main, sub).expect("record was just found");
        if let Value::Cold(_) = record.value {
            record.value = Value::Resident(owned(value));
            self.resident_bytes += record.value.resident_bytes();
        }
        true
    }

    /// The value of the record at `revision`, from memory or disk; None if the record does not
    /// exist.
    pub fn value_of(&self, revision: Revision) -> Option<detcd_proto::Result<Bytes>> {
        let sub = u32::try_from(revision.sub).ok()?;
        let record = self.log.find(revision.main, sub)?;
        Some(self.value(&record.value))
    }
}
