//! Preserves a member's files before a repair.
//!
//! A repair trusts the other members. If they are wrong, for example because two of them were
//! started from old copies, the replaced files may hold the only copy of some writes. A repair of
//! the state or the WAL therefore first saves them to `set-aside/repair-N`, a data directory that
//! all tools can read and that only an operator removes.
//!
//! Immutable files are saved as hard links, which is instant and initially uses no space.

use crate::checkpoint::manifest;
use crate::data_dir::DataDir;
use crate::data_file;
use crate::directory::{make_durable, remove_unneeded};
use crate::error::{IoContext, StorageError, is_gone, is_lost, read_with_retry};
use crate::wal::segment;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_env::{Disk, File, SECTOR_BYTES};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The subdirectory of the data directory and of `--wal-dir` that holds set-aside copies.
const SET_ASIDE: &str = "set-aside";
/// A text file in each copy that says why it was made.
const REASON: &str = "reason";
/// An empty file that marks a copy as incomplete. No repair has relied on such a copy.
const UNFINISHED: &str = "unfinished";
/// Bytes that are copied in one step.
const COPY_BYTES: Threshold = Threshold::new("set-aside/copy-bytes", 1 << 20, 8192);
/// An unreadable range is retried in this many parts. Bisecting would read a bad sector more often,
/// and each of those reads can take seconds.
const RETRY_PARTS: u64 = 16;

/// Saves the files of one member.
#[derive(Clone)]
pub struct SetAside {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    wal_dir: PathBuf,
    votes_dir: PathBuf,
    checkpoint_dir: PathBuf,
}

/// A set-aside copy.
pub struct SavedCopy {
    /// The directory.
    pub path: PathBuf,
    /// The total size of its files. Some may still be hard links to the member's live files.
    pub bytes: u64,
}

impl SetAside {
    /// Prepares to save the files of the member in `dir`, without performing any I/O.
    pub fn new(dir: &DataDir) -> SetAside {
        SetAside {
            disk: dir.disk().clone(),
            root: dir.root().to_path_buf(),
            wal_dir: dir.wal_dir(),
            votes_dir: dir.vote_dir(),
            checkpoint_dir: dir.checkpoint_dir(),
        }
    }

    /// Durably saves the vote files, WAL and checkpoints, and returns the new directory. The WAL
    /// may grow concurrently, but the checkpoints must not change.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error or a full disk, in which case the repair must not proceed.
    pub async fn save(&self, reason: &str) -> Result<PathBuf, StorageError> {
        let disk = &*self.disk;
        let target = self.begin().await?;
        let member_dir = target.join("member");
        let wal_dir = member_dir.join("wal");
        let checkpoint_dir = member_dir.join("runs");

        // Copy the vote files first. They record the WAL's end position, so if they were newer than
        // the copied WAL, it would appear truncated.
        for name in ["vote.0", "vote.1"] {
            self.copy(&self.votes_dir.join(name), &member_dir.join(name)).await?;
        }

        // The last segment is still being written, so a hard link would not preserve its contents.
        let mut segments = segment::names(disk, &self.wal_dir).await?;
        let last = segments.pop().map(|segment| segment.file_name());
        for name in segments.iter().map(|segment| segment.file_name()) {
            self.link(&self.wal_dir.join(&name), &wal_dir.join(&name)).await?;
        }
        if let Some(name) = last {
            self.copy(&self.wal_dir.join(&name), &wal_dir.join(&name)).await?;
        }

        // Keep the hint files too, because a salvage needs them to identify the keys in a damaged
        // block.
        let hint_dir = checkpoint_dir.join(data_file::HINT_DIR);
        make_durable(disk, &hint_dir).await?;
        self.link_checkpoint_files(&self.checkpoint_dir, &checkpoint_dir).await?;
        let hints = self.checkpoint_dir.join(data_file::HINT_DIR);
        if disk.list(&hints).await.is_ok() {
            self.link_checkpoint_files(&hints, &hint_dir).await?;
        }

        let dirs = [wal_dir, hint_dir, checkpoint_dir, member_dir];
        self.finish(&target, &dirs, reason).await.context(&target, "finishing")?;
        Ok(target)
    }

    /// Lists this member's complete set-aside copies.
    ///
    /// # Errors
    ///
    /// Fails if a directory can't be listed.
    pub async fn copies(&self) -> Result<Vec<SavedCopy>, StorageError> {
        SavedCopy::all(&*self.disk, &self.root, &self.wal_dir).await
    }

    /// The total size of the readable WAL segments, in bytes.
    pub async fn log_bytes(&self) -> u64 {
        let segments = segment::names(&*self.disk, &self.wal_dir).await.unwrap_or_default();
        let paths = segments.iter().map(|segment| self.wal_dir.join(segment.file_name()));
        total_bytes(&*self.disk, paths.collect()).await
    }

