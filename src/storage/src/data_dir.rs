//! `DataDir`: a member's data directory, its lock and its file paths.

use crate::directory;
use crate::error::{IoContext, StorageError, is_full};
use crate::reserve::{self, Reserve};
use crate::restore_marker::is_restore_unfinished;

use crate::vote::VoteFiles;
use crate::wal::Wal;
use crate::wal::location::{self, WalDir};
use crate::wal::segment;
use detcd_env::Disk;
use detcd_raft::Entry;
use detcd_state::apply::compatibility::{Unsupported, check_entries};
use detcd_state::apply::operations::FEATURE_VERSION;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// An empty marker file in a pod's data directory that requests a single startup with
/// `--force-new-cluster`.
pub const FORCE_FILE: &str = "force-new-cluster";
/// A marker file next to the vote files that keeps a member from starting. It holds the reason.
pub const HALT_FILE: &str = "halted";
/// How that reason begins if the log is only outdated, and does not conflict with the cluster's.
pub const LOST_ENTRIES: &str = "this member has lost log entries that it acknowledged";
/// The subdirectory that holds the member's own files.
const MEMBER: &str = "member";

/// A locked data directory. The lock is held until this value is dropped.
///
/// ```text
/// <root>/lock                    held by the process that uses the directory
/// <root>/member/wal/             segments of the log, unless the log has another directory
/// <root>/member/wal.location     the name of that directory
/// <root>/member/vote.0, vote.1   term and vote; stored with the log if that is elsewhere
/// <root>/member/runs/            data files and manifests
/// <root>/member/halted           why the member may not start, if its log can't be trusted
/// <root>/flight/                 files of the flight recorder; nothing here depends on them
/// ```
pub struct DataDir {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    wal: WalDir,
    /// Whether the WAL is on a different file system. Not detected when opened read-only.
    is_wal_on_separate_volume: bool,
    /// See `accept_followed`.
    accepts_followed: bool,
    _lock: Box<dyn Send + Sync>,
}

impl DataDir {
    /// Locks `root`, creating it and its subdirectories if necessary.
    ///
    /// # Errors
    ///
    /// Fails if another process holds the lock, the recorded WAL directory is unusable, or the
    /// directory holds an unfinished restore or can't be created or written to.
    pub async fn open(disk: Arc<dyn Disk>, root: &Path) -> Result<DataDir, StorageError> {
        DataDir::open_with_wal(disk, root, None).await
    }

