//! Reads back what a member has written, without waiting for a restart that needs it.
//! `api/images.rs` compares the result with the model.

use crate::directories::DATA_DIR;
use crate::event_log::SharedEventLog;
use detcd_env::{Disk, MemDisk};
use detcd_proto::etcdserverpb::AlarmType;
use detcd_proto::mvccpb::KeyValue;
use detcd_state::apply::{Position, StateMachine};
use detcd_state::auth::Identity;
use detcd_state::mvcc::{BorrowedRecord, Restore, Restored, Revision};
use detcd_storage::BackupFile;
use detcd_storage::checkpoint::{Checkpoint, recover};
use detcd_storage::manifest::Manifest;
use detcd_storage::{DataDir, RestoreOptions, WalOptions, restore};
use futures::executor::block_on;
use sim_check::history::Image;
use sim_check::observation::Observation;
use sim_check::scope::Phase;
use sim_machine::disk::SimDisk;
use sim_machine::time::Nanos;
use std::path::Path;
use std::sync::Arc;

/// The state that was loaded from a data directory, or `None` if that has no checkpoint.
type Loaded = Result<Option<Image>, AnyError>;

/// Any of the errors of restoring and loading.
pub type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Loads the checkpoint with which a member would start if its power failed now, and records it for
/// the comparison with the model. Does nothing once the history has been checked.
pub fn read_back(event_log: &SharedEventLog, member: usize, disk: &SimDisk) {
    if event_log.view().phase == Phase::Recording {
        // The copy of the disk has no latency, so this never waits.
        let loaded = block_on(load(Arc::new(disk.durable_image())));
        observe(event_log, member, event_log.now(), /* is_backup */ false, loaded);
    }
}

/// Passes a loaded backup to the oracle. `started_at` is when the member began to write it.
pub fn record(event_log: &SharedEventLog, member: usize, started_at: Nanos, loaded: Loaded) {
    observe(event_log, member, started_at, /* is_backup */ true, loaded);
}

fn observe(
    event_log: &SharedEventLog,
    member: usize,
    started_at: Nanos,
    is_backup: bool,
    loaded: Loaded,
) {
    match loaded {
        Ok(Some(image)) => {
            event_log.observe(Observation::Image(Image { member, at: started_at, ..image }))
        }
        Ok(None) => {}
        Err(error) => {
            let error = &error.to_string();
            event_log.observe(Observation::ImageUnreadable {
                member,
                started_at,
                is_backup,
                error,
            });
        }
    }
}

/// Restores a member from a backup, and loads its checkpoint.
///
/// # Errors
/// Returns an error if the restore fails, or its checkpoint is missing or cannot be loaded.
pub async fn of_backup(bytes: Vec<u8>) -> Loaded {
    let disk = Arc::new(MemDisk::new());
    let file = restore_backup(bytes, disk.clone()).await?;

    // The restored member has a new log, so the index in the original log comes from the backup.
    let image = load(disk).await?.ok_or("the restored member has no checkpoint")?;
    Ok(Some(Image { is_backup: true, index: file.decode().await?.consistent_index, ..image }))
}

/// Opens a backup, and verifies its checksum.
///
/// # Errors
/// Returns an error if the backup is invalid.
pub async fn open_backup(bytes: Vec<u8>) -> Result<BackupFile, AnyError> {
    let source = MemDisk::new();
    let path = Path::new("/backup.db");
    source.set_contents(path, bytes);
    Ok(BackupFile::open(&source, path, /* skip_hash */ false).await?)
}

/// Restores the only member of a new cluster on `disk`. Returns the opened backup.
///
/// # Errors
/// Returns an error if the backup is invalid or cannot be restored to `disk`.
pub async fn restore_backup(bytes: Vec<u8>, disk: Arc<dyn Disk>) -> Result<BackupFile, AnyError> {
    let file = open_backup(bytes).await?;
    let urls = vec!["http://restored:2380".to_string()];
    let options = RestoreOptions {
        name: "restored".into(),
        initial_cluster: vec![("restored".into(), urls.clone())],
        initial_cluster_token: "restored".into(),
        initial_advertise_peer_urls: urls,
        data_dir: DATA_DIR.into(),
        wal_dir: None,
        skip_hash_check: false,
        bump_revision: None,
    };
    restore(disk, &file, &options).await?;
    Ok(file)
}

/// Loads the checkpoint that recovery chooses in the data directory on `disk`.
async fn load(disk: Arc<dyn Disk>) -> Loaded {
    let dir = DataDir::open(disk, Path::new(DATA_DIR)).await?;
    let Some(Checkpoint { manifest, files }) =
        recover(&dir, WalOptions::default()).await?.checkpoint
    else {
        return Ok(None);
    };

    let Manifest { revision, compact_revision, .. } = manifest;
    let mut store = Restore::new(None, Restored { revision, compact_revision });
    let mut records = Vec::new();
    for file in &files {
        let mut scan = file.scan();
        while let Some(stored) = scan.next().await? {
            let record = stored.record;

            // The store is needed only to attach keys to their leases, so it gets no values.
            let borrowed = BorrowedRecord {
                revision: Revision::new(record.main, record.sub),
                tombstone: record.tombstone,
                key: &record.key,
                create_revision: record.create_revision,
                version: record.version,
                lease: record.lease,
                value: &[],
            };
            store.take(borrowed, 0, None);

            records.push(KeyValue {
                key: record.key,
                create_revision: record.create_revision,
                mod_revision: record.main,
                version: if record.tombstone { 0 } else { record.version },
                value: record.value,
                lease: record.lease,
            });
        }
    }

    // Rebuild the leases, users and alarms from the manifest's sections.
    let state =
        StateMachine::from_image(store.finish(), Position::default(), &manifest.sections, 0)
            .map_err(|section| format!("{section:?}"))?;
    let alarms = state.alarms.list(AlarmType::None);
    let mut image = Image {
        index: manifest.applied_index,
        revision: manifest.revision,
        compacted: manifest.compact_revision,
        records,
        leases: state.lessor.grants().collect(),
        is_auth_enabled: state.auth.is_enabled(),
        alarms: alarms.iter().map(|alarm| (alarm.alarm, alarm.member_id)).collect(),
        ..Image::default()
    };

    for &id in image.leases.keys() {
        image.attached.extend(state.lessor.keys(id).map(|key| (id, key.clone())));
    }
    for user in state.auth.users() {
        let roles = state.auth.roles_of(&Identity::Server, &user)?;
        image.users.insert(user, roles.into_iter().collect());
    }
    for role in state.auth.roles() {
        let mut granted = state.auth.permissions_of(&Identity::Server, &role)?;
        // `permissions_of` reports a synthetic permission on all keys for `root`, not a stored one.
        if role == "root" {
            granted.clear();
        }
        let permissions = granted.into_iter().map(|it| ((it.key, it.range_end), it.perm_type));
        image.roles.insert(role, permissions.collect());
    }
    Ok(Some(image))
}
