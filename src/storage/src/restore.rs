//! Restores a backup in etcd's format into the data directory of a member of a new cluster.
//!
//! The result is a checkpoint and an empty log after it. The data files hold every record of the
//! backup, and the manifest holds the rest of the state and the new membership. The data files and
//! the manifest are written first, so no member starts from a directory whose restore was
//! interrupted. Records pass through one at a time: no value stays in memory.

use super::restored_id::RestoredId;
use crate::bbolt::BboltError;
use crate::bbolt::reader::{Bucket, Database};
use crate::data_dir::DataDir;
use crate::data_file::{DataFileMeta, Format};
use crate::data_file_writer::DataFileWriter;
use crate::error::StorageError;
use crate::etcd_wal::InitialMember;
use crate::manifest::Manifest;
use crate::record as stored;
use crate::restore_marker;
use crate::segment::WalMetadata;
use crate::wal::{FIRST_SEGMENT_BYTES, Wal, WalBatch, WalOptions};
use bytes::Bytes;
use detcd_env::{Disk, File};
use detcd_proto::etcdserverpb::{AlarmResponse, AlarmType};
use detcd_proto::raftpb::MemberAttributes;
use detcd_raft::{ConfState, HardState};
use detcd_state::apply::buckets::{Decoded, decode_record};
use detcd_state::apply::operations::NEGATIVE_LEASE_IDS;
use detcd_state::apply::{buckets, encode_sections};
use detcd_state::lease::Lessor;
use detcd_state::membership::{Members, member_id};
use detcd_state::mvcc::{Record, Restore, Restored, Revision, Store, Value};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The checksum at the end of a backup.
const TRAILER_BYTES: u64 = 32;
/// A backup consists of pages and a checksum. Its length modulo this unit is the length of the
/// checksum.
const LENGTH_UNIT: u64 = 512;
/// Once a data file exceeds this size, the next transaction starts a new data file. The reserve
/// of a full disk must hold its rewrite.
const FILE_BYTES: u64 = 64 << 20;
/// What may be in a directory to restore into: a volume has the first, and the others stay when
/// `member` is moved aside. A restore touches none of them.
const NO_DATA: [&str; 8] =
    ["lost+found", "lock", "flight", "fixtures", "set-aside", "from-etcd", "import", "import.db"];
/// The term of a cluster that has had no election yet.
pub const FIRST_TERM: u64 = 1;

/// The options of a restore: the name and addresses of the member, and its new cluster.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// As `--name`.
    pub name: String,
    /// The name and the peer URLs of each member.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// As `--initial-cluster-token`.
    pub initial_cluster_token: String,
    /// As `--initial-advertise-peer-urls`.
    pub initial_advertise_peer_urls: Vec<String>,
    /// Must hold no data, other than that of an interrupted restore, or must not exist.
    pub data_dir: PathBuf,
    /// The separate directory for the log, if there is one.
    pub wal_dir: Option<PathBuf>,
    /// Accept a file without a checksum, such as one copied from a data directory.
    pub skip_hash_check: bool,
    /// Raise the revision by this number, and compact up to the new revision.
    pub bump_revision: Option<u64>,
}

/// The result of a restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoredMember {
    /// The id of the new cluster.
    pub cluster_id: u64,
    /// The id of the new member.
    pub member_id: u64,
    /// The store's revision.
    pub revision: i64,
    /// -1 if it was never compacted.
    pub compact_revision: i64,
    /// The number of restored records.
    pub records: u64,
}

/// An open backup file.
pub struct BackupFile {
    path: PathBuf,
    database: Database,
    buckets: Vec<(Bytes, Bucket)>,
}

