//! Files and directories with two states: what a reader sees (the page cache), and what a power cut
//! leaves (the durable image).

use crate::disk::pages::Pages;
use crate::random::SimRng;
use detcd_env::SECTOR_BYTES;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

/// A change of a file that is not durable yet.
pub(crate) enum Change {
    Data { offset: u64, bytes: Vec<u8> },
    Length(u64),
}

/// A file, whatever it is called.
#[derive(Default)]
pub(crate) struct Inode {
    /// The content that a reader sees.
    pub(crate) cached: Pages,
    /// The content that certainly exists after a power cut.
    pub(crate) durable: Pages,
    /// The changes that lead from `durable` to `cached`, in order, each with its number.
    pub(crate) pending: Vec<(u64, Change)>,
    pub(crate) next_change: u64,
    /// The sectors of `SECTOR_BYTES` whose reads fail, until they are written whole or cut off.
    pub(crate) bad_sectors: BTreeSet<u64>,
    /// A fault has changed it.
    pub(crate) is_damaged: bool,
}

/// A file that several names, in the cache and in the durable image, and open handles share.
#[derive(Clone, Default)]
pub(crate) struct FileRef(Arc<Mutex<Inode>>);

impl FileRef {
    pub(crate) fn get(&self) -> MutexGuard<'_, Inode> {
        self.0.lock().expect("no holder of this lock panics")
    }

    pub(crate) fn is(&self, other: &FileRef) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// How a power cut treats the pending changes of a file.
#[derive(Clone, Copy)]
enum PowerCutEffect {
    Lost,
    Kept,
    /// Sector by sector.
    Mixed,
}

impl Inode {
    pub(crate) fn change(&mut self, change: Change) {
        match &change {
            Change::Data { offset, bytes } => {
                self.cached.write(*offset, bytes);
                let end = offset + bytes.len() as u64;
                let whole = offset.div_ceil(SECTOR_BYTES)..end / SECTOR_BYTES;
                self.bad_sectors.retain(|sector| !whole.contains(sector));
            }
            Change::Length(len) => {
                self.cached.set_len(*len);
                self.bad_sectors.retain(|sector| sector * SECTOR_BYTES < *len);
            }
        }
        self.next_change += 1;
        self.pending.push((self.next_change, change));
    }

    /// Whether a read of so many bytes touches a bad sector.
    pub(crate) fn is_unreadable(&self, offset: u64, bytes: u64) -> bool {
        let sectors = offset / SECTOR_BYTES..offset.saturating_add(bytes).div_ceil(SECTOR_BYTES);
        bytes > 0 && self.bad_sectors.range(sectors).next().is_some()
    }

    /// Writes bytes to the cache and the durable image at once.
    pub(crate) fn overwrite(&mut self, offset: u64, bytes: &[u8]) {
        self.is_damaged = true;
        self.cached.write(offset, bytes);
        self.durable.write(offset, bytes);
    }

    /// Writes all changes up to number `seq` to the durable image.
    pub(crate) fn persist(&mut self, seq: u64) {
        for change in self.take_pending(seq) {
            match change {
                Change::Data { offset, bytes } => self.durable.write(offset, &bytes),
                Change::Length(len) => self.durable.set_len(len),
            }
        }
    }

    /// Like `persist`, but one write of the batch lands `sectors` sectors from its place.
    pub(crate) fn persist_misdirected(&mut self, seq: u64, sector: u64, rng: &mut SimRng) {
        let mut changes = self.take_pending(seq);
        let writes = changes.iter().filter(|c| matches!(c, Change::Data { .. })).count() as u64;
        let mut chosen = rng.below(writes);
        let sectors = self.cached.len() / sector;
        for change in &mut changes {
            if let Change::Data { offset, .. } = change {
                if chosen == 0 {
                    *offset = *offset % sector + rng.below(sectors) * sector;
                }
                chosen = chosen.wrapping_sub(1);
            }
        }
        let len = self.cached.len();
        for change in changes {
            match change {
                Change::Data { offset, bytes } => self.durable.write(offset, &bytes),
                Change::Length(len) => self.durable.set_len(len),
            }
        }
        self.durable.set_len(len);
    }

    fn take_pending(&mut self, seq: u64) -> Vec<Change> {
        let count = self.pending.partition_point(|(number, _)| *number <= seq);
        self.pending.drain(..count).map(|(_, change)| change).collect()
    }

    /// Writes a random part of the changes up to `seq` to the durable image and drops the rest.
    /// Returns how many writes are there only in part.
    ///
    /// Each sector holds its contents from before or after one of the writes to it. The length is
    /// one that the file had at some moment.
    pub(crate) fn persist_some(&mut self, seq: u64, sector: u64, rng: &mut SimRng) -> u64 {
        let changes = self.take_pending(seq);
        let count = changes.len() as u64;
        let effect = match rng.below(4) {
            0 => PowerCutEffect::Lost,
            1 => PowerCutEffect::Kept,
            _ => PowerCutEffect::Mixed,
        };
        let draw = |rng: &mut SimRng| match effect {
            PowerCutEffect::Lost => 0,
            PowerCutEffect::Kept => count,
            PowerCutEffect::Mixed => match rng.below(4) {
                0 | 1 => count,
                2 => 0,
                _ => rng.below(count + 1),
            },
        };
        let length_reaches = draw(rng);
        // How many of the changes each sector saw.
        let mut reaches: BTreeMap<u64, u64> = BTreeMap::new();
        let mut torn = 0;
        for (number, change) in changes.iter().enumerate() {
            let number = number as u64;
            match change {
                Change::Length(len) => {
                    if number < length_reaches {
                        self.durable.set_len(*len);
                    }
                }
                Change::Data { offset, bytes } => {
                    let len = self.durable.len();
                    let (mut kept, mut lost) = (0, 0);
                    for (at, part) in sectors(*offset, bytes, sector) {
                        let reach = *reaches.entry(at / sector).or_insert_with(|| draw(rng));
                        if number < reach {
                            self.durable.write(at, part);
                            kept += 1;
                        } else {
                            lost += 1;
                        }
                    }
                    torn += u64::from(kept > 0 && lost > 0);
                    let end = offset + bytes.len() as u64;
                    let longer = if number < length_reaches { len.max(end) } else { len };
                    self.durable.set_len(longer);
                }
            }
        }
        torn
    }

