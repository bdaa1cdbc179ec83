//! HashKV: the checksum that etcd computes over its `key` bucket, bit for bit.
//!
//! etcd (server/storage/mvcc/hash.go) computes CRC-32C over the bucket's name and then over each
//! record's key and value as they are in the file. The key is the revision in 17 bytes, or 18 for a
//! tombstone. The value is the encoded `KeyValue`.
//!
//! No value is read from disk for it: a location has the checksum of its value, and two checksums
//! can be combined.

use crate::mvcc::crc::append_crc;
use crate::mvcc::hash_cursor::{HashCursor, HashResult};
use crate::mvcc::log::Version;
use crate::mvcc::record::{Value, is_bump};
use crate::mvcc::revision::stored_key;
use crate::mvcc::store::Store;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::{Error, Result};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, int64};

/// The protobuf field numbers of `value` and `lease` in `KeyValue`.
const VALUE_FIELD: u32 = 5;
const LEASE_FIELD: u32 = 6;

impl Store {
    /// The hash of all that is visible up to `revision` (0: the current one), as
    /// (hash, compact revision, hash revision).
    pub fn hash_kv(&self, revision: i64) -> Result<(u32, i64, i64)> {
        let mut cursor = self.open_hash(revision)?;
        loop {
            if let Some(result) = self.hash_step(&mut cursor, usize::MAX)? {
                return Ok((result.hash, result.compact_revision, result.hash_revision));
            }
        }
    }

    /// The hash at the revision of one of the last compactions, from before that compaction.
    pub fn hash_before_compaction(&self, revision: i64) -> Option<HashResult> {
        self.compaction_hashes.at(revision)
    }

    /// Begins a hash that `hash_step` continues. Until it is dropped, no compaction removes what it
    /// has to read.
    pub fn open_hash(&self, revision: i64) -> Result<HashCursor> {
        if revision > 0 && revision < self.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }

        let revision = if revision <= 0 { self.revision } else { revision };
        let crc = crc32c::crc32c(b"key");
        let compacted = self.pins.pin(self.compacted);
        Ok(HashCursor { revision, compacted, next: (0, 0), crc, crc_without_live: Some(crc) })
    }

    /// Continues a hash with at most `max_records` records.
    ///
    /// # Errors
    /// `Compacted` when another store has replaced the one that was being hashed.
    pub fn hash_step(
        &self,
        cursor: &mut HashCursor,
        max_records: usize,
    ) -> Result<Option<HashResult>> {
        if !self.pins.owns(&cursor.compacted) {
            return Err(Error::Compacted);
        }

        for (seen, record) in self.log.from(cursor.next.0, cursor.next.1).enumerate() {
            if record.main > cursor.revision {
                break;
            }
            if seen >= max_records {
                cursor.next = (record.main, record.sub);
                return Ok(None);
            }
            self.hash_record(cursor, record);
        }
        Ok(Some(HashResult {
            hash: cursor.crc_without_live.unwrap_or(cursor.crc),
            compact_revision: cursor.compacted.revision(),
            hash_revision: cursor.revision,
        }))
    }

    /// Adds a record, if etcd would hash it. Up to the compact revision, etcd hashes only the
    /// records that a compaction at the hashed revision would keep, and no tombstones.
    fn hash_record(&self, cursor: &mut HashCursor, record: &Version) {
        let compacted = cursor.compacted.revision();
        let is_old = record.main <= compacted;

        // Records that compaction has killed must not count, even if the sweep has not removed
        // them.
        if is_old && (record.tombstone() || !self.is_newest_at(record, compacted)) {
            return;
        }

        // etcd skips old records only if some key is live at the hashed revision. Until one is
        // found, the hash is computed both ways.
        let liveness_matters = is_old || cursor.crc_without_live.is_some();
        let is_live =
            liveness_matters && !record.tombstone() && self.is_newest_at(record, cursor.revision);
        if is_live {
            cursor.crc_without_live = None;
        }

        if is_live || !is_old {
            cursor.crc = self.append_record(cursor.crc, record);
        }
        if let Some(crc) = &mut cursor.crc_without_live {
            *crc = self.append_record(*crc, record);
        }
    }

    /// Extends `crc` by a record's key and value in etcd's `key` bucket.
    fn append_record(&self, crc: u32, record: &Version) -> u32 {
        let (key, len) = stored_key(record.main, u64::from(record.sub), record.tombstone());
        let crc = crc32c::crc32c_append(crc, &key[..len]);
        // etcd stores no value for the placeholder record of a restore with `--bump-revision`.
        if is_bump(self.keys.key(record.key), &record.value, record.tombstone()) {
            return crc;
        }

        // The fields of the `KeyValue` that come before the value.
        let numbers = self.log.numbers(record);
        let mut fields = KeyValue { key: self.keys.bytes(record.key), ..KeyValue::default() };
        if !record.tombstone() {
            fields.create_revision = numbers.create_revision;
            fields.mod_revision = record.main;
            fields.version = numbers.version;
        }
        let mut bytes = fields.encode_to_vec();
        if record.value.is_empty() {
            encode_lease(numbers.lease, &mut bytes);
            return crc32c::crc32c_append(crc, &bytes);
        }

        // The value is hashed in place, or by its stored checksum if it is on disk.
        encode_key(VALUE_FIELD, WireType::LengthDelimited, &mut bytes);
        encode_varint(record.value.len() as u64, &mut bytes);
        let crc = crc32c::crc32c_append(crc, &bytes);
        let crc = match &record.value {
            Value::Resident(value) => crc32c::crc32c_append(crc, value),
            Value::Cold(location) => append_crc(crc, location.crc, u64::from(location.len)),
        };

        bytes.clear();
        encode_lease(numbers.lease, &mut bytes);
        crc32c::crc32c_append(crc, &bytes)
    }

    /// Schedules the hash for a compaction at `revision`, which must be computed before the sweep.
    /// As in etcd, it is skipped if the previous sweep is not complete, so that a client which
    /// compacts without pause can't delay the sweep for ever.
    pub(super) fn plan_compaction_hash(&mut self, revision: i64) {
        // A compaction at 0 gets no hash: `open_hash` would take 0 for the current revision.
        if self.swept == self.compacted && revision > 0 {
            self.compaction_hashes.pending = self.open_hash(revision).ok();
        }
    }

    /// Continues the hash for the last compaction. Returns false if there is nothing to do.
    pub(super) fn hash_compaction(&mut self, max_records: usize) -> bool {
        let Some(mut cursor) = self.compaction_hashes.pending.take() else { return false };
        match self.hash_step(&mut cursor, max_records) {
            Ok(Some(result)) => {
                self.compaction_hashes.keep(result);
            }
            Ok(None) => self.compaction_hashes.pending = Some(cursor),
            Err(_) => unreachable!("a store that is replaced takes its own hash along"),
        }
        true
    }
}

fn encode_lease(lease: i64, bytes: &mut Vec<u8>) {
    if lease != 0 {
        int64::encode(LEASE_FIELD, &lease, bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compaction_at_zero_keeps_no_hash_for_the_current_revision() {
        let mut store = Store::new();
        store.compact(0).expect("nothing is compacted yet");
        while store.compact_step(1) {}

        assert!(store.hash_before_compaction(1).is_none());
    }
}
