//! Checkpoint scheduling. The applier records its progress here, other tasks request checkpoints
//! here, and `checkpoints/checkpoint_dir` takes them.

use crate::settings::MemoryLimit;
use detcd_config::flags::Flags;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Signal, Threshold};
use detcd_raft::Index;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::Notify;

/// The maximum number of outstanding checkpoint requests. A member whose request is dropped
/// retries.
const REQUESTS_MAX: usize = 16;
/// Writes up to this size, including lock and election writes, are the last to be delayed by a
/// checkpoint.
const SHORT_WRITE_BYTES: Threshold = Threshold::new("checkpointing/short-write-bytes", 1024, 64);
/// The headroom for the largest writes: how many bytes they may add while a checkpoint is pending.
/// A low memory limit reduces this.
///
/// A bulk load leaves little CPU time for the checkpoint. With more headroom, each checkpoint would
/// be larger than the last, until the memory limit blocked all writes for many seconds.
const BULK_ROOM_BYTES: Threshold = Threshold::new("checkpointing/bulk-room-bytes", 128 << 20, 64);
/// The maximum number of bytes that writes of any size may add after a checkpoint becomes due. In
/// the daemon, only the memory limit reduces this.
const ROOM_BYTES: Threshold = Threshold::new("checkpointing/room-bytes", usize::MAX, 256);
/// A checkpoint is due after this many bytes of entries, because until then each value is in memory
/// twice. A larger `log_bytes` still leaves more room before writes and transfers are throttled.
const DUE_BYTES_MAX: u64 = 16 << 20;

/// Options for checkpoint frequency, in-memory retention of entries and values, and the scrub rate.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointOptions {
    /// Take a checkpoint after this many applied entries (etcd's `--snapshot-count`).
    pub entries: u64,
    /// Take a checkpoint after this many bytes of applied entries.
    pub log_bytes: u64,
    /// Entries that stay in memory for slow followers (etcd's `--snapshot-catchup-entries`).
    pub keep_entries: u64,
    /// The maximum total size of the retained entries, in bytes. Followers retain as many as the
    /// leader, because after an election a slow follower's log may be needed for a quorum.
    pub keep_bytes: u64,
    /// The maximum bytes of values that stay cached in memory once they are in data files.
    pub resident_bytes: u64,
    /// The minimum average record size for a data file to get a hint file. With smaller records,
    /// skipping the values would not speed up startup.
    pub hint_file_bytes: u64,
    /// The chunk size for sending a checkpoint to a peer, in bytes.
    pub piece_bytes: usize,
    /// The rate at which the scrubber reads data files. 0 disables scrubbing.
    pub scrub_bytes_per_second: u64,
    /// The minimum interval between the starts of consecutive scrubs.
    pub scrub_interval: Duration,
}

impl Default for CheckpointOptions {
    fn default() -> CheckpointOptions {
        CheckpointOptions::new(&Flags::default(), MemoryLimit(usize::MAX))
    }
}

impl CheckpointOptions {
    /// Derives the options from the flags, reduced as needed to fit in `memory`.
    pub(crate) fn new(flags: &Flags, memory: MemoryLimit) -> CheckpointOptions {
        let cache_bytes = memory.cache_bytes() as u64;

        // An operator who raises `--resident-bytes` wants a larger cache, at the cost of clients.
        let is_raised = flags.resident_bytes > Flags::default().resident_bytes;
        let resident_bytes_max =
            if is_raised { memory.usable_bytes() as u64 / 4 } else { cache_bytes };

        CheckpointOptions {
            entries: flags.snapshot_count,
            log_bytes: cache_bytes.min(64 << 20),
            keep_entries: flags.snapshot_catchup_entries,
            keep_bytes: cache_bytes.min(32 << 20),
            resident_bytes: flags.resident_bytes.min(resident_bytes_max),
            hint_file_bytes: 512,
            piece_bytes: 512 << 10,
            scrub_bytes_per_second: flags.scrub_bytes_per_second,
            scrub_interval: Duration::from_secs(60),
        }
    }
}

