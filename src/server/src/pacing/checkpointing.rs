//! When the next checkpoint is due. The applier notes its progress here, tasks that need a
//! checkpoint ask for it here, and `checkpoints/checkpoint_dir` takes it.

use crate::settings::MemoryLimit;
use detcd_config::flags::Flags;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Signal, Threshold};
use detcd_raft::Index;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::Notify;

/// The most requests for a checkpoint that are remembered. A member whose request is dropped asks
/// again.
const WANTED_MAX: usize = 16;
/// Large writes are slowed down once this many bytes were applied during one checkpoint, or fewer
/// if the memory limit is low.
///
/// A bulk load leaves a checkpoint little of the thread. Without this limit, each checkpoint would
/// be larger than the one before, until the memory limit stopped all writes for many seconds.
const LEAD_BYTES_MAX: Threshold =
    Threshold::new("checkpointing/lead-bytes-max", 128 << 20, 64 << 10);

/// When checkpoints are taken, how much of the log and the values stays in memory after them, and
/// how fast the scrub reads.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointOptions {
    /// Take a checkpoint after this many applied entries (etcd's `--snapshot-count`).
    pub entries: u64,
    /// Take a checkpoint after this many bytes of applied entries.
    pub log_bytes: u64,
    /// Entries that stay in memory for slow followers (etcd's `--snapshot-catchup-entries`).
    pub keep_entries: u64,
    /// The most bytes that these entries may take.
    pub keep_bytes: u64,
    /// The most bytes of values that stay cached in memory once they are in data files.
    pub resident_bytes: u64,
    /// A data file gets a hint file if its records have at least this many bytes on average. With
    /// shorter records, skipping the values would not speed up a start.
    pub hint_file_bytes: u64,
    /// Bytes of one chunk of a checkpoint that is sent to another member.
    pub piece_bytes: usize,
    /// How fast the scrub reads the data files; 0 turns it off.
    pub scrub_bytes_per_second: u64,
    /// The least time between the starts of two scrubs.
    pub scrub_interval: Duration,
}

impl Default for CheckpointOptions {
    fn default() -> CheckpointOptions {
        CheckpointOptions::new(&Flags::default(), MemoryLimit(usize::MAX))
    }
}

impl CheckpointOptions {
    /// The options that the flags ask for, lowered to fit into `memory`.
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

/// How much memory the applied entries take that no checkpoint includes yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Backlog {
    Normal,
    /// The writes of this member's clients must wait for the next checkpoint.
    Late,
    /// The entries and proposals of other members must wait too.
    Overdue,
}

/// Tracks what was applied since the newest checkpoint, and who waits for the next one.
pub struct Checkpointing {
    pub options: CheckpointOptions,
    /// The directory of the data files and manifests.
    pub(crate) checkpoint_dir: PathBuf,
    due: Notify,
    /// The last entry in the newest checkpoint.
    newest: Signal<Index>,
    /// The sequence numbers of the manifests that should be on the disk, newest first.
    pub(crate) manifests: Signal<Vec<u64>>,
    /// The outcome of the latest call of `reclaim` that is done.
    reclaimed: Signal<Reclaimed>,
    /// The value of `applied_bytes` when the running checkpoint began; `None` if none runs.
    running_from_bytes: Signal<Option<u64>>,
    progress: Mutex<Progress>,
}

#[derive(Clone, Copy, Default, PartialEq)]
struct Reclaimed {
    /// The calls of `reclaim` are numbered from 1.
    number: u64,
    /// False if the disk was too full for the work.
    had_space: bool,
}

#[derive(Default)]
struct Progress {
    applied: Index,
    /// Bytes of all entries applied since the start.
    applied_bytes: u64,
    /// The value of `applied_bytes` when the newest checkpoint was taken.
    newest_bytes: u64,
    /// Other members have asked for checkpoints that include these entries.
    wanted: BTreeSet<Index>,
    /// Checkpoints are due this many entries after each multiple of `CheckpointOptions::entries`.
    offset: u64,
    /// How often `reclaim` was called.
    reclaims: u64,
}