impl BackupFile {
    /// Opens a backup and verifies its checksum.
    ///
    /// # Errors
    /// When the file can't be read, is corrupt, or is not a backup.
    pub fn open(disk: &dyn Disk, path: &Path, skip_hash: bool) -> Result<BackupFile, String> {
        let failed = |error: std::io::Error| format!("cannot read {}: {error}", path.display());
        let runs = path.parent().map(|snap| snap.with_file_name("runs"));
        let is_ours = || runs.is_some_and(|runs| disk.exists(&runs).unwrap_or(false));
        let file = disk.open_to_read(path).map_err(|error| match is_ours() {
            true if path.ends_with("snap/db") => format!(
                "{}; detcd has no such file. `detcdutl salvage --backup` makes a backup of its \
                 data. Before you use --force-new-cluster, see docs/runbooks/disaster.md",
                failed(error)
            ),
            _ => failed(error),
        })?;
        let length = file.len().map_err(failed)?;
        let has_hash = length % LENGTH_UNIT == TRAILER_BYTES;
        let bytes = if has_hash { length - TRAILER_BYTES } else { length };
        let named = |error: BboltError| format!("{}: {error}", path.display());
        // This check comes first, because "not a database" says more than "no checksum".
        let database = Database::open(file.clone(), bytes).map_err(named)?;
        if !skip_hash {
            if !has_hash {
                return Err(format!(
                    "{}: it has no checksum at its end; a file that was copied from a data \
                     directory is taken with --skip-hash-check",
                    path.display()
                ));
            }
            check_hash(&*file, bytes).map_err(|what| format!("{}: {what}", path.display()))?;
        }
        let buckets = database.buckets().map_err(named)?;
        if !buckets.iter().any(|(name, _)| name == buckets::KEY) {
            return Err(format!("{}: it has no bucket \"key\"", path.display()));
        }
        Ok(BackupFile { path: path.to_path_buf(), database, buckets })
    }

    fn error(&self, what: impl std::fmt::Display) -> String {
        format!("{}: {what}", self.path.display())
    }

    /// Passes all items to `take` in order: the name of the bucket, the key and the value.
    fn for_each(
        &self,
        mut take: impl FnMut(&Bytes, Bytes, Bytes) -> Result<(), String>,
    ) -> Result<(), String> {
        for (name, bucket) in &self.buckets {
            for item in self.database.items(bucket) {
                let (key, value) = item.map_err(|error| self.error(error))?;
                take(name, key, value).map_err(|what| self.error(what))?;
            }
        }
        Ok(())
    }