    /// The directory for the next copy. An unfinished copy is replaced, so that attempts on a full
    /// disk do not pile up.
    async fn next_target(&self) -> Result<PathBuf, StorageError> {
        let parent = self.root.join(SET_ASIDE);
        let mut last_number = 0;
        for name in list(&*self.disk, &parent).await? {
            let Some(Ok(number)) = name.strip_prefix("repair-").map(str::parse::<u32>) else {
                continue;
            };
            if !is_finished(&*self.disk, &parent.join(&name)).await? {
                return Ok(parent.join(name));
            }
            last_number = last_number.max(u64::from(number));
        }
        Ok(parent.join(format!("repair-{}", last_number + 1)))
    }

    /// Creates the empty directories of a copy and marks it as incomplete. Removes any files that
    /// an earlier, unfinished attempt left there.
    async fn begin(&self) -> Result<PathBuf, StorageError> {
        let disk = &*self.disk;
        let target = self.next_target().await?;

        let marker = target.join(UNFINISHED);
        make_durable(disk, &target).await?;
        // A directory that is not empty is an unfinished copy, which has its marker already.
        if list(disk, &target).await?.is_empty() {
            disk.create(&marker).await.context(&marker, "making")?;
        }
        for path in files_below(disk, &target).await {
            if path != marker {
                remove_unneeded(disk, &path).await?;
            }
        }

        make_durable(disk, &target.join("member/wal")).await?;
        make_durable(disk, &target.join("member/runs")).await?;
        Ok(target)
    }

    /// Writes the reason, syncs `dirs`, and then removes the incomplete-copy marker.
    async fn finish(&self, target: &Path, dirs: &[PathBuf], reason: &str) -> io::Result<()> {
        let file = self.disk.create(&target.join(REASON)).await?;
        file.write_at(0, format!("{reason}\n").as_bytes()).await?;
        file.sync().await?;
        for dir in dirs {
            self.disk.sync_dir(dir).await?;
        }

        self.disk.remove(&target.join(UNFINISHED)).await?;
        self.disk.sync_dir(target).await
    }

    async fn link_checkpoint_files(&self, from: &Path, to: &Path) -> Result<(), StorageError> {
        for name in list(&*self.disk, from).await? {
            if manifest::parse_name(&name).is_some() || data_file::parse_name(&name).is_some() {
                self.link(&from.join(&name), &to.join(&name)).await?;
            }
        }
        Ok(())
    }

    /// Hard-links a file, falling back to a copy across file systems or if links are unsupported.
    async fn link(&self, from: &Path, to: &Path) -> Result<(), StorageError> {
        match self.disk.hard_link(from, to).await {
            Err(error) if !is_gone(&error) => self.copy(from, to).await,
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Durably copies the readable parts of a file. A missing or lost file is skipped.
    async fn copy(&self, from: &Path, to: &Path) -> Result<(), StorageError> {
        let source = match self.disk.open_to_read(from).await {
            Ok(source) => source,
            Err(error) if is_lost(&error) => return Ok(()),
            Err(error) => return Err(StorageError::io(from, "opening", error)),
        };
        let copied = async { copy_contents(&*source, &*self.disk.create(to).await?).await };
        copied.await.context(to, "copying to")
    }
}

impl SavedCopy {
    /// Lists the complete copies in a data directory and its WAL directory.
    ///
    /// # Errors
    ///
    /// Fails if a directory can't be listed.
    pub async fn all(
        disk: &dyn Disk,
        root: &Path,
        wal_dir: &Path,
    ) -> Result<Vec<SavedCopy>, StorageError> {
        let mut copies = Vec::new();
        for parent in [root.join(SET_ASIDE), wal_dir.join(SET_ASIDE)] {
            for path in list(disk, &parent).await?.iter().map(|name| parent.join(name)) {
                if !is_finished(disk, &path).await? {
                    continue;
                }
                let files = files_below(disk, &path).await;
                let bytes = total_bytes(disk, files).await;
                copies.push(SavedCopy { path, bytes });
            }
        }
        Ok(copies)
    }

    /// The reason a repair made this copy, or `None` if an operator made it.
    pub async fn reason(&self, disk: &dyn Disk) -> Option<String> {
        let file = disk.open_to_read(&self.path.join(REASON)).await.ok()?;
        let mut text = vec![0; file.len().await.ok()?.min(COPY_BYTES.production as u64) as usize];
        file.read_at(0, &mut text).await.ok()?;
        Some(String::from_utf8_lossy(&text).trim().to_string())
    }
}

/// Copies a file's contents to the empty file `target`, and fsyncs that.
async fn copy_contents(source: &dyn File, target: &dyn File) -> io::Result<()> {
    let length = source.len().await?;
    target.set_len(length).await?;

    let step_bytes = COPY_BYTES.get();
    for offset in (0..length).step_by(step_bytes) {
        let bytes = read_damaged(source, offset, (length - offset).min(step_bytes as u64)).await?;
        // Skip zeros, so that the unused end of a segment takes no space in the copy.
        if !crate::wal::frame::is_zero(&bytes) {
            target.write(offset, bytes).await?;
        }
    }
    target.sync().await
}

/// Reads part of a file. Bad sectors are filled with ones, because zeros would look like a torn
/// write.
async fn read_damaged(file: &dyn File, offset: u64, length: u64) -> io::Result<Bytes> {
    let mut bytes = vec![u8::MAX; length as usize];
    // The parts that remain to be read, each as its start within `bytes` and its length.
    let mut parts = vec![(0, length)];

    while let Some((start, part_length)) = parts.pop() {
        let end = start + part_length;
        match read_with_retry(|| file.read(offset + start, part_length as usize)).await {
            Ok(read) => bytes[start as usize..end as usize].copy_from_slice(&read),
            Err(error) if !is_lost(&error) => return Err(error),
            Err(_) if part_length <= SECTOR_BYTES => {}
            // Narrow the failure down to its sectors, to save everything that is still readable.
            Err(_) => {
                let step = part_length.div_ceil(RETRY_PARTS).next_multiple_of(SECTOR_BYTES);
                let starts = (start..end).step_by(step as usize);
                parts.extend(starts.map(|start| (start, step.min(end - start))));
            }
        }
    }
    Ok(bytes.into())
}

/// Whether a copy is complete. An empty directory is not, because a crash may precede the marker.
async fn is_finished(disk: &dyn Disk, copy: &Path) -> Result<bool, StorageError> {
    let names = list(disk, copy).await?;
    Ok(!names.is_empty() && !names.iter().any(|name| name == UNFINISHED))
}

/// Lists a directory, treating a missing one as empty.
async fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, StorageError> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match disk.list(dir).await {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Vec::new()),
        listed => listed.context(dir, "listing"),
    }
}

