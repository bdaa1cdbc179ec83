//! Finds the log of a member, which may be on a disk of its own (`--wal-dir`).
//!
//! If the log is outside of the data directory, the file `member/wal.location` names its directory.
//! Otherwise a member that is once started without the flag would find no log, begin a new one, and
//! forget its votes.

use crate::directory;
use crate::error::{IoContext, StorageError, is_bad_inode};
use crate::wal::Wal;
use detcd_env::Disk;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The file in `member` that records the directory of the log.
const FILE_NAME: &str = "wal.location";
const VERSION: u32 = 1;
/// The lock of the process that uses a log outside of the data directory. It also shows that the
/// disk is mounted.
const LOCK_NAME: &str = "lock";

/// The content of `wal.location`, as JSON.
#[derive(Serialize, Deserialize)]
struct Location {
    version: u32,
    wal_dir: PathBuf,
}

/// The directory of a member's log, and the lock on it.
pub struct WalDir {
    /// Holds the segments.
    pub dir: PathBuf,
    /// Held until it is dropped; None if the directory has no lock of its own.
    pub lock: Option<Box<dyn Send + Sync>>,
}

/// Returns the directory of the log of the member in `member_dir`.
pub async fn find(disk: &dyn Disk, member_dir: &Path) -> Result<PathBuf, StorageError> {
    Ok(read(disk, member_dir).await?.unwrap_or_else(|| member_dir.join("wal")))
}

/// Returns the directory of the log of the member in `member_dir`, and creates it if there is none.
/// It is `asked`, otherwise the recorded directory, otherwise a directory in `member_dir`.
///
/// # Errors
/// When the log exists in another directory than `asked`, or its disk is not mounted.
pub(crate) async fn locate(
    disk: &dyn Disk,
    member_dir: &Path,
    asked: Option<&Path>,
) -> Result<WalDir, StorageError> {
    let inside = member_dir.join("wal");
    let recorded = match (read(disk, member_dir).await, asked) {
        // `wal.location` is corrupt, but `--wal-dir` points to a log. It is recorded again below.
        (Err(StorageError::Corrupt { .. }), Some(dir)) if Wal::exists(disk, dir).await? => None,
        (recorded, _) => recorded?,
    };
    let asked = asked.map(|dir| if is_same(dir, &inside) { inside.as_path() } else { dir });
    let dir = asked.or(recorded.as_deref()).unwrap_or(&inside).to_path_buf();

    // Refuse to begin a second log while one exists in another place.
    for location in recorded.iter().chain([&inside]).filter(|location| **location != dir) {
        if Wal::exists(disk, location).await? {
            return Err(StorageError::WalElsewhere { asked: dir, found: location.clone() });
        }
    }

    if dir == inside {
        directory::make_durable(disk, &dir).await?;
        if recorded.is_some() {
            forget(disk, member_dir).await?;
        }
        return Ok(WalDir { dir, lock: None });
    }

    // A recorded directory with neither a lock file nor a log is probably an empty mount point.
    let lock_path = directory::usable_path(disk, &dir, LOCK_NAME).await;
    let is_mounted = disk.exists(&lock_path).await.context(&lock_path, "locking")?
        || Wal::exists(disk, &dir).await?;
    if recorded.as_deref() == Some(&dir) && !is_mounted {
        return Err(StorageError::WalGone { path: dir });
    }

    directory::make_durable(disk, &dir).await?;
    if !disk.exists(&lock_path).await.context(&lock_path, "locking")? {
        disk.create(&lock_path).await.context(&lock_path, "locking")?;
    }
    let lock = directory::lock(disk, &dir).await?;
    disk.sync_dir(&dir).await.context(&dir, "syncing")?;
    if recorded.as_deref() != Some(&dir) {
        write(disk, member_dir, &dir).await?;
    }
    Ok(WalDir { dir, lock: Some(lock) })
}

/// Like `locate`, but creates and records nothing.
pub(crate) async fn locate_to_read(
    disk: &dyn Disk,
    member_dir: &Path,
) -> Result<WalDir, StorageError> {
    let Some(dir) = read(disk, member_dir).await? else {
        return Ok(WalDir { dir: member_dir.join("wal"), lock: None });
    };

    let has_lock_file = disk.exists(&dir.join(LOCK_NAME)).await.unwrap_or(true);
    if !has_lock_file && !Wal::exists(disk, &dir).await? {
        return Err(StorageError::WalGone { path: dir });
    }
    let lock = directory::lock(disk, &dir).await?;
    Ok(WalDir { dir, lock: Some(lock) })
}

/// Whether two paths mean the same directory, even if one of them is relative.
fn is_same(one: &Path, other: &Path) -> bool {
    if one == other {
        return true;
    }
    match (std::path::absolute(one), std::path::absolute(other)) {
        (Ok(one), Ok(other)) => one == other,
        _ => false,
    }
}

