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
//! It has a marker file until the move is complete, so that a repeated move does not split the
//! member's files between two directories.

use crate::data_dir::FORCE_FILE;
use crate::directory::{make_durable, remove_unneeded};
use crate::error::{IoContext, StorageError};
use crate::reserve;
use crate::wal::location;
use detcd_env::Disk;
use std::path::{Path, PathBuf};

/// An empty file in the new data directory of an unfinished move.
const MARKER: &str = "moving";
/// The entries of a data directory that are moved. If left behind without `member`, a pending
/// force-new-cluster request would block a restore or apply to the next member, and etcd's old
/// files would be mistaken for an interrupted import.
const MEMBER_NAMES: [&str; 3] = [FORCE_FILE, "member.etcd", "member"];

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
/// Fails on an I/O error, leaving each file in either its old or its new location. The next call
/// then finishes the move.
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

    let wal_names = match wal_dir {
        Some(dir) => wal_files(disk, dir).await?,
        None => Vec::new(),
    };
    let target = choose_target(disk, root, wal_dir, &wal_names).await?;

    let marker = target.data_dir.join(MARKER);
    make_durable(disk, &target.data_dir).await?;
    if !exists(disk, &marker).await? {
        disk.create(&marker).await.context(&marker, "making")?;
    }
    disk.sync_dir(&target.data_dir).await.context(&target.data_dir, "syncing")?;

    if let Some(from) = wal_dir
        && let Some(to) = &target.wal_dir
    {
        move_all(disk, from, to, &wal_names).await?;
    }
    move_all(disk, root, &target.data_dir, &MEMBER_NAMES).await?;

    // Record the moved WAL's new path, because the replacement member will reuse the old one.
    if let Some(moved) = &target.wal_dir {
        location::write(disk, &target.data_dir.join("member"), moved).await?;
    }

    disk.remove(&marker).await.context(&marker, "removing")?;
    disk.sync_dir(&target.data_dir).await.context(&target.data_dir, "syncing")?;
    Ok(target)
}

/// Whether the last [`move_aside`] in `root` was interrupted.
///
/// # Errors
///
/// Fails on an I/O error.
pub async fn is_move_unfinished(disk: &dyn Disk, root: &Path) -> Result<bool, StorageError> {
    Ok(unfinished_number(disk, root).await?.is_some())
}

impl MovedAside {
    fn numbered(number: u32, root: &Path, wal_dir: Option<&Path>) -> MovedAside {
        let name = format!("set-aside/member-{number}");
        MovedAside { data_dir: root.join(&name), wal_dir: wal_dir.map(|dir| dir.join(&name)) }
    }
}