/// All files in a directory and its subdirectories.
async fn files_below(disk: &dyn Disk, path: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut unvisited = vec![path.to_path_buf()];
    while let Some(path) = unvisited.pop() {
        match disk.list(&path).await {
            Ok(names) => unvisited.extend(names.iter().rev().map(|name| path.join(name))),
            // Only a directory can be listed.
            Err(_) => files.push(path),
        }
    }
    files
}

/// The total size of these files, skipping unreadable ones.
async fn total_bytes(disk: &dyn Disk, files: Vec<PathBuf>) -> u64 {
    let mut bytes = 0;
    for file in files {
        bytes += disk.file_len(&file).await.unwrap_or(0);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::MemDisk;
    use futures::executor::block_on;

    #[test]
    fn an_unfinished_copy_is_replaced_although_earlier_ones_were_removed() {
        let disk = MemDisk::new();
        let dir = block_on(DataDir::open(Arc::new(disk.clone()), Path::new("/data"))).unwrap();
        let leftover = Path::new("/data/set-aside/repair-23");
        block_on(disk.create_dir_all(leftover)).unwrap();
        disk.set_contents(&leftover.join(UNFINISHED), Vec::new());

        assert_eq!(block_on(SetAside::new(&dir).save("again")).unwrap(), leftover);
    }

    #[test]
    fn set_aside_copy_includes_hint_files() {
        let disk = MemDisk::new();
        let dir = block_on(DataDir::open(Arc::new(disk.clone()), Path::new("/data"))).unwrap();
        let name = format!("member/runs/outlines/{}", data_file::file_name(7));
        block_on(disk.create_dir_all(Path::new("/data/member/runs/outlines"))).unwrap();
        disk.set_contents(&dir.root().join(&name), b"keys".to_vec());

        let copy = block_on(SetAside::new(&dir).save("damage")).unwrap();
        assert_eq!(disk.contents(&copy.join(&name)).unwrap(), b"keys");
    }

    #[test]
    fn failed_copy_is_replaced_but_finished_copy_is_kept() {
        let disk = MemDisk::new();
        let dir = block_on(DataDir::open(Arc::new(disk.clone()), Path::new("/data"))).unwrap();
        let set_aside = SetAside::new(&dir);
        let name = format!("member/runs/{}", data_file::file_name(7));
        disk.set_contents(&dir.root().join(&name), b"old".to_vec());
        let first = block_on(set_aside.save("first")).unwrap();

        // The disk becomes full at each step of the second copy in turn.
        disk.set_contents(&dir.root().join(&name), b"new".to_vec());
        let mut steps = 0;
        while block_on(set_aside.copies()).unwrap().len() == 1 {
            disk.fail_after(steps, io::ErrorKind::StorageFull);
            let _may_fail = block_on(set_aside.save("second"));
            steps += 1;
            assert!(steps < 100, "no attempt succeeds");
        }

        let second = block_on(set_aside.copies()).unwrap().remove(1);
        assert!(second.path.ends_with("repair-2"));
        assert_eq!(block_on(second.reason(&disk)).unwrap(), "second");
        assert_eq!(disk.contents(&second.path.join(&name)).unwrap(), b"new");
        assert_eq!(disk.contents(&first.join(&name)).unwrap(), b"old");
    }
}
