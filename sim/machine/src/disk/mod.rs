//! The disk of one simulated node, with its page cache, its durable image, and its faults.
//!
//! The durable image is what survives a power failure. The simulator owns the disk, so it survives
//! the node. After a kill the page cache is still there. After a power cut only the durable image
//! is left, with a random part of the unsynced data. Handles of a dead process fail from then on,
//! so a task that outlives its node can't write.
//!
//! Page cache misses incur latency. While the disk is frozen, every operation blocks.
//!
//! All random choices come from the disk's own streams.

mod damage;
pub mod errors;
pub mod faults;
mod filesystem;
mod handle;
pub mod injection;
mod pages;
#[cfg(test)]
mod tests;

pub(crate) use handle::is_caller_blocking;

use crate::disk::errors::{ActiveRule, Errno};
use crate::disk::faults::{DiskCounters, DiskFaults, Operation};
use crate::disk::filesystem::{FileRef, NameChange, Tree};
use crate::random::SimRng;
use detcd_env::locks::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The data directory of a simulated member.
pub const DATA_DIR: &str = "/data";

/// A simulated disk. Clones share state.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
}

/// The operations that hang during a stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stalled {
    /// Whatever needs the device: fsyncs, and reads that miss the page cache.
    Device,
    /// Fsyncs in [`DATA_DIR`]. A separate WAL directory is unaffected.
    DataSyncs,
    /// Reads that miss the page cache.
    Reads,
    /// All operations, as on a frozen file system or a dead volume.
    Everything,
}

/// A stall, which ends when this is dropped.
#[must_use = "dropping it ends the stall"]
pub struct Stall {
    disk: SimDisk,
    stalled: Stalled,
}

impl Drop for Stall {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        let position = state.stalls.iter().position(|stalled| *stalled == self.stalled);
        state.stalls.remove(position.expect("the stall should be listed"));
        state.stall_ended.notify_waiters();
    }
}

type CrashHook = Box<dyn Fn() + Send>;
type BlockedHook = Arc<dyn Fn() + Send + Sync>;

/// A crash that will happen at a certain operation.
struct ArmedCrash {
    /// The number of matching operations that still succeed.
    left: u64,
    /// The operations that count; all if this is `None`.
    filter: Option<OperationFilter>,
}

/// Matches one kind of operation, on paths that contain `path_part`.
struct OperationFilter {
    operation: Operation,
    path_part: String,
}

impl OperationFilter {
    fn matches(&self, operation: Operation, path: &Path) -> bool {
        self.operation == operation && path.to_string_lossy().contains(self.path_part.as_str())
    }
}

/// A file that was opened. While it is open it takes space, even after its removal.
struct OpenedFile {
    /// Lives as long as the handle.
    token: Weak<()>,
    file: FileRef,
}

impl OpenedFile {
    fn is_open(&self) -> bool {
        self.token.strong_count() > 0
    }
}

/// A removed file whose space takes a while to become free.
struct RemovedFile {
    bytes: u64,
    freed_at: Instant,
}

struct DiskState {
    rng: SimRng,
    /// Decides which reads miss the page cache. Using a separate RNG keeps reads from changing the
    /// sequence of `rng`.
    reads: SimRng,
    faults: DiskFaults,
    error_rules: BTreeMap<u64, ActiveRule>,
    counters: DiskCounters,
    tree: Tree,
    opened: Vec<OpenedFile>,
    freed_later: Vec<RemovedFile>,
    /// The holder of each lock, by a unique number.
    locks: BTreeMap<PathBuf, u64>,
    next_lock: u64,
    /// The number of the process that uses this disk. Handles of other processes fail.
    process: u64,
    armed: Option<ArmedCrash>,
    crashed: bool,
    on_crash: Option<CrashHook>,
    stalls: Vec<Stalled>,
    stall_ended: Arc<Notify>,
    on_blocked: Option<BlockedHook>,
}

fn device_error() -> io::Error {
    Errno::Eio.into()
}

fn machine_down() -> io::Error {
    io::Error::other("the simulated machine is down")
}

impl DiskState {
    /// Counts a disk operation. If a crash is scheduled for it (`arm_crash`), triggers the crash
    /// and fails. All later operations fail too.
    fn count_operation(&mut self, operation: Operation, path: &Path) -> io::Result<()> {
        if self.crashed {
            return Err(machine_down());
        }
        self.counters.operations += 1;

        let Some(armed) = &mut self.armed else { return Ok(()) };
        if let Some(filter) = &armed.filter
            && !filter.matches(operation, path)
        {
            return Ok(());
        }
        if armed.left > 0 {
            armed.left -= 1;
            return Ok(());
        }

        self.armed = None;
        self.crashed = true;
        if let Some(hook) = &self.on_crash {
            hook();
        }
        Err(machine_down())
    }

