//! Files and directories with two states: what a reader sees (the page cache), and what a power cut
//! leaves (the durable image).

use crate::disk::pages::Pages;
use crate::random::SimRng;
use detcd_env::SECTOR_BYTES;
use detcd_env::locks::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A file change that is not yet durable.
pub(crate) enum Change {
    Data { offset: u64, bytes: Vec<u8> },
    Length(u64),
}

/// The contents of a file, independent of its names.
#[derive(Default)]
pub(crate) struct Inode {
    /// The content that a reader sees.
    pub(crate) cached: Pages,
    /// The contents guaranteed to survive a power cut.
    pub durable: Pages,
    /// The changes that lead from `durable` to `cached`, in order, each with its number.
    pub pending: Vec<(u64, Change)>,
    /// The number of the latest change. A sync that begins now covers the changes up to it.
    pub(crate) last_change: u64,
    /// The sectors of `SECTOR_BYTES` whose reads fail, until they are fully overwritten or
    /// truncated away.
    pub(crate) bad_sectors: BTreeSet<u64>,
    /// Whether an injected fault has changed the file.
    pub is_damaged: bool,
}

/// A shared reference to an inode. Each directory entry and each open handle holds one.
#[derive(Clone, Default)]
pub(crate) struct FileRef(Arc<Mutex<Inode>>);

impl FileRef {
    pub(crate) fn get(&self) -> MutexGuard<'_, Inode> {
        self.0.lock()
    }

    pub(crate) fn is(&self, other: &FileRef) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// A new file with the durable contents and the damage of this one.
    pub(crate) fn durable_copy(&self) -> FileRef {
        let inode = self.get();
        let copy = Inode {
            cached: inode.durable.clone(),
            durable: inode.durable.clone(),
            bad_sectors: inode.bad_sectors.clone(),
            is_damaged: inode.is_damaged,
            ..Inode::default()
        };
        FileRef(Arc::new(Mutex::new(copy)))
    }
}

/// How a power cut treats the pending changes of a file.
#[derive(Clone, Copy)]
enum PowerCutEffect {
    Lost,
    Kept,
    /// A different number of changes may survive in each sector.
    Mixed,
}

impl PowerCutEffect {
    fn generate(rng: &mut SimRng) -> PowerCutEffect {
        match rng.below(4) {
            0 => PowerCutEffect::Lost,
            1 => PowerCutEffect::Kept,
            _ => PowerCutEffect::Mixed,
        }
    }

    /// Randomly chooses how many of `count` changes survive, oldest first.
    fn pick_kept_count(self, count: u64, rng: &mut SimRng) -> u64 {
        match self {
            PowerCutEffect::Lost => 0,
            PowerCutEffect::Kept => count,
            PowerCutEffect::Mixed => match rng.below(4) {
                0 | 1 => count,
                2 => 0,
                _ => rng.below(count + 1),
            },
        }
    }
}

impl Inode {
    /// Applies a change to the page cache, and keeps it for the next sync.
    pub(crate) fn change(&mut self, change: Change) {
        match &change {
            Change::Data { offset, bytes } => {
                self.cached.write(*offset, bytes);

                // Overwriting a whole bad sector heals it.
                let end = offset + bytes.len() as u64;
                let whole = offset.div_ceil(SECTOR_BYTES)..end / SECTOR_BYTES;
                self.bad_sectors.retain(|sector| !whole.contains(sector));
            }
            Change::Length(len) => {
                self.cached.set_len(*len);
                self.bad_sectors.retain(|sector| sector * SECTOR_BYTES < *len);
            }
        }

        self.last_change += 1;
        self.pending.push((self.last_change, change));
    }

    /// Whether a read of this range touches a bad sector.
    pub(crate) fn is_unreadable(&self, offset: u64, bytes: u64) -> bool {
        let sectors = offset / SECTOR_BYTES..offset.saturating_add(bytes).div_ceil(SECTOR_BYTES);
        bytes > 0 && self.bad_sectors.range(sectors).next().is_some()
    }

