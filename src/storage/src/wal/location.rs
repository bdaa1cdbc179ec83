//! Locates a member's WAL, which may be on a separate disk (`--wal-dir`).
//!
//! If the WAL is outside the data directory, `member/wal.location` records its path. Without this
//! file, a member started without the flag would find no WAL, create a new one and forget its
//! votes.
//!
//! In a copy of the data directory, the file still points to the original's WAL, so rehearsing
//! `--force-new-cluster` on the copy would destroy the real cluster. To prevent this, the file also
//! records where it was written. In any other location, only a WAL given explicitly by `--wal-dir`
//! may be used.

use crate::directory;
use crate::error::{IoContext, StorageError, is_bad_inode, length_in_memory};
use crate::wal::Wal;
use detcd_env::Disk;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The file in `member` that records the WAL directory.
const FILE_NAME: &str = "wal.location";
const VERSION: u32 = 1;
/// The lock file in a separate WAL directory. Its presence also shows that the disk is mounted.
const LOCK_NAME: &str = "lock";

/// The contents of `wal.location`, as JSON.
#[derive(Serialize, Deserialize)]
struct Location {
    version: u32,
    wal_dir: PathBuf,
    /// The absolute path at which this file was written. `None` if it is not valid UTF-8, or if a
    /// full disk has prevented adding it to a file that lacked it.
    member_dir: Option<String>,
}

impl Location {
    /// Whether this file is known to have been written in `member_dir`, not copied or moved there.
    fn is_from(&self, member_dir: &Path) -> bool {
        self.member_dir.as_ref().is_some_and(|written| is_same(Path::new(written), member_dir))
    }
}

/// A member's WAL directory and its lock.
pub struct WalDir {
    /// Holds the segments.
    pub dir: PathBuf,
    /// Whether this is not the default directory, `member/wal`.
    pub is_separate: bool,
    /// Even the default directory is locked, because another data directory can refer to it through
    /// `--wal-dir` or a symbolic link.
    _lock: Box<dyn Send + Sync>,
}

/// Returns the WAL directory of the member in `member_dir`, for reading only. For a copied data
/// directory, this may be the original's WAL.
///
/// # Errors
///
/// Fails if `wal.location` is unreadable, is corrupt or has a later format version.
pub async fn find(disk: &dyn Disk, member_dir: &Path) -> Result<PathBuf, StorageError> {
    let recorded = read(disk, member_dir).await?;
    Ok(recorded.map_or_else(|| member_dir.join("wal"), |location| location.wal_dir))
}

/// The path at which the `wal.location` in `member_dir` was written, if it is known.
pub async fn origin(disk: &dyn Disk, member_dir: &Path) -> Option<PathBuf> {
    read(disk, member_dir).await.ok()??.member_dir.map(PathBuf::from)
}

/// Selects the WAL directory that may be modified along with `member_dir`: `requested` if given,
/// otherwise the recorded directory, otherwise the default inside `member_dir`. Modifies no files.
///
/// # Errors
///
/// Returns `WalElsewhere` if the member's WAL is not in `requested`, or `WalDirNotSpecified` if
/// `member_dir` may be a copy and `requested` does not point to a WAL for it.
pub async fn choose(
    disk: &dyn Disk,
    member_dir: &Path,
    requested: Option<&Path>,
) -> Result<PathBuf, StorageError> {
    let recorded = read_unless_replaced(disk, member_dir, requested).await?;
    let default_dir = member_dir.join("wal");
    let dir = match (requested, &recorded) {
        (Some(dir), _) if !is_same(dir, &default_dir) => dir.to_path_buf(),
        (Some(_), _) | (None, None) => default_dir.clone(),
        (None, Some(location)) if location.is_from(member_dir) => location.wal_dir.clone(),
        (None, Some(_)) => {
            return Err(StorageError::WalDirNotSpecified { path: member_dir.into() });
        }
    };

    // Don't create a second WAL while one exists elsewhere.
    if dir != default_dir && Wal::exists(disk, &default_dir).await? {
        return Err(StorageError::WalElsewhere { requested: dir, found: default_dir });
    }
    let Some(location) = recorded else { return Ok(dir) };
    if is_same(&location.wal_dir, &dir) {
        return Ok(dir);
    }

    // The WAL is being relocated, which is allowed only if none is left at the recorded path. For a
    // copied data directory, that WAL is the original's, so it is enough that `dir` has one too.
    if location.is_from(member_dir) {
        if Wal::exists(disk, &location.wal_dir).await? {
            return Err(StorageError::WalElsewhere { requested: dir, found: location.wal_dir });
        }
    } else if !Wal::exists(disk, &dir).await? && Wal::exists(disk, &location.wal_dir).await? {
        return Err(StorageError::WalDirNotSpecified { path: member_dir.into() });
    }
    Ok(dir)
}

