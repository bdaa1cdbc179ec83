//! Moves all of a member's files aside, so that it can rejoin or be restored.
//!
//! The data directory and `--wal-dir` may be mount points, which can't be renamed. The files are
//! therefore moved into a subdirectory of each, which needs no extra space:
//!
//! ```text
//! <data-dir>/member    ->  <data-dir>/set-aside/member-1/member
//! <wal-dir>/*          ->  <wal-dir>/set-aside/member-1/*
//! ```
//!
//! `<data-dir>/set-aside/member-1` is then a data directory of its own, which all tools can read.

use crate::directory::{make_durable, remove_unneeded};
use crate::error::{IoContext, StorageError};
use crate::reserve;
use crate::wal::location;
use detcd_env::Disk;
use std::path::{Path, PathBuf};

/// The new location of a member's files.
pub struct MovedAside {
    /// The new data directory.
    pub data_dir: PathBuf,
    /// The new WAL directory, if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
}

/// Moves the stopped member in `root` aside. `wal_dir` is its WAL directory, if that is outside
/// `root/member`. Only the disk reserves are deleted.
///
/// # Errors
///
/// Fails on an I/O error, leaving each file in either its old or its new location.
pub async fn move_aside(
    disk: &dyn Disk,
    root: &Path,
    wal_dir: Option<&Path>,
) -> Result<MovedAside, StorageError> {
    // Release the disk reserves first, because a full disk may have no room for the new
    // directories.
    let member = root.join("member");
    for dir in wal_dir.into_iter().chain([member.as_path()]) {
        remove_unneeded(disk, &dir.join(reserve::FILE_NAME)).await?;
    }

    let target = unused_target(disk, root, wal_dir).await?;
    if let Some(from) = wal_dir
        && let Some(to) = &target.wal_dir
    {
        let mut names = Vec::new();
        for name in disk.list(from).await.context(from, "listing")? {
            // Skip directories such as `lost+found`, which are detected by trying to list them.
            if name != "lock" && disk.list(&from.join(&name)).await.is_err() {
                names.push(name);
            }
        }
        move_all(disk, from, to, &names).await?;
    }

    // Move etcd's old files too. If they were left behind without `member`, they would be mistaken
    // for an interrupted import.
    move_all(disk, root, &target.data_dir, &["member.etcd", "member"]).await?;

    // Record the moved WAL's new path, because the replacement member will reuse the old one.
    if let Some(moved) = &target.wal_dir {
        location::write(disk, &target.data_dir.join("member"), moved).await?;
    }
    Ok(target)
}

/// Finds the first target directories not used by an earlier move.
async fn unused_target(
    disk: &dyn Disk,
    root: &Path,
    wal_dir: Option<&Path>,
) -> Result<MovedAside, StorageError> {
    let mut number = 1;
    loop {
        let name = format!("set-aside/member-{number}");
        let data_dir = root.join(&name);
        let wal_dir = wal_dir.map(|dir| dir.join(&name));
        if !exists(disk, &data_dir).await?
            && !exists(disk, wal_dir.as_ref().unwrap_or(&data_dir)).await?
        {
            return Ok(MovedAside { data_dir, wal_dir });
        }
        number += 1;
    }
}

/// Durably moves each existing entry in `names` into the new directory `to`.
async fn move_all(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    names: &[impl AsRef<Path>],
) -> Result<(), StorageError> {
    make_durable(disk, to).await?;

    for name in names {
        let path = from.join(name);
        if exists(disk, &path).await? {
            disk.rename(&path, &to.join(name)).await.context(&path, "moving")?;
        }
    }

    for dir in [to, from] {
        disk.sync_dir(dir).await.context(dir, "syncing")?;
    }
    Ok(())
}

async fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, StorageError> {
    disk.exists(path).await.context(path, "looking for")
}
