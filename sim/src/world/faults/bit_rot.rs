//! Corrupts files on a member's disk: flips bits, and moves writes to the wrong place.

use crate::checker::raft::Fact;
use crate::directories::{DATA_DIR, wal_dir};
use crate::disk::SimDisk;
use crate::fault::Damage;
use crate::fault::trigger::Moment;
use crate::random::SimRng;
use crate::timer;
use crate::world::faults::log_damage;
use crate::world::faults::log_damage::Written;
use crate::world::harness::cluster::Cluster;
use detcd_env::{Disk, SECTOR_BYTES};
use detcd_state::mvcc::Location;
use detcd_storage::data_file;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// The highest number of sectors in a misdirected write.
const SECTORS_MAX: u64 = 8;
/// The time between two checks for released segments. It is less than the time between two writes.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The size of the end of a data file, without which the data file can't be opened.
const END_BYTES: u64 = 16;

/// A file, and how it may be corrupted.
#[derive(Clone)]
struct Region {
    path: PathBuf,
    /// Only bytes before this offset may be corrupted.
    limit: u64,
    /// The file was never written from this offset on.
    unused: u64,
    len: u64,
}

fn segments(disk: &SimDisk) -> Vec<Region> {
    let region = |Written { path, used, len }| Region { path, limit: used, unused: used, len };
    log_damage::segments(disk).into_iter().map(region).collect()
}

pub(crate) fn checkpoint_dir() -> PathBuf {
    Path::new(DATA_DIR).join("member").join("runs")
}

/// The data files or the manifests, by the ending of their names.
fn of_checkpoints(disk: &SimDisk, kind: &str) -> Vec<PathBuf> {
    let dir = checkpoint_dir();
    let names = disk.list(&dir).unwrap_or_default();
    names.iter().filter(|name| name.ends_with(kind)).map(|name| dir.join(name)).collect()
}

/// Damages a file, beside which there is the `oldest` of its kind. Returns the place.
fn damage_file(
    disk: &SimDisk,
    (path, oldest): (&Path, &Path),
    damage: Damage,
    rng: &mut SimRng,
) -> Option<(PathBuf, u64)> {
    const BLOCK_BYTES: u64 = 4096;
    let offset = rng.below(disk.durable_bytes(path)?.len().max(1) as u64);
    let is_done = match damage {
        Damage::FlippedBit => disk.rot(path, offset, rng.below(8) as u8),
        Damage::BadSector => disk.make_unreadable(path, offset),
        Damage::ZeroedBlock => disk.zero(path, offset - offset % BLOCK_BYTES, BLOCK_BYTES),
        Damage::Cut => disk.cut(path, offset),
        Damage::Deleted => disk.vanish(path),
        Damage::Replaced => {
            disk.replace(path, &disk.durable_bytes(oldest)?);
            true
        }
    };
    is_done.then(|| (path.to_path_buf(), offset))
}

impl Cluster {
    /// Damages every hint file of a member. None of its data is lost by that.
    pub(crate) fn rot_hint_files(&self, member: usize, rng: &mut SimRng) {
        let (disk, dir) = (self.disk(member), checkpoint_dir().join("outlines"));
        let paths = disk.durable_names(&dir);
        for path in &paths {
            damage_file(disk, (path, &paths[0]), Damage::draw(rng), rng);
        }
    }

    /// Damages a data file or a manifest of a member. Returns the place, or nothing if there is
    /// none.
    pub(crate) fn rot_checkpoint(
        &self,
        member: usize,
        damage: Damage,
        rng: &mut SimRng,
    ) -> Option<(PathBuf, u64)> {
        let disk = self.disk(member);
        let kind = if rng.chance(800) { ".run" } else { ".manifest" };
        let paths = of_checkpoints(disk, kind);
        let oldest = paths.first()?;
        let path = rng.pick(&paths);
        let place = damage_file(disk, (path, oldest), damage, rng)?;
        self.mark_checkpoints_corrupt(member);
        Some(place)
    }

