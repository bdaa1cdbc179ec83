//! The faults of a simulated disk, and its counters.

use crate::disk::errors::{Errno, Syscall};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

/// The directory of the log, if it is outside of the data directory.
pub const WAL_DIR: &str = "/log";

/// A disk's current fault configuration.
#[derive(Clone, Debug)]
pub struct DiskFaults {
    /// How long a sync takes. With an empty range, it always takes `start`.
    pub sync_latency: Range<Duration>,
    /// Probability that an fsync stalls.
    pub stall_per_mille: u64,
    /// How much longer a stalled sync takes.
    pub stall: Range<Duration>,
    /// Probability that a read misses the page cache, making it as slow as an fsync.
    pub cold_reads_per_mille: u64,
    /// Probability that a write fails without effect.
    pub write_error_per_mille: u64,
    /// Probability that an fsync fails. Only some of the data becomes durable but all of it is
    /// marked clean, so a retry succeeds without writing the rest.
    pub sync_error_per_mille: u64,
    /// Probability that a read fails, although its data is intact.
    pub read_error_per_mille: u64,
    /// The reads that fail although their data is intact, numbered by [`DiskCounters::reads`].
    pub failing_reads: Range<u64>,
    /// Probability that an fsync persists one write at the wrong file offset.
    pub misdirect_per_mille: u64,
    /// The capacity, counting files at their full length.
    pub capacity_bytes: u64,
    /// Sector size, the unit of atomic writes.
    pub sector_bytes: u64,
    /// Whether the file system is copy-on-write: overwrites and new directory entries need free
    /// space too. A write that runs out of space fails after it has stored the sectors that fit.
    pub copy_on_write: bool,
    /// Whether the log is written as on a real disk: in whole blocks, and with the space after its
    /// end filled with zeros in advance.
    pub writes_whole_blocks: bool,
    /// How long `remove_large` takes to free the space of a file.
    pub reclaim_delay: Duration,
    /// How long it takes to create or rename a file.
    pub metadata_latency: Duration,
}

impl DiskFaults {
    /// A disk that takes no time and never fails; it needs no runtime.
    pub fn none() -> DiskFaults {
        DiskFaults {
            sync_latency: Duration::ZERO..Duration::ZERO,
            stall_per_mille: 0,
            stall: Duration::ZERO..Duration::ZERO,
            cold_reads_per_mille: 0,
            write_error_per_mille: 0,
            sync_error_per_mille: 0,
            read_error_per_mille: 0,
            failing_reads: 0..0,
            misdirect_per_mille: 0,
            capacity_bytes: u64::MAX,
            sector_bytes: detcd_env::SECTOR_BYTES,
            copy_on_write: false,
            writes_whole_blocks: false,
            reclaim_delay: Duration::ZERO,
            metadata_latency: Duration::ZERO,
        }
    }
}

impl Default for DiskFaults {
    /// A healthy disk of ordinary speed.
    fn default() -> DiskFaults {
        let sync_latency = Duration::from_micros(100)..Duration::from_millis(3);
        DiskFaults { sync_latency, ..DiskFaults::none() }
    }
}

/// Counters of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounters {
    /// The number of attempted disk operations of all kinds in `Operation`. Reads do not count.
    pub operations: u64,
    pub reads: u64,
    pub writes: u64,
    pub written_bytes: u64,
    pub syncs: u64,
    /// File and directory fsyncs, including those in progress.
    pub begun_syncs: u64,
    pub(crate) dir_syncs: u64,
    pub stalls: u64,
    /// Reads that failed although their data is intact.
    pub temporary_read_errors: u64,
    /// Reads that missed the page cache.
    pub(crate) cold_reads: u64,
    pub(crate) power_cuts: u64,
    pub kills: u64,
    /// Writes torn by a power cut.
    pub torn_writes: u64,
    /// Directory changes lost in a power cut.
    pub lost_name_changes: u64,
    /// Changes to a file or a directory that failed with `EIO`.
    pub failed_writes: u64,
    /// Fsyncs that failed with `EIO`. For the WAL directory `ENOSPC` counts too, because a member
    /// can't continue with a new segment that may or may not be durable.
    pub failed_syncs: u64,
    pub(crate) failed_reads: u64,
    /// Changes that were rejected for lack of space.
    pub full: u64,
    pub(crate) flipped_bits: u64,
    pub misdirected: u64,
    /// Calls that failed with `EMFILE`.
    pub descriptors_exhausted: u64,
}

impl DiskCounters {
    pub(super) fn count_error(&mut self, syscall: Syscall, errno: Errno, path: &Path) {
        let is_wal_dir = path.ends_with("wal") || path == Path::new(WAL_DIR);
        let counter = match (syscall, errno) {
            (Syscall::Read, _) => &mut self.temporary_read_errors,
            (Syscall::Fsync | Syscall::DirectoryFsync, Errno::Eio) => &mut self.failed_syncs,
            (Syscall::DirectoryFsync, Errno::Enospc) if is_wal_dir => &mut self.failed_syncs,
            (_, Errno::Eio) => &mut self.failed_writes,
            (_, Errno::Enospc) => &mut self.full,
            (_, Errno::Emfile) => &mut self.descriptors_exhausted,
        };
        *counter += 1;
    }
}

/// A kind of modifying disk operation. A crash can be scheduled for an operation of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Creates a file.
    Create,
    /// Renames a file.
    Rename,
    /// Removes a file.
    Remove,
    /// Creates a directory.
    MakeDir,
    /// Writes to the page cache.
    Write,
    /// Reserves space for a file.
    Allocate,
    /// Truncates or extends a file.
    SetLength,
    /// Before the fsync has any effect.
    SyncBegin,
    /// After the data is durable and before the caller is told.
    SyncEnd,
    /// Like `SyncBegin`, for a directory.
    SyncDirBegin,
    /// Like `SyncEnd`, for a directory.
    SyncDirEnd,
}