/// Tracks the entries applied since the newest checkpoint, and requests for the next one.
pub struct CheckpointSchedule {
    pub options: CheckpointOptions,
    /// The directory of the data files and manifests.
    pub(crate) checkpoint_dir: PathBuf,
    due: Notify,
    /// The last entry in the newest checkpoint.
    newest: Signal<Index>,
    /// The sequence numbers of the manifests that should be on the disk, newest first.
    pub(crate) manifests: Signal<Vec<u64>>,
    /// The result of the most recently completed `reclaim` request.
    reclaimed: Signal<Reclaimed>,
    /// Whether a snapshot offer is queued for the checkpoint task.
    pub(crate) has_offer: Signal<bool>,
    progress: Mutex<Progress>,
}

#[derive(Clone, Copy, Default, PartialEq)]
struct Reclaimed {
    /// The request's sequence number, starting at 1.
    number: u64,
    /// False if the disk was too full for the work.
    had_space: bool,
}

#[derive(Default)]
struct Progress {
    applied: Index,
    /// The total bytes of entries applied since startup.
    applied_bytes: u64,
    /// The value of `applied_bytes` when the newest checkpoint was taken.
    newest_bytes: u64,
    /// Other members have asked for checkpoints that include these entries.
    requested: BTreeSet<Index>,
    /// Checkpoints are due this many entries after each multiple of `CheckpointOptions::entries`.
    offset: u64,
    /// The number of calls to `reclaim`.
    reclaims: u64,
}

impl Progress {
    /// From `offset` on, the log is divided into periods of `entries` entries, and each begins with
    /// a checkpoint. Returns the number of the period of `index`; `None` before the first.
    fn period(&self, index: Index, entries: u64) -> Option<u64> {
        Some(index.checked_sub(self.offset)? / entries)
    }
}

impl CheckpointSchedule {
    /// `applied` is the last entry of the checkpoint that the member starts from.
    pub fn new(
        options: CheckpointOptions,
        checkpoint_dir: PathBuf,
        applied: Index,
    ) -> CheckpointSchedule {
        let progress = Mutex::new(Progress { applied, ..Progress::default() });
        CheckpointSchedule {
            options,
            checkpoint_dir,
            due: Notify::new(),
            newest: Signal::new(applied),
            manifests: Signal::default(),
            reclaimed: Signal::default(),
            has_offer: Signal::new(false),
            progress,
        }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    /// Wakes the task that takes checkpoints.
    pub fn wake(&self) {
        self.due.notify_one();
    }

    /// Completes when a checkpoint may be due.
    pub(crate) async fn notified(&self) {
        self.due.notified().await;
    }

    /// Records that the entries up to `index` are applied. `bytes` is the size of the new ones.
    pub fn applied(&self, index: Index, bytes: u64) {
        let mut progress = self.progress();
        progress.applied = index;
        progress.applied_bytes += bytes;
    }

    /// The total bytes of entries applied since startup.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.progress().applied_bytes
    }

    /// Bytes of the applied entries that no checkpoint includes yet.
    pub fn unwritten_bytes(&self) -> u64 {
        let progress = self.progress();
        progress.applied_bytes - progress.newest_bytes
    }

    /// Whether a write of `write_bytes` must wait for the next checkpoint. `pending_bytes` is the
    /// size of the writes before it that are not applied yet.
    ///
    /// New values stay in memory until a checkpoint writes them. A checkpoint is due after at most
    /// `log_bytes`, and the headroom beyond that absorbs writes that arrive while it runs. Doubling
    /// a write's size halves the headroom it may use, so the heaviest writers see backpressure
    /// first and leave the rest for small writes.
    pub(crate) fn is_late_for(
        &self,
        write_bytes: usize,
        pending_bytes: usize,
        memory: MemoryLimit,
    ) -> bool {
        let room_bytes = self.unwritten_bytes_max(memory) - self.options.log_bytes;
        let relative_length = write_bytes.div_ceil(SHORT_WRITE_BYTES.get()).max(1) as u64;

        // Give even the largest writes some headroom, so that a fast checkpoint does not block
        // them.
        let bulk_room_bytes = (room_bytes / 4).min(BULK_ROOM_BYTES.get() as u64);
        let usable_bytes = (room_bytes / relative_length).max(bulk_room_bytes);
        self.unwritten_bytes() + pending_bytes as u64 > self.options.log_bytes + usable_bytes
    }

