//! Corrupts arbitrary locations in a member's WAL and vote files.
//!
//! Damage is undone if it looks like a torn write at the end of the log, because a member can't
//! detect such a loss of entries by itself. Only a leader can, so `sim/scenario/src/rollback.rs`
//! tests that case with a leader that stays up.

use sim_cluster::directories::{DATA_DIR, wal_dir};
use sim_cluster::members::cluster::Cluster;
use sim_machine::disk::SimDisk;
use sim_machine::random::SimRng;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: u64 = 4096;

/// The position of a byte on a disk.
pub struct Place {
    pub path: PathBuf,
    pub offset: u64,
}

/// A file that may end in preallocated zeros.
pub struct WrittenFile {
    pub path: PathBuf,
    /// The number of bytes up to and including the last one that is not zero.
    pub used: u64,
    pub len: u64,
}

/// The segments of the log, oldest first.
pub fn segments(disk: &SimDisk) -> Vec<WrittenFile> {
    written_files(disk, &wal_dir(disk), |name| name.ends_with(".wal"))
}

/// The durable files in `dir` whose path `is_wanted`, except those that have only zeros.
fn written_files(disk: &SimDisk, dir: &Path, is_wanted: fn(&str) -> bool) -> Vec<WrittenFile> {
    let mut files = Vec::new();
    for path in disk.durable_names(dir) {
        if is_wanted(&path.to_string_lossy())
            && let Some(bytes) = disk.durable_bytes(&path)
            && let Some(last_used) = bytes.iter().rposition(|byte| *byte != 0)
        {
            files.push(WrittenFile { path, used: last_used as u64 + 1, len: bytes.len() as u64 });
        }
    }
    files
}

/// The vote files that are not all zeros, in the WAL directory or the member directory.
fn vote_files(disk: &SimDisk) -> Vec<WrittenFile> {
    let dirs = [wal_dir(disk), Path::new(DATA_DIR).join("member")];
    dirs.iter().flat_map(|dir| written_files(disk, dir, is_vote_file)).collect()
}

fn is_vote_file(path: &str) -> bool {
    path.ends_with("/vote.0") || path.ends_with("/vote.1")
}

/// Whether the damage between two images of a disk looks like a torn write: a sector of the last
/// segment has turned to zeros, and its last batch is no longer intact. This deliberately does not
/// use the server's parser, which is under test.
pub fn looks_torn(before: &SimDisk, after: &SimDisk) -> bool {
    const BATCH_MAGIC: &[u8] = b"BCTH";
    const SECTOR_BYTES: usize = detcd_env::SECTOR_BYTES as usize;

    let Some(last) = segments(before).pop() else { return false };
    let old = before.durable_bytes(&last.path).unwrap_or_default();
    let Some(new) = after.durable_bytes(&last.path) else { return false };

    let sectors = || old.chunks(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES));
    let has_zeroed_sector =
        sectors().any(|(old, new)| old != new && new.iter().all(|byte| *byte == 0));

    let written = &old[..last.used as usize];
    let last_batch_offset = written.windows(4).rposition(|bytes| bytes == BATCH_MAGIC).unwrap_or(0);
    let has_changed_last_batch =
        sectors().skip(last_batch_offset / SECTOR_BYTES).any(|(old, new)| old != new);

    has_zeroed_sector && has_changed_last_batch
}

/// Runs `damage` on the disk of a member that is down, and returns its result. If the damage
/// looks like a torn write, undoes it and returns `None`.
pub(crate) fn damage_detectably<T>(
    cluster: &Cluster,
    member: usize,
    damage: impl FnOnce() -> Option<T>,
) -> Option<T> {
    let disk = cluster.disk(member);
    let before = disk.durable_image();
    let done = damage()?;
    if !looks_torn(&before, disk) {
        return Some(done);
    }
    cluster.event_log().reach("undetectable WAL corruption reverted");
    disk.roll_back_to(&before);
    None
}

/// Flips a bit in the WAL or a vote file, and returns its location.
pub(crate) fn flip_wal_bit(cluster: &Cluster, member: usize, rng: &mut SimRng) -> Option<Place> {
    let place = pick_place_in_log(cluster, member, rng)?;
    let bit = rng.below(8) as u8;
    if cluster.disk(member).flip_bit(&place.path, place.offset, bit) { Some(place) } else { None }
}

/// Damages the log or a vote file in a random way, and returns a description for the trace. A
/// running member gets only a flipped bit or a bad sector, which it can always detect.
pub(crate) fn damage_log(
    cluster: &Cluster,
    member: usize,
    is_down: bool,
    rng: &mut SimRng,
) -> Option<String> {
    let disk = cluster.disk(member);
    let Place { path, offset } = pick_place_in_log(cluster, member, rng)?;

    // Only the first two kinds of damage are used on a running member.
    let (is_done, description) = match rng.below(if is_down { 6 } else { 2 }) {
        0 => (disk.flip_bit(&path, offset, rng.below(8) as u8), "a flipped bit"),
        1 => (disk.make_unreadable(&path, offset), "a bad sector"),
        2 => (disk.zero(&path, offset / BLOCK_BYTES * BLOCK_BYTES, BLOCK_BYTES), "zeros"),
        3 => (disk.truncate(&path, offset), "a cut"),
        4 => (disk.unlink(&path), "lost the file"),
        _ => (segments(disk).iter().all(|file| disk.unlink(&file.path)), "lost all segments"),
    };
    if is_done { Some(format!("{description} at {offset} of {}", path.display())) } else { None }
}

/// Picks a place in the log or a vote file, with a bias towards the end of the log. Marks the
/// member's log as corrupt.
fn pick_place_in_log(cluster: &Cluster, member: usize, rng: &mut SimRng) -> Option<Place> {
    let disk = cluster.disk(member);
    let mut files = if rng.chance(150) { vote_files(disk) } else { segments(disk) };
    if files.is_empty() {
        return None;
    }

    let index = if rng.chance(500) { files.len() - 1 } else { rng.index(files.len()) };
    let file = files.swap_remove(index);

    // The offset is anywhere in the written part, near its end, or anywhere in the file.
    let offset = match rng.weighted(&[6, 3, 1]) {
        0 => rng.below(file.used),
        1 => file.used - rng.log_between(1, file.used),
        _ => rng.below(file.len),
    };

    cluster.mark_log_corrupt(member);
    Some(Place { path: file.path, offset })
}