    /// The records, in order.
    pub fn records(&self) -> impl Iterator<Item = Result<Record, String>> + '_ {
        let bucket = self.buckets.iter().find(|(name, _)| name == buckets::KEY);
        let items = bucket.into_iter().flat_map(|(_, bucket)| self.database.items(bucket));
        let mut last = Revision::default();
        items.map(move |item| {
            let (key, value) = item.map_err(|error| self.error(error))?;
            let record = decode_record(&key, &value).map_err(|what| self.error(what))?;
            // A put and a tombstone of one revision have different keys.
            if record.revision <= last {
                let Revision { main, sub } = record.revision;
                return Err(self.error(format!("revision {main}.{sub} stands there twice")));
            }
            last = record.revision;
            Ok(record)
        })
    }

    /// The contents of all buckets except `key`.
    pub fn decode(&self) -> Result<Decoded, String> {
        let mut decoded = Decoded::new();
        for (name, bucket) in self.buckets.iter().filter(|(name, _)| name != buckets::KEY) {
            for item in self.database.items(bucket) {
                let (key, value) = item.map_err(|error| self.error(error))?;
                decoded.take(name, key, value).map_err(|what| self.error(what))?;
            }
        }
        Ok(decoded)
    }

    /// The voting members of the cluster that the file comes from, without those that have never
    /// started.
    ///
    /// # Errors
    /// When the file is corrupt.
    pub fn voters(&self) -> Result<Vec<InitialMember>, String> {
        let mut voters = Vec::new();
        for (_, bucket) in self.buckets.iter().filter(|(name, _)| name == "members") {
            for item in self.database.items(bucket) {
                let (_, json) = item.map_err(|error| self.error(error))?;
                let member: serde_json::Value =
                    serde_json::from_slice(&json).map_err(|error| self.error(error))?;
                if member["isLearner"] != true && member["name"].is_string() {
                    voters.push(serde_json::from_value(member).map_err(|e| self.error(e))?);
                }
            }
        }
        Ok(voters)
    }

    /// The output of `snapshot status`.
    pub fn status(&self) -> Result<BackupStatus, String> {
        let mut status = BackupStatus::default();
        let mut bucket = Bytes::new();
        status.total_size = self.database.size_bytes();
        let mut names = self.buckets.iter().map(|(name, _)| name).peekable();
        self.for_each(|name, key, value| {
            // The name of an empty bucket also counts for the hash.
            while bucket != *name {
                bucket = names.next().expect("items are in buckets").clone();
                status.hash = crc32c::crc32c_append(status.hash, &bucket);
            }
            status.hash = crc32c::crc32c_append(status.hash, &key);
            status.hash = crc32c::crc32c_append(status.hash, &value);
            status.total_key += 1;
            if name == buckets::KEY {
                status.revision =
                    decode_record(&key, &value).map_err(|error| error.to_string())?.revision.main;
            }
            Ok(())
        })?;
        for name in names {
            status.hash = crc32c::crc32c_append(status.hash, name);
        }
        Ok(status)
    }

    /// The store that a member restored from this file would have, completely in memory. It is
    /// the reference for tests; tools use `hash_kv` and `records`.
    pub fn store(&self) -> Result<Store, String> {
        let decoded = self.decode()?;
        let mut restore = Restore::new(None);
        let mut revision = 1;
        for record in self.records() {
            let record = record?;
            revision = record.revision.main;
            restore.push(record, None);
        }
        Ok(restore.finish(Restored { revision, compact_revision: decoded.compact_revision }))
    }
}

/// The figures that `snapshot status` prints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// The CRC-32C of the names, keys and values of all buckets.
    pub hash: u32,
    /// The revision of the last record.
    pub revision: i64,
    /// The number of items in all buckets.
    pub total_key: u64,
    /// The size of the database in bytes.
    pub total_size: u64,
}

fn check_hash(file: &dyn File, bytes: u64) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("it can't be read: {error}");
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    let mut at = 0;
    while at < bytes {
        let length = usize::try_from(bytes - at).unwrap_or(usize::MAX).min(buffer.len());
        file.read_at(at, &mut buffer[..length]).map_err(failed)?;
        hash.update(&buffer[..length]);
        at += length as u64;
    }
    let mut expected = [0; TRAILER_BYTES as usize];
    file.read_at(bytes, &mut expected).map_err(failed)?;
    if hash.finalize()[..] == expected {
        return Ok(());
    }
    Err("its checksum (SHA-256) does not match: the file was corrupted or changed since it was \
         saved; take another backup"
        .to_string())
}

/// Makes a member's data directory from a backup.
///
/// # Errors
/// When the file or the options are wrong, or the disk fails. No member starts from the directory
/// then. It can be deleted, or restored into again.
pub async fn restore(
    disk: Arc<dyn Disk>,
    backup: &BackupFile,
    options: &RestoreOptions,
) -> Result<RestoredMember, String> {
    let (members, me) = membership(options)?;
    check_empty(&*disk, "data-dir", &options.data_dir)?;
    if let Some(dir) = &options.wal_dir {
        check_empty(&*disk, "wal-dir", dir)?;
    }
    restore_as(disk, backup, options, members, me).await
}