    /// Whether any local client writes must wait for a checkpoint. The largest are delayed first.
    pub(crate) fn is_late(&self, memory: MemoryLimit) -> bool {
        self.is_late_for(usize::MAX, 0, memory)
    }

    /// Whether entries and proposals from peers must also wait for a checkpoint. Their threshold is
    /// twice that of local clients.
    pub(crate) fn is_overdue(&self, memory: MemoryLimit) -> bool {
        self.unwritten_bytes() > 2 * self.unwritten_bytes_max(memory)
    }

    /// The number of unwritten bytes above which all local client writes wait.
    pub fn unwritten_bytes_max(&self, memory: MemoryLimit) -> u64 {
        let due_bytes = self.options.log_bytes;
        let room_bytes = (memory.queue_bytes() as u64).saturating_sub(due_bytes);
        due_bytes + room_bytes.min(ROOM_BYTES.get() as u64)
    }

    /// Sets this member's position among `members`, which staggers checkpoints so that a quorum is
    /// rarely checkpointing at the same time.
    pub(crate) fn set_stagger(&self, position: usize, members: usize) {
        self.progress().offset = self.options.entries / members as u64 * position as u64;
    }

    /// Whether a checkpoint should be taken now: a new period of `entries` has begun, a requested
    /// index is applied, or enough bytes have accumulated since the newest checkpoint.
    pub fn is_due(&self) -> bool {
        let newest = self.newest();
        let progress = self.progress();

        let entries = self.options.entries;
        let is_scheduled =
            progress.period(progress.applied, entries) > progress.period(newest, entries);
        let first_requested = progress.requested.range(newest + 1..).next();
        let is_wanted = first_requested.is_some_and(|requested| progress.applied >= *requested);
        is_scheduled
            || is_wanted
            || progress.applied_bytes - progress.newest_bytes
                >= self.options.log_bytes.min(DUE_BYTES_MAX)
    }

    /// Records that the checkpoint at `index` is durable. `bytes` is the value of `applied_bytes`
    /// when it was taken.
    pub fn record_checkpoint(&self, index: Index, bytes: u64) {
        let mut progress = self.progress();
        let possible = progress.newest_bytes..=progress.applied_bytes;
        assert!(possible.contains(&bytes), "a checkpoint after {bytes} bytes, not {possible:?}");
        progress.newest_bytes = bytes;
        drop(progress);

        self.newest.set(index);
    }

    /// The last entry in the newest checkpoint.
    pub fn newest(&self) -> Index {
        self.newest.get()
    }

    /// Asks the checkpoint task to free the disk space of compacted records, and waits for it.
    /// Returns false if the disk was too full for that. Concurrent callers share the work.
    pub(crate) async fn reclaim(&self) -> bool {
        let number = {
            let mut progress = self.progress();
            progress.reclaims += 1;
            progress.reclaims
        };
        self.wake();
        self.reclaimed.wait_for(|done| done.number >= number).await.had_space
    }

    /// The sequence number of the latest request to free disk space; `None` if it is done.
    pub(crate) fn reclaim_requested(&self) -> Option<u64> {
        let reclaim_number = self.progress().reclaims;
        if reclaim_number > self.reclaimed.get().number { Some(reclaim_number) } else { None }
    }

    /// Wakes the callers of `reclaim` whose requests have sequence numbers up to `number`.
    pub(crate) fn record_reclaim(&self, number: u64, had_space: bool) {
        self.reclaimed.set(Reclaimed { number, had_space });
    }

