//! Restores an etcd-format backup into a data directory for a member of a new cluster.
//!
//! The result is a checkpoint followed by an empty WAL. The data files hold every record in the
//! backup, and the manifest holds the remaining state and the new membership. A marker file
//! keeps a member from starting after an interrupted restore. Records are streamed, and no
//! values are kept in memory.

use crate::backup::bbolt::BboltError;
use crate::backup::bbolt::reader::{Bucket, Database, Item};
use crate::backup::error::{BackupDefect, BackupError, RestoreError};
use crate::backup::etcd_wal::InitialMember;
use crate::backup::key_digest::key_digest;
use crate::backup::marker::find_marker;
use crate::backup::restored_id::RestoredId;
use crate::checkpoint::manifest::Manifest;
use crate::data_dir::DataDir;
use crate::data_file::record as stored;
use crate::data_file::writer::DataFileWriter;
use crate::data_file::{DataFileMeta, Format};
use crate::directory;
use crate::error::{IoContext, StorageError};
use crate::restore_marker::{self, is_member_empty, is_restore_unfinished};
use crate::wal::location;
use crate::wal::segment::WalMetadata;
use crate::wal::{FIRST_SEGMENT_BYTES, Wal, WalBatch, WalOptions};
use bytes::Bytes;
use detcd_env::{Disk, File, Threshold, yield_now};
use detcd_proto::etcdserverpb::{AlarmResponse, AlarmType};
use detcd_proto::raftpb::MemberAttributes;
use detcd_raft::{ConfState, HardState};
use detcd_state::apply::buckets::{Decoded, decode_record};
use detcd_state::apply::operations::{NEGATIVE_LEASE_IDS, REVISION_JUMPS};
use detcd_state::apply::{buckets, encode_sections, jumps_section};
use detcd_state::counter::COUNTER_MAX;
use detcd_state::lease::Lessor;
use detcd_state::membership::{Members, member_id};
use detcd_state::mvcc::{JumpFinder, Jumps, Record, Restore, Restored, Revision, Store, Value};
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The length of the SHA-256 checksum at the end of a backup.
const TRAILER_BYTES: u64 = 32;
/// Every page size is a multiple of this, so a backup has a trailing checksum if its length modulo
/// this value is `TRAILER_BYTES`.
const LENGTH_UNIT: u64 = 512;
/// Once a data file exceeds this size, the next transaction starts a new one. Files must stay
/// small, because on a full disk only the disk reserve is available to rewrite one.
const FILE_BYTES: Threshold = Threshold::new("restore/file-bytes", 64 << 20, 1024);
/// Entries that are ignored when checking whether a directory is empty, and left untouched by the
/// restore. A fresh volume has `lost+found`, and the others remain after `member` is moved aside.
const NO_DATA: [&str; 9] = [
    "lost+found",
    "lock",
    "flight",
    "fixtures",
    "set-aside",
    "from-etcd",
    "import",
    "import.db",
    "writable.tmp",
];
/// The highest revision that a restored cluster may start at. It leaves enough headroom for later
/// revisions to stay below `COUNTER_MAX`.
const FIRST_REVISION_MAX: i64 = COUNTER_MAX - (1 << 60);
/// The term of a cluster that has had no election yet.
pub const FIRST_TERM: u64 = 1;

/// Restore options, which describe the member and its new cluster.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The value of `--name`.
    pub name: String,
    /// The name and the peer URLs of each member.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// The value of `--initial-cluster-token`.
    pub initial_cluster_token: String,
    /// The value of `--initial-advertise-peer-urls`.
    pub initial_advertise_peer_urls: Vec<String>,
    /// The target directory. If it exists, it must hold no data except from an interrupted restore.
    pub data_dir: PathBuf,
    /// A separate WAL directory, if any.
    pub wal_dir: Option<PathBuf>,
    /// Accept a file without a checksum, such as one copied from a data directory.
    pub skip_hash_check: bool,
    /// Raise the revision by this number, and compact up to the new revision. 0 does neither. With
    /// `None`, the new cluster jumps to a revision of its choice before it serves clients.
    pub bump_revision: Option<u64>,
}

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct RestoredMember {
    /// The ID of the new cluster.
    pub cluster_id: u64,
    /// The ID of the new member.
    pub member_id: u64,
    /// The store's revision, before any jump.
    pub revision: i64,
    /// The compact revision, or -1 if the store was never compacted.
    pub compact_revision: i64,
    /// The number of restored records.
    pub records: u64,
    /// The kinds of alarm that were active in the backup. As in etcd, they stay active.
    pub alarms: BTreeSet<AlarmType>,
}