/// Like `choose`, but also creates, locks and records the directory.
///
/// # Errors
///
/// Fails like `choose`, or if the WAL's disk is not mounted.
pub(crate) async fn locate(
    disk: &dyn Disk,
    member_dir: &Path,
    requested: Option<&Path>,
) -> Result<WalDir, StorageError> {
    let dir = choose(disk, member_dir, requested).await?;
    let recorded = read_unless_replaced(disk, member_dir, requested).await?;

    if dir == member_dir.join("wal") {
        directory::make_durable(disk, &dir).await?;
        let lock = directory::lock_without_file(disk, &dir).await?;
        if recorded.is_some() {
            remove_location(disk, member_dir).await?;
        }
        return Ok(WalDir { dir, is_separate: false, _lock: lock });
    }

    // A recorded directory with neither a lock file nor a log is probably an empty mount point.
    let lock_path = directory::usable_path(disk, &dir, LOCK_NAME).await;
    let is_mounted = disk.exists(&lock_path).await.context(&lock_path, "locking")?
        || Wal::exists(disk, &dir).await?;
    let is_recorded = recorded.as_ref().is_some_and(|location| location.wal_dir == dir);
    if is_recorded && !is_mounted {
        return Err(StorageError::WalGone { path: dir });
    }

    directory::make_durable(disk, &dir).await?;
    if !disk.exists(&lock_path).await.context(&lock_path, "locking")? {
        disk.create(&lock_path).await.context(&lock_path, "locking")?;
    }
    let lock = directory::lock(disk, &dir).await?;
    disk.sync_dir(&dir).await.context(&dir, "syncing")?;

    if !is_recorded {
        write(disk, member_dir, &dir).await?;
    } else if recorded.is_some_and(|location| !location.is_from(member_dir)) {
        match write(disk, member_dir, &dir).await {
            // A full disk must not block an upgrade. The next startup just needs `--wal-dir` again.
            Err(StorageError::NoSpace { .. }) => {}
            written => written?,
        }
    }
    Ok(WalDir { dir, is_separate: true, _lock: lock })
}

