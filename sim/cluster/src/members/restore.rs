//! Restores a backup to a new disk, as `detcdutl snapshot restore` does.

use crate::event_log::images::AnyError;
use crate::launcher::founder;
use detcd_env::MemDisk;
use detcd_storage::{BackupFile, RestoreOptions};
use sim_machine::directories::DATA_DIR;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use std::path::Path;
use std::sync::Arc;

/// A new disk with the data directory of `member` in a cluster of `voters`.
///
/// # Errors
/// If `backup` is not a valid backup.
pub async fn restored_disk(
    backup: &[u8],
    member: usize,
    voters: &[usize],
) -> Result<SimDisk, AnyError> {
    let source = MemDisk::new();
    let path = Path::new("/snapshot.db");
    source.set_contents(path, backup.to_vec());
    let file = BackupFile::open(&source, path, /* skip_hash */ false).await?;

    let start = founder(member, voters);
    let options = RestoreOptions {
        name: start.name,
        initial_cluster: start.cluster,
        initial_cluster_token: start.token.into(),
        initial_advertise_peer_urls: start.peer_urls,
        data_dir: DATA_DIR.into(),
        wal_dir: None,
        skip_hash_check: false,
        bump_revision: None,
    };

    let disk = SimDisk::new(0, "restored", DiskFaults::none());
    detcd_storage::restore(Arc::new(disk.clone()), &file, &options).await?;
    Ok(disk)
}