/// An open backup file.
pub struct BackupFile {
    path: PathBuf,
    database: Database,
    buckets: Vec<(Bytes, Bucket)>,
    marker: Option<i64>,
}

impl BackupFile {
    /// Opens a backup and verifies its checksum.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read, is corrupt, or is not a backup.
    pub async fn open(
        disk: &dyn Disk,
        path: &Path,
        skip_hash: bool,
    ) -> Result<BackupFile, BackupError> {
        match disk.open_to_read(path).await {
            Ok(file) => BackupFile::from_file(file, path, skip_hash).await,
            Err(error) => Err(open_error(disk, path, error).await),
        }
    }

    /// Like [`BackupFile::open`], for an already open file. `path` is used in error messages.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read, is corrupt, or is not a backup.
    pub async fn from_file(
        file: Arc<dyn File>,
        path: &Path,
        skip_hash: bool,
    ) -> Result<BackupFile, BackupError> {
        let length =
            file.len().await.map_err(|error| BackupError::Open { path: path.into(), error })?;
        BackupFile::read(path, file, length, skip_hash)
            .await
            .map_err(|defect| BackupError::invalid(path, defect))
    }

    async fn read(
        path: &Path,
        file: Arc<dyn File>,
        length: u64,
        skip_hash: bool,
    ) -> Result<BackupFile, BackupDefect> {
        let has_hash = length % LENGTH_UNIT == TRAILER_BYTES;
        let database_bytes = if has_hash { length - TRAILER_BYTES } else { length };

        // Check this first, because "not a database" is a more helpful error than "no checksum".
        let database = Database::open(file.clone(), database_bytes).await?;
        if !skip_hash {
            if !has_hash {
                return Err(BackupDefect::NoChecksum);
            }
            if !hash_matches(&*file, database_bytes).await.map_err(BboltError::Io)? {
                return Err(BackupDefect::ChecksumMismatch);
            }
        }

        let buckets = database.buckets().await?;
        let marker = find_marker(&database, &buckets).await?;
        Ok(BackupFile { path: path.to_path_buf(), database, buckets, marker })
    }

    /// The backup's revision if no write has followed the last jump. It is beyond all `records`.
    pub fn marker(&self) -> Option<i64> {
        self.marker
    }

    fn error(&self, defect: impl Into<BackupDefect>) -> BackupError {
        BackupError::invalid(&self.path, defect)
    }