impl Progress {
    /// From `offset` on, the log is divided into periods of `entries` entries, and each begins with
    /// a checkpoint. Returns the number of the period of `index`; `None` before the first.
    fn period(&self, index: Index, entries: u64) -> Option<u64> {
        Some(index.checked_sub(self.offset)? / entries)
    }
}

impl Checkpointing {
    /// `applied` is the last entry of the checkpoint that the member starts from.
    pub fn new(
        options: CheckpointOptions,
        checkpoint_dir: PathBuf,
        applied: Index,
    ) -> Checkpointing {
        let progress = Mutex::new(Progress { applied, ..Progress::default() });
        Checkpointing {
            options,
            checkpoint_dir,
            due: Notify::new(),
            newest: Signal::new(applied),
            manifests: Signal::default(),
            reclaimed: Signal::default(),
            running_from_bytes: Signal::default(),
            progress,
        }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no holder of this lock panics and goes on")
    }

    /// Wakes the task that takes checkpoints.
    pub fn wake(&self) {
        self.due.notify_one();
    }

    /// Completes when a checkpoint may be due.
    pub(crate) async fn woken(&self) {
        self.due.notified().await;
    }

    /// Records that the entries up to `index` are applied. `bytes` is the size of the new ones.
    pub fn applied(&self, index: Index, bytes: u64) {
        let mut progress = self.progress();
        progress.applied = index;
        progress.applied_bytes += bytes;
    }

