//! Handles the files left behind when etcd is accidentally started on a detcd data directory.
//!
//! This happens, for example, during a `kubeadm upgrade` without the patch. Usually etcd creates an
//! empty `member/snap/db`, fails to read our WAL, and exits. However, if our WAL is in a
//! `--wal-dir` that etcd was not given, it bootstraps its own cluster and may accept writes.

use super::server_config::ServerConfig;
use super::start_error::StartError;
use detcd_env::Disk;
use detcd_env::escape::printable;
use detcd_storage::{BackupFile, StorageError, etcd_wal};
use futures::StreamExt;
use std::io;
use std::path::{Path, PathBuf};

/// Whose data to use when a directory has files from both programs.
#[derive(PartialEq, Eq)]
pub(super) enum Owner {
    Detcd,
    /// etcd's tools have restored a backup over the member.
    Etcd,
}

/// Decides whose data to use in a detcd directory that also contains etcd's `database`. The caller
/// must hold the directory lock.
///
/// # Errors
/// Fails if both may have data, in which case the operator must choose.
pub(super) async fn resolve(
    disk: &dyn Disk,
    config: &ServerConfig,
    database: &Path,
) -> Result<Owner, StartError> {
    let member = config.data_dir.join("member");
    // Pass `true` to skip checksum verification, because a database in a data directory has no
    // checksum.
    let file = BackupFile::open(disk, database, true).await;
    let has_keys = match file {
        Ok(file) => file.records().next().await.is_some(),
        Err(_) => false,
    };

    let default_dir = member.join("wal");
    let mut segments = Vec::new();
    for dir in config.wal_dir.iter().chain([&default_dir]) {
        let names =
            etcd_wal::segments(disk, dir).await.map_err(|error| unreadable(&member, error))?;
        let is_fresh = !names.is_empty()
            && etcd_wal::read_fresh(disk, dir)
                .await
                .map_err(|error| unreadable(&member, error))?
                .is_some();
        if has_keys && is_fresh {
            return Ok(Owner::Etcd);
        }
        segments.extend(names.iter().map(|name| format!(" {}", dir.join(name).display())));
    }

    if has_keys || !segments.is_empty() {
        return Err(StartError::EtcdDataDir(printable(&format!(
            "{} is a detcd data directory, but it also contains etcd files, which may hold other \
             writes. To continue with detcd's data, move these to another directory: {}{}. To use \
             etcd's data instead, do the same, and then restore that db with --skip-hash-check \
             (docs/operations/backups.md)",
            config.data_dir.display(),
            database.display(),
            segments.concat()
        ))));
    }

    // etcd recovery scripts would mistake a file with this name for the member's data.
    match rename_to_unused(disk, database).await {
        Ok(path) => tracing::warn!(
            moved_to = %path.display(),
            "etcd was started on this data directory; its database has no keys, and is ignored"
        ),
        Err(error) => tracing::warn!(%error, "failed to rename the empty database left by etcd"),
    }
    Ok(Owner::Detcd)
}

/// Renames `database` to the first free name `db.ignored-N`, and returns that path.
async fn rename_to_unused(disk: &dyn Disk, database: &Path) -> io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let target = database.with_extension(format!("ignored-{number}"));
        if !disk.exists(&target).await? {
            disk.rename(database, &target).await?;
            return Ok(target);
        }
        number += 1;
    }
}

fn unreadable(dir: &Path, error: io::Error) -> StorageError {
    StorageError::io(dir, "inspecting", error)
}
