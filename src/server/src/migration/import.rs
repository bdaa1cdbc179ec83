//! Copies from a snapshot of the source: the users, and the records that no watch can bring.
//!
//! The records go through the log like any others. A later import continues an earlier one, or a
//! copy that the source has compacted past, and proposes only what is new.

use super::copy::{ENTRY_BYTES, check_size, revision_of, tombstone};
use super::session::Session;
use crate::transport::source::{Failure, Link, Outcome};
use bytes::Bytes;
use detcd_env::{Disk, spawn_blocking, yield_now};
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::{AuthStatusRequest, SnapshotRequest};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::raftpb::migration_step::Step;
use detcd_proto::raftpb::{CopiedRecord, CopiedRecords, ImportEnd};
use detcd_state::apply::buckets::Decoded;
use detcd_state::mvcc::{Record, Revision, Value};
use detcd_storage::BackupFile;
use prost::Message;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How long the next piece of a snapshot may take.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);
/// Records that are looked at before other tasks run.
const STEP_RECORDS: usize = 512;

/// Removes a file when it is dropped. It stays readable where it is open.
struct Temporary(Arc<dyn Disk>, PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        let _missing = self.0.remove(&self.1);
    }
}

impl Session {
    /// Brings the store to the revision of a new snapshot.
    pub(super) async fn import(&self, link: &mut Link) -> Outcome {
        let was_whole = !self.migration().is_importing;
        let (backup, decoded) = self.download(link).await?;

        // The users come first, so that no key is ever open to everybody.
        self.step(Step::Users(decoded.auth.encode_to_vec().into())).await?;
        let (from, compact_revision) = (self.migrator.state.revision(), decoded.compact_revision);
        let mut deleted = self.deleted_keys(&backup, from, compact_revision).await?;
        let (mut entry, mut bytes, mut revision) = (Vec::new(), 0, from);
        for (count, record) in backup.records().enumerate() {
            let record = record.map_err(|error| error.to_string())?;
            let main = record.revision.main;
            if count % STEP_RECORDS == 0 {
                yield_now().await;
            }
            if main <= from {
                continue;
            }
            if was_whole && record.key.is_empty() {
                return Err(Failure::Diverged(
                    "the source was restored with --bump-revision".into(),
                ));
            }
            if main > from + 1 {
                bury(&mut deleted, from + 1, &mut entry);
            }
            if main > revision && bytes >= ENTRY_BYTES.get() {
                self.propose_import(std::mem::take(&mut entry)).await?;
                bytes = 0;
            }
            let record = copied(record);
            (revision, bytes) = (main, bytes + record.encoded_len());
            entry.push(record);
        }
        bury(&mut deleted, from + 1, &mut entry);
        self.propose_import(entry).await?;
        self.step(Step::Imported(ImportEnd { revision, compact_revision })).await?;
        tracing::info!(revision, compact_revision, "imported a snapshot of the source");
        Ok(())
    }

    async fn propose_import(&self, records: Vec<CopiedRecord>) -> Outcome {
        check_size(records.iter().map(Message::encoded_len).sum())?;
        if self.migrator.space.is_disk_full() {
            return Err("the disk of the leader is too full for the import".to_string().into());
        }
        let after = self.migrator.state.revision();
        self.step(Step::Records(CopiedRecords { after, is_import: true, records })).await
    }

    /// The keys that exist at revision `from`, and whose deletion the source has compacted away.
    async fn deleted_keys(
        &self,
        backup: &BackupFile,
        from: i64,
        compacted: i64,
    ) -> Outcome<BTreeSet<Bytes>> {
        let mut keys = BTreeSet::new();
        let mut next = Some(Revision::default()).filter(|_| from < compacted);
        while let Some(at) = next {
            let found;
            (found, next) =
                self.migrator.state.read().store.records_at(at, from, from, STEP_RECORDS);
            keys.extend(found.into_iter().filter(|one| !one.tombstone).map(|one| one.key));
            yield_now().await;
        }
        for (count, record) in backup.records().enumerate() {
            let Record { revision, key, .. } = record.map_err(|error| error.to_string())?;
            if keys.is_empty() || revision.main > compacted {
                break;
            }
            keys.remove(&key);
            if count % STEP_RECORDS == 0 {
                yield_now().await;
            }
        }
        Ok(keys)
    }

