//! Damages the log and the vote files of a member, anywhere.
//!
//! Only one outcome is taken back: the last segment looks whole or torn, and has lost entries. No
//! member can know of that by itself. A leader can, so `post_heal/rollback.rs` causes it while one
//! lives.

use crate::directories::{DATA_DIR, wal_dir};
use crate::disk::SimDisk;
use crate::random::SimRng;
use crate::world::harness::cluster::Cluster;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: u64 = 4096;

/// A file, and the end of the part that was written.
pub(crate) struct Written {
    pub(crate) path: PathBuf,
    pub(crate) used: u64,
    pub(crate) len: u64,
}

/// The segments of the log, oldest first.
pub(crate) fn segments(disk: &SimDisk) -> Vec<Written> {
    written(disk, &wal_dir(disk), |name| name.ends_with(".wal"))
}

fn written(disk: &SimDisk, dir: &Path, is_wanted: fn(&str) -> bool) -> Vec<Written> {
    let paths = disk.durable_names(dir).into_iter();
    let read = |path: PathBuf| {
        let bytes = disk.durable_bytes(&path)?;
        let used = bytes.iter().rposition(|byte| *byte != 0)? as u64 + 1;
        Some(Written { path, used, len: bytes.len() as u64 })
    };
    paths.filter(|path| is_wanted(&path.to_string_lossy())).filter_map(read).collect()
}

/// Whether damage has left what a torn write leaves: a sector of zeros, and no intact last batch
/// behind it. This knows the format by itself, and asks no code of the server.
fn looks_torn(before: &SimDisk, after: &SimDisk) -> bool {
    const BATCH_MAGIC: &[u8] = b"BCTH";
    const SECTOR_BYTES: usize = detcd_env::SECTOR_BYTES as usize;

    let Some(last) = segments(before).pop() else { return false };
    let old = before.durable_bytes(&last.path).unwrap_or_default();
    let Some(new) = after.durable_bytes(&last.path) else { return false };

    let last_batch = old[..last.used as usize].windows(4).rposition(|bytes| bytes == BATCH_MAGIC);
    let sectors = old.chunks(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES));
    let has_new_zeros =
        sectors.clone().any(|(old, new)| old != new && new.iter().all(|it| *it == 0));
    let mut of_last_batch = sectors.skip(last_batch.unwrap_or(0) / SECTOR_BYTES);
    has_new_zeros && of_last_batch.any(|(old, new)| old != new)
}

impl Cluster {
    /// Runs `damage` on the disk of a member that is down, unless it loses entries without a trace.
    pub(crate) fn unless_silent<T>(
        &self,
        member: usize,
        damage: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let (disk, before) = (self.disk(member), self.disk(member).durable_image());
        let done = damage()?;
        if !looks_torn(&before, disk) {
            return Some(done);
        }
        self.event_log().reach("loss without a trace taken back");
        disk.go_back_to(&before);
        None
    }

    /// Flips a bit in the log or a vote file. Returns the place.
    pub(crate) fn rot(&self, member: usize, rng: &mut SimRng) -> Option<(PathBuf, u64)> {
        let (path, offset) = self.place_in_log(member, rng)?;
        self.disk(member).rot(&path, offset, rng.below(8) as u8).then_some((path, offset))
    }

    /// Damages the log or a vote file in any way. Says how. While the member runs, only damage is
    /// done that always leaves a trace.
    pub(crate) fn damage_log(
        &self,
        member: usize,
        is_down: bool,
        rng: &mut SimRng,
    ) -> Option<String> {
        let (disk, (path, offset)) = (self.disk(member), self.place_in_log(member, rng)?);
        let (is_done, how) = match rng.below(if is_down { 6 } else { 2 }) {
            0 => (disk.rot(&path, offset, rng.below(8) as u8), "a flipped bit"),
            1 => (disk.make_unreadable(&path, offset), "a bad sector"),
            2 => (disk.zero(&path, offset / BLOCK_BYTES * BLOCK_BYTES, BLOCK_BYTES), "zeros"),
            3 => (disk.cut(&path, offset), "a cut"),
            4 => (disk.vanish(&path), "lost the file"),
            _ => (segments(disk).iter().all(|it| disk.vanish(&it.path)), "lost all segments"),
        };
        is_done.then(|| format!("{how} at {offset} of {}", path.display()))
    }

    /// Draws a place, and notes that the member's log is damaged. The end of the log is drawn more
    /// often than its length suggests.
    fn place_in_log(&self, member: usize, rng: &mut SimRng) -> Option<(PathBuf, u64)> {
        let disk = self.disk(member);
        let dirs = [wal_dir(disk), Path::new(DATA_DIR).join("member")];
        let is_vote = |path: &str| path.ends_with("/vote.0") || path.ends_with("/vote.1");
        let mut files = match rng.chance(150) {
            true => dirs.iter().flat_map(|dir| written(disk, dir, is_vote)).collect(),
            false => segments(disk),
        };
        let last = files.len().checked_sub(1)?;
        let file = files.swap_remove(if rng.chance(500) { last } else { rng.index(last + 1) });
        let offset = match rng.weighted(&[6, 3, 1]) {
            0 => rng.below(file.used),
            1 => file.used - rng.log_between(1, file.used),
            _ => rng.below(file.len),
        };
        self.mark_log_corrupt(member);
        Some((file.path, offset))
    }
}
