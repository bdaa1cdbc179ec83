//! Damages files on a member's disk: flips bits, and moves writes to the wrong place.
//!
//! A log is damaged only where a later record follows, which proves that the damage is not a torn
//! end. A member that loses the end of its log without a trace has forgotten what it promised, and
//! no majority protocol survives that by itself.

use crate::checker::raft::Fact;
use crate::directories::{DATA_DIR, wal_dir};
use crate::disk::SimDisk;
use crate::random::Stream;
use crate::timer;
use crate::world::harness::cluster::Cluster;
use detcd_env::disk::{Disk, SECTOR_BYTES};
use detcd_state::mvcc::record::Location;
use detcd_storage::data_file;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// The last batch may be this long. Damage to it can't be told from a torn write, so the end of a
/// log is spared.
const TAIL_BYTES: u64 = 24 << 10;
/// The highest number of sectors in a misdirected write.
const SECTORS_MAX: u64 = 8;
/// The time between two checks for released segments. It is less than the time between two writes.
const LOOK: Duration = Duration::from_millis(1);
/// The size of the end of a run, without which the run can't be opened.
const END_BYTES: u64 = 16;

/// A file, and how it may be damaged.
#[derive(Clone)]
struct Place {
    path: PathBuf,
    /// Only bytes before this offset may be damaged.
    limit: u64,
    /// The file was never written from this offset on.
    unused: u64,
    len: u64,
}

/// The segments of the log that can be damaged.
fn segments(image: &SimDisk) -> Vec<Place> {
    let dir = wal_dir(image);
    let names = image.list(&dir).unwrap_or_default();
    let paths: Vec<PathBuf> =
        names.iter().filter(|n| n.ends_with(".wal")).map(|n| dir.join(n)).collect();
    let mut places = Vec::new();
    for (i, path) in paths.iter().enumerate() {
        let Some(bytes) = image.platter(path) else { continue };
        let used = bytes.iter().rposition(|b| *b != 0).map_or(0, |at| at as u64 + 1);
        let last = i + 1 == paths.len();
        let limit = if last { used.saturating_sub(TAIL_BYTES) } else { used };
        // The last two segments are treated together, because the end of the log may be in the one
        // before the last.
        let before_last = i + 2 == paths.len();
        let limit = if before_last { limit.saturating_sub(TAIL_BYTES) } else { limit };
        if limit > 0 {
            let len = bytes.len() as u64;
            places.push(Place { path: path.clone(), limit, unused: used, len });
        }
    }
    places
}

fn run_dir() -> PathBuf {
    Path::new(DATA_DIR).join("member").join("runs")
}

/// The runs or the manifests, by the ending of their names.
fn of_checkpoints(disk: &SimDisk, kind: &str) -> Vec<PathBuf> {
    let dir = run_dir();
    let names = disk.list(&dir).unwrap_or_default();
    names.iter().filter(|name| name.ends_with(kind)).map(|name| dir.join(name)).collect()
}

impl Cluster {
    /// Flips a bit in the log of a member that is down. Returns the place, or nothing if the log is
    /// too short.
    pub fn rot(&self, member: usize, stream: &mut Stream) -> Option<(PathBuf, u64)> {
        let disk = self.disk(member);
        let places = segments(&disk.platter_image());
        if places.is_empty() {
            return None;
        }
        let Place { path, limit, .. } = stream.pick(&places).clone();
        let offset = stream.below(limit);
        if !disk.rot(&path, offset, stream.below(8) as u8) {
            return None;
        }
        self.state(member).log_rotten = true;
        Some((path, offset))
    }

    /// Flips a bit in every outline of a member. None of its data is lost by that.
    pub fn rot_outlines(&self, member: usize, stream: &mut Stream) {
        let (disk, dir) = (self.disk(member), run_dir().join("outlines"));
        for path in disk.platter_names(&dir) {
            let bytes = disk.platter(&path).map_or(0, |bytes| bytes.len() as u64);
            disk.rot(&path, stream.below(bytes.max(1)), stream.below(8) as u8);
        }
    }

