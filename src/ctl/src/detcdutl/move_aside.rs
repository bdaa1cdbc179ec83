//! `detcdutl set-aside move`: gives a member an empty data directory without deleting its data.

use crate::detcdutl::read_only_disk::ReadOnlyDisk;
use detcd_env::{Disk, RealDisk};
use detcd_raft::{Lineage, Origin};
use detcd_state::apply::lineage::lineage_after;
use detcd_state::apply::recorded_lineage;
use detcd_storage::manifest::Manifest;
use detcd_storage::{
    FIRST_SEGMENT_BYTES, FORCE_FILE, StorageError, VoteFiles, Wal, WalMetadata, WalOptions,
    replay_without_checkpoint, wal_location,
};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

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

/// The locks of a data directory and its WAL directory. While they are held, no member can start
/// and no other command can move the files.
pub(crate) type Locks = Vec<Box<dyn Send + Sync>>;

/// Moves a stopped member's data and log into `set-aside/`, and prints where they are.
pub(crate) async fn move_aside(args: &MoveAside) -> Result<(), StorageError> {
    let _locks = args.lock().await?;
    if args.has_wal_without_member() && !args.data_dir.exists() {
        let text = "it does not exist, although --wal-dir holds a member's log. If the path is \
                    correct, create it and repeat this command";
        let missing = io::Error::new(ErrorKind::NotFound, text);
        return Err(StorageError::io(&args.data_dir, "opening", missing));
    }

    // Missing data is not an error, because the runbooks run this on every member, even one with a
    // new disk.
    if !args.has_data().await? {
        println!("{} has no data. Nothing was moved.", args.data_dir.display());
        if args.wal_dir.is_none() {
            println!("If this member has a --wal-dir, run this again with that flag.");
        }
        return Ok(());
    }
    args.move_files().await
}

impl MoveAside {
    /// Locks both directories.
    ///
    /// # Errors
    /// Fails if a process is using one of them, or if the member's WAL is in another directory.
    pub(crate) async fn lock(&self) -> Result<Locks, StorageError> {
        let disk = RealDisk::blocking();
        let member = self.member_dir()?;
        let wal_dir = self.wal_dir()?;

        // Move only an explicitly specified WAL, and never leave one behind. Skip the check if
        // `wal.location` is unreadable, because the member must still be able to start over.
        // Also skip it for the unused log of a `member rejoin` that lacked `--wal-dir`.
        if wal_location::find(&disk, &member).await.is_ok() && !has_never_started(&member) {
            wal_location::choose(&disk, &member, Some(&wal_dir)).await?;
        }

        // A directory that does not exist yet has no lock, so its nearest ancestor stands in.
        let data_dir = absolute(&self.data_dir)?;
        let existing = nearest_existing(&data_dir);
        let exclusive = disk.lock_directory(existing).await;
        let exclusive = exclusive.map_err(|_| StorageError::Locked { path: existing.into() })?;

        // NFS shares only the lock file between machines. It is not created here, because a
        // root-owned one would permanently block the member from starting.
        let read_only = ReadOnlyDisk::default();
        let shared = detcd_storage::lock_file(&read_only, &data_dir).await?;
        Ok(vec![exclusive, shared, detcd_storage::lock_directory(&read_only, &wal_dir).await?])
    }

    /// The IDs in the member's WAL, vote files or checkpoints, or `None` if none of them is
    /// readable.
    pub(crate) async fn owner(&self) -> Option<WalMetadata> {
        if let Ok(Some(owner)) = Wal::owner(&ReadOnlyDisk::default(), &self.wal_dir().ok()?).await {
            return Some(owner);
        }

        for dir in [self.wal_dir().ok()?, self.member_dir().ok()?] {
            let votes = VoteFiles::open(Arc::new(ReadOnlyDisk::default()), &dir).await;
            if let Some(vote) = votes.ok().and_then(|votes| votes.get()) {
                return Some(vote.metadata);
            }
        }

        let disk = ReadOnlyDisk::default();
        let dir = self.member_dir().ok()?.join("runs");
        for sequence in Manifest::sequences(&disk, &dir).await.ok()? {
            let manifest = Manifest::load(&disk, &dir, sequence).await;
            if let Ok(Manifest { cluster_id, member_id, .. }) = manifest {
                return Some(WalMetadata { cluster_id, member_id });
            }
        }
        None
    }

    /// The origin of the member's history, if its newest readable checkpoint or its WAL shows it.
    pub(crate) async fn origin(&self) -> Option<Origin> {
        let disk = ReadOnlyDisk::default();
        let dir = self.member_dir().ok()?.join("runs");
        let mut applied_index = 0;
        for sequence in Manifest::sequences(&disk, &dir).await.unwrap_or_default() {
            let Ok(manifest) = Manifest::load(&disk, &dir, sequence).await else { continue };
            if let Some(origin) = recorded_lineage(&manifest.sections)?.origin {
                return Some(origin);
            }
            applied_index = manifest.applied_index;
            break;
        }

        // The entry that decides the origin may be newer than any checkpoint.
        let log = replay_without_checkpoint(&disk, &self.wal_dir().ok()?).await.ok()?;
        if log.base.index > applied_index {
            return None;
        }
        let committed = log.entries.iter().filter(|entry| entry.index <= log.hard_state.commit);
        lineage_after(Lineage::default(), 0, committed).origin
    }