    /// Streams a bucket's items in order. A missing bucket is treated as empty.
    fn stream(&self, bucket_name: &str) -> BoxStream<'_, Result<Item, BboltError>> {
        match self.buckets.iter().find(|(name, _)| name == bucket_name) {
            Some((_, bucket)) => self.database.items(bucket),
            None => stream::empty().boxed(),
        }
    }

    /// Streams the records in revision order. Unreadable or invalid records yield an error.
    pub fn records(&self) -> BoxStream<'_, Result<Record, BackupError>> {
        let mut last = Revision::default();
        let records = self.stream(buckets::KEY).map(move |item| {
            let (key, value) = item.map_err(|error| self.error(error))?;
            let record = decode_record(&key, &value).map_err(|error| self.error(error))?;

            // The database's keys ascend, but that does not rule out a put and a tombstone with
            // the same revision: the key of a tombstone has a suffix.
            if record.revision <= last {
                let Revision { main, sub } = record.revision;
                return Err(self.error(BackupDefect::DuplicateRevision { main, sub }));
            }
            last = record.revision;
            Ok(record)
        });

        // The member that wrote the marker has no such record, so it isn't restored or hashed.
        records.try_filter(|record| ready(Some(record.revision.main) != self.marker)).boxed()
    }

    /// Reads a small bucket's keys and values in order. A missing bucket is treated as empty.
    ///
    /// # Errors
    ///
    /// Fails if one of the bucket's pages is corrupt or can't be read.
    pub async fn items(&self, bucket_name: &str) -> Result<Vec<(Bytes, Bytes)>, BackupError> {
        self.stream(bucket_name).try_collect().await.map_err(|error| self.error(error))
    }

    /// Decodes all buckets except `key`.
    ///
    /// # Errors
    ///
    /// Fails if a page is corrupt or can't be read, or an item can't be decoded.
    pub async fn decode(&self) -> Result<Decoded, BackupError> {
        let mut decoded = Decoded::new();
        for (name, bucket) in self.buckets.iter().filter(|(name, _)| name != buckets::KEY) {
            let mut items = self.database.items(bucket).enumerate();
            while let Some((count, item)) = items.next().await {
                // There may be a million leases, and reads from the page cache never yield.
                if count % 512 == 511 {
                    yield_now().await;
                }

                let (key, value) = item.map_err(|error| self.error(error))?;
                decoded.take(name, key, value).map_err(|error| self.error(error))?;
            }
        }
        Ok(decoded)
    }

    /// Returns the voters of the source cluster, excluding any that never started.
    ///
    /// # Errors
    ///
    /// Fails if the file is corrupt or can't be read.
    pub async fn voters(&self) -> Result<Vec<InitialMember>, BackupError> {
        let mut voters = Vec::new();
        for (_, bucket) in self.buckets.iter().filter(|(name, _)| name == "members") {
            let mut items = self.database.items(bucket);
            while let Some(item) = items.next().await {
                let (_, json) = item.map_err(|error| self.error(error))?;
                let member: serde_json::Value =
                    serde_json::from_slice(&json).map_err(|error| self.error(error))?;
                if member["isLearner"] != true && member["name"].is_string() {
                    voters.push(serde_json::from_value(member).map_err(|error| self.error(error))?);
                }
            }
        }
        Ok(voters)
    }

    /// Computes the output of `snapshot status`.
    ///
    /// # Errors
    ///
    /// Fails if a page is corrupt or can't be read, or a record can't be decoded.
    pub async fn status(&self) -> Result<BackupStatus, BackupError> {
        let mut status =
            BackupStatus { total_size: self.database.size_bytes(), ..BackupStatus::default() };
        let mut live_keys = BTreeSet::new();
        for (name, bucket) in &self.buckets {
            status.hash = crc32c::crc32c_append(status.hash, name);

            let mut items = self.database.items(bucket);
            while let Some(item) = items.next().await {
                let (key, value) = item.map_err(|error| self.error(error))?;
                status.hash = crc32c::crc32c_append(status.hash, &key);
                status.hash = crc32c::crc32c_append(status.hash, &value);
                if name == buckets::KEY {
                    let record = decode_record(&key, &value).map_err(|error| self.error(error))?;
                    status.revision = record.revision.main;
                    if record.tombstone {
                        live_keys.remove(&key_digest(&record.key));
                    } else if Some(status.revision) != self.marker {
                        live_keys.insert(key_digest(&record.key));
                    }
                }
            }
        }

        status.total_key = live_keys.len() as u64;
        Ok(status)
    }

    /// Builds, entirely in memory, the store that a member restored from this file would have. This
    /// is a reference for tests; tools use `hash_kv` and `records`.
    ///
    /// # Errors
    ///
    /// Fails if the file is corrupt or can't be read.
    pub async fn store(&self) -> Result<Store, BackupError> {
        let decoded = self.decode().await?;
        // `Restore` raises the revision to that of the newest record.
        let revision = self.marker.unwrap_or(1);
        let restored = Restored { revision, compact_revision: decoded.compact_revision };
        let mut restore = Restore::new(None, restored);
        let mut stream = self.records();
        while let Some(record) = stream.next().await {
            restore.push(record?, None);
        }
        Ok(restore.finish())
    }
}

/// The statistics that `snapshot status` prints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// The CRC-32C of the names, keys and values of all buckets.
    pub hash: u32,
    /// The revision of the last record.
    pub revision: i64,
    /// The number of keys that exist at that revision, as etcd 3.7 counts them.
    pub total_key: u64,
    /// The size of the database in bytes.
    pub total_size: u64,
}