/// The directory that `wal.location` records. `None` if there is no such file.
async fn read(disk: &dyn Disk, member_dir: &Path) -> Result<Option<PathBuf>, StorageError> {
    let path = member_dir.join(FILE_NAME);
    if !disk.exists(&path).await.read_context(&path, 0)? {
        return Ok(None);
    }
    let file = disk.open_to_read(&path).await.read_context(&path, 0)?;
    let mut bytes =
        vec![0; usize::try_from(file.len().await.read_context(&path, 0)?).unwrap_or(usize::MAX)];
    file.read_at(0, &mut bytes).await.read_context(&path, 0)?;

    let location: Location = serde_json::from_slice(&bytes)
        .map_err(|error| StorageError::corrupt(&path, 0, error.to_string()))?;
    if location.version > VERSION {
        return Err(StorageError::Newer { path, found: location.version, supported: VERSION });
    }
    Ok(Some(location.wal_dir))
}

/// Records that the log of the member in `member_dir` is in `dir`.
pub(crate) async fn write(
    disk: &dyn Disk,
    member_dir: &Path,
    dir: &Path,
) -> Result<(), StorageError> {
    let path = member_dir.join(FILE_NAME);
    let temporary = directory::temporary_path(disk, member_dir, FILE_NAME).await;
    directory::make_durable(disk, member_dir).await?;
    if disk.exists(&temporary).await.context(&path, "writing")? {
        disk.remove(&temporary).await.context(&path, "writing")?;
    }

    let location = Location { version: VERSION, wal_dir: dir.to_path_buf() };
    let text = serde_json::to_vec(&location).expect("a path that came as text");
    let file = disk.create(&temporary).await.context(&path, "writing")?;
    file.write_at(0, &text).await.context(&path, "writing")?;
    file.sync().await.context(&path, "writing")?;

    match disk.rename(&temporary, &path).await {
        // The file can't be replaced until `fsck` has run. Meanwhile each start needs `--wal-dir`.
        Err(error) if is_bad_inode(&error) => {}
        renamed => renamed.context(&path, "writing")?,
    }
    disk.sync_dir(member_dir).await.context(&path, "writing")
}

/// Removes `wal.location` durably, so that the log is looked for in its default directory.
async fn forget(disk: &dyn Disk, member_dir: &Path) -> Result<(), StorageError> {
    let path = member_dir.join(FILE_NAME);
    disk.remove(&path).await.context(&path, "removing")?;
    disk.sync_dir(member_dir).await.context(&path, "removing")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::WalMetadata;
    use crate::wal::WalOptions;
    use detcd_env::MemDisk;
    use futures::executor::block_on;
    use std::sync::Arc;

    const MEMBER: &str = "/data/member";

    fn disk() -> Arc<dyn Disk> {
        let disk = MemDisk::new();
        block_on(disk.create_dir_all(Path::new(MEMBER))).expect("in memory");
        Arc::new(disk)
    }

    fn located(disk: &Arc<dyn Disk>, asked: Option<&str>) -> Result<PathBuf, String> {
        let location = block_on(locate(&**disk, Path::new(MEMBER), asked.map(Path::new)));
        location.map(|location| location.dir).map_err(|error| error.to_string())
    }

    fn make_log(disk: &Arc<dyn Disk>, dir: &str) {
        let metadata = WalMetadata { cluster_id: 1, member_id: 2 };
        let options = WalOptions::default();
        let made = block_on(Wal::create(disk.clone(), Path::new(dir), metadata, options));
        made.map(drop).expect("in memory");
    }

    #[test]
    fn a_log_elsewhere_is_found_again_without_the_flag() {
        let disk = disk();
        assert_eq!(located(&disk, Some("/log")), Ok("/log".into()));
        assert_eq!(located(&disk, None), Ok("/log".into()));
        make_log(&disk, "/log");
        assert_eq!(located(&disk, None), Ok("/log".into()));
        let refused = located(&disk, Some("/other")).expect_err("the log is in /log");
        assert!(refused.contains("/log") && refused.contains("/other"), "{refused}");
    }

    #[test]
    fn a_log_that_was_moved_is_taken_where_it_is() {
        let disk = disk();
        located(&disk, Some("/log")).expect("a new place");
        // The operator moved its files to /other, so /log has none.
        make_log(&disk, "/other");
        assert_eq!(located(&disk, Some("/other")), Ok("/other".into()));
        assert_eq!(located(&disk, None), Ok("/other".into()));
    }

    #[test]
    fn a_log_inside_is_not_left_behind() {
        let disk = disk();
        assert_eq!(located(&disk, None), Ok("/data/member/wal".into()));
        // Repeated starts give the same result.
        located(&disk, Some("/log")).expect("there is no log yet");
        assert_eq!(located(&disk, Some("/data/member/wal")), Ok("/data/member/wal".into()));
        assert_eq!(located(&disk, None), Ok("/data/member/wal".into()));
        make_log(&disk, "/data/member/wal");
        let refused = located(&disk, Some("/log")).expect_err("the log is inside");
        assert!(refused.contains("/data/member/wal"), "{refused}");
        assert_eq!(located(&disk, None), Ok("/data/member/wal".into()));
    }

    #[test]
    fn a_disk_that_is_not_mounted_is_no_empty_log() {
        let disk = disk();
        located(&disk, Some("/log")).expect("a new place");
        block_on(disk.remove(Path::new("/log/lock"))).expect("it was made");
        let refused = located(&disk, None).expect_err("the disk is gone");
        assert!(refused.contains("mounted"), "{refused}");
    }
}