    /// Injects damage: writes to both the cache and the durable image, and marks the file as
    /// damaged.
    pub(crate) fn overwrite(&mut self, offset: u64, bytes: &[u8]) {
        self.is_damaged = true;
        self.cached.write(offset, bytes);
        self.durable.write(offset, bytes);
    }

    /// Writes all changes up to number `seq` to the durable image.
    pub(crate) fn persist(&mut self, seq: u64) {
        let changes = self.take_pending(seq);
        self.write_durably(changes);
    }

    /// Like `persist`, but one of the writes lands in a random sector of the file.
    pub(crate) fn persist_misdirected(&mut self, seq: u64, sector_bytes: u64, rng: &mut SimRng) {
        let mut changes = self.take_pending(seq);
        let len = self.cached.len();

        let mut offsets = Vec::new();
        for change in &mut changes {
            if let Change::Data { offset, .. } = change {
                offsets.push(offset);
            }
        }

        // Move one write to a random sector, at the same position within the sector.
        let chosen = rng.index(offsets.len());
        if let Some(offset) = offsets.into_iter().nth(chosen) {
            let wrong_sector = rng.below(len / sector_bytes);
            *offset = wrong_sector * sector_bytes + *offset % sector_bytes;
        }

        self.write_durably(changes);
        self.durable.set_len(len);
    }

    fn write_durably(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Data { offset, bytes } => self.durable.write(offset, &bytes),
                Change::Length(len) => self.durable.set_len(len),
            }
        }
    }

    /// Removes and returns the pending changes up to number `seq`, oldest first.
    fn take_pending(&mut self, seq: u64) -> Vec<Change> {
        let count = self.pending.partition_point(|(number, _)| *number <= seq);
        self.pending.drain(..count).map(|(_, change)| change).collect()
    }

    /// Writes a random part of the changes up to `seq` to the durable image and drops the rest.
    /// Returns the number of torn writes.
    ///
    /// Each sector holds its contents from before or after one of the writes to it. The length is
    /// one that the file had at some moment.
    pub(crate) fn persist_some(&mut self, seq: u64, sector_bytes: u64, rng: &mut SimRng) -> u64 {
        let changes = self.take_pending(seq);
        let count = changes.len() as u64;

        // The file length and each sector independently keep a prefix of the changes.
        let effect = PowerCutEffect::generate(rng);
        let kept_by_length = effect.pick_kept_count(count, rng);
        let mut kept_by_sector: BTreeMap<u64, u64> = BTreeMap::new();

        let mut torn = 0;
        for (number, change) in changes.iter().enumerate() {
            let number = number as u64;
            let changes_length = number < kept_by_length;
            match change {
                Change::Length(len) => {
                    if changes_length {
                        self.durable.set_len(*len);
                    }
                }
                Change::Data { offset, bytes } => {
                    let old_len = self.durable.len();
                    let mut any_kept = false;
                    let mut any_lost = false;
                    for (at, part) in split_at_sectors(*offset, bytes, sector_bytes) {
                        let kept = kept_by_sector
                            .entry(at / sector_bytes)
                            .or_insert_with(|| effect.pick_kept_count(count, rng));
                        if number < *kept {
                            self.durable.write(at, part);
                            any_kept = true;
                        } else {
                            any_lost = true;
                        }
                    }
                    if any_kept && any_lost {
                        torn += 1;
                    }

                    let end = offset + bytes.len() as u64;
                    // `write` may have extended the file, but the length survives independently of
                    // the data.
                    let new_len = if changes_length { old_len.max(end) } else { old_len };
                    self.durable.set_len(new_len);
                }
            }
        }
        torn
    }

    /// Loses the page cache and a random part of the unsynced changes. Returns the number of torn
    /// writes.
    pub(crate) fn power_cut(&mut self, sector_bytes: u64, rng: &mut SimRng) -> u64 {
        let torn = self.persist_some(u64::MAX, sector_bytes, rng);
        self.cached = self.durable.clone();
        torn
    }
}