/// Adds advice for an operator who expects etcd's `member/snap/db` in a detcd data directory.
async fn open_error(disk: &dyn Disk, path: &Path, error: io::Error) -> BackupError {
    let checkpoint_dir = path.parent().map(|snap| snap.with_file_name("runs"));
    if path.ends_with("snap/db")
        && let Some(dir) = checkpoint_dir
        && disk.exists(&dir).await.unwrap_or(false)
    {
        BackupError::NoEtcdDatabase { path: path.into(), error }
    } else {
        BackupError::Open { path: path.into(), error }
    }
}

/// Whether the first `bytes` of the file are followed by their SHA-256.
async fn hash_matches(file: &dyn File, bytes: u64) -> io::Result<bool> {
    let mut hash = Sha256::new();

    let mut offset = 0;
    while offset < bytes {
        let length = usize::try_from(bytes - offset).unwrap_or(usize::MAX).min(64 << 10);
        hash.update(file.read(offset, length).await?);
        offset += length as u64;

        // Yield, so that a member keeps serving while it imports a snapshot.
        yield_now().await;
    }

    let mut expected = [0; TRAILER_BYTES as usize];
    file.read_at(bytes, &mut expected).await?;
    Ok(hash.finalize()[..] == expected)
}

/// Creates a member's data directory from a backup.
///
/// # Errors
///
/// Fails if the backup or the options are invalid, or on an I/O error. No member will start from a
/// partially restored directory, which can be deleted or restored into again.
pub async fn restore(
    disk: Arc<dyn Disk>,
    backup: &BackupFile,
    options: &RestoreOptions,
) -> Result<RestoredMember, RestoreError> {
    let (members, own_id) = membership(options)?;
    check_target(&*disk, options).await?;
    restore_as(disk, backup, options, members, own_id).await
}

/// Marks the data directory as an unfinished restore. Call this before reading a large backup, so
/// that a member does not start empty if the process is killed meanwhile. Returns the directory's
/// lock, which must be dropped before calling [`restore`].
///
/// # Errors
///
/// Fails if the options are invalid, a directory is in use or holds data, or on an I/O error.
pub async fn claim_restore_target(
    disk: &dyn Disk,
    options: &RestoreOptions,
) -> Result<Box<dyn Send + Sync>, RestoreError> {
    membership(options)?;
    check_target(disk, options).await?;
    Ok(lock_and_mark(disk, &options.data_dir).await?)
}

/// Creates and locks `root`, and marks it as an unfinished restore. Returns the lock.
async fn lock_and_mark(disk: &dyn Disk, root: &Path) -> Result<Box<dyn Send + Sync>, StorageError> {
    disk.create_dir_all(root).await.context(root, "creating the data directory")?;
    let lock = directory::lock(disk, root).await?;

    // Another restore may have finished after the caller's check.
    if !is_member_empty(disk, root).await && !is_restore_unfinished(disk, root).await {
        return Err(StorageError::AlreadyInitialized { path: root.to_path_buf() });
    }
    restore_marker::create(disk, root).await?;
    Ok(lock)
}

/// Locks and marks the target directories, and removes the files of an interrupted restore.
async fn open_target(
    disk: Arc<dyn Disk>,
    options: &RestoreOptions,
) -> Result<DataDir, StorageError> {
    let root = &options.data_dir;
    let lock = lock_and_mark(&*disk, root).await?;
    let earlier_wal_dir = location::find(&*disk, &root.join("member")).await?;

    // Always pass the WAL directory, because an interrupted restore may have recorded a different
    // one.
    let wal_dir = options.wal_dir.clone().unwrap_or_else(|| root.join("member/wal"));
    let data_dir = DataDir::open_locked(disk.clone(), root, Some(&wal_dir), lock).await?;

    // Only the WAL directory of the interrupted restore is known to hold nothing but its files.
    if data_dir.wal_dir() == earlier_wal_dir {
        restore_marker::discard_files(&*disk, &earlier_wal_dir).await?;
    }
    restore_marker::discard_files(&*disk, &data_dir.checkpoint_dir()).await?;
    Ok(data_dir)
}