    /// Bytes of all entries applied since the start.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.progress().applied_bytes
    }

    /// Bytes of the applied entries that no checkpoint includes yet.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        let progress = self.progress();
        progress.applied_bytes - progress.newest_bytes
    }

    /// How far the checkpoints lag behind apply. One is due whenever this is not `Normal`.
    pub(crate) fn backlog(&self, memory: MemoryLimit) -> Backlog {
        let bytes = self.unwritten_bytes();
        let bytes_max = self.unwritten_bytes_max(memory);

        if bytes / 2 > bytes_max {
            Backlog::Overdue
        } else if bytes > bytes_max {
            Backlog::Late
        } else {
            Backlog::Normal
        }
    }

    /// The unwritten bytes above which all writes wait.
    fn unwritten_bytes_max(&self, memory: MemoryLimit) -> u64 {
        (memory.queue_bytes() as u64).max(self.options.log_bytes)
    }

    /// Runs `checkpoint`, and meanwhile keeps track of how far the writes get ahead of it.
    pub(crate) async fn track_lead<T>(&self, checkpoint: impl Future<Output = T>) -> T {
        self.running_from_bytes.set(Some(self.applied_bytes()));
        let outcome = checkpoint.await;
        self.running_from_bytes.set(None);
        outcome
    }

    /// Whether the writes are too far ahead of the running checkpoint.
    pub(crate) fn is_outrun(&self, memory: MemoryLimit) -> bool {
        let Some(from_bytes) = self.running_from_bytes.get() else { return false };

        // Large writes must slow down well before all writes have to wait. They get a quarter of
        // the room. The rest is for those that are already on their way, and for short writes.
        let room_bytes = self.unwritten_bytes_max(memory) - self.options.log_bytes;
        let lead_bytes_max = (room_bytes / 4).min(LEAD_BYTES_MAX.get() as u64);
        self.applied_bytes() - from_bytes > lead_bytes_max
    }

    /// Completes once the checkpoint that is running now has ended.
    pub(crate) async fn caught_up(&self) {
        let running = self.running_from_bytes.get();
        if running.is_some() {
            self.running_from_bytes.wait_for(|current| *current != running).await;
        }
    }

    /// Sets this member's position among `members`. Their checkpoints are staggered by it, so that
    /// a quorum is seldom busy with them at the same time.
    pub(crate) fn set_turn(&self, position: usize, members: usize) {
        self.progress().offset = self.options.entries / members as u64 * position as u64;
    }

    /// Whether a checkpoint should be taken now.
    pub fn is_due(&self) -> bool {
        let newest = self.newest();
        let progress = self.progress();

        let entries = self.options.entries;
        let is_scheduled =
            progress.period(progress.applied, entries) > progress.period(newest, entries);
        let first_wanted = progress.wanted.range(newest + 1..).next();
        let is_wanted = first_wanted.is_some_and(|wanted| progress.applied >= *wanted);
        is_scheduled
            || is_wanted
            || progress.applied_bytes - progress.newest_bytes >= self.options.log_bytes
    }

    /// Records that the checkpoint at `index` is durable. `bytes` is the value of `applied_bytes`
    /// when it was taken.
    pub fn taken(&self, index: Index, bytes: u64) {
        self.progress().newest_bytes = bytes;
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
    pub(crate) fn reclaim_asked(&self) -> Option<u64> {
        let asked = self.progress().reclaims;
        if asked > self.reclaimed.get().number { Some(asked) } else { None }
    }

    /// Wakes the callers of `reclaim` whose requests have sequence numbers up to `number`.
    pub(crate) fn reclaimed(&self, number: u64, had_space: bool) {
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
            // Each request is kept, not just the highest: that entry may never be applied.
            progress.wanted.retain(|wanted| *wanted > newest);
            progress.wanted.insert(index);
            if progress.wanted.len() > WANTED_MAX {
                progress.wanted.pop_last();
            }
        }
        self.wake();
        self.newest.wait_for(|newest| *newest >= index).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const UNLIMITED: MemoryLimit = MemoryLimit(usize::MAX);

    #[test]
    fn a_request_for_an_entry_that_is_not_applied_holds_up_no_other() {
        let checkpoints = Checkpointing::new(CheckpointOptions::default(), PathBuf::new(), 0);
        checkpoints.applied(50, 0);
        let is_due_after = |index| {
            assert!(futures::FutureExt::now_or_never(checkpoints.wait_for(index)).is_none());
            checkpoints.is_due()
        };
        assert_eq!([63, 49].map(is_due_after), [false, true]);
        checkpoints.taken(50, 0);
        assert!(!checkpoints.is_due());
    }

    #[test]
    fn writes_that_have_outrun_a_checkpoint_go_on_as_soon_as_it_ends() {
        let checkpoints = Checkpointing::new(CheckpointOptions::default(), PathBuf::new(), 0);
        let lead_bytes = LEAD_BYTES_MAX.get() as u64;
        let mut write = Box::pin(checkpoints.caught_up());

        // What has piled up before, for example during a long repair, does not count.
        checkpoints.applied(1, 3 * lead_bytes);
        let checkpoint = checkpoints.track_lead(async {
            checkpoints.applied(2, lead_bytes);
            assert!(!checkpoints.is_outrun(UNLIMITED));

            checkpoints.applied(3, 1);
            assert!(checkpoints.is_outrun(UNLIMITED));
            assert!(write.as_mut().now_or_never().is_none());
        });
        assert!(checkpoint.now_or_never().is_some());

        assert!(!checkpoints.is_outrun(UNLIMITED));
        assert!(write.now_or_never().is_some());
    }

    #[test]
    fn large_writes_slow_down_before_all_writes_must_wait() {
        for limit_mib in [256, 1024, 2048, 16384] {
            let memory = MemoryLimit(limit_mib << 20);
            let options = CheckpointOptions::new(&Flags::default(), memory);
            let checkpoints = Checkpointing::new(options, PathBuf::new(), 0);
            checkpoints.applied(1, options.log_bytes);

            let checkpoint = checkpoints.track_lead(async {
                while !checkpoints.is_outrun(memory) {
                    checkpoints.applied(2, 1 << 20);
                }
                checkpoints.backlog(memory)
            });
            assert!(checkpoint.now_or_never() == Some(Backlog::Normal), "{limit_mib} MiB");
        }
    }

    #[test]
    fn members_take_their_checkpoints_in_turn() {
        let indexes = |position| {
            let options = CheckpointOptions { entries: 90, ..CheckpointOptions::default() };
            let checkpoints = Checkpointing::new(options, PathBuf::new(), 0);
            checkpoints.set_turn(position, 3);
            let is_due = |index: &Index| {
                checkpoints.applied(*index, 0);
                checkpoints.is_due()
            };
            // Each checkpoint begins a little late, which must not move the next one.
            let due = (0..280).step_by(7).filter(is_due);
            due.inspect(|index| checkpoints.taken(*index, 0)).collect::<Vec<_>>()
        };
        assert_eq!([0, 1, 2].map(indexes), [[91, 182, 273], [35, 126, 210], [63, 154, 245]]);
    }
}