/// Like `restore`, but with a known membership: the options that describe the cluster are ignored.
/// The target directories must not contain files.
///
/// # Errors
/// As `restore`.
pub async fn restore_as(
    disk: Arc<dyn Disk>,
    backup: &BackupFile,
    options: &RestoreOptions,
    members: Members,
    me: u64,
) -> Result<RestoredMember, String> {
    let storage = |error: StorageError| error.to_string();
    let decoded = backup.decode()?;
    let mut lessor = decoded.lessor().map_err(|what| backup.error(what))?;

    // The default is spelled out, because an interrupted restore may have recorded another place.
    let default_wal_dir = options.data_dir.join("member/wal");
    let wal_dir = options.wal_dir.as_deref().unwrap_or(&default_wal_dir);
    let data_dir = DataDir::open_with_wal(disk.clone(), &options.data_dir, Some(wal_dir)).await;
    let data_dir = data_dir.map_err(storage)?;
    restore_marker::begin(&data_dir).await.map_err(storage)?;

    let first_file = (me << 32) + 1;
    let mut writer = DataFiles::new(disk.clone(), data_dir.checkpoint_dir(), first_file);
    let mut id =
        RestoredId::new(options.bump_revision.map_or(decoded.compact_revision, |_| i64::MAX));
    let mut newest: BTreeMap<Bytes, i64> = BTreeMap::new();
    for record in backup.records() {
        let record = record?;
        follow_lease(&mut newest, &record);
        writer.push(record, &mut id).await.map_err(storage)?;
    }
    for (key, lease) in newest {
        // The key may still hold the id of a lease that no longer exists, as in etcd.
        if lessor.exists(lease) {
            lessor.attach(&key, lease);
        }
    }
    let (files, last) = writer.finish().await.map_err(storage)?;
    let mut revision = last.max(decoded.compact_revision).max(1);
    let mut compact_revision = decoded.compact_revision;
    if let Some(bump) = options.bump_revision {
        let raised = i64::try_from(bump).ok().and_then(|bump| revision.checked_add(bump));
        revision = raised.ok_or("--bump-revision: the revision would exceed its range")?;
        compact_revision = revision;
    }
    let cluster_id = id.finish(&members, Restored { revision, compact_revision }, &decoded);
    let index = members.len() as u64;
    let manifest = Manifest {
        sequence: 1,
        cluster_id,
        member_id: me,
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
        sections: sections(&lessor, &members, &decoded),
        files: files.clone(),
    };
    manifest.store(&*disk, &data_dir.checkpoint_dir()).await.map_err(storage)?;

    restore_marker::end(&data_dir).await.map_err(storage)?;
    create_log(&data_dir, WalMetadata { cluster_id, member_id: me }, index)
        .await
        .map_err(storage)?;
    let records = files.iter().map(|file| file.records).sum();
    Ok(RestoredMember { cluster_id, member_id: me, revision, compact_revision, records })
}

/// Creates an empty log that begins after `index`.
async fn create_log(dir: &DataDir, metadata: WalMetadata, index: u64) -> Result<(), StorageError> {
    let hard_state = HardState { term: FIRST_TERM, vote: 0, commit: index };
    let begin = WalBatch {
        restart: Some((index, FIRST_TERM)),
        hard_state: Some(hard_state),
        entries: Vec::new(),
    };
    let lengths = WalOptions { first_segment_bytes: FIRST_SEGMENT_BYTES, ..WalOptions::default() };
    Wal::create_with(dir.disk().clone(), &dir.wal_dir(), metadata, lengths, &[begin])
        .await
        .map(drop)
}

fn check_empty(disk: &dyn Disk, flag: &str, dir: &Path) -> Result<(), String> {
    let failed = |error| format!("cannot look into {}: {error}", dir.display());
    if !disk.exists(dir).map_err(failed)? {
        return Ok(());
    }

    let mut names = disk.list(dir).map_err(failed)?;
    names.retain(|name| !NO_DATA.contains(&name.as_str()));
    if names == ["member"] && restore_marker::is_unfinished(disk, &dir.join("member")) {
        return Ok(());
    }
    if !names.is_empty() {
        return Err(format!("{flag} {:?} not empty or could not be read", dir.display()));
    }
    Ok(())
}