/// Rejects a revision or key version that leaves too little headroom for later writes.
fn check_first_revision(revision: i64) -> Result<(), RestoreError> {
    if revision > FIRST_REVISION_MAX { Err(RestoreError::RevisionOverflow) } else { Ok(()) }
}

/// Like `restore`, but with a known membership: the options that describe the cluster are ignored.
/// The target directories must not contain files.
///
/// # Errors
///
/// See `restore`.
pub fn restore_as<'a>(
    disk: Arc<dyn Disk>,
    backup: &'a BackupFile,
    options: &'a RestoreOptions,
    members: Members,
    own_id: u64,
) -> BoxFuture<'a, Result<RestoredMember, RestoreError>> {
    Box::pin(async move {
        let decoded = backup.decode().await?;
        let mut lessor = decoded.lessor().map_err(|error| backup.error(error))?;
        let auth_revision = decoded.auth_revision().map_err(|error| backup.error(error))?;
        check_first_revision(auth_revision.cast_signed())?;

        let data_dir = open_target(disk.clone(), options).await?;

        // Copy the records into data files. A revision bump compacts all of them. The upper 32 bits
        // of a file ID are the lower 32 bits of the member ID.
        let first_file = (own_id << 32) + 1;
        let mut writer = DataFiles::new(disk.clone(), data_dir.checkpoint_dir(), first_file);
        let compacts_all = options.bump_revision.is_some_and(|bump| bump > 0);
        let mut finder = JumpFinder::new(decoded.compact_revision);
        let mut id =
            RestoredId::new(if compacts_all { i64::MAX } else { decoded.compact_revision });
        let mut lease_by_key: BTreeMap<Bytes, i64> = BTreeMap::new();
        let mut stream = backup.records();
        while let Some(record) = stream.next().await {
            let record = record?;
            check_first_revision(record.version)?;
            track_lease(&mut lease_by_key, &record);
            finder.push(record.revision.main);
            writer.push(record, &mut id).await?;
        }
        for (key, lease) in lease_by_key {
            // The key may still hold the ID of a lease that no longer exists, as in etcd.
            if lessor.exists(lease) {
                lessor.attach(&key, lease);
            }
        }
        let files = writer.finish().await?;

        let (restored, jumps) = first_revisions(backup, finder, &decoded, options.bump_revision)?;
        let Restored { revision, compact_revision } = restored;

        // As in etcd, the new cluster begins as if one entry had added each member.
        let cluster_id = id.finish(&members, restored, &jumps, &decoded);
        let index = members.len() as u64;
        let manifest = Manifest {
            sequence: 1,
            cluster_id,
            member_id: own_id,
            installed: true,
            applied_index: index,
            applied_term: FIRST_TERM,
            conf_state: ConfState {
                voters: members.voters().into_iter().collect(),
                learners: Default::default(),
            },
            revision,
            compact_revision,
            next_file: first_file + files.len() as u64,
            sections: sections(&lessor, &members, &jumps, &decoded),
            files: files.clone(),
        };
        manifest.store(&*disk, &data_dir.checkpoint_dir()).await?;

        create_log(&data_dir, WalMetadata { cluster_id, member_id: own_id }, index).await?;
        restore_marker::remove(&*disk, data_dir.root()).await?;
        let records = files.iter().map(|file| file.records).sum();
        let alarms = decoded.alarms.list(AlarmType::None).iter().map(|it| it.alarm()).collect();
        Ok(RestoredMember {
            cluster_id,
            member_id: own_id,
            revision,
            compact_revision,
            records,
            alarms,
        })
    })
}

/// The revisions and jumps with which the restored store starts, once `finder` has seen all
/// records. See `RestoreOptions::bump_revision` for `bump`.
fn first_revisions(
    backup: &BackupFile,
    finder: JumpFinder,
    decoded: &Decoded,
    bump: Option<u64>,
) -> Result<(Restored, Jumps), RestoreError> {
    let (mut revision, mut jumps) = finder.finish(backup.marker);
    let mut compact_revision = decoded.compact_revision;
    match bump {
        None => jumps.is_pending = true,
        Some(0) => {}
        Some(bump) => {
            revision = revision.checked_add_unsigned(bump).ok_or(RestoreError::RevisionOverflow)?;
            compact_revision = revision;
            jumps = Jumps::default();
        }
    }

    check_first_revision(revision)?;
    Ok((Restored { revision, compact_revision }, jumps))
}