/// The names of the files to move out of a separate WAL directory.
async fn wal_files(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, StorageError> {
    let mut names = Vec::new();
    for name in disk.list(dir).await.context(dir, "listing")? {
        // Skip directories such as `lost+found`, which are detected by trying to list them.
        if name != "lock" && disk.list(&dir.join(&name)).await.is_err() {
            names.push(name);
        }
    }
    Ok(names)
}

/// The number of the last move, if it was interrupted.
async fn unfinished_number(disk: &dyn Disk, root: &Path) -> Result<Option<u32>, StorageError> {
    let Some(number) = last_number(disk, root).await? else { return Ok(None) };
    let dir = MovedAside::numbered(number, root, None).data_dir;

    // The directory is empty after a crash just before the marker was created.
    let names = disk.list(&dir).await.context(&dir, "listing")?;
    let is_unfinished = names.is_empty() || names.iter().any(|name| name == MARKER);
    Ok(is_unfinished.then_some(number))
}

/// The highest number that a move has used in `dir`, which is a data or WAL directory.
async fn last_number(disk: &dyn Disk, dir: &Path) -> Result<Option<u32>, StorageError> {
    let parent = dir.join("set-aside");
    if !exists(disk, &parent).await? {
        return Ok(None);
    }
    let names = disk.list(&parent).await.context(&parent, "listing")?;
    Ok(names.iter().filter_map(|name| name.strip_prefix("member-")?.parse().ok()).max())
}

/// Chooses the directories of an interrupted move, or else unused ones.
async fn choose_target(
    disk: &dyn Disk,
    root: &Path,
    wal_dir: Option<&Path>,
    wal_names: &[String],
) -> Result<MovedAside, StorageError> {
    if let Some(number) = unfinished_number(disk, root).await? {
        let target = MovedAside::numbered(number, root, wal_dir);

        // A name that exists in both places belongs to a member that was created since.
        let mut has_collision = false;
        for name in MEMBER_NAMES {
            has_collision |= exists(disk, &root.join(name)).await?
                && exists(disk, &target.data_dir.join(name)).await?;
        }
        for path in wal_names.iter().filter_map(|name| Some(target.wal_dir.as_ref()?.join(name))) {
            has_collision |= exists(disk, &path).await?;
        }
        if !has_collision {
            return Ok(target);
        }
    }

    let last =
        last_number(disk, root).await?.max(last_number(disk, wal_dir.unwrap_or(root)).await?);
    Ok(MovedAside::numbered(last.unwrap_or(0) + 1, root, wal_dir))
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

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::MemDisk;
    use futures::executor::block_on;
    use std::io::ErrorKind;

    const FILES: [(&str, &str); 4] = [
        ("/data/member/runs/1.run", "/data/set-aside/member-1/member/runs/1.run"),
        ("/wal/0.wal", "/wal/set-aside/member-1/0.wal"),
        ("/wal/1.wal", "/wal/set-aside/member-1/1.wal"),
        ("/wal/vote.0", "/wal/set-aside/member-1/vote.0"),
    ];

    fn write_member(disk: &MemDisk, contents: &[u8]) {
        for (path, _) in FILES {
            block_on(disk.create_dir_all(Path::new(path).parent().unwrap())).unwrap();
            disk.set_contents(Path::new(path), contents.to_vec());
        }
    }

    fn move_member(disk: &MemDisk) -> Result<MovedAside, StorageError> {
        block_on(move_aside(disk, Path::new("/data"), Some(Path::new("/wal"))))
    }

    /// Calls `check` with a disk on which a move has failed, for each step of the move.
    fn for_each_interruption(check: impl Fn(&MemDisk)) {
        for steps in 0.. {
            let disk = MemDisk::new();
            write_member(&disk, b"old");
            disk.fail_after(steps, ErrorKind::Other);
            if move_member(&disk).is_ok() {
                assert!(steps > 5, "the move should have several steps");
                return;
            }
            disk.heal();
            check(&disk);
        }
    }

    #[test]
    fn interrupted_move_is_finished_in_the_same_directories() {
        for_each_interruption(|disk| {
            let has_member = block_on(disk.exists(Path::new("/data/member"))).unwrap();
            if has_member || block_on(is_move_unfinished(disk, Path::new("/data"))).unwrap() {
                move_member(disk).unwrap();
            }

            for (_, moved) in FILES {
                assert_eq!(disk.contents(Path::new(moved)), Some(b"old".to_vec()), "{moved}");
            }
            let member = Path::new("/data/set-aside/member-1/member");
            let wal_dir = block_on(location::find(disk, member)).unwrap();
            assert_eq!(wal_dir, Path::new("/wal/set-aside/member-1"));
        });
    }

    #[test]
    fn pending_force_new_cluster_request_moves_with_the_data() {
        let disk = MemDisk::new();
        write_member(&disk, b"old");
        disk.set_contents(Path::new("/data/force-new-cluster"), Vec::new());

        let moved = move_member(&disk).unwrap();

        assert_eq!(disk.contents(Path::new("/data/force-new-cluster")), None);
        assert!(disk.contents(&moved.data_dir.join("force-new-cluster")).is_some());
    }

    #[test]
    fn later_member_does_not_overwrite_an_interrupted_move() {
        for_each_interruption(|disk| {
            let read = || FILES.map(|(_, moved)| disk.contents(Path::new(moved)));
            let before = read();
            write_member(disk, b"new");
            move_member(disk).unwrap();

            for (before, after) in before.into_iter().zip(read()) {
                assert!(before.is_none() || before == after);
            }
        });
    }
}