/// Splits a write at sector boundaries. Yields each part with its offset in the file.
fn split_at_sectors(
    offset: u64,
    bytes: &[u8],
    sector_bytes: u64,
) -> impl Iterator<Item = (u64, &[u8])> {
    let mut at = offset;
    let mut left = bytes;
    std::iter::from_fn(move || {
        if left.is_empty() {
            return None;
        }

        let room = usize::try_from(sector_bytes - at % sector_bytes)
            .expect("sector size should fit in usize");
        let (part, rest) = left.split_at(room.min(left.len()));
        let item = (at, part);
        at += part.len() as u64;
        left = rest;
        Some(item)
    })
}

/// The paths of all files and directories.
#[derive(Clone)]
pub(crate) struct Names {
    pub files: BTreeMap<PathBuf, FileRef>,
    pub dirs: BTreeSet<PathBuf>,
}

impl Default for Names {
    /// The root is always there.
    fn default() -> Names {
        Names { files: BTreeMap::new(), dirs: BTreeSet::from([PathBuf::from("/")]) }
    }
}

/// A directory change that is not yet durable.
pub(crate) enum NameChange {
    Create(PathBuf, FileRef),
    Rename(PathBuf, PathBuf, FileRef),
    /// Moves a directory and its contents.
    RenameDir(PathBuf, PathBuf),
    Remove(PathBuf, FileRef),
    MakeDir(PathBuf),
}

impl NameChange {
    fn is_of(&self, file: &FileRef) -> bool {
        match self {
            NameChange::Create(_, named)
            | NameChange::Rename(_, _, named)
            | NameChange::Remove(_, named) => named.is(file),
            NameChange::MakeDir(_) | NameChange::RenameDir(..) => false,
        }
    }

    /// Whether syncing `dir` makes this durable.
    fn is_in(&self, dir: &Path) -> bool {
        match self {
            NameChange::Create(path, _) | NameChange::Remove(path, _) => path.parent() == Some(dir),
            NameChange::MakeDir(path) => path.parent() == Some(dir),
            NameChange::Rename(from, to, _) | NameChange::RenameDir(from, to) => {
                from.parent() == Some(dir) || to.parent() == Some(dir)
            }
        }
    }
}

impl Names {
    pub(crate) fn refers_to(&self, path: &Path, file: &FileRef) -> bool {
        self.files.get(path).is_some_and(|named| named.is(file))
    }

    /// Applies a change. A rename or removal is skipped if its path does not refer to its file,
    /// for example because a power cut has lost the file's creation.
    pub(crate) fn change(&mut self, change: &NameChange) {
        match change {
            NameChange::Create(path, file) => {
                self.files.insert(path.clone(), file.clone());
            }
            NameChange::Rename(from, to, file) => {
                if self.refers_to(from, file) {
                    self.files.remove(from);
                    self.files.insert(to.clone(), file.clone());
                }
            }
            NameChange::RenameDir(from, to) => {
                let files = std::mem::take(&mut self.files).into_iter();
                self.files = files.map(|(path, file)| (moved(path, from, to), file)).collect();
                let dirs = std::mem::take(&mut self.dirs).into_iter();
                self.dirs = dirs.map(|path| moved(path, from, to)).collect();
            }
            NameChange::Remove(path, file) => {
                if self.refers_to(path, file) {
                    self.files.remove(path);
                }
            }
            NameChange::MakeDir(path) => {
                self.dirs.insert(path.clone());
            }
        }
    }

    /// Removes names in directories that do not exist.
    pub(crate) fn drop_orphans(&mut self) {
        let dirs = self.dirs.clone();
        self.dirs.retain(|dir| is_reachable(dir, &dirs));
        self.files.retain(|path, _| is_reachable(path, &dirs));
    }
}