    /// Completes once a checkpoint includes the entry `index`.
    pub async fn wait_for(&self, index: Index) {
        if self.newest() >= index {
            return;
        }
        {
            let newest = self.newest();
            let mut progress = self.progress();
            // Keep every requested index rather than only the highest, because the highest may
            // never be applied.
            progress.requested.retain(|requested| *requested > newest);
            progress.requested.insert(index);
            if progress.requested.len() > REQUESTS_MAX {
                progress.requested.pop_last();
            }
        }
        self.wake();
        self.newest.wait_for(|newest| *newest >= index).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn request_for_unapplied_index_does_not_block_other_requests() {
        let checkpoints = CheckpointSchedule::new(CheckpointOptions::default(), PathBuf::new(), 0);
        let request = |index| {
            assert!(futures::FutureExt::now_or_never(checkpoints.wait_for(index)).is_none());
        };
        checkpoints.applied(50, 0);

        request(63);
        assert!(!checkpoints.is_due(), "entry 63 is not applied yet");

        request(49);
        assert!(checkpoints.is_due());

        checkpoints.record_checkpoint(50, 0);
        assert!(!checkpoints.is_due());
    }

    /// The unwritten MiB at which a write of this size starts to wait.
    fn backpressure_threshold_mib(write_bytes: usize, memory: MemoryLimit) -> u64 {
        let options = CheckpointOptions::new(&Flags::default(), memory);
        let checkpoints = CheckpointSchedule::new(options, PathBuf::new(), 0);
        checkpoints.applied(1, 1);
        while !checkpoints.is_late_for(write_bytes, 0, memory) {
            checkpoints.applied(1, MIB);
        }

        assert!(checkpoints.is_due(), "a write waits for a checkpoint that is not due");
        checkpoints.unwritten_bytes() / MIB
    }

    #[test]
    fn larger_writes_hit_backpressure_earlier() {
        let lengths = [0, 1024, 2048, 8192, 1 << 20];
        let limits = |memory| lengths.map(|length| backpressure_threshold_mib(length, memory));

        // For each write length, the unwritten MiB at which it starts to wait.
        assert_eq!(limits(MemoryLimit(256 << 20)), [16, 16, 12, 10, 10]);
        assert_eq!(limits(MemoryLimit(1 << 30)), [64, 64, 48, 40, 40]);
        assert_eq!(limits(MemoryLimit(16 << 30)), [1024, 1024, 544, 192, 192]);
    }

    #[test]
    fn pending_writes_count_toward_backpressure() {
        let memory = MemoryLimit(256 << 20);
        let options = CheckpointOptions::new(&Flags::default(), memory);
        let checkpoints = CheckpointSchedule::new(options, PathBuf::new(), 0);
        let must_wait = |write_bytes, pending_mib: usize| {
            checkpoints.is_late_for(write_bytes, pending_mib << 20, memory)
        };
        checkpoints.applied(1, 8 * MIB);

        // A large write waits beyond 10 MiB of unwritten and pending data, and a small one later.
        assert!(!must_wait(1 << 20, 2));
        assert!(must_wait(1 << 20, 3));
        assert!(!must_wait(100, 3));
    }

    #[test]
    fn checkpoints_are_staggered_across_members() {
        // The members' offsets are 0, 30 and 60 entries. Indexes are rounded up to a multiple of 7.
        assert_eq!(checkpoint_indexes(0), [91, 182, 273]);
        assert_eq!(checkpoint_indexes(1), [35, 126, 210]);
        assert_eq!(checkpoint_indexes(2), [63, 154, 245]);
    }

    /// The indexes at which the member at `position` of three takes its checkpoints, which are due
    /// every 90 entries.
    fn checkpoint_indexes(position: usize) -> Vec<Index> {
        let options = CheckpointOptions { entries: 90, ..CheckpointOptions::default() };
        let checkpoints = CheckpointSchedule::new(options, PathBuf::new(), 0);
        checkpoints.set_stagger(position, 3);

        // Applying seven entries at a time starts each checkpoint slightly late, which must not
        // shift the later ones.
        let mut indexes = Vec::new();
        for index in (0..280).step_by(7) {
            checkpoints.applied(index, 0);
            if checkpoints.is_due() {
                checkpoints.record_checkpoint(index, 0);
                indexes.push(index);
            }
        }
        indexes
    }

    #[test]
    fn checkpoint_is_due_after_16_mib_despite_ample_memory() {
        let checkpoints = CheckpointSchedule::new(CheckpointOptions::default(), PathBuf::new(), 0);
        checkpoints.applied(1, 15 * MIB);
        assert!(!checkpoints.is_due());
        checkpoints.applied(2, MIB);
        assert!(checkpoints.is_due());
    }
}
