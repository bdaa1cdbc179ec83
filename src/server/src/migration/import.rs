//! Copies from a snapshot of the source: the users, and the records that no watch can bring.
//!
//! The records go through the log like any others. A later import continues an earlier one, or a
//! copy that the source has compacted past, and proposes only what is new.

use super::copy::{ENTRY_BYTES, check_size, revision_of, tombstone};
use super::session::Session;
use crate::transport::source::{Failure, Link, Outcome};
use bytes::Bytes;
use detcd_env::{Disk, yield_now};
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::{AuthStatusRequest, SnapshotRequest};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::raftpb::migration_step::Step;
use detcd_proto::raftpb::{CopiedRecord, CopiedRecords, ImportEnd};
use detcd_state::apply::buckets::Decoded;
use detcd_state::mvcc::{Record, Revision, Value};
use detcd_storage::BackupFile;
use futures::StreamExt;
use prost::Message;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for the next chunk of the source's snapshot.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many records are processed before yielding to other tasks.
const STEP_RECORDS: usize = 512;

/// Removes a file when it is dropped. It stays readable where it is open.
struct Temporary {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Drop for Temporary {
    fn drop(&mut self) {
        self.disk.remove_later(&self.path);
    }
}

impl Session {
    /// Downloads a snapshot of the source, and proposes its users and the records that this cluster
    /// lacks.
    pub(super) async fn import(&self, link: &mut Link) -> Outcome {
        let was_complete = !self.migration().is_importing;
        let (backup, decoded) = self.download(link).await?;

        // The users come first, so that no key is ever open to everybody.
        self.step(Step::Users(decoded.auth.encode_to_vec().into())).await?;

        let from = self.migrator.state.revision();
        let compact_revision = decoded.compact_revision;
        let mut deleted = self.deleted_keys(&backup, from, compact_revision).await?;

        let mut entry = Vec::new();
        let mut bytes = 0;
        let mut revision = from;
        let mut stream = backup.records().enumerate();
        while let Some((count, record)) = stream.next().await {
            let record = record.map_err(|error| error.to_string())?;
            let main = record.revision.main;
            if count % STEP_RECORDS == 0 {
                yield_now().await;
            }
            if main <= from {
                continue;
            }
            if was_complete && record.key.is_empty() {
                return Err(Failure::Diverged(
                    "the source was restored with --bump-revision".into(),
                ));
            }

            // The tombstones go at the end of the first new revision.
            if main > from + 1 {
                push_tombstones(&mut deleted, from + 1, &mut entry);
            }
            // An entry ends only between two revisions.
            if main > revision && bytes >= ENTRY_BYTES.get() {
                self.propose_import(std::mem::take(&mut entry)).await?;
                bytes = 0;
            }
            let record = to_copied_record(record);
            revision = main;
            bytes += record.encoded_len();
            entry.push(record);
        }
        push_tombstones(&mut deleted, from + 1, &mut entry);
        self.propose_import(entry).await?;

        self.step(Step::Imported(ImportEnd { revision, compact_revision })).await?;
        tracing::info!(revision, compact_revision, "imported a snapshot of the source");
        Ok(())
    }

    /// Proposes records of a snapshot as one log entry, unless the disk is full.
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
        // Collect the live keys of the copy, if the source has compacted past it.
        let mut keys = BTreeSet::new();
        let mut next = if from < compacted { Some(Revision::default()) } else { None };
        while let Some(at) = next {
            let found;
            (found, next) =
                self.migrator.state.read().store.records_at(at, from, from, STEP_RECORDS);
            keys.extend(
                found.into_iter().filter(|record| !record.tombstone).map(|record| record.key),
            );
            yield_now().await;
        }

        // A key that was live at the compaction still has a record up to the compact revision.
        let mut stream = backup.records().enumerate();
        while let Some((count, record)) = stream.next().await {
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
        Ok(theirs.enabled == auth.is_enabled() && theirs.auth_revision == auth.revision())
    }

    /// Copies the users if they have changed. That takes a whole snapshot, because no other call
    /// returns their password hashes.
    pub(super) async fn copy_users(&self, link: &mut Link) -> Outcome {
        if self.has_same_users(link).await? {
            return Ok(());
        }
        let (_, decoded) = self.download(link).await?;
        self.step(Step::Users(decoded.auth.encode_to_vec().into())).await
    }

    /// Downloads a snapshot of the source into a temporary file, and opens it.
    async fn download(&self, link: &mut Link) -> Outcome<(BackupFile, Decoded)> {
        let disk = self.migrator.disk.clone();
        let dir = &self.migrator.data_dir;
        let path = dir.join("source.db");
        // An earlier attempt may have left the file.
        let _missing = disk.remove(&path).await;

        let free = disk.free_bytes(dir).await.map_err(|error| cannot_write(&path, &error))?;
        let needed = link.size_bytes.unsigned_abs();
        if free / 2 < needed {
            let text = format!("a snapshot of the source needs twice {needed} bytes of the disk");
            return Err(format!("{text}, and {} has {free}", dir.display()).into());
        }

        let temporary = Temporary { disk: disk.clone(), path: path.clone() };
        let file = disk.create(&path).await.map_err(|error| cannot_write(&path, &error))?;
        let mut offset = 0;
        let mut stub = MaintenanceClient::new(link.client.channel());
        let request = link.client.request(SnapshotRequest {});
        let what = "the source did not send its snapshot in time";
        let opened = async { Ok(stub.snapshot(request).await?.into_inner()) };
        let mut pieces = self.within(PIECE_TIMEOUT, what, opened).await?;
        while let Some(piece) =
            self.within(PIECE_TIMEOUT, what, async { Ok(pieces.message().await?) }).await?
        {
            let length = piece.blob.len() as u64;
            file.write(offset, piece.blob).await.map_err(|error| cannot_write(&path, &error))?;
            offset += length;
        }

        // A snapshot does not name its cluster. This call fails if another cluster has responded.
        link.leases().await?;

        // `false`: do not skip the checksum.
        let backup =
            BackupFile::from_file(file, &path, false).await.map_err(|error| error.to_string())?;
        drop(temporary);

        let decoded = backup.decode().await.map_err(|error| error.to_string())?;
        Ok((backup, decoded))
    }
}

/// Empties `keys`, and appends a tombstone at `revision` for each. The real revisions of the
/// deletions are unknown, but the import compacts these tombstones away.
fn push_tombstones(keys: &mut BTreeSet<Bytes>, revision: i64, entry: &mut Vec<CopiedRecord>) {
    for key in std::mem::take(keys) {
        let last = entry.last().filter(|last| revision_of(last) == revision);
        let sub = last.map_or(0, |last| last.sub + 1);
        entry.push(CopiedRecord { kv: Some(tombstone(key, revision)), sub });
    }
}

fn to_copied_record(record: Record) -> CopiedRecord {
    let Record { revision, key, create_revision, version, lease, value, .. } = record;
    let Value::Resident(value) = value else { unreachable!("a backup has its values") };
    let kv = KeyValue { key, create_revision, mod_revision: revision.main, version, value, lease };
    CopiedRecord { kv: Some(kv), sub: u32::try_from(revision.sub).expect("the backup checks it") }
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::Other(format!("cannot write {}: {error}", path.display()))
}
