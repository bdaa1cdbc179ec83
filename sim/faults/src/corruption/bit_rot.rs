//! Corrupts files on a member's disk: flips bits, and moves writes to the wrong place.

use super::wal;
use super::wal::{Place, WrittenFile};
use detcd_env::{Disk, SECTOR_BYTES};
use detcd_state::mvcc::Location;
use detcd_storage::data_file;
use futures::executor::block_on;
use sim_check::observation::Fact;
use sim_cluster::directories::{checkpoint_dir, wal_dir};
use sim_cluster::members::cluster::Cluster;
use sim_machine::disk::SimDisk;
use sim_machine::random::SimRng;
use sim_machine::timer;
use sim_plan::fault::Damage;
use sim_plan::fault::trigger::TriggerEvent;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of sectors in a misdirected write.
const SECTORS_MAX: u64 = 8;
/// The interval for polling a member's files, which is shorter than the time between two writes.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Damage within this many bytes of the end of a data file makes opening it fail.
const FOOTER_BYTES: u64 = 16;

/// A write that has landed in the wrong place.
pub(crate) struct MisdirectedWrite {
    pub(crate) from: Place,
    pub(crate) to: Place,
}

/// Picks an aligned offset from which `sectors` sectors fit into the written part of `file`. It is
/// 0 if that part is too short.
fn pick_sector_offset(file: &WrittenFile, sectors: u64, rng: &mut SimRng) -> u64 {
    let last_start = (file.used / SECTOR_BYTES).saturating_sub(sectors);
    rng.below(last_start + 1) * SECTOR_BYTES
}

/// The paths of the data files if `kind` is `.run`, or of the manifests if it is `.manifest`.
fn checkpoint_files(disk: &SimDisk, kind: &str) -> Vec<PathBuf> {
    let dir = checkpoint_dir();
    let names = block_on(disk.list(&dir)).unwrap_or_default();
    names.iter().filter(|name| name.ends_with(kind)).map(|name| dir.join(name)).collect()
}

/// Damages the file at `path` at a random offset, and returns that place. `Damage::Replaced`
/// overwrites the file with the contents of `oldest`.
pub fn damage_file(
    disk: &SimDisk,
    path: &Path,
    oldest: &Path,
    damage: Damage,
    rng: &mut SimRng,
) -> Option<Place> {
    const BLOCK_BYTES: u64 = 4096;
    let offset = rng.below(disk.durable_bytes(path)?.len().max(1) as u64);
    let is_done = match damage {
        Damage::FlippedBit => disk.flip_bit(path, offset, rng.below(8) as u8),
        Damage::BadSector => disk.make_unreadable(path, offset),
        Damage::ZeroedBlock => disk.zero(path, offset - offset % BLOCK_BYTES, BLOCK_BYTES),
        Damage::Truncated => disk.truncate(path, offset),
        Damage::Deleted => disk.unlink(path),
        Damage::Replaced => {
            disk.replace(path, &disk.durable_bytes(oldest)?);
            true
        }
    };
    if is_done { Some(Place { path: path.to_path_buf(), offset }) } else { None }
}

/// Corrupts all of a member's hint files, which loses no data.
pub(crate) fn corrupt_hint_files(cluster: &Cluster, member: usize, rng: &mut SimRng) {
    let disk = cluster.disk(member);
    let dir = checkpoint_dir().join("outlines");
    let paths = disk.durable_names(&dir);
    for path in &paths {
        damage_file(disk, path, &paths[0], Damage::generate(rng), rng);
    }
}

/// Corrupts one of a member's data files or manifests. Returns the corrupted location, or `None` if
/// there is no such file.
pub(crate) fn corrupt_checkpoint(
    cluster: &Cluster,
    member: usize,
    damage: Damage,
    rng: &mut SimRng,
) -> Option<Place> {
    let disk = cluster.disk(member);
    let kind = if rng.chance(800) { ".run" } else { ".manifest" };
    let paths = checkpoint_files(disk, kind);
    let oldest = paths.first()?;
    let path = rng.pick(&paths);
    let place = damage_file(disk, path, oldest, damage, rng)?;
    mark_checkpoints_corrupt(cluster, member);
    Some(place)
}