/// Creates an empty log that begins after `index`.
async fn create_log(dir: &DataDir, metadata: WalMetadata, index: u64) -> Result<(), StorageError> {
    let hard_state = HardState { term: FIRST_TERM, vote: None, commit: index };
    let begin = WalBatch {
        reset_to: Some((index, FIRST_TERM)),
        hard_state: Some(hard_state),
        entries: Vec::new(),
    };
    let lengths = WalOptions { first_segment_bytes: FIRST_SEGMENT_BYTES, ..WalOptions::default() };
    Wal::create_with(dir.disk().clone(), &dir.wal_dir(), metadata, lengths, &[begin])
        .await
        .map(drop)
}

/// Checks that the target directories hold no data except from an interrupted restore.
async fn check_target(disk: &dyn Disk, options: &RestoreOptions) -> Result<(), RestoreError> {
    let root = &options.data_dir;
    let member_dir = root.join("member");

    // Collect the directories that `check_empty` skips, because the restore may reuse them.
    let mut own_dirs = Vec::new();
    if is_restore_unfinished(disk, root).await {
        own_dirs.push(absolute(&location::find(disk, &member_dir).await?));
        own_dirs.push(absolute(&member_dir));
    } else if is_member_empty(disk, root).await {
        own_dirs.push(absolute(&member_dir));
    }

    // The WAL directory is checked separately, even if it is inside the data directory.
    let new_wal_dir = options.wal_dir.as_deref().filter(|dir| !own_dirs.contains(&absolute(dir)));
    own_dirs.extend(new_wal_dir.map(absolute));

    check_empty(disk, "data-dir", root, &own_dirs).await?;
    if let Some(dir) = new_wal_dir {
        check_empty(disk, "wal-dir", dir, &[]).await?;
    }
    Ok(())
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf())
}

/// Checks that `dir` holds no data, ignoring the entries that lead to the absolute `own_dirs`.
async fn check_empty(
    disk: &dyn Disk,
    flag: &'static str,
    dir: &Path,
    own_dirs: &[PathBuf],
) -> Result<(), RestoreError> {
    if !disk.exists(dir).await.map_err(|error| RestoreError::ListDir { dir: dir.into(), error })? {
        return Ok(());
    }

    let mut names =
        disk.list(dir).await.map_err(|error| RestoreError::ListDir { dir: dir.into(), error })?;
    names.retain(|name| !NO_DATA.contains(&name.as_str()));
    names.retain(|name| !own_dirs.iter().any(|own| own.starts_with(absolute(&dir.join(name)))));
    if !names.is_empty() {
        return Err(RestoreError::NotEmpty { flag, dir: dir.into() });
    }
    Ok(())
}

/// The members of the new cluster, and the ID of this member.
fn membership(options: &RestoreOptions) -> Result<(Members, u64), RestoreError> {
    let name = &options.name;
    let Some((_, urls)) = options.initial_cluster.iter().find(|(known, _)| known == name) else {
        return Err(RestoreError::UnknownName(name.clone()));
    };

    let mut listed = urls.clone();
    let mut advertised = options.initial_advertise_peer_urls.clone();
    listed.sort_unstable();
    advertised.sort_unstable();
    if listed != advertised {
        return Err(RestoreError::UrlMismatch { name: name.clone(), listed, advertised });
    }

    let token = &options.initial_cluster_token;
    let members = Members::bootstrap(&options.initial_cluster, token);
    Ok((members, member_id(&listed, token, None)))
}