    /// Flips a bit in a run or a manifest of a member. Returns the place, or nothing if there is
    /// none.
    pub fn rot_checkpoint(&self, member: usize, stream: &mut Stream) -> Option<(PathBuf, u64)> {
        let disk = self.disk(member);
        let kind = if stream.chance(800) { ".run" } else { ".manifest" };
        let paths = of_checkpoints(disk, kind);
        let path = if paths.is_empty() { return None } else { stream.pick(&paths).clone() };
        self.rot_anywhere(member, path, stream)
    }

    /// Flips a bit anywhere in this file of a member. Returns the place.
    fn rot_anywhere(
        &self,
        member: usize,
        path: PathBuf,
        stream: &mut Stream,
    ) -> Option<(PathBuf, u64)> {
        let bytes = self.disk(member).platter(&path)?.len() as u64;
        let offset = stream.below(bytes.max(1));
        self.rot_at(member, path, offset, stream)
    }

    fn rot_at(
        &self,
        member: usize,
        path: PathBuf,
        offset: u64,
        stream: &mut Stream,
    ) -> Option<(PathBuf, u64)> {
        if !self.disk(member).rot(&path, offset, stream.below(8) as u8) {
            return None;
        }
        self.runs_rot(member);
        Some((path, offset))
    }

    /// Flips a bit in a value in a run of a member. Returns the place, if the run exists.
    pub fn rot_value(
        &self,
        member: usize,
        value: Location,
        stream: &mut Stream,
    ) -> Option<(PathBuf, u64)> {
        let path = run_dir().join(data_file::file_name(value.run));
        let offset = value.offset + stream.below(u64::from(value.len).max(1));
        self.rot_at(member, path, offset, stream)
    }

    /// Waits until a member receives a run from another member, and flips a bit in it. Returns the
    /// place, or nothing if no run arrives in time.
    pub async fn rot_received(
        &self,
        member: usize,
        within: Duration,
        stream: &mut Stream,
    ) -> Option<(PathBuf, u64)> {
        let until = Instant::now() + within;
        // The files that existed when the transfer was first seen.
        let mut before: Option<Vec<PathBuf>> = None;
        while Instant::now() < until {
            if !self.book().lock().members[member].receives {
                before = None;
                let left = until - Instant::now();
                timer::timeout(left, pin!(self.book().next_transfer())).await.ok()?;
                continue;
            }
            let mut runs = self.durable_runs(member);
            let known = before.get_or_insert_with(|| runs.clone());
            runs.retain(|path| !known.contains(path));
            if let Some(path) = runs.pop() {
                return self.rot_anywhere(member, path, stream);
            }
            tokio::time::sleep(LOOK).await;
        }
        None
    }

    /// Waits until a leader is asked for its state, and flips a bit at the end of one of its runs,
    /// so that the run can't be opened. Returns the place, or nothing if no member asks in time.
    pub async fn rot_asked_for(
        &self,
        member: usize,
        within: Duration,
        stream: &mut Stream,
    ) -> Option<(PathBuf, u64)> {
        let until = Instant::now() + within;
        while Instant::now() < until {
            let left = until - Instant::now();
            timer::timeout(left, pin!(self.book().next_transfer())).await.ok()?;
            let runs = self.durable_runs(member);
            if self.book().lock().members[member].leads && !runs.is_empty() {
                let path = stream.pick(&runs).clone();
                let bytes = self.disk(member).platter(&path)?.len() as u64;
                let offset = bytes.checked_sub(1 + stream.below(END_BYTES))?;
                return self.rot_at(member, path, offset, stream);
            }
        }
        None
    }

    /// The runs of a member whose names are durable. Such runs are complete.
    fn durable_runs(&self, member: usize) -> Vec<PathBuf> {
        let mut runs = self.disk(member).platter_names(&run_dir());
        runs.retain(|path| path.extension().is_some_and(|kind| kind == "run"));
        runs
    }