    /// Like `open`, with an optional separate WAL directory.
    ///
    /// # Errors
    ///
    /// Fails like `open`, or with `WalElsewhere` if the member's existing WAL is not in `wal_dir`.
    pub async fn open_with_wal(
        disk: Arc<dyn Disk>,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<DataDir, StorageError> {
        disk.create_dir_all(root).await.context(root, "creating the data directory")?;
        let lock = directory::lock(&*disk, root).await?;
        check_no_restore(&*disk, root).await?;
        DataDir::open_locked(disk, root, wal_dir, lock).await
    }

    /// Opens a directory whose lock the caller has taken, even if it holds an unfinished restore.
    pub(crate) async fn open_locked(
        disk: Arc<dyn Disk>,
        root: &Path,
        wal_dir: Option<&Path>,
        lock: Box<dyn Send + Sync>,
    ) -> Result<DataDir, StorageError> {
        let wal = location::locate(&*disk, &root.join(MEMBER), wal_dir).await?;
        let is_wal_on_separate_volume =
            wal.is_separate && disk.are_on_different_volumes(&wal.dir, &root.join(MEMBER)).await;
        let data_dir = DataDir {
            disk,
            root: root.to_path_buf(),
            wal,
            is_wal_on_separate_volume,
            accepts_followed: false,
            _lock: lock,
        };
        directory::make_durable(&*data_dir.disk, &data_dir.checkpoint_dir()).await?;
        data_dir.check_writable().await?;
        Ok(data_dir)
    }

    /// Locks `root` for a read-only tool. `disk` need not be writable.
    ///
    /// # Errors
    ///
    /// Fails if a lock can't be acquired, `wal.location` can't be read, the recorded WAL
    /// directory is gone, or a restore is unfinished.
    pub async fn open_to_read(disk: Arc<dyn Disk>, root: &Path) -> Result<DataDir, StorageError> {
        let wal_dir = location::find(&*disk, &root.join(MEMBER)).await?;
        DataDir::open_to_read_with_wal(disk, root, wal_dir).await
    }

    /// Like `open_to_read`, with the WAL in `wal_dir` regardless of `wal.location`.
    ///
    /// # Errors
    ///
    /// Fails like `open_to_read`.
    pub async fn open_to_read_with_wal(
        disk: Arc<dyn Disk>,
        root: &Path,
        wal_dir: PathBuf,
    ) -> Result<DataDir, StorageError> {
        let lock = directory::lock(&*disk, root).await?;
        check_no_restore(&*disk, root).await?;
        let wal = location::lock_to_read(&*disk, &root.join(MEMBER), wal_dir).await?;
        Ok(DataDir {
            disk,
            root: root.to_path_buf(),
            wal,
            is_wal_on_separate_volume: false,
            accepts_followed: false,
            _lock: lock,
        })
    }

    /// Lets `Salvage` and `ReadableLog` return the retired section and entries of `--follow`
    /// instead of failing. Only for an offline conversion, which must interpret them itself.
    pub fn accept_followed(self) -> DataDir {
        DataDir { accepts_followed: true, ..self }
    }

    /// Checks that files can be created here, before Raft first needs to write.
    async fn check_writable(&self) -> Result<(), StorageError> {
        let path = directory::temporary_path(&*self.disk, &self.root, "writable").await;
        if self.disk.exists(&path).await.context(&path, "trying to write")? {
            self.disk.remove(&path).await.context(&path, "trying to write")?;
        }
        match self.disk.create(&path).await {
            Ok(_) => self.disk.remove(&path).await.context(&path, "trying to write"),
            // A member with a full disk still serves reads and deletes.
            Err(error) if is_full(&error) => Ok(()),
            Err(error) => Err(StorageError::io(&path, "trying to write", error)),
        }
    }

    /// Checks that this build supports `entries`, which were read from this directory's WAL.
    pub(crate) fn check_supported(&self, entries: &[Entry]) -> Result<(), StorageError> {
        check_entries(entries, FEATURE_VERSION)
            .or_else(|reason| self.reject_unless_accepted(self.wal_dir(), reason))
    }

    /// Fails because the contents of `path` are unsupported, unless `accept_followed` covers them.
    pub(crate) fn reject_unless_accepted(
        &self,
        path: PathBuf,
        reason: Unsupported,
    ) -> Result<(), StorageError> {
        if self.accepts_followed && reason == Unsupported::Followed {
            return Ok(());
        }
        Err(StorageError::Unsupported { path, reason })
    }

    /// Whether the directory holds a member, that is, a fully created WAL.
    ///
    /// # Errors
    ///
    /// Fails if a directory can't be listed. Returns `Missing` if there are checkpoints but no WAL,
    /// because a member that started a new WAL there would forget its votes.
    pub async fn is_initialized(&self) -> Result<bool, StorageError> {
        if Wal::exists(&*self.disk, &self.wal_dir()).await? {
            return Ok(true);
        }
        let dir = self.checkpoint_dir();
        let names = self.disk.list(&dir).await.context(&dir, "listing")?;
        match names.iter().find(|name| !name.ends_with(".tmp")) {
            Some(name) => {
                let detail = format!("found checkpoint file {name} but no WAL");
                Err(StorageError::missing(&self.wal_dir(), detail))
            }
            None => Ok(false),
        }
    }

    /// Like `is_initialized`, but also checks the log against the vote files.
    ///
    /// # Errors
    ///
    /// Fails if the segment recorded in the vote files is missing, or if vote files existed but
    /// none is intact.
    pub async fn check_log(&self, votes: &VoteFiles) -> Result<bool, StorageError> {
        let dir = self.wal_dir();
        let Some(vote) = votes.get() else {
            // WAL repair writes vote files, so they must exist after a repair.
            let was_repaired = directory::has_damaged(&*self.disk, &dir).await;
            if let Some(corruption) = votes.corruption() {
                return Err(corruption);
            }
            if was_repaired {
                let detail = "WAL is damaged and its vote files are missing";
                return Err(StorageError::missing(&self.vote_dir(), detail));
            }
            return self.is_initialized().await;
        };

        // The vote files record how far the log has reached, so that segment or a later one must
        // exist.
        let (last_segment, _) = vote.end;
        let names = segment::names(&*self.disk, &dir).await?;
        if names.last().is_some_and(|name| name.sequence >= last_segment) {
            return Ok(true);
        }

        // Ignore vote files that belong to a different member than the WAL.
        let owners = segment::owners(&*self.disk, &dir, &names).await?;
        if owners.iter().any(|owner| *owner != vote.metadata) {
            return Ok(true);
        }
        Err(StorageError::missing(&dir, format!("missing WAL segment {last_segment:x}")))
    }

    /// The disk that holds the directory.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// The path of `--data-dir`.
    pub fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn member_dir(&self) -> PathBuf {
        self.root.join(MEMBER)
    }

    /// The WAL directory, which may be outside the root.
    pub fn wal_dir(&self) -> PathBuf {
        self.wal.dir.clone()
    }

    /// The directory of the vote files and the disk reserve: `--wal-dir` if the log has its own
    /// directory, and otherwise `member`.
    pub fn vote_dir(&self) -> PathBuf {
        if self.wal.is_separate { self.wal_dir() } else { self.member_dir() }
    }

    /// The path of the disk reserve on the WAL's disk.
    pub fn reserve_path(&self) -> PathBuf {
        self.vote_dir().join(reserve::FILE_NAME)
    }

    /// The path of a second reserve, for checkpoints, if the log is on another file system.
    pub fn data_reserve_path(&self) -> Option<PathBuf> {
        if self.is_wal_on_separate_volume {
            Some(self.member_dir().join(reserve::FILE_NAME))
        } else {
            None
        }
    }

    /// Releases the disk reserves of the member in `root`, for use when the disk is full at
    /// startup. Returns whether any existed.
    ///
    /// # Errors
    ///
    /// Fails if the WAL directory can't be determined or a reserve can't be removed.
    pub async fn release_reserves(
        disk: &Arc<dyn Disk>,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<bool, StorageError> {
        let member = root.join(MEMBER);
        let mut has_released = false;
        for dir in [location::choose(&**disk, &member, wal_dir).await?, member] {
            let path = dir.join(reserve::FILE_NAME);
            let reserve = Reserve::new(disk.clone(), path.clone());
            has_released |= reserve.release().await.context(&path, "removing")?;
        }
        Ok(has_released)
    }

    /// The directory that holds manifests and data files.
    pub fn checkpoint_dir(&self) -> PathBuf {
        self.member_dir().join("runs")
    }
}

/// Fails with `UnfinishedRestore` if a restore into `root` was started but not completed.
pub(crate) async fn check_no_restore(disk: &dyn Disk, root: &Path) -> Result<(), StorageError> {
    if is_restore_unfinished(disk, root).await {
        return Err(StorageError::UnfinishedRestore { path: root.to_path_buf() });
    }
    Ok(())
}