/// Flips a random bit in the given file, and returns its location.
fn flip_random_bit(
    cluster: &Cluster,
    member: usize,
    path: PathBuf,
    rng: &mut SimRng,
) -> Option<Place> {
    let bytes = cluster.disk(member).durable_bytes(&path)?.len() as u64;
    let offset = rng.below(bytes.max(1));
    flip_bit_at(cluster, member, path, offset, rng)
}

/// Flips a random bit of the byte at `offset` in a checkpoint file, and returns its location.
fn flip_bit_at(
    cluster: &Cluster,
    member: usize,
    path: PathBuf,
    offset: u64,
    rng: &mut SimRng,
) -> Option<Place> {
    if !cluster.disk(member).flip_bit(&path, offset, rng.below(8) as u8) {
        return None;
    }
    mark_checkpoints_corrupt(cluster, member);
    Some(Place { path, offset })
}

/// Flips a bit of a value stored in a data file. Returns the corrupted location, or `None` if the
/// file does not exist.
pub(crate) fn corrupt_value(
    cluster: &Cluster,
    member: usize,
    value: Location,
    rng: &mut SimRng,
) -> Option<Place> {
    let path = checkpoint_dir().join(data_file::file_name(value.file));
    let offset = value.offset + rng.below(u64::from(value.len).max(1));
    flip_bit_at(cluster, member, path, offset, rng)
}