    /// Flips a bit in every manifest or in every run of a member. Returns the places.
    pub fn rot_checkpoints(&self, member: usize, stream: &mut Stream) -> Vec<(PathBuf, u64)> {
        let kind = if stream.chance(500) { ".run" } else { ".manifest" };
        let disk = self.disk(member);
        let mut places = Vec::new();
        for path in of_checkpoints(disk, kind) {
            let bytes = disk.platter(&path).map_or(0, |bytes| bytes.len() as u64);
            let offset = stream.below(bytes.max(1));
            if disk.rot(&path, offset, stream.below(8) as u8) {
                places.push((path, offset));
            }
        }
        if !places.is_empty() {
            self.runs_rot(member);
        }
        places
    }

    fn runs_rot(&self, member: usize) {
        self.state(member).runs_rotten = true;
        self.book().fact(member, Fact::RunsDamaged);
    }

    /// Waits until all of a member's log but its last segment was released, durably. Returns false
    /// if that does not happen in time.
    pub async fn log_released(&self, member: usize, within: Duration) -> bool {
        let disk = self.disk(member);
        let (until, mut before) = (Instant::now() + within, 0);
        while Instant::now() < until {
            let files = disk.platter_names(&wal_dir(disk));
            let segments = files.iter().filter(|path| path.extension().is_some_and(|e| e == "wal"));
            let segments = segments.count();
            if segments == 1 && before > 1 {
                return true;
            }
            before = segments;
            tokio::time::sleep(LOOK).await;
        }
        false
    }

    /// Moves sectors of the log or of a checkpoint of a member that is down to another place of the
    /// same file, or to another file. Returns both places.
    pub fn misdirect(
        &self,
        member: usize,
        stream: &mut Stream,
    ) -> Option<((PathBuf, u64), (PathBuf, u64))> {
        let disk = self.disk(member);
        let logs = segments(&disk.platter_image());
        let mut places = logs.clone();
        for path in [".run", ".manifest"].iter().flat_map(|kind| of_checkpoints(disk, kind)) {
            let len = disk.platter(&path)?.len() as u64;
            places.push(Place { path, limit: len, unused: len, len });
        }
        if places.is_empty() {
            return None;
        }
        // Chooses the kind of file first, because there may be many more segments than runs, or the
        // reverse.
        let of_log = stream.chance(500) && !logs.is_empty();
        let from = stream.pick(if of_log { &logs } else { &places }).clone();
        let to = if stream.chance(500) { from.clone() } else { stream.pick(&places).clone() };
        let sectors = stream.between(1, SECTORS_MAX.min(from.limit / SECTOR_BYTES).max(1));
        let start = |stream: &mut Stream, place: &Place| {
            let room = (place.limit / SECTOR_BYTES).saturating_sub(sectors);
            stream.below(room + 1) * SECTOR_BYTES
        };
        let source = start(stream, &from);
        // In space that was never written, the moved data may look like the next record.
        let unused = to.unused.next_multiple_of(SECTOR_BYTES);
        let into_unused = stream.chance(250) && unused < to.len;
        let target = if into_unused { unused } else { start(stream, &to) };
        let bytes = (sectors * SECTOR_BYTES).min(from.limit - source);
        let room = if into_unused { to.len } else { to.limit };
        let bytes = bytes.min(room.saturating_sub(target));
        if bytes == 0 || (&from.path, source) == (&to.path, target) {
            return None;
        }
        if !disk.misdirect((&from.path, source), (&to.path, target), bytes) {
            return None;
        }
        let is_log = |place: &Place| logs.iter().any(|log| log.path == place.path);
        for place in [&from, &to] {
            match is_log(place) {
                true => self.state(member).log_rotten = true,
                false => self.runs_rot(member),
            }
        }
        Some(((from.path, source), (to.path, target)))
    }

    pub fn is_rotten(&self, member: usize) -> bool {
        let state = self.state(member);
        state.log_rotten || state.runs_rotten
    }

    /// Whether its log was damaged. Then nobody can know what the member has promised.
    pub fn is_log_rotten(&self, member: usize) -> bool {
        self.state(member).log_rotten
    }
}