/// Locks the WAL directory `dir` of the member in `member_dir`, without modifying any file.
pub(crate) async fn lock_to_read(
    disk: &dyn Disk,
    member_dir: &Path,
    dir: PathBuf,
) -> Result<WalDir, StorageError> {
    if is_same(&dir, &member_dir.join("wal")) {
        let lock = directory::lock_without_file(disk, &dir).await?;
        return Ok(WalDir { dir, is_separate: false, _lock: lock });
    }

    // As in `locate`, a directory with neither a lock file nor a log is probably not mounted.
    let has_lock_file = disk.exists(&dir.join(LOCK_NAME)).await.unwrap_or(true);
    if !has_lock_file && !Wal::exists(disk, &dir).await? {
        return Err(StorageError::WalGone { path: dir });
    }
    let lock = directory::lock(disk, &dir).await?;
    Ok(WalDir { dir, is_separate: true, _lock: lock })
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

/// Like `read`, but ignores a corrupt `wal.location` if the directory `requested` holds a WAL. That
/// directory is then recorded as the WAL's location.
async fn read_unless_replaced(
    disk: &dyn Disk,
    member_dir: &Path,
    requested: Option<&Path>,
) -> Result<Option<Location>, StorageError> {
    match (read(disk, member_dir).await, requested) {
        (Err(StorageError::Corrupt { .. }), Some(dir)) if Wal::exists(disk, dir).await? => Ok(None),
        (recorded, _) => recorded,
    }
}

/// The contents of `wal.location`. `None` if there is no such file.
async fn read(disk: &dyn Disk, member_dir: &Path) -> Result<Option<Location>, StorageError> {
    let path = member_dir.join(FILE_NAME);
    if !disk.exists(&path).await.read_context(&path, 0)? {
        return Ok(None);
    }
    let file = disk.open_to_read(&path).await.read_context(&path, 0)?;
    let mut bytes = vec![0; file.len().await.and_then(length_in_memory).read_context(&path, 0)?];
    file.read_at(0, &mut bytes).await.read_context(&path, 0)?;

    let location: Location = serde_json::from_slice(&bytes)
        .map_err(|error| StorageError::corrupt(&path, 0, error.to_string()))?;
    if location.version > VERSION {
        return Err(StorageError::Newer { path, found: location.version, supported: VERSION });
    }
    Ok(Some(location))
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

    let absolute = std::path::absolute(member_dir).context(&path, "writing")?;
    let location = Location {
        version: VERSION,
        wal_dir: dir.to_path_buf(),
        member_dir: absolute.to_str().map(String::from),
    };
    let text = serde_json::to_vec(&location).expect("the path is valid UTF-8");
    let file = disk.create(&temporary).await.context(&path, "writing")?;
    file.write_at(0, &text).await.context(&path, "writing")?;
    file.sync().await.context(&path, "writing")?;

    match disk.rename(&temporary, &path).await {
        // The file can't be replaced until `fsck` has run. Until then, every startup needs
        // `--wal-dir`.
        Err(error) if is_bad_inode(&error) => {}
        renamed => renamed.context(&path, "writing")?,
    }
    disk.sync_dir(member_dir).await.context(&path, "writing")
}

/// Durably removes `wal.location`, reverting to the default WAL directory.
async fn remove_location(disk: &dyn Disk, member_dir: &Path) -> Result<(), StorageError> {
    let path = member_dir.join(FILE_NAME);
    disk.remove(&path).await.context(&path, "removing")?;
    disk.sync_dir(member_dir).await.context(&path, "removing")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::WalOptions;
    use crate::wal::segment::WalMetadata;
    use detcd_env::MemDisk;
    use futures::executor::block_on;
    use std::sync::Arc;

    const MEMBER: &str = "/data/member";

    fn disk() -> Arc<dyn Disk> {
        let disk = MemDisk::new();
        block_on(disk.create_dir_all(Path::new(MEMBER))).unwrap();
        Arc::new(disk)
    }

    /// The WAL directory that a startup selects, given `--wal-dir`.
    fn located(disk: &Arc<dyn Disk>, requested: Option<&str>) -> Result<PathBuf, String> {
        let location = block_on(locate(&**disk, Path::new(MEMBER), requested.map(Path::new)));
        location.map(|location| location.dir).map_err(|error| error.to_string())
    }

    fn make_log(disk: &Arc<dyn Disk>, dir: &str) {
        let metadata = WalMetadata { cluster_id: 1, member_id: 2 };
        let options = WalOptions::default();
        let created = block_on(Wal::create(disk.clone(), Path::new(dir), metadata, options));
        created.map(drop).unwrap();
    }

    #[test]
    fn separate_wal_dir_is_remembered_without_flag() {
        let disk = disk();
        assert_eq!(located(&disk, Some("/log")), Ok("/log".into()));
        assert_eq!(located(&disk, None), Ok("/log".into()));
        make_log(&disk, "/log");
        assert_eq!(located(&disk, None), Ok("/log".into()));

        // Once a WAL exists there, another directory is rejected.
        let rejected = located(&disk, Some("/other")).unwrap_err();
        assert!(rejected.contains("/log") && rejected.contains("/other"), "{rejected}");
    }

    #[test]
    fn moved_wal_is_accepted_at_new_location() {
        let disk = disk();
        located(&disk, Some("/log")).unwrap();
        // The operator moved its files to /other, so /log has none.
        make_log(&disk, "/other");
        assert_eq!(located(&disk, Some("/other")), Ok("/other".into()));
        assert_eq!(located(&disk, None), Ok("/other".into()));
    }

    #[test]
    fn rejects_wal_dir_if_default_wal_exists() {
        let disk = disk();
        assert_eq!(located(&disk, None), Ok("/data/member/wal".into()));

        // As long as no WAL exists, its location may change.
        located(&disk, Some("/log")).unwrap();
        assert_eq!(located(&disk, Some("/data/member/wal")), Ok("/data/member/wal".into()));
        assert_eq!(located(&disk, None), Ok("/data/member/wal".into()));
        make_log(&disk, "/data/member/wal");
        let rejected = located(&disk, Some("/log")).unwrap_err();
        assert!(rejected.contains("/data/member/wal"), "{rejected}");
        assert_eq!(located(&disk, None), Ok("/data/member/wal".into()));
    }

    #[test]
    fn unmounted_disk_is_not_treated_as_empty_wal() {
        let disk = disk();
        located(&disk, Some("/log")).unwrap();
        // Without the lock file, the directory looks like an empty mount point.
        block_on(disk.remove(Path::new("/log/lock"))).unwrap();
        let rejected = located(&disk, None).unwrap_err();
        assert!(rejected.contains("mounted"), "{rejected}");
    }

    const OF_ANOTHER: &str = r#"{"version":1,"wal_dir":"/original","member_dir":"/other/member"}"#;
    const WITHOUT_PATH: &str = r#"{"version":1,"wal_dir":"/original"}"#;

    /// A disk with this location file, and a WAL in both `/original` and `/copied`.
    fn disk_with(location: &str) -> Arc<dyn Disk> {
        let disk = disk();
        let file = block_on(disk.create(&Path::new(MEMBER).join(FILE_NAME))).unwrap();
        block_on(file.write_at(0, location.as_bytes())).unwrap();
        make_log(&disk, "/original");
        make_log(&disk, "/copied");
        disk
    }

    #[test]
    fn copied_data_dir_requires_explicit_wal_dir() {
        for location in [OF_ANOTHER, WITHOUT_PATH] {
            let disk = disk_with(location);
            for requested in [None, Some("/empty"), Some("/data/member/wal")] {
                let rejected = located(&disk, requested).unwrap_err();
                // The error must not invite the operator to use the original's WAL.
                assert!(!rejected.contains("/original"), "{rejected}");
            }

            assert_eq!(located(&disk, Some("/copied")), Ok("/copied".into()));
            assert_eq!(located(&disk, None), Ok("/copied".into()));
        }
    }

    #[test]
    fn missing_path_is_recorded_at_the_next_startup() {
        let disk = disk_with(WITHOUT_PATH);
        assert_eq!(located(&disk, Some("/original")), Ok("/original".into()));
        assert_eq!(located(&disk, None), Ok("/original".into()));
        // The data directory is now known to own `/original`, so no other WAL is accepted.
        let rejected = located(&disk, Some("/copied")).unwrap_err();
        assert!(rejected.contains("WAL is in /original"), "{rejected}");
    }

    #[test]
    fn copied_data_dir_does_not_release_the_original_disk_reserve() {
        let disk = disk_with(OF_ANOTHER);
        let reserve = Path::new("/original/reserve");
        block_on(disk.create(reserve)).unwrap();

        let copied = Some(Path::new("/copied"));
        block_on(crate::DataDir::release_reserves(&disk, Path::new("/data"), copied)).unwrap();
        assert!(block_on(disk.exists(reserve)).unwrap());
    }
}