    /// The space taken by files that have a name, are open, or were removed but are not freed yet.
    fn used_bytes(&self) -> u64 {
        // A file takes its space once, however many names and handles it has.
        let open = self.opened.iter().filter(|opened| opened.is_open()).map(|opened| &opened.file);
        let files = distinct(self.tree.cached.files.values().chain(open));
        let file_bytes: u64 = files.iter().map(|file| file.get().cached.len()).sum();

        let not_freed = self.freed_later.iter().filter(|removed| Instant::now() < removed.freed_at);
        let not_freed_bytes: u64 = not_freed.map(|removed| removed.bytes).sum();
        file_bytes + not_freed_bytes
    }

    fn free_bytes(&self) -> u64 {
        match self.faults.capacity_bytes {
            u64::MAX => u64::MAX,
            capacity => capacity.saturating_sub(self.used_bytes()),
        }
    }

    /// Rejects a change that needs more than the free space.
    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        if bytes > 0 && bytes > self.free_bytes() {
            self.counters.full += 1;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Rejects a new directory entry on a full disk, if the file system is copy-on-write.
    fn reserve_name(&mut self) -> io::Result<()> {
        // Ask for one byte, or for none, which always succeeds.
        self.reserve(u64::from(self.faults.copy_on_write))
    }

    /// Samples an fsync latency.
    fn sync_latency(&mut self) -> Duration {
        let mut latency = sample_duration(&mut self.rng, &self.faults.sync_latency);
        if self.rng.chance(self.faults.stall_per_mille) {
            self.counters.stalls += 1;
            latency += sample_duration(&mut self.rng, &self.faults.stall);
        }
        latency
    }

    /// Samples a read latency. Returns `None` for a page cache hit, which a frozen disk never has.
    fn read_latency(&mut self) -> Option<Duration> {
        if !self.is_frozen() && !self.reads.chance(self.faults.cold_reads_per_mille) {
            return None;
        }
        self.counters.cold_reads += 1;
        Some(sample_duration(&mut self.reads, &self.faults.sync_latency))
    }

    fn is_frozen(&self) -> bool {
        self.stalls.contains(&Stalled::Everything)
    }

    /// Whether the syncs of this file or directory hang.
    fn is_sync_stalled(&self, path: &Path) -> bool {
        self.stalls.contains(&Stalled::Device)
            || self.stalls.contains(&Stalled::DataSyncs) && path.starts_with(DATA_DIR)
    }

    fn is_read_stalled(&self) -> bool {
        self.stalls.contains(&Stalled::Device) || self.stalls.contains(&Stalled::Reads)
    }

    /// Clears the dead process's state and invalidates its handles.
    fn begin_process(&mut self) {
        self.process += 1;
        self.locks.clear();
        self.opened.clear();
        self.freed_later.clear();
        self.armed = None;
        self.crashed = false;
    }
}

/// Removes repeated references to the same file, and keeps the order.
fn distinct<'a>(files: impl Iterator<Item = &'a FileRef>) -> Vec<&'a FileRef> {
    let mut unique: Vec<&FileRef> = Vec::new();
    for file in files {
        if !unique.iter().any(|known| known.is(file)) {
            unique.push(file);
        }
    }
    unique
}

fn sample_duration(rng: &mut SimRng, range: &Range<Duration>) -> Duration {
    let nanos = range.end.saturating_sub(range.start).as_nanos();
    range.start + Duration::from_nanos(rng.below(u64::try_from(nanos).unwrap_or(u64::MAX)))
}