    /// Flips a bit anywhere in this file of a member. Returns the place.
    fn rot_anywhere(
        &self,
        member: usize,
        path: PathBuf,
        rng: &mut SimRng,
    ) -> Option<(PathBuf, u64)> {
        let bytes = self.disk(member).durable_bytes(&path)?.len() as u64;
        let offset = rng.below(bytes.max(1));
        self.rot_at(member, path, offset, rng)
    }

    fn rot_at(
        &self,
        member: usize,
        path: PathBuf,
        offset: u64,
        rng: &mut SimRng,
    ) -> Option<(PathBuf, u64)> {
        if !self.disk(member).rot(&path, offset, rng.below(8) as u8) {
            return None;
        }
        self.mark_checkpoints_corrupt(member);
        Some((path, offset))
    }

    /// Flips a bit in a value in a data file of a member. Returns the place, if the data file
    /// exists.
    pub(crate) fn rot_value(
        &self,
        member: usize,
        value: Location,
        rng: &mut SimRng,
    ) -> Option<(PathBuf, u64)> {
        let path = checkpoint_dir().join(data_file::file_name(value.file));
        let offset = value.offset + rng.below(u64::from(value.len).max(1));
        self.rot_at(member, path, offset, rng)
    }

    /// Waits until a member receives a data file from another member, and flips a bit in it.
    /// Returns the place, or nothing if no data file arrives in time.
    pub(crate) async fn rot_received(
        &self,
        member: usize,
        within: Duration,
        rng: &mut SimRng,
    ) -> Option<(PathBuf, u64)> {
        let until = Instant::now() + within;
        // The files that existed when the transfer was first seen.
        let mut before: Option<Vec<PathBuf>> = None;
        while Instant::now() < until {
            if !self.event_log().lock().members[member].receives {
                before = None;
                let left = until - Instant::now();
                timer::timeout(left, pin!(self.event_log().wait_for(Moment::TransferBegun, 1)))
                    .await
                    .ok()?;
                continue;
            }
            let mut files = self.durable_data_files(member);
            let known = before.get_or_insert_with(|| files.clone());
            files.retain(|path| !known.contains(path));
            if let Some(path) = files.pop() {
                return self.rot_anywhere(member, path, rng);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Waits until a leader is asked for its state, and flips a bit at the end of one of its data
    /// files, so that the data file can't be opened. Returns the place, or nothing if no member
    /// asks in time.
    pub(crate) async fn rot_asked_for(
        &self,
        member: usize,
        within: Duration,
        rng: &mut SimRng,
    ) -> Option<(PathBuf, u64)> {
        let until = Instant::now() + within;
        while Instant::now() < until {
            let left = until - Instant::now();
            timer::timeout(left, pin!(self.event_log().wait_for(Moment::TransferBegun, 1)))
                .await
                .ok()?;
            let files = self.durable_data_files(member);
            if self.event_log().lock().members[member].leads && !files.is_empty() {
                let path = rng.pick(&files).clone();
                let bytes = self.disk(member).durable_bytes(&path)?.len() as u64;
                let offset = bytes.checked_sub(1 + rng.below(END_BYTES))?;
                return self.rot_at(member, path, offset, rng);
            }
        }
        None
    }

    /// The data files of a member whose names are durable. Such data files are complete.
    fn durable_data_files(&self, member: usize) -> Vec<PathBuf> {
        let mut files = self.disk(member).durable_names(&checkpoint_dir());
        files.retain(|path| path.extension().is_some_and(|kind| kind == "run"));
        files
    }

    /// Damages every manifest or every data file of a member. Returns the places.
    pub(crate) fn rot_checkpoints(
        &self,
        member: usize,
        damage: Damage,
        rng: &mut SimRng,
    ) -> Vec<(PathBuf, u64)> {
        let kind = if rng.chance(500) { ".run" } else { ".manifest" };
        let disk = self.disk(member);
        let paths = of_checkpoints(disk, kind);
        let strike = |path: &PathBuf| damage_file(disk, (path, &paths[0]), damage, rng);
        let places: Vec<_> = paths.iter().filter_map(strike).collect();
        if !places.is_empty() {
            self.mark_checkpoints_corrupt(member);
        }
        places
    }

    fn mark_checkpoints_corrupt(&self, member: usize) {
        self.state(member).checkpoints_corrupt = true;
        self.mark_damaged(member);
        self.event_log().fact(member, Fact::CheckpointsCorrupted);
    }

    /// Waits until all of a member's log but its last segment was released, durably. Returns false
    /// if that does not happen in time.
    pub(crate) async fn log_released(&self, member: usize, within: Duration) -> bool {
        let disk = self.disk(member);
        let (until, mut before) = (Instant::now() + within, 0);
        while Instant::now() < until {
            let files = disk.durable_names(&wal_dir(disk));
            let segments = files.iter().filter(|path| path.extension().is_some_and(|e| e == "wal"));
            let segments = segments.count();
            if segments == 1 && before > 1 {
                return true;
            }
            before = segments;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Moves sectors of the log or of a checkpoint of a member that is down to another place of the
    /// same file, or to another file. Returns both places.
    pub(crate) fn misdirect(
        &self,
        member: usize,
        rng: &mut SimRng,
    ) -> Option<((PathBuf, u64), (PathBuf, u64))> {
        let disk = self.disk(member);
        let logs = segments(&disk.durable_image());
        let mut places = logs.clone();
        for path in [".run", ".manifest"].iter().flat_map(|kind| of_checkpoints(disk, kind)) {
            let len = disk.durable_bytes(&path)?.len() as u64;
            places.push(Region { path, limit: len, unused: len, len });
        }
        if places.is_empty() {
            return None;
        }
        // Chooses the kind of file first, because there may be many more segments than data files,
        // or the reverse.
        let of_log = rng.chance(500) && !logs.is_empty();
        let from = rng.pick(if of_log { &logs } else { &places }).clone();
        let to = if rng.chance(500) { from.clone() } else { rng.pick(&places).clone() };
        let sectors = rng.between(1, SECTORS_MAX.min(from.limit / SECTOR_BYTES).max(1));
        let start = |rng: &mut SimRng, place: &Region| {
            let span = (place.limit / SECTOR_BYTES).saturating_sub(sectors);
            rng.below(span + 1) * SECTOR_BYTES
        };
        let source = start(rng, &from);
        // In space that was never written, the moved data may look like the next record.
        let unused = to.unused.next_multiple_of(SECTOR_BYTES);
        let into_unused = rng.chance(250) && unused < to.len;
        let target = if into_unused { unused } else { start(rng, &to) };
        let bytes = (sectors * SECTOR_BYTES).min(from.limit - source);
        let span = if into_unused { to.len } else { to.limit };
        let bytes = bytes.min(span.saturating_sub(target));
        if bytes == 0 || (&from.path, source) == (&to.path, target) {
            return None;
        }
        if !disk.misdirect((&from.path, source), (&to.path, target), bytes) {
            return None;
        }
        let is_log = |place: &Region| logs.iter().any(|log| log.path == place.path);
        for place in [&from, &to] {
            match is_log(place) {
                true => self.mark_log_corrupt(member),
                false => self.mark_checkpoints_corrupt(member),
            }
        }
        Some(((from.path, source), (to.path, target)))
    }

    pub(crate) fn is_corrupt(&self, member: usize) -> bool {
        let state = self.state(member);
        state.log_corrupt || state.checkpoints_corrupt
    }

    /// Whether its log was corrupted. Then it may need all other voters to recover.
    pub(crate) fn is_log_corrupt(&self, member: usize) -> bool {
        self.state(member).log_corrupt
    }
}