/// Encodes the state that the manifest holds: leases, members, alarms, auth and jumps.
fn sections(
    lessor: &Lessor,
    members: &Members,
    jumps: &Jumps,
    decoded: &Decoded,
) -> Vec<(String, Bytes)> {
    // Clear the names: a member without one counts as not started yet.
    let mut unnamed = members.clone();
    for member in members.iter() {
        unnamed.set_attributes(&MemberAttributes { id: member.id, ..Default::default() });
    }

    // Older versions support neither negative lease IDs nor jumps, so they must not join.
    if decoded.leases.iter().any(|lease| lease.id < 0) {
        unnamed.raise_feature_version(NEGATIVE_LEASE_IDS);
    }
    let jumps = jumps_section(jumps);
    if jumps.is_some() {
        unnamed.raise_feature_version(REVISION_JUMPS);
    }

    let alarms = AlarmResponse { header: None, alarms: decoded.alarms.list(AlarmType::None) };
    let mut sections = encode_sections(lessor, &unnamed, &alarms, &decoded.auth);
    sections.extend(jumps);
    sections
}

/// Tracks the lease of the newest version of each key.
fn track_lease(newest: &mut BTreeMap<Bytes, i64>, record: &Record) {
    if record.lease == 0 {
        newest.remove(&record.key);
    } else {
        newest.insert(Bytes::copy_from_slice(&record.key), record.lease);
    }
}

/// Writes records to a sequence of data files.
struct DataFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    next_id: u64,
    open: Option<DataFileWriter>,
    /// The size of the keys and values in the open file.
    bytes: u64,
    last_revision: i64,
    done: Vec<DataFileMeta>,
}

impl DataFiles {
    fn new(disk: Arc<dyn Disk>, dir: PathBuf, next_id: u64) -> DataFiles {
        DataFiles { disk, dir, next_id, open: None, bytes: 0, last_revision: 0, done: Vec::new() }
    }

    /// Writes a record, and adds it to the hash for the new cluster's `id`. A full file is closed
    /// only between two transactions.
    async fn push(&mut self, record: Record, id: &mut RestoredId) -> Result<(), StorageError> {
        let main = record.revision.main;
        if self.bytes >= FILE_BYTES.get() as u64 && main != self.last_revision {
            self.close().await?;
        }
        self.last_revision = main;
        let value = match &record.value {
            Value::Resident(value) => value.clone(),
            Value::Cold(position) => panic!("a record of a backup is cold at {position:?}"),
        };
        id.push(&record, &value);
        self.bytes += (record.key.len() + value.len()) as u64;
        let writer = match &mut self.open {
            Some(writer) => writer,
            none => {
                let format = Format::Compressed;
                none.insert(
                    DataFileWriter::new(self.disk.clone(), &self.dir, self.next_id, format).await?,
                )
            }
        };
        writer.push(&to_stored(record, value)).await?;
        Ok(())
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        if let Some(writer) = self.open.take() {
            self.done.extend(writer.finish().await?);
            self.next_id += 1;
            self.bytes = 0;
        }
        Ok(())
    }

    /// Returns all written files.
    async fn finish(mut self) -> Result<Vec<DataFileMeta>, StorageError> {
        self.close().await?;
        Ok(self.done)
    }
}

/// Converts a store record and its value to a data file record.
pub fn to_stored(record: Record, value: Bytes) -> stored::Record {
    stored::Record {
        main: record.revision.main,
        sub: record.revision.sub,
        tombstone: record.tombstone,
        key: record.key,
        create_revision: record.create_revision,
        version: record.version,
        lease: record.lease,
        value,
    }
}