impl SimDisk {
    /// A new empty disk. `label` makes its random stream different from those of other disks.
    pub fn new(seed: u64, label: &str, faults: DiskFaults) -> SimDisk {
        let state = DiskState {
            rng: SimRng::new(seed, label),
            reads: SimRng::new(seed, &format!("{label}/reads")),
            faults,
            error_rules: BTreeMap::new(),
            counters: DiskCounters::default(),
            tree: Tree::default(),
            opened: Vec::new(),
            freed_later: Vec::new(),
            locks: BTreeMap::new(),
            next_lock: 0,
            process: 0,
            armed: None,
            crashed: false,
            on_crash: None,
            stalls: Vec::new(),
            stall_ended: Arc::default(),
            on_blocked: None,
        };
        SimDisk { state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock()
    }

    /// Updates the fault configuration.
    pub fn set_faults(&self, change: impl FnOnce(&mut DiskFaults)) {
        change(&mut self.state().faults);
    }

    /// The counters since the disk was made.
    pub fn counters(&self) -> DiskCounters {
        self.state().counters
    }

    /// The size of all files, at their full length.
    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// Makes the file creations and removals in `dir` durable, as the kernel eventually does
    /// without an fsync. Until then, the disk keeps the contents of the removed files.
    pub fn write_back_names(&self, dir: &Path) {
        let tree = &mut self.state().tree;
        tree.persist(dir, tree.seq());
    }

    /// Makes some operations hang until the result is dropped. A restart does not end that.
    pub fn stall(&self, stalled: Stalled) -> Stall {
        let mut state = self.state();
        state.counters.stalls += 1;
        state.stalls.push(stalled);
        Stall { disk: self.clone(), stalled }
    }

    /// Sets the hook that is called if a caller blocks its thread on this disk.
    pub fn on_blocked(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.state().on_blocked = Some(Arc::new(hook));
    }

    /// Schedules a crash after `operations` more modifying operations. All subsequent modifications
    /// fail without effect, until `kill` or `power_cut` is called.
    pub fn arm_crash(&self, operations: u64) {
        self.state().armed = Some(ArmedCrash { left: operations, filter: None });
    }

    /// Cancels a pending armed crash.
    pub fn disarm_crash(&self) {
        self.state().armed = None;
    }

    /// Like `arm_crash`, counting only one kind of change, on paths that contain `part`.
    pub fn arm_crash_on(&self, operation: Operation, part: &str, operations: u64) {
        let filter = Some(OperationFilter { operation, path_part: part.to_string() });
        self.state().armed = Some(ArmedCrash { left: operations, filter });
    }

    /// Sets the hook that is called when an armed crash happens. It must not use this disk.
    pub fn on_crash(&self, hook: impl Fn() + Send + 'static) {
        self.state().on_crash = Some(Box::new(hook));
    }

    /// Whether an armed crash has happened. The simulator then cuts the power or kills the node.
    pub fn has_crashed(&self) -> bool {
        self.state().crashed
    }

    /// Simulates a process kill, which preserves the page cache.
    pub fn kill(&self) {
        let mut state = self.state();
        state.counters.kills += 1;
        state.begin_process();
    }

    /// The machine loses power. Any part of the unsynced data may be lost.
    pub fn power_cut(&self) {
        let mut state = self.state();
        let state = &mut *state;
        state.counters.power_cuts += 1;

        // A file is handled once, even if the cache and the durable image name it differently.
        let sector_bytes = state.faults.sector_bytes;
        let files = state.tree.cached.files.values().chain(state.tree.durable.files.values());
        for file in distinct(files) {
            state.counters.torn_writes += file.get().power_cut(sector_bytes, &mut state.rng);
        }

        state.counters.lost_name_changes += state.tree.power_cut(&mut state.rng);
        state.begin_process();
    }

    /// Returns the number of file changes that are not yet durable.
    pub fn unsynced_changes(&self) -> u64 {
        let state = self.state();
        let files = state.tree.cached.files.values();
        files.map(|file| file.get().pending.len() as u64).sum()
    }

    /// Replaces the contents of this disk with the durable image of `copy`.
    pub fn roll_back_to(&self, copy: &SimDisk) {
        let tree = std::mem::take(&mut copy.durable_image().state().tree);
        let mut state = self.state();
        state.tree = tree;
        state.begin_process();
    }

    /// The synced contents of a file, or `None` if its name is not durable.
    pub fn durable_bytes(&self, path: &Path) -> Option<Vec<u8>> {
        let file = self.state().tree.durable.files.get(path).cloned()?;
        let bytes = file.get().durable.to_vec();
        Some(bytes)
    }

    /// The files of a directory that exist even after a power cut.
    pub fn durable_names(&self, dir: &Path) -> Vec<PathBuf> {
        let state = self.state();
        let paths = state.tree.durable.files.keys();
        paths.filter(|path| path.parent() == Some(dir)).cloned().collect()
    }

    /// Returns a copy of the data guaranteed to be durable, for use by checkers. It keeps damage
    /// and bad sectors, but has no latency or random faults. Pages are shared, so the copy is
    /// cheap.
    pub fn durable_image(&self) -> SimDisk {
        let image = SimDisk::new(0, "image", DiskFaults::none());
        let state = self.state();
        let mut copy = image.state();

        copy.tree.durable.dirs.clone_from(&state.tree.durable.dirs);
        for (path, file) in &state.tree.durable.files {
            let copied = file.durable_copy();
            copy.tree.durable.change(&NameChange::Create(path.clone(), copied));
        }
        copy.tree.durable.drop_orphans();

        copy.tree.cached = copy.tree.durable.clone();
        drop(copy);
        image
    }
}