    /// Whether the source has the users of the copy, as far as its counter of changes tells.
    pub(super) async fn has_same_users(&self, link: &mut Link) -> Outcome<bool> {
        let theirs = link.call(AuthStatusRequest {}).await?;
        let auth = &self.migrator.state.read().auth;
        Ok((theirs.enabled, theirs.auth_revision) == (auth.is_enabled(), auth.revision()))
    }

    /// Takes the users from a new snapshot, if they have changed. No other call tells passwords.
    pub(super) async fn copy_users(&self, link: &mut Link) -> Outcome {
        if self.has_same_users(link).await? {
            return Ok(());
        }
        let (_, decoded) = self.download(link).await?;
        self.step(Step::Users(decoded.auth.encode_to_vec().into())).await
    }

    async fn download(&self, link: &mut Link) -> Outcome<(BackupFile, Decoded)> {
        let (disk, dir) = (self.migrator.disk.clone(), &self.migrator.data_dir);
        let path = dir.join("source.db");
        let failed = |error| Failure::Other(format!("cannot write {}: {error}", path.display()));
        drop(Temporary(disk.clone(), path.clone()));
        let (free, needed) =
            (disk.free_bytes(dir).map_err(failed)?, link.size_bytes.unsigned_abs());
        if free / 2 < needed {
            let text = format!("a snapshot of the source needs twice {needed} bytes of the disk");
            return Err(format!("{text}, and {} has {free}", dir.display()).into());
        }
        let temporary = Temporary(disk.clone(), path.clone());
        let (file, mut offset) = (disk.create(&path).map_err(failed)?, 0);
        let stub = MaintenanceClient::new(link.client.channel());
        let (mut stub, request) = (stub, link.client.request(SnapshotRequest {}));
        let what = "the source sends no snapshot";
        let opened = async { Ok(stub.snapshot(request).await?.into_inner()) };
        let mut pieces = self.within(PIECE_TIMEOUT, what, opened).await?;
        while let Some(piece) =
            self.within(PIECE_TIMEOUT, what, async { Ok(pieces.message().await?) }).await?
        {
            let length = piece.blob.len() as u64;
            file.write(offset, piece.blob).await.map_err(failed)?;
            offset += length;
        }
        // A snapshot does not name its cluster.
        link.leases().await?;
        let opened = spawn_blocking(move || {
            let backup = BackupFile::open(&*disk, &temporary.1, false)?;
            drop(temporary);
            backup.decode().map(|decoded| (backup, decoded))
        });
        Ok(opened.await.map_err(|error| error.to_string())?)
    }
}

/// Appends tombstones for these keys to `revision`, which the import compacts away.
fn bury(keys: &mut BTreeSet<Bytes>, revision: i64, entry: &mut Vec<CopiedRecord>) {
    for key in std::mem::take(keys) {
        let last = entry.last().filter(|last| revision_of(last) == revision);
        let sub = last.map_or(0, |last| last.sub + 1);
        entry.push(CopiedRecord { kv: Some(tombstone(key, revision)), sub });
    }
}

fn copied(record: Record) -> CopiedRecord {
    let Record { revision, key, create_revision, version, lease, value, .. } = record;
    let Value::Resident(value) = value else { unreachable!("a backup has its values") };
    let kv = KeyValue { key, create_revision, mod_revision: revision.main, version, value, lease };
    CopiedRecord { kv: Some(kv), sub: u32::try_from(revision.sub).expect("the backup checks it") }
}