/// Formats members as an `--initial-cluster` value.
pub fn initial_cluster(members: &[InitialMember]) -> String {
    let mut all = Vec::new();
    for member in members {
        all.extend(member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    }
    all.sort_unstable();
    all.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::hash::tests::{backup_of, restore_options};
    use detcd_env::MemDisk;
    use futures::executor::block_on;

    #[test]
    fn restore_requires_revision_headroom() {
        let restore_at = |revision, bump_revision| {
            let backup = backup_of(&[], Some(revision));
            let options = RestoreOptions { bump_revision, ..restore_options() };
            block_on(restore(Arc::new(MemDisk::new()), &backup, &options))
        };

        let highest = restore_at(FIRST_REVISION_MAX - 1, Some(1)).unwrap();
        assert_eq!(highest.revision, FIRST_REVISION_MAX);

        for (revision, bump) in
            [(FIRST_REVISION_MAX + 1, None), (FIRST_REVISION_MAX, Some(1)), (1, Some(u64::MAX))]
        {
            let restored = restore_at(revision, bump);
            assert!(matches!(restored, Err(RestoreError::RevisionOverflow)), "{restored:?}");
        }
    }

    const OLD_FILE: &str = "/data/member/runs/0000000000000007.run";

    /// Starts a restore. Dropping the returned value simulates an interruption.
    fn begin_restore(disk: &MemDisk, wal_dir: Option<&Path>) -> DataDir {
        let options = RestoreOptions { wal_dir: wal_dir.map(Into::into), ..restore_options() };
        let data_dir = block_on(open_target(Arc::new(disk.clone()), &options)).unwrap();
        block_on(disk.create(Path::new(OLD_FILE))).unwrap();
        data_dir
    }

    fn restore_on(disk: &MemDisk) -> Result<(), RestoreError> {
        let backup = backup_of(&[(1, Some(1))], None);
        block_on(restore(Arc::new(disk.clone()), &backup, &restore_options())).map(drop)
    }

    fn exists(disk: &MemDisk, path: &str) -> bool {
        block_on(disk.exists(Path::new(path))).unwrap()
    }

    #[test]
    fn a_restore_replaces_an_interrupted_one_but_not_a_running_one() {
        for wal_dir in [None, Some(Path::new("/log"))] {
            let disk = MemDisk::new();
            // While the first restore holds the lock, a second one fails and removes nothing.
            let running = begin_restore(&disk, wal_dir);
            let error = restore_on(&disk).unwrap_err();
            assert!(error.to_string().contains("is locked"), "{error}");
            assert!(exists(&disk, OLD_FILE));

            // After the interruption, its files and its WAL location are discarded.
            drop(running);
            restore_on(&disk).unwrap();
            assert!(!exists(&disk, OLD_FILE));
            assert!(!exists(&disk, "/data/member/wal.location"));
        }
    }

    #[test]
    fn a_member_that_has_lost_its_log_is_not_replaced() {
        let disk = MemDisk::new();
        restore_on(&disk).unwrap();
        let wal_dir = Path::new("/data/member/wal");
        for name in block_on(disk.list(wal_dir)).unwrap() {
            block_on(disk.remove(&wal_dir.join(name))).unwrap();
        }

        let error = restore_on(&disk).unwrap_err();
        assert!(error.to_string().contains("not empty"), "{error}");
    }

    #[test]
    fn directory_with_a_restore_marker_and_other_files_is_not_replaced() {
        // Despite the marker, a vote file or an unknown file may be real data.
        for other in ["/data/member/vote.0", "/log/vote.0", "/data/notes"] {
            let disk = MemDisk::new();
            drop(begin_restore(&disk, Some(Path::new("/log"))));
            block_on(disk.create(Path::new(other))).unwrap();

            let error = restore_on(&disk).expect_err(other);
            assert!(error.to_string().contains("not empty"), "{other}: {error}");
            assert!(exists(&disk, OLD_FILE));
        }
    }

    #[test]
    fn restore_interrupted_at_any_operation_never_opens_and_can_be_rerun() {
        let backup = backup_of(&[(1, Some(1))], None);
        for wal_dir in [None, Some("/log"), Some("/data/log")] {
            let options = RestoreOptions { wal_dir: wal_dir.map(Into::into), ..restore_options() };
            // Fail at each disk operation in turn, until the restore completes.
            for operations in 0.. {
                let disk = Arc::new(MemDisk::new());
                drop(block_on(claim_restore_target(&*disk, &options)).unwrap());
                disk.fail_after(operations, io::ErrorKind::Other);
                let first = block_on(restore(disk.clone(), &backup, &options));
                disk.heal();

                match block_on(DataDir::open(disk.clone(), &options.data_dir)) {
                    Ok(dir) => assert!(block_on(dir.is_initialized()).unwrap()),
                    Err(error) => {
                        assert!(matches!(error, StorageError::UnfinishedRestore { .. }), "{error}");
                        block_on(restore(disk, &backup, &options)).unwrap();
                    }
                }
                if first.is_ok() {
                    break;
                }
            }
        }
    }
}
