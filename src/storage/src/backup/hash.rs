//! Computes HashKV for a backup, without building a store.
//!
//! The result equals `Store::hash_kv` on the restored store. The file is read in several passes:
//! first to determine which records up to the compact revision are included, and then to hash them.
//! Only a digest and a position per key are kept in memory, never the keys or values.

use crate::backup::error::BackupError;
use crate::backup::key_digest::{KeyDigest, key_digest};
use crate::backup::restore::BackupFile;
use detcd_proto::Error;
use detcd_state::apply::buckets::{self, put_record_head, put_record_tail, record_key};
use detcd_state::mvcc::{HashResult, Record, RecordRef, Value};
use futures::StreamExt;
use std::collections::BTreeMap;

impl BackupFile {
    /// Computes the HashKV result that a member restored from this file would return at `revision`
    /// (0 for the latest).
    ///
    /// # Errors
    ///
    /// Fails if any part of the file is corrupt, or the revision is compacted or in the future.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashResult, BackupError> {
        let compact_revision = self.decode().await?.compact_revision;
        if revision > 0 && revision < compact_revision {
            return Err(BackupError::Revision { revision, error: Error::Compacted });
        }

        let up_to = if revision > 0 { revision } else { i64::MAX };
        let is_hashed = self.counted_old_records(compact_revision, up_to).await?;

        // Records after `up_to` are read too, so that corruption is found wherever it is.
        let mut hash = crc32c::crc32c(buckets::KEY.as_bytes());
        let mut last_revision = self.marker().unwrap_or(compact_revision.max(1));
        let mut stream = self.records().enumerate();
        while let Some((position, record)) = stream.next().await {
            let record = record?;
            let main = record.revision.main;
            last_revision = last_revision.max(main);
            if main <= up_to && (main > compact_revision || is_hashed.get(position) == Some(&true))
            {
                hash = append_record(hash, &record);
            }
        }

        if revision > last_revision {
            return Err(BackupError::Revision { revision, error: Error::FutureRevision });
        }
        Ok(HashResult { hash, compact_revision, hash_revision: up_to.min(last_revision) })
    }

    /// For each record up to `compacted`, whether it is included in the hash at revision `up_to`.
    async fn counted_old_records(
        &self,
        compacted: i64,
        up_to: i64,
    ) -> Result<Vec<bool>, BackupError> {
        let live = self.live_records(compacted, up_to).await?;
        // A record at or before the compact revision is normally hashed only if it is still its
        // key's current value at `up_to`.
        if live.is_empty() || live.contains(&true) {
            return Ok(live);
        }
        // No old record is live, but a newer one may be. The usual rule then applies, too.
        if self.live_records(up_to, up_to).await?.contains(&true) {
            return Ok(live);
        }

        // If no keys exist at `up_to`, etcd hashes every record that the compaction retained.
        self.live_records(compacted, compacted).await
    }

    /// For each record up to revision `written_by`, whether it is its key's current value at
    /// `read_at`. Requires `read_at >= written_by`.
    async fn live_records(&self, written_by: i64, read_at: i64) -> Result<Vec<bool>, BackupError> {
        let mut positions: BTreeMap<KeyDigest, usize> = BTreeMap::new();
        let mut live = Vec::new();
        let mut stream = self.records().enumerate();
        while let Some((position, record)) = stream.next().await {
            let record = record?;
            let is_later = record.revision.main > written_by;
            // Later records matter only while some earlier one is left for them to supersede.
            if record.revision.main > read_at || (is_later && positions.is_empty()) {
                break;
            }

            let key = key_digest(&record.key);
            let superseded = if is_later || record.tombstone {
                positions.remove(&key)
            } else {
                positions.insert(key, position)
            };
            if let Some(superseded) = superseded {
                live[superseded] = false;
            }
            if !is_later {
                live.push(!record.tombstone);
            }
        }
        Ok(live)
    }
}

/// Appends a record's key and value to the CRC `hash`, as stored in the `key` bucket.
fn append_record(hash: u32, record: &Record) -> u32 {
    let (key, key_length) = record_key(record.revision, record.tombstone);
    let hash = crc32c::crc32c_append(hash, &key[..key_length]);

    // Re-encode the record, so that the hash covers only what a restore would keep.
    crc32c::crc32c_append(hash, &encode(record))
}

