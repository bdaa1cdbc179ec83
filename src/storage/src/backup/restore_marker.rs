//! Marks a data directory while a restore writes it, so that the next restore can clean up.
//!
//! Data files without a WAL could also be the only remains of a real member. Only the marker proves
//! that they are just a copy of a backup: it is durably removed before the WAL is created, and no
//! member starts without a WAL.

use crate::data_dir::DataDir;
use crate::directory::TEMPORARY;
use crate::discard::{Expendable, discard};
use crate::error::{IoContext, StorageError};
use crate::wal::location;
use detcd_env::Disk;
use std::path::Path;

/// An empty file in the same directory as the data files.
const MARKER: &str = "unfinished-restore";

/// Whether `member_dir` holds an unfinished restore. The data directory lock shows whether that
/// restore is still running. Anything unreadable is assumed to be a member's data.
pub(crate) async fn is_unfinished(disk: &dyn Disk, member_dir: &Path) -> bool {
    let is_marked = disk.exists(&member_dir.join("runs").join(MARKER)).await.unwrap_or(false);
    if !is_marked {
        return false;
    }

    // A salvage may since have turned these files into a member, leaving a WAL and vote files.
    let Ok(wal_dir) = location::find(disk, member_dir).await else { return false };
    has_only(disk, member_dir, &["runs", "wal", "wal.location"]).await
        && has_only(disk, &wal_dir, &["lock", "lost+found", "set-aside"]).await
}

async fn has_only(disk: &dyn Disk, dir: &Path, allowed: &[&str]) -> bool {
    disk.list(dir)
        .await
        .is_ok_and(|names| names.iter().all(|name| allowed.contains(&name.as_str())))
}

/// Creates the restore marker. If an interrupted restore left a marker behind, removes the files
/// that it wrote.
///
/// # Errors
///
/// Fails if the directory holds a member's data, or on an I/O error.
pub(crate) async fn begin(data_dir: &DataDir) -> Result<(), StorageError> {
    let disk = &**data_dir.disk();
    let dir = data_dir.checkpoint_dir();

    if is_unfinished(disk, &data_dir.member_dir()).await {
        for name in disk.list(&dir).await.context(&dir, "beginning a restore")? {
            if [".run", ".manifest", TEMPORARY].iter().any(|suffix| name.ends_with(suffix)) {
                discard(disk, &dir.join(name), Expendable::UnfinishedRestore).await?;
            }
        }
        // Wait until the removed files' space is free, because the disk may not have room for two
        // copies of the data.
        disk.await_freed(&dir).await.context(&dir, "beginning a restore")?;
    } else if data_dir.is_initialized().await? {
        // Another restore finished after the caller's check but before it took the lock.
        return Err(StorageError::AlreadyInitialized { path: data_dir.root().to_path_buf() });
    } else {
        disk.create(&dir.join(MARKER)).await.context(&dir, "beginning a restore")?;
    }
    disk.sync_dir(&dir).await.context(&dir, "beginning a restore")
}

/// Removes the marker durably. The log may be created only after this.
pub(crate) async fn end(data_dir: &DataDir) -> Result<(), StorageError> {
    let dir = data_dir.checkpoint_dir();

    data_dir.disk().remove(&dir.join(MARKER)).await.context(&dir, "finishing a restore")?;
    data_dir.disk().sync_dir(&dir).await.context(&dir, "finishing a restore")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::hash::tests::{backup_of, restore_options};
    use crate::backup::restore::restore;
    use detcd_env::MemDisk;
    use futures::executor::block_on;
    use std::sync::Arc;

    const OLD_FILE: &str = "/data/member/runs/0000000000000007.run";

    /// Starts a restore. Dropping the returned value simulates an interruption.
    fn begin_restore(disk: &MemDisk, wal_dir: Option<&Path>) -> DataDir {
        let opening = DataDir::open_with_wal(Arc::new(disk.clone()), Path::new("/data"), wal_dir);
        let data_dir = block_on(opening).unwrap();
        block_on(begin(&data_dir)).unwrap();
        block_on(disk.create(Path::new(OLD_FILE))).unwrap();
        data_dir
    }

    fn restore_on(disk: &MemDisk) -> Result<(), crate::backup::error::RestoreError> {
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
            let running = begin_restore(&disk, wal_dir);
            restore_on(&disk).unwrap_err();
            assert!(exists(&disk, OLD_FILE));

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
    fn a_marked_directory_with_other_files_is_not_replaced() {
        for other in ["/data/member/vote.0", "/log/vote.0", "/data/notes"] {
            let disk = MemDisk::new();
            drop(begin_restore(&disk, Some(Path::new("/log"))));
            block_on(disk.create(Path::new(other))).unwrap();

            restore_on(&disk).expect_err(other);
            assert!(exists(&disk, OLD_FILE));
        }
    }
}
