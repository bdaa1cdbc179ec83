//! `detcdutl set-aside move`: gives a member an empty data directory without deleting its data.

use crate::detcdutl::read_only_disk::ReadOnlyDisk;
use detcd_env::RealDisk;
use detcd_storage::{StorageError, Wal, wal_location};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

/// Move a stopped member's data into set-aside/, so that the member can rejoin or be restored.
#[derive(clap::Args)]
pub(crate) struct MoveAside {
    /// Path to the member's data directory.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The member's dedicated WAL directory, if any.
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
}

/// Moves a stopped member's data and log into `set-aside/`, and prints where they are.
pub(crate) async fn move_aside(args: &MoveAside) -> Result<(), StorageError> {
    let disk = RealDisk::blocking();
    let root = &args.data_dir;
    let member = absolute(&root.join("member"))?;
    let wal_dir = match &args.wal_dir {
        Some(dir) => absolute(dir)?,
        None => member.join("wal"),
    };

    // Move only an explicitly specified WAL, and never leave one behind. Skip the check if
    // `wal.location` is unreadable, because the member must still be able to start over.
    if wal_location::find(&disk, &member).await.is_ok() {
        wal_location::choose(&disk, &member, Some(&wal_dir)).await?;
    }

    // Missing data is not an error, because the runbooks run this on every member, even one with a
    // new disk.
    if !Wal::exists(&disk, &wal_dir).await? && !member.exists() {
        println!("{} has no data. Nothing was moved.", root.display());
        if args.wal_dir.is_none() {
            println!("If this member has a --wal-dir, run this again with that flag.");
        }
        return Ok(());
    }

    let _locks = [lock(root).await?, lock(&wal_dir).await?];
    let is_outside = wal_dir.exists() && !wal_dir.starts_with(&member);
    let outside = is_outside.then_some(wal_dir.as_path());
    let moved = detcd_storage::move_aside(&disk, root, outside).await?;

    println!("The data is now in {}.", moved.data_dir.display());
    if let Some(dir) = &moved.wal_dir {
        println!("The WAL is now in {}.", dir.display());
    }

    let mut owned = restore_owner(root, &moved.data_dir);
    if let Some(dir) = &moved.wal_dir {
        let location = moved.data_dir.join("member/wal.location");
        owned = owned.and(restore_owner(&wal_dir, dir)).and(restore_owner(root, &location));
    }
    if let Err(error) = owned {
        eprintln!("Warning: the new directories are not owned by the member's user: {error}");
    }
    Ok(())
}

fn absolute(path: &Path) -> Result<PathBuf, StorageError> {
    std::path::absolute(path).map_err(|error| StorageError::io(path, "resolving", error))
}

/// Locks `dir` so that no member can start in it. Does not create the lock file, because a
/// root-owned one would permanently block the member from starting.
async fn lock(dir: &Path) -> Result<Box<dyn Send + Sync>, StorageError> {
    detcd_storage::lock_directory(&ReadOnlyDisk::default(), dir).await
}

/// Changes the owner of `path` and its parents below `top` to match `top`, because this may run as
/// root.
fn restore_owner(top: &Path, path: &Path) -> io::Result<()> {
    let owner = top.metadata()?;
    for path in path.ancestors().take_while(|path| *path != top) {
        if owner.uid() != 0 && path.symlink_metadata()?.uid() == 0 {
            lchown(path, Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}