/// Encodes a record as a value in the `key` bucket.
fn encode(record: &Record) -> Vec<u8> {
    let Value::Resident(value) = &record.value else {
        unreachable!("backup record has no value");
    };
    let borrowed = RecordRef {
        revision: record.revision,
        tombstone: record.tombstone,
        key: &record.key,
        create_revision: record.create_revision,
        version: record.version,
        lease: record.lease,
        value: &record.value,
    };

    let mut bytes = Vec::new();
    put_record_head(&borrowed, &mut bytes);
    bytes.extend_from_slice(value);
    put_record_tail(record.lease, &mut bytes);
    bytes
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::backup::bbolt::{Payload, Writer};
    use crate::backup::restore::RestoreOptions;
    use detcd_env::MemDisk;
    use detcd_state::mvcc::Revision;
    use futures::executor::block_on;
    use proptest::prelude::*;
    use std::path::Path;

    /// A key length and a new value length. `None` deletes the key.
    type Change = (usize, Option<usize>);

    /// Builds a backup with two changes per revision, in which the compacted records have not been
    /// removed yet.
    pub(crate) fn backup_of(changes: &[Change], compacted: Option<i64>) -> BackupFile {
        let mut planner = Writer::planning();
        push_buckets(&mut planner, changes, compacted);
        let mut writer = Writer::writing(planner.finish());
        push_buckets(&mut writer, changes, compacted);
        writer.finish();

        let disk = MemDisk::new();
        let path = Path::new("/backup.db");
        disk.set_contents(path, writer.take(1).to_vec());
        block_on(BackupFile::open(&disk, path, true)).expect("the backup was just written")
    }

    /// Options for restoring a single-member cluster into `/data`.
    pub(crate) fn restore_options() -> RestoreOptions {
        let urls = vec!["http://m:2380".to_string()];
        RestoreOptions {
            name: "m".into(),
            initial_cluster: vec![("m".into(), urls.clone())],
            initial_cluster_token: "token".into(),
            initial_advertise_peer_urls: urls,
            data_dir: "/data".into(),
            wal_dir: None,
            skip_hash_check: true,
            bump_revision: None,
        }
    }

    fn push_buckets(writer: &mut Writer, changes: &[Change], compacted: Option<i64>) {
        writer.begin(buckets::KEY);
        for (number, &(key_length, value_length)) in (0..).zip(changes) {
            let version = i64::from(value_length.is_some());
            let record = Record {
                revision: Revision::new(2 + number / 2, number % 2),
                tombstone: value_length.is_none(),
                key: vec![b'k'; key_length].into(),
                create_revision: 2 * version,
                version,
                // Keys differ only in length, and one of them has a lease.
                lease: if key_length == 2 { version } else { 0 },
                value: Value::Resident(vec![b'v'; value_length.unwrap_or(0)].into()),
            };
            let (key, length) = record_key(record.revision, record.tombstone);
            writer.push(&key[..length], Payload::Parts(&[&encode(&record)]));
        }
        writer.end();

        writer.begin("meta");
        if let Some(revision) = compacted {
            writer.push(b"scheduledCompactRev", Payload::Parts(&[&revision.to_be_bytes()]));
        }
        writer.end();
    }

    proptest! {
        #[test]
        fn hash_matches_restored_store(
            changes in prop::collection::vec((0..3_usize, prop::option::of(0..3_usize)), 0..20),
            compacted in prop::option::weighted(0.9, 0..10_i64),
        ) {
            let backup = backup_of(&changes, compacted);
            let store = block_on(backup.store()).expect("the backup is intact");

            for revision in -1..14 {
                let expected = store.hash_kv(revision);
                let expected = expected.map_err(|error| format!("revision {revision}: {error}"));
                let found = block_on(backup.hash_kv(revision)).map_err(|error| error.to_string());
                let found = found.map(|it| (it.hash, it.compact_revision, it.hash_revision));
                prop_assert_eq!(found, expected);
            }
        }
    }
}