/// The members of the new cluster, without names, and the id of this member.
fn membership(options: &RestoreOptions) -> Result<(Members, u64), String> {
    let token = &options.initial_cluster_token;
    let name = &options.name;
    let Some((_, urls)) = options.initial_cluster.iter().find(|(known, _)| known == name) else {
        return Err(format!(
            "couldn't find local name \"{name}\" in the initial cluster \
                            configuration"
        ));
    };
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort_unstable();
        urls
    };
    let (urls, advertised) = (sorted(urls), sorted(&options.initial_advertise_peer_urls));
    if urls != advertised {
        return Err(format!(
            "--initial-cluster has {name}={} but missing from --initial-advertise-peer-urls={}",
            urls.join(","),
            advertised.join(",")
        ));
    }
    let members = Members::bootstrap(&options.initial_cluster, token);
    let me = member_id(&urls, token, None);
    Ok((members, me))
}

fn sections(lessor: &Lessor, members: &Members, decoded: &Decoded) -> Vec<(String, Bytes)> {
    // A member without a name counts as not started.
    let mut unnamed = members.clone();
    for member in members.iter() {
        unnamed.set_attributes(&MemberAttributes { id: member.id, ..Default::default() });
    }

    // A member that could not hold these leases must not join.
    if decoded.leases.iter().any(|lease| lease.id < 0) {
        unnamed.raise_feature_version(NEGATIVE_LEASE_IDS);
    }

    let alarms = AlarmResponse { header: None, alarms: decoded.alarms.list(AlarmType::None) };
    encode_sections(lessor, &unnamed, &alarms, &decoded.auth)
}

/// Tracks the lease of the newest version of each key.
fn follow_lease(newest: &mut BTreeMap<Bytes, i64>, record: &Record) {
    if record.lease == 0 {
        newest.remove(&record.key);
    } else {
        newest.insert(Bytes::copy_from_slice(&record.key), record.lease);
    }
}

/// Writes records into data files, one data file after the other.
struct DataFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    next: u64,
    open: Option<DataFileWriter>,
    bytes: u64,
    last: i64,
    done: Vec<DataFileMeta>,
}

impl DataFiles {
    fn new(disk: Arc<dyn Disk>, dir: PathBuf, next: u64) -> DataFiles {
        DataFiles { disk, dir, next, open: None, bytes: 0, last: 0, done: Vec::new() }
    }

    async fn push(&mut self, record: Record, id: &mut RestoredId) -> Result<(), StorageError> {
        let main = record.revision.main;
        if self.bytes >= FILE_BYTES && main != self.last {
            self.close().await?;
        }
        self.last = main;
        let value = match &record.value {
            Value::Resident(value) => value.clone(),
            Value::Cold(position) => panic!("a record of a backup is cold at {position:?}"),
        };
        id.push(&record, &value);
        self.bytes += (record.key.len() + value.len()) as u64;
        let writer = match &mut self.open {
            Some(writer) => writer,
            none => {
                // The members of the new cluster do not know each other's versions yet.
                let format = Format::Plain;
                none.insert(DataFileWriter::new(self.disk.clone(), &self.dir, self.next, format)?)
            }
        };
        writer.push(&to_stored(record, value)).await?;
        Ok(())
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        if let Some(writer) = self.open.take() {
            self.done.extend(writer.finish().await?);
            self.next += 1;
            self.bytes = 0;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<(Vec<DataFileMeta>, i64), StorageError> {
        self.close().await?;
        Ok((self.done, self.last))
    }
}

/// Converts a record of the store, with its value, to one of a data file.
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

/// The members in the form of `--initial-cluster`.
pub fn initial_cluster(members: &[InitialMember]) -> String {
    let mut all = Vec::new();
    for member in members {
        all.extend(member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    }
    all.sort_unstable();
    all.join(",")
}
