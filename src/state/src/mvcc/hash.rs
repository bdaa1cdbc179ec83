//! HashKV: the checksum that etcd computes over its `key` bucket, bit for bit.
//!
//! etcd (server/storage/mvcc/hash.go) computes CRC-32C over the bucket's name and then over each
//! record's key and value as they are in the file. The key is the revision in 17 bytes, or 18 for a
//! tombstone. The value is the encoded `KeyValue`.
//!
//! Hashing never reads values from disk. It combines the checksums stored in their locations
//! instead.

use crate::mvcc::crc::append_crc;
use crate::mvcc::hash_cursor::{HashCursor, HashResult};
use crate::mvcc::log::Version;
use crate::mvcc::record::{Value, is_bump};
use crate::mvcc::revision::stored_key;
use crate::mvcc::store::Store;
use detcd_proto::{Error, Result};
use prost::encoding::{WireType, encode_key, encode_varint, int64};

/// The protobuf field numbers of `KeyValue`.
const KEY_FIELD: u32 = 1;
const CREATE_REVISION_FIELD: u32 = 2;
const MOD_REVISION_FIELD: u32 = 3;
const VERSION_FIELD: u32 = 4;
const VALUE_FIELD: u32 = 5;
const LEASE_FIELD: u32 = 6;

impl Store {
    /// Hashes the history up to `revision` (0 for the current one). Returns the hash, the compact
    /// revision and the hashed revision.
    ///
    /// # Errors
    /// Same as `HashCursor::new`.
    pub fn hash_kv(&self, revision: i64) -> Result<(u32, i64, i64)> {
        let mut cursor = HashCursor::new(self, revision)?;
        loop {
            if let Some(result) = cursor.step(self, usize::MAX)? {
                return Ok((result.hash, result.compact_revision, result.hash_revision));
            }
        }
    }

    /// Returns the hash computed just before a recent compaction at `revision`.
    pub fn hash_before_compaction(&self, revision: i64) -> Option<HashResult> {
        self.compaction_hashes.at(revision)
    }
}

impl HashCursor {
    /// Starts an incremental hash for `step`. The cursor pins its records until dropped.
    ///
    /// # Errors
    /// Returns `Compacted` if a positive `revision` is below the compact revision or was skipped,
    /// or `FutureRevision` if it is above the current revision.
    pub fn new(store: &Store, revision: i64) -> Result<HashCursor> {
        if (revision > 0 && revision < store.compacted) || store.jumps.skips(revision) {
            return Err(Error::Compacted);
        }
        if revision > store.revision {
            return Err(Error::FutureRevision);
        }

        let revision = if revision <= 0 { store.revision } else { revision };
        let crc = crc32c::crc32c(b"key");
        let compacted = store.pins.pin(store.compacted);
        Ok(HashCursor { revision, compacted, next: (0, 0), crc, crc_without_live: Some(crc) })
    }

    /// Continues a hash with at most `max_records` records.
    ///
    /// # Errors
    /// `Compacted` when another store has replaced the one that was being hashed.
    pub fn step(&mut self, store: &Store, max_records: usize) -> Result<Option<HashResult>> {
        if !store.pins.owns(&self.compacted) {
            return Err(Error::Compacted);
        }

        let mut buffer = Vec::new();
        for (seen, record) in store.log.from(self.next.0, self.next.1).enumerate() {
            if record.main > self.revision {
                break;
            }
            if seen >= max_records {
                self.next = (record.main, record.sub);
                return Ok(None);
            }
            self.add_record(store, record, &mut buffer);
        }
        Ok(Some(HashResult {
            hash: self.crc_without_live.unwrap_or(self.crc),
            compact_revision: self.compacted.revision(),
            hash_revision: self.revision,
        }))
    }

    /// Adds a record, if etcd would hash it. Up to the compact revision, etcd hashes only the
    /// records that a compaction at the hashed revision would keep, and no tombstones.
    fn add_record(&mut self, store: &Store, record: &Version, buffer: &mut Vec<u8>) {
        let compacted = self.compacted.revision();
        let is_old = record.main <= compacted;

        // Exclude compacted records even if they have not been swept yet.
        if is_old && (record.tombstone() || !store.is_newest_at(record, compacted)) {
            return;
        }

        // etcd skips old records only if some key is live at the hashed revision. Until one is
        // found, the hash is computed both ways.
        let liveness_matters = is_old || self.crc_without_live.is_some();
        let is_live =
            liveness_matters && !record.tombstone() && store.is_newest_at(record, self.revision);
        if is_live {
            self.crc_without_live = None;
        }

        if is_live || !is_old {
            self.crc = append_record(store, self.crc, record, buffer);
        }
        if let Some(crc) = &mut self.crc_without_live {
            *crc = append_record(store, *crc, record, buffer);
        }
    }
}

/// Extends `crc` by a record's key and value in etcd's `key` bucket. Each compaction does this
/// for every record, so it encodes them in the caller's `buffer`, and allocates nothing.
fn append_record(store: &Store, crc: u32, record: &Version, buffer: &mut Vec<u8>) -> u32 {
    let (revision, len) = stored_key(record.main, u64::from(record.sub), record.tombstone());
    buffer.clear();
    buffer.extend_from_slice(&revision[..len]);

    // etcd stores no value for the placeholder record of a restore with `--bump-revision`.
    let key = store.keys.key(record.key);
    if is_bump(key, &record.value, record.tombstone()) {
        return crc32c::crc32c_append(crc, buffer);
    }

    // The fields of the `KeyValue` that come before the bytes of the value.
    let meta = store.log.meta(record);
    encode_length(KEY_FIELD, key.len(), buffer);
    buffer.extend_from_slice(key);
    if !record.tombstone() {
        encode_number(CREATE_REVISION_FIELD, meta.create_revision, buffer);
        encode_number(MOD_REVISION_FIELD, record.main, buffer);
        encode_number(VERSION_FIELD, meta.version, buffer);
    }
    encode_length(VALUE_FIELD, record.value.len(), buffer);
    let crc = crc32c::crc32c_append(crc, buffer);

    // The value is hashed in place, or by its stored checksum if it is on disk.
    let crc = match &record.value {
        Value::Resident(value) => crc32c::crc32c_append(crc, value),
        Value::Cold(location) => append_crc(crc, location.crc, location.len),
    };

    buffer.clear();
    encode_number(LEASE_FIELD, meta.lease, buffer);
    crc32c::crc32c_append(crc, buffer)
}

/// Encodes an integer field. Protobuf omits it if it is 0.
fn encode_number(field: u32, number: i64, out: &mut Vec<u8>) {
    if number != 0 {
        int64::encode(field, &number, out);
    }
}

/// Encodes the tag and length prefix of a bytes field. Protobuf omits empty fields.
fn encode_length(field: u32, length: usize, out: &mut Vec<u8>) {
    if length != 0 {
        encode_key(field, WireType::LengthDelimited, out);
        encode_varint(length as u64, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_at_revision_zero_saves_no_hash() {
        let mut store = Store::new();
        store.compact(0).expect("nothing is compacted yet");
        while store.compact_step(1) {}

        assert!(store.hash_before_compaction(1).is_none());
    }
}