/// Waits until a member receives a data file from a peer, and flips a bit in the file. Returns the
/// corrupted location, or `None` on timeout.
pub(crate) async fn corrupt_incoming_snapshot(
    cluster: &Cluster,
    member: usize,
    within: Duration,
    rng: &mut SimRng,
) -> Option<Place> {
    let until = Instant::now() + within;
    // The files that existed when the transfer was first seen.
    let mut before: Option<Vec<PathBuf>> = None;
    while Instant::now() < until {
        if !cluster.event_log().view().members[member].is_receiving_snapshot {
            before = None;
            wait_for_transfer(cluster, until).await.ok()?;
            continue;
        }

        // A file that has appeared since the transfer was first seen is taken to be part of it.
        let mut files = durable_data_files(cluster, member);
        let known = before.get_or_insert_with(|| files.clone());
        files.retain(|path| !known.contains(path));
        if let Some(path) = files.pop() {
            return flip_random_bit(cluster, member, path, rng);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

/// Waits until a peer requests a snapshot from the leader, then corrupts the footer of one of the
/// leader's data files so that it cannot be opened. Returns the corrupted location, or `None` on
/// timeout.
pub(crate) async fn corrupt_outgoing_snapshot(
    cluster: &Cluster,
    member: usize,
    within: Duration,
    rng: &mut SimRng,
) -> Option<Place> {
    let until = Instant::now() + within;
    while Instant::now() < until {
        wait_for_transfer(cluster, until).await.ok()?;

        let files = durable_data_files(cluster, member);
        if cluster.event_log().view().members[member].is_leader && !files.is_empty() {
            let path = rng.pick(&files).clone();
            let bytes = cluster.disk(member).durable_bytes(&path)?.len() as u64;
            let offset = bytes.checked_sub(1 + rng.below(FOOTER_BYTES))?;
            return flip_bit_at(cluster, member, path, offset, rng);
        }
    }
    None
}

/// Waits until any member begins to download a snapshot, and returns that member.
async fn wait_for_transfer(cluster: &Cluster, until: Instant) -> Result<usize, timer::Elapsed> {
    let left = until - Instant::now();
    timer::timeout(left, pin!(cluster.event_log().wait_for(TriggerEvent::TransferBegun, 1))).await
}

/// The data files of a member whose names are durable. Such data files are complete.
fn durable_data_files(cluster: &Cluster, member: usize) -> Vec<PathBuf> {
    let mut files = cluster.disk(member).durable_names(&checkpoint_dir());
    files.retain(|path| path.extension().is_some_and(|kind| kind == "run"));
    files
}

/// Corrupts all of a member's manifests or all of its data files, and returns the corrupted
/// locations.
pub(crate) fn corrupt_checkpoints(
    cluster: &Cluster,
    member: usize,
    damage: Damage,
    rng: &mut SimRng,
) -> Vec<Place> {
    let kind = if rng.chance(500) { ".run" } else { ".manifest" };
    let disk = cluster.disk(member);
    let paths = checkpoint_files(disk, kind);
    let mut places = Vec::new();
    for path in &paths {
        places.extend(damage_file(disk, path, &paths[0], damage, rng));
    }

    if !places.is_empty() {
        mark_checkpoints_corrupt(cluster, member);
    }
    places
}

/// Tells the checkers that the simulator has damaged a data file or a manifest of `member`.
fn mark_checkpoints_corrupt(cluster: &Cluster, member: usize) {
    cluster.state(member).checkpoints_corrupt = true;
    cluster.mark_damaged(member);
    cluster.event_log().fact(member, Fact::CheckpointsCorrupted);
}

/// Waits for the moment when a member has durably deleted all log segments but the last one.
/// Returns false if that does not happen in time.
pub(crate) async fn wait_for_log_release(
    cluster: &Cluster,
    member: usize,
    within: Duration,
) -> bool {
    let disk = cluster.disk(member);
    let until = Instant::now() + within;
    let mut segments_before = 0;
    // `wal_dir` reads from the member's disk, so it is called only once and not at each poll.
    let dir = wal_dir(disk);

    while Instant::now() < until {
        let files = disk.durable_names(&dir);
        let segments =
            files.iter().filter(|path| path.extension().is_some_and(|kind| kind == "wal")).count();
        if segments == 1 && segments_before > 1 {
            return true;
        }
        segments_before = segments;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

/// Simulates a misdirected write on a stopped member by moving WAL or checkpoint sectors to another
/// offset or file. Returns the source and destination.
pub(crate) fn misdirect(
    cluster: &Cluster,
    member: usize,
    rng: &mut SimRng,
) -> Option<MisdirectedWrite> {
    let disk = cluster.disk(member);
    let mut files = wal::segments(&disk.durable_image());
    let segment_count = files.len();
    for path in [".run", ".manifest"].iter().flat_map(|kind| checkpoint_files(disk, kind)) {
        let len = disk.durable_bytes(&path)?.len() as u64;
        files.push(WrittenFile { path, used: len, len });
    }
    if files.is_empty() {
        return None;
    }
    let segments = &files[..segment_count];

    // Choose the kind of file first, because data files may far outnumber the segments.
    let is_from_log = rng.chance(500) && !segments.is_empty();
    let from = if is_from_log { rng.pick(segments) } else { rng.pick(&files) };
    let to = if rng.chance(500) { from } else { rng.pick(&files) };
    let sectors = rng.between(1, (from.used / SECTOR_BYTES).clamp(1, SECTORS_MAX));
    let source = pick_sector_offset(from, sectors, rng);

    // In space that was never written, the moved data may look like the next record.
    let first_unused = to.used.next_multiple_of(SECTOR_BYTES);
    let into_unused = rng.chance(250) && first_unused < to.len;
    let target = if into_unused { first_unused } else { pick_sector_offset(to, sectors, rng) };
    let target_end = if into_unused { to.len } else { to.used };

    // Shorten the write so that it fits into both files.
    let bytes =
        (sectors * SECTOR_BYTES).min(from.used - source).min(target_end.saturating_sub(target));
    if bytes == 0 || (from.path == to.path && source == target) {
        return None;
    }
    if !disk.misdirect((&from.path, source), (&to.path, target), bytes) {
        return None;
    }

    // Both ends are damaged: the source now has zeros, and the target has foreign data.
    for file in [from, to] {
        if segments.iter().any(|segment| segment.path == file.path) {
            cluster.mark_log_corrupt(member);
        } else {
            mark_checkpoints_corrupt(cluster, member);
        }
    }
    Some(MisdirectedWrite {
        from: Place { path: from.path.clone(), offset: source },
        to: Place { path: to.path.clone(), offset: target },
    })
}