/// Where `path` is after the directory `from` was renamed to `to`.
fn moved(path: PathBuf, from: &Path, to: &Path) -> PathBuf {
    match path.strip_prefix(from) {
        Ok(rest) => to.components().chain(rest.components()).collect(),
        Err(_) => path,
    }
}

/// Whether all directories above `path` are among `dirs`.
fn is_reachable(path: &Path, dirs: &BTreeSet<PathBuf>) -> bool {
    let mut above = path.ancestors().skip(1);
    above.all(|dir| dir.as_os_str().is_empty() || dirs.contains(dir))
}

/// The directories of a disk.
#[derive(Default)]
pub(crate) struct Tree {
    pub(crate) cached: Names,
    pub durable: Names,
    /// The changes that lead from `durable` to `cached`, in order, each with its number.
    pending: Vec<(u64, NameChange)>,
    last_change: u64,
}

impl Tree {
    /// Applies a change to the cache, and keeps it for the next sync of its directory.
    pub(crate) fn change(&mut self, change: NameChange) {
        self.cached.change(&change);
        self.last_change += 1;
        self.pending.push((self.last_change, change));
    }

    /// Renames a directory. Pending changes inside it are persisted first, because they refer to
    /// its old path. A real disk could still lose those changes.
    pub(crate) fn rename_dir(&mut self, from: &Path, to: &Path) {
        for dir in self.cached.dirs.clone().iter().filter(|dir| dir.starts_with(from)) {
            self.persist(dir, self.last_change);
        }
        self.change(NameChange::RenameDir(from.to_path_buf(), to.to_path_buf()));
    }

    /// Makes `path` refer to `file`, or removes it, in both the cache and the durable image.
    pub(crate) fn set(&mut self, path: &Path, file: Option<&FileRef>) {
        // The old file loses all its names, so that a power cut can't bring it back.
        if let Some(old) = self.cached.files.get(path).cloned() {
            self.pending.retain(|(_, change)| !change.is_of(&old));
            self.cached.files.retain(|_, named| !named.is(&old));
            self.durable.files.retain(|_, named| !named.is(&old));
        }

        for names in [&mut self.cached, &mut self.durable] {
            names.files.remove(path);
            if let Some(file) = file {
                names.files.insert(path.to_path_buf(), file.clone());
            }
        }
    }

    /// The number of the last change. A sync that begins now covers the changes up to it.
    pub(crate) fn seq(&self) -> u64 {
        self.last_change
    }

    /// Writes the changes of one directory up to number `seq` to the durable image.
    pub(crate) fn persist(&mut self, dir: &Path, seq: u64) {
        let pending = std::mem::take(&mut self.pending);
        for (number, change) in pending {
            if number <= seq && change.is_in(dir) {
                self.durable.change(&change);
            } else {
                self.pending.push((number, change));
            }
        }
    }

    /// Like `persist`, but stops after a random number of changes, as a failed fsync does.
    pub(crate) fn persist_some(&mut self, dir: &Path, seq: u64, rng: &mut SimRng) {
        let covered =
            self.pending.iter().filter(|(number, change)| *number <= seq && change.is_in(dir));
        let mut ends = vec![0];
        ends.extend(covered.map(|(number, _)| *number));
        self.persist(dir, *rng.pick(&ends));
    }

    /// Simulates power loss and returns the number of lost changes. Either a prefix of the pending
    /// changes survives, as with journaling, or an arbitrary subset, as POSIX allows.
    pub(crate) fn power_cut(&mut self, rng: &mut SimRng) -> u64 {
        let pending = std::mem::take(&mut self.pending);
        let in_order = rng.below(2) == 0;
        let prefix_len = rng.below(pending.len() as u64 + 1);

        let mut lost = 0;
        for (position, (_, change)) in pending.iter().enumerate() {
            let survives =
                if in_order { (position as u64) < prefix_len } else { rng.below(2) == 0 };
            if survives {
                self.durable.change(change);
            } else {
                lost += 1;
            }
        }

        self.durable.drop_orphans();
        self.cached = self.durable.clone();
        lost
    }
}