    /// The machine loses power: data that is not durable is lost.
    pub(crate) fn power_cut(&mut self, sector: u64, rng: &mut SimRng) -> u64 {
        let torn = self.persist_some(u64::MAX, sector, rng);
        self.cached = self.durable.clone();
        torn
    }
}

/// The parts of a write, cut at the borders of sectors.
fn sectors(offset: u64, bytes: &[u8], sector: u64) -> impl Iterator<Item = (u64, &[u8])> {
    let mut at = offset;
    let mut left = bytes;
    std::iter::from_fn(move || {
        if left.is_empty() {
            return None;
        }
        let capacity = usize::try_from(sector - at % sector).expect("a sector fits memory");
        let (part, rest) = left.split_at(capacity.min(left.len()));
        let item = (at, part);
        at += part.len() as u64;
        left = rest;
        Some(item)
    })
}

/// Which names exist.
#[derive(Clone)]
pub(crate) struct Names {
    pub(crate) files: BTreeMap<PathBuf, FileRef>,
    pub(crate) dirs: BTreeSet<PathBuf>,
}

impl Default for Names {
    /// The root is always there.
    fn default() -> Names {
        Names { files: BTreeMap::new(), dirs: BTreeSet::from([PathBuf::from("/")]) }
    }
}

/// A change of a directory that is not durable yet.
pub(crate) enum NameChange {
    Create(PathBuf, FileRef),
    Rename(PathBuf, PathBuf, FileRef),
    Remove(PathBuf, FileRef),
    MakeDir(PathBuf),
}

impl NameChange {
    fn is_of(&self, file: &FileRef) -> bool {
        match self {
            NameChange::Create(_, named)
            | NameChange::Rename(_, _, named)
            | NameChange::Remove(_, named) => named.is(file),
            NameChange::MakeDir(_) => false,
        }
    }

    /// Whether syncing `dir` makes this durable.
    fn is_in(&self, dir: &Path) -> bool {
        match self {
            NameChange::Create(path, _) | NameChange::Remove(path, _) => path.parent() == Some(dir),
            NameChange::MakeDir(path) => path.parent() == Some(dir),
            NameChange::Rename(from, to, _) => {
                from.parent() == Some(dir) || to.parent() == Some(dir)
            }
        }
    }
}

impl Names {
    /// Makes a change, if its file or directory exists.
    pub(crate) fn change(&mut self, change: &NameChange) {
        let holds = |files: &BTreeMap<PathBuf, FileRef>, path: &Path, file: &FileRef| {
            files.get(path).is_some_and(|named| named.is(file))
        };
        match change {
            NameChange::Create(path, file) => {
                self.files.insert(path.clone(), file.clone());
            }
            NameChange::Rename(from, to, file) => {
                if holds(&self.files, from, file) {
                    self.files.remove(from);
                    self.files.insert(to.clone(), file.clone());
                }
            }
            NameChange::Remove(path, file) => {
                if holds(&self.files, path, file) {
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
        let reachable = |path: &Path| {
            let mut above = path.ancestors().skip(1);
            above.all(|dir| dir.as_os_str().is_empty() || dirs.contains(dir))
        };
        self.dirs.retain(|dir| reachable(dir));
        self.files.retain(|path, _| reachable(path));
    }
}

/// The directories of a disk.
#[derive(Default)]
pub(crate) struct Tree {
    pub(crate) cached: Names,
    pub(crate) durable: Names,
    pending: Vec<(u64, NameChange)>,
    next_change: u64,
}

impl Tree {
    pub(crate) fn change(&mut self, change: NameChange) {
        self.cached.change(&change);
        self.next_change += 1;
        self.pending.push((self.next_change, change));
    }

    /// Gives a path to another file or to none, in the cache and in the durable image at once.
    pub(crate) fn set(&mut self, path: &Path, file: Option<&FileRef>) {
        let old = self.cached.files.get(path).cloned();
        self.pending.retain(|(_, change)| !old.as_ref().is_some_and(|old| change.is_of(old)));
        for names in [&mut self.cached, &mut self.durable] {
            names.files.retain(|_, named| !old.as_ref().is_some_and(|old| old.is(named)));
            names.files.remove(path);
            names.files.extend(file.map(|file| (path.to_path_buf(), file.clone())));
        }
    }

    /// The number of the last change. A sync that begins now covers the changes up to it.
    pub(crate) fn seq(&self) -> u64 {
        self.next_change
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

    /// The machine loses power. Either the first ones of the pending changes survive, as on a file
    /// system with a journal, or any of them, as POSIX allows. Returns how many were lost.
    pub(crate) fn power_cut(&mut self, rng: &mut SimRng) -> u64 {
        let pending = std::mem::take(&mut self.pending);
        let in_order = rng.below(2) == 0;
        let reach = rng.below(pending.len() as u64 + 1);
        let mut lost = 0;
        for (position, (_, change)) in pending.iter().enumerate() {
            let survives = if in_order { (position as u64) < reach } else { rng.below(2) == 0 };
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