    /// Whether the directory holds the data of an etcd member.
    pub(crate) fn is_etcd(&self) -> bool {
        self.data_dir.join("member/snap/db").exists()
    }

    /// Whether `--wal-dir` holds a log that a member has used, although the data directory has no
    /// member. Moving that log would separate it from its checkpoints if `--data-dir` is mistyped.
    pub(crate) fn has_wal_without_member(&self) -> bool {
        let is_used = self.wal_dir.as_ref().is_some_and(|dir| dir.join("vote.0").exists());
        is_used && !self.data_dir.join("member").exists()
    }

    /// Whether no member has opened the directory yet, as after [`start_over`](Self::start_over).
    pub(crate) fn is_unused(&self) -> bool {
        matches!(self.data_dir.join("member/runs").try_exists(), Ok(false))
    }

    /// Checks that both directories can be modified or created.
    ///
    /// # Errors
    /// Fails on a read-only file system, for example. A full disk passes, because moving the data
    /// releases the disk reserve.
    pub(crate) fn check_writable(&self) -> Result<(), StorageError> {
        for dir in [absolute(&self.data_dir)?, self.wal_dir()?] {
            let probe = nearest_existing(&dir).join("rejoin.tmp");

            // Root must not open an existing file, which could be another user's symlink.
            let _usually_absent = fs::remove_file(&probe);
            match fs::File::create_new(&probe).and_then(|_| fs::remove_file(&probe)) {
                Err(error)
                    if !matches!(
                        error.kind(),
                        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
                    ) =>
                {
                    return Err(StorageError::io(&dir, "trying to write", error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Moves any old data aside, and creates an empty log for the member in `metadata`. That member
    /// then starts with any `--initial-cluster` settings, and gets its data from the leader.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(crate) async fn start_over(
        &self,
        metadata: WalMetadata,
        _locks: Locks,
    ) -> Result<(), StorageError> {
        if self.has_data().await? {
            self.move_files().await?;
        }

        let wal_dir = self.wal_dir()?;
        let top = nearest_existing(&wal_dir);
        let options =
            WalOptions { first_segment_bytes: FIRST_SEGMENT_BYTES, ..WalOptions::default() };
        let wal = Wal::create(Arc::new(RealDisk::blocking()), &wal_dir, metadata, options).await?;
        for segment in wal.extents() {
            let owned = restore_owner(top, &segment.path);
            owned
                .map_err(|error| StorageError::io(&segment.path, "changing the owner of", error))?;
        }
        Ok(())
    }

    fn member_dir(&self) -> Result<PathBuf, StorageError> {
        absolute(&self.data_dir.join("member"))
    }

    fn wal_dir(&self) -> Result<PathBuf, StorageError> {
        match &self.wal_dir {
            Some(dir) => absolute(dir),
            None => Ok(self.member_dir()?.join("wal")),
        }
    }

    async fn has_data(&self) -> Result<bool, StorageError> {
        let disk = RealDisk::blocking();
        Ok(Wal::exists(&disk, &self.wal_dir()?).await?
            || self.member_dir()?.exists()
            || self.data_dir.join(FORCE_FILE).exists()
            || detcd_storage::is_move_unfinished(&disk, &self.data_dir).await?)
    }

    /// Moves the files, and prints where they are. The caller holds the locks.
    async fn move_files(&self) -> Result<(), StorageError> {
        let root = &self.data_dir;
        let wal_dir = self.wal_dir()?;
        let is_outside = wal_dir.exists() && !wal_dir.starts_with(self.member_dir()?);
        let outside = is_outside.then_some(wal_dir.as_path());
        let moved = detcd_storage::move_aside(&RealDisk::blocking(), root, outside).await?;

        println!("The data is now in {}.", moved.data_dir.display());
        if let Some(dir) = &moved.wal_dir {
            println!("The WAL is now in {}.", dir.display());
        }
        if moved.data_dir.join(FORCE_FILE).exists() {
            println!(
                "The pending force-new-cluster request was set aside, and no longer applies here."
            );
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
}

/// Whether `member` holds only a log. A member creates other entries there at its first startup.
fn has_never_started(member: &Path) -> bool {
    let is_wal =
        |entry: io::Result<fs::DirEntry>| entry.is_ok_and(|entry| entry.file_name() == "wal");
    member.read_dir().is_ok_and(|mut entries| entries.all(is_wal))
}

/// The absolute path `dir` if it exists, and otherwise its nearest ancestor that does.
fn nearest_existing(dir: &Path) -> &Path {
    dir.ancestors().find(|dir| dir.exists()).expect("the root directory exists")
}

fn absolute(path: &Path) -> Result<PathBuf, StorageError> {
    std::path::absolute(path).map_err(|error| StorageError::io(path, "resolving", error))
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
