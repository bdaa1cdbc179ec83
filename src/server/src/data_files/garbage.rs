//! Tracks the dead records in each data file, and decides which files to rewrite. It does no I/O.
//!
//! A record is *dead* once compaction has removed it from memory. The total size of dead records
//! wastes disk space, and their count slows down startup, so the policy bounds both.
//!
//! A rewrite can always drop a dead put. A dead tombstone must stay while an older file may hold a
//! put of its key, or the key would reappear at the next startup. Such a put is itself dead, and
//! was superseded no later than the tombstone's revision. Each file therefore records the earliest
//! revision that superseded one of its puts, and *blocks* the tombstones from that revision on. A
//! file without dead puts blocks nothing, so unchanged data is never copied to drop tombstones.

use detcd_env::Threshold;
use detcd_state::mvcc::Swept;
use detcd_storage::data_file::{DataFile, DataFileMeta};
use std::ops::Range;

/// The approximate size of a record in a data file, without its key and its value.
pub(super) const RECORD_OVERHEAD_BYTES: u64 = 12;
/// Data files below this size may be merged with their neighbors. Sizes are measured before
/// compression, which reflects the cost of a merge. This is also the amount of blocked tombstones
/// that is always tolerated.
const SMALL_BYTES: Threshold = Threshold::new("checkpoint/small-bytes", 4 << 20, 256);
/// The size of a typical tombstone, which converts `SMALL_BYTES` into a number of tombstones.
const TOMBSTONE_BYTES: u64 = 64;
/// The maximum number of bytes that a rewrite may copy per dead record dropped, in order to speed
/// up startup.
const COPIED_BYTES_PER_RECORD: u64 = 1 << 10;
/// The minimum number of small files in a merge.
const MERGED_FILES_MIN: usize = 4;
/// The maximum number of files in a merge. The cost per record grows with the number of files.
const MERGED_FILES_MAX: Threshold = Threshold::new("checkpoint/merged-files-max", 32, 4);

/// A number of records and their uncompressed size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    records: u64,
    bytes: u64,
}

impl Totals {
    fn plus(self, other: Totals) -> Totals {
        Totals { records: self.records + other.records, bytes: self.bytes + other.bytes }
    }

    /// Subtracts `other`, saturating at zero. A record that was compacted before it was
    /// checkpointed may be counted against a file that does not contain it.
    fn minus(self, other: Totals) -> Totals {
        Totals {
            records: self.records.saturating_sub(other.records),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    /// Whether dropping these dead records is worth copying `other`. They must exceed half of its
    /// bytes, or else both half of its records and one record per `COPIED_BYTES_PER_RECORD`.
    fn justifies_copying(self, other: Totals) -> bool {
        let records_max = (other.records / 2).max(other.bytes / COPIED_BYTES_PER_RECORD);
        self.records > records_max || self.bytes > other.bytes / 2
    }
}

/// The dead records of one or more data files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeadRecords {
    puts: Totals,
    tombstones: Totals,
    /// No dead put was superseded before this main revision. `None` if there are no dead puts.
    first_superseded: Option<i64>,
    /// The main revision of the newest dead tombstone.
    last_tombstone: i64,
}

impl DeadRecords {
    pub(super) fn add(&mut self, swept: &Swept) {
        let amount = Totals { records: 1, bytes: u64::from(swept.bytes) + RECORD_OVERHEAD_BYTES };
        *self = self.plus(if swept.tombstone.is_some() {
            DeadRecords {
                tombstones: amount,
                last_tombstone: swept.revision.main,
                ..DeadRecords::default()
            }
        } else {
            DeadRecords {
                puts: amount,
                first_superseded: Some(swept.superseded_at),
                ..DeadRecords::default()
            }
        });
    }

    fn plus(self, other: DeadRecords) -> DeadRecords {
        DeadRecords {
            puts: self.puts.plus(other.puts),
            tombstones: self.tombstones.plus(other.tombstones),
            first_superseded: self.first_superseded.into_iter().chain(other.first_superseded).min(),
            last_tombstone: self.last_tombstone.max(other.last_tombstone),
        }
    }

    /// Whether a tombstone in the `newer` files may still be needed to mask one of these dead puts.
    fn blocks(self, newer: DeadRecords) -> bool {
        self.first_superseded.is_some_and(|revision| revision <= newer.last_tombstone)
    }
}

/// The dead records that a rewrite drops, as determined when it begins.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Droppable {
    puts: Totals,
    /// Either all dead tombstones or `None`, because only their total is tracked.
    tombstones: Option<Totals>,
    /// The value of `Garbage::swept` when the rewrite began.
    pub(crate) swept: i64,
}

impl Droppable {
    pub(crate) fn includes_tombstones(self) -> bool {
        self.tombstones.is_some()
    }

    fn total(self) -> Totals {
        self.puts.plus(self.tombstones.unwrap_or_default())
    }
}

/// A data file and its dead records.
#[derive(Clone, Copy)]
pub(super) struct FileUsage {
    pub(super) meta: DataFileMeta,
    size: Totals,
    pub(super) dead: DeadRecords,
}

impl FileUsage {
    pub(super) fn new(file: &DataFile) -> FileUsage {
        let size = Totals { records: file.meta().records, bytes: file.plain_bytes() };
        FileUsage { meta: *file.meta(), size, dead: DeadRecords::default() }
    }
}

/// The data files of a state, with their dead records.
///
/// The caller must count every record that the store removes. A missed put would let a rewrite
/// drop a tombstone that is still needed. This cannot be asserted without reading the files, so the
/// store fuzzer checks the consequence: no deleted key may return after a restart.
#[derive(Default)]
pub(super) struct Garbage {
    /// Oldest first. All revisions of a file precede those of the next.
    pub(super) files: Vec<FileUsage>,
    /// The revision of the last compaction whose records are all removed from memory.
    pub(super) swept: i64,
}

impl Garbage {
    /// Counts a dead record against the file that holds it. Returns false if it is newer than all
    /// files.
    pub(super) fn charge_to_file(&mut self, swept: &Swept) -> bool {
        let revision = (swept.revision.main, swept.revision.sub);
        let position =
            self.files.partition_point(|file| (file.meta.last.main, file.meta.last.sub) < revision);
        let Some(file) = self.files.get_mut(position) else { return false };
        file.dead.add(swept);
        true
    }

    /// The metadata of each file, with an estimate of the bytes that a rewrite would keep.
    pub(super) fn metas(&self) -> Vec<DataFileMeta> {
        let metas = self.droppable_per_file().into_iter().map(
            |(FileUsage { meta, size, .. }, droppable)| {
                // Assume that live and dead records have the same compression ratio.
                let live = size.minus(droppable.total()).bytes;
                let live_bytes = u128::from(live) * u128::from(meta.bytes) / u128::from(size.bytes);
                DataFileMeta { live_bytes: live_bytes as u64, ..*meta }
            },
        );
        metas.collect()
    }

    /// The dead records that a rewrite of these files would drop if it started now.
    pub(super) fn droppable(&self, range: Range<usize>) -> Droppable {
        self.droppable_given_older(self.dead(0..range.start), self.dead(range))
    }

    /// Replaces some files by the result of their rewrite. Records that died after `dropped` was
    /// determined may have been copied, so they count as dead in the new file.
    pub(super) fn replace(
        &mut self,
        range: Range<usize>,
        new: Option<FileUsage>,
        dropped: Droppable,
    ) {
        let mut dead = self.dead(range.clone());
        dead.puts = dead.puts.minus(dropped.puts);
        dead.tombstones = dead.tombstones.minus(dropped.tombstones.unwrap_or_default());

        // Every put superseded up to `dropped.swept` had left memory before the rewrite began, and
        // was not copied. The remaining dead puts were therefore superseded later.
        dead.first_superseded = (dead.puts.records > 0).then_some(dropped.swept);
        self.files.splice(range, new.map(|file| FileUsage { dead, ..file }));
    }

    /// The adjacent files to rewrite next: a file that is mostly dead, otherwise one that blocks
    /// too many tombstones, otherwise a group of small files.
    pub(super) fn next_rewrite(&self) -> Option<Range<usize>> {
        let mostly_dead = self
            .droppable_per_file()
            .into_iter()
            .position(|(file, droppable)| droppable.total().justifies_copying(file.size));
        if let Some(position) = mostly_dead.or_else(|| self.overdue_blocker()) {
            return Some(position..position + 1);
        }
        self.next_merge()
    }

    /// The oldest group of small files that is worth merging.
    pub(super) fn next_merge(&self) -> Option<Range<usize>> {
        (0..self.files.len()).find_map(|start| self.small_files_from(start))
    }

    /// If blocked tombstones take more than `1 / divisor` of all bytes, returns their size and the
    /// ids of the files that block them. Otherwise returns 0 and no ids.
    pub(super) fn tombstone_blockers(&self, divisor: u64) -> (u64, Vec<u64>) {
        let blocked_bytes = self.blocked().bytes;
        if blocked_bytes <= self.size().bytes / divisor {
            return (0, Vec::new());
        }
        (blocked_bytes, self.blockers().into_iter().map(|at| self.files[at].meta.id).collect())
    }

    /// If too many tombstones are blocked, returns the file that has blocked them the longest.
    /// Unblocking them may require rewriting all data, so the limit scales with the data size to
    /// bound write amplification.
    fn overdue_blocker(&self) -> Option<usize> {
        let dead = self.dead(0..self.files.len());
        let live = self.size().minus(dead.puts).minus(dead.tombstones);
        let bytes = SMALL_BYTES.get() as u64;
        let tolerated = Totals { records: bytes / TOMBSTONE_BYTES, bytes };
        if !self.blocked().minus(tolerated).justifies_copying(live) {
            return None;
        }
        self.blockers().into_iter().min_by_key(|at| self.files[*at].dead.first_superseded)
    }

    /// The dead tombstones that could be dropped if older files did not block them.
    fn blocked(&self) -> Totals {
        let mut blocked = Totals::default();
        for (file, droppable) in self.droppable_per_file() {
            if self.is_swept(file.dead) && !droppable.includes_tombstones() {
                blocked = blocked.plus(file.dead.tombstones);
            }
        }
        blocked
    }

    /// The positions of the files that block tombstones from being dropped.
    fn blockers(&self) -> Vec<usize> {
        let mut blockers = Vec::new();
        // Walk from the newest file to the oldest, summing the tombstones that could be dropped.
        let mut newer = DeadRecords::default();
        for (position, FileUsage { dead, .. }) in self.files.iter().enumerate().rev() {
            if dead.blocks(newer) {
                blockers.push(position);
            }
            if dead.tombstones.records > 0 && self.is_swept(*dead) {
                newer = newer.plus(*dead);
            }
        }
        blockers
    }

    /// Returns the sequence of small files beginning at `start` that is worth merging, extended
    /// until it reaches `SMALL_BYTES`. No file may exceed half of the total size, so each merge at
    /// least doubles the size of the file that holds a given record.
    fn small_files_from(&self, start: usize) -> Option<Range<usize>> {
        let small_bytes = SMALL_BYTES.get() as u64;
        let sizes = self.files[start..].iter().map(|file| file.size.bytes);
        let small = sizes.take_while(|bytes| *bytes < small_bytes).take(MERGED_FILES_MAX.get());

        let mut group = None;
        let mut total_bytes = 0;
        let mut largest_bytes = 0;
        for (count, bytes) in (1..).zip(small) {
            total_bytes += bytes;
            largest_bytes = largest_bytes.max(bytes);
            if count >= MERGED_FILES_MIN && largest_bytes <= total_bytes / 2 {
                group = Some(start..start + count);
                if total_bytes >= small_bytes {
                    break;
                }
            }
        }
        group
    }

    /// Pairs each file, oldest first, with the dead records that rewriting only that file would
    /// drop.
    fn droppable_per_file(&self) -> Vec<(&FileUsage, Droppable)> {
        let mut pairs = Vec::with_capacity(self.files.len());
        let mut dead_in_older_files = DeadRecords::default();
        for file in &self.files {
            pairs.push((file, self.droppable_given_older(dead_in_older_files, file.dead)));
            dead_in_older_files = dead_in_older_files.plus(file.dead);
        }
        pairs
    }

    /// Which of the `dead` records a rewrite may drop. Dead puts can always go. Tombstones must
    /// stay until their compaction has finished, and while they mask a dead put in the `older`
    /// files.
    fn droppable_given_older(&self, older: DeadRecords, dead: DeadRecords) -> Droppable {
        let drops_tombstones = self.is_swept(dead) && !older.blocks(dead);
        let tombstones = drops_tombstones.then_some(dead.tombstones);
        Droppable { puts: dead.puts, tombstones, swept: self.swept }
    }

    /// Whether the compaction of these tombstones has removed all its records from memory.
    fn is_swept(&self, dead: DeadRecords) -> bool {
        // Strictly less: a tombstone at the compaction revision is removed by the next compaction.
        dead.last_tombstone < self.swept
    }

    /// The dead records of the files at these positions.
    fn dead(&self, range: Range<usize>) -> DeadRecords {
        self.files[range].iter().fold(DeadRecords::default(), |sum, file| sum.plus(file.dead))
    }

    /// The size of all files, including dead records.
    fn size(&self) -> Totals {
        self.files.iter().fold(Totals::default(), |sum, file| sum.plus(file.size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_storage::record::RecordRevision;

    const MIB: u64 = 1 << 20;

    fn file(records: u64, bytes: u64) -> FileUsage {
        let first = RecordRevision::default();
        // The policy must ignore the compressed size.
        let meta = DataFileMeta {
            id: 0,
            bytes: 1,
            live_bytes: 1,
            records,
            first,
            last: first,
            fingerprint: 0,
        };
        FileUsage { meta, size: Totals { records, bytes }, dead: DeadRecords::default() }
    }

    /// A file without dead records that is too large to be merged.
    fn cold() -> FileUsage {
        file(10_000, 4 * MIB)
    }

    fn dead_puts(records: u64, superseded_at: i64) -> DeadRecords {
        let puts = Totals { records, bytes: records * 20 };
        DeadRecords { puts, first_superseded: Some(superseded_at), ..DeadRecords::default() }
    }

    fn with_dead_put(superseded_at: i64) -> FileUsage {
        FileUsage { dead: dead_puts(1, superseded_at), ..cold() }
    }

    /// A file of dead tombstones up to revision 50.
    fn tombstones(records: u64) -> FileUsage {
        let file = file(records, records * 20);
        FileUsage {
            dead: DeadRecords { tombstones: file.size, last_tombstone: 50, ..file.dead },
            ..file
        }
    }

    /// The given files, oldest first, after a finished compaction at revision 100.
    fn garbage(files: &[FileUsage]) -> Garbage {
        Garbage { files: files.to_vec(), swept: 100 }
    }

    #[test]
    fn tombstones_are_dropped_unless_an_older_put_may_need_them() {
        // The older file has no dead put, or one that was superseded after the tombstones.
        assert_eq!(garbage(&[cold(), tombstones(9)]).next_rewrite(), Some(1..2));
        assert_eq!(garbage(&[with_dead_put(51), tombstones(9)]).next_rewrite(), Some(1..2));

        // A tombstone may mask this put, so it can be dropped only together with the put.
        let blocked = garbage(&[with_dead_put(50), cold(), tombstones(9)]);
        assert_eq!(blocked.next_rewrite(), None);
        assert!(!blocked.droppable(1..3).includes_tombstones());
        assert!(blocked.droppable(0..3).includes_tombstones());
    }

    #[test]
    fn tombstones_are_kept_until_a_later_compaction_has_finished() {
        let garbage = Garbage { files: vec![tombstones(9)], swept: 50 };
        assert_eq!(garbage.next_rewrite(), None);
    }

    #[test]
    fn many_blocked_tombstones_trigger_rewrites_of_only_their_blockers() {
        let mut garbage =
            garbage(&[with_dead_put(40), cold(), with_dead_put(30), tombstones(100_000)]);

        // First the blockers, in the order in which their puts died, and then the tombstones.
        for range in [2..3, 0..1, 3..4] {
            assert_eq!(garbage.next_rewrite(), Some(range.clone()));
            garbage.replace(range.clone(), Some(cold()), garbage.droppable(range));
        }
        assert_eq!(garbage.next_rewrite(), None);
    }

    #[test]
    fn put_compacted_during_rewrite_blocks_tombstone_removal() {
        let mut garbage = Garbage { swept: 40, ..garbage(&[with_dead_put(30)]) };
        let dropped = garbage.droppable(0..1);

        // While the file is rewritten, a compaction removes a second put and its tombstone.
        garbage.files[0].dead = dead_puts(2, 30);
        garbage.files.push(tombstones(1));
        garbage.swept = 100;
        garbage.replace(0..1, Some(cold()), dropped);

        // The second put was copied to the new file, so its tombstone must stay.
        assert_eq!(garbage.droppable(0..1).total().records, 1);
        assert!(!garbage.droppable(1..2).includes_tombstones());
    }

    #[test]
    fn many_small_dead_puts_trigger_a_rewrite() {
        let with_dead_puts = |count| garbage(&[FileUsage { dead: dead_puts(count, 9), ..cold() }]);
        let half = cold().size.records / 2;

        assert_eq!(with_dead_puts(half).next_rewrite(), None);
        assert_eq!(with_dead_puts(half + 1).next_rewrite(), Some(0..1));
    }

    #[test]
    fn only_small_files_of_similar_size_are_merged() {
        let tiny = file(1, 1_000);
        let small = file(1, MIB);
        let next = |files: &[FileUsage]| garbage(files).next_rewrite();

        // A merge needs at least four adjacent files that are each below 4 MiB.
        assert_eq!(next(&[]), None);
        assert_eq!(next(&[cold(); 9]), None);
        assert_eq!(next(&[small, small, cold(), small, small]), None);

        // No file may exceed half of the group, so `small` is left out and four `tiny` are needed.
        assert_eq!(next(&[small, tiny, tiny, tiny]), None);
        assert_eq!(next(&[small, tiny, tiny, tiny, tiny]), Some(1..5));

        // A group ends once it reaches 4 MiB or the maximum number of files.
        assert_eq!(next(&[small; 9]), Some(0..4));
        assert_eq!(next(&[tiny; 99]), Some(0..MERGED_FILES_MAX.get()));
    }

    #[test]
    fn large_values_are_not_copied_to_drop_a_few_small_records() {
        // Copying 300 MiB must drop about 300,000 records. The 2,000 dead puts are too few, so the
        // file is rewritten only if it blocks that many tombstones beyond the tolerated 65,536.
        let large = FileUsage { dead: dead_puts(2_000, 40), ..file(3_000, 300 * MIB) };
        assert_eq!(garbage(&[large, tombstones(75_000)]).next_rewrite(), None);
        assert_eq!(garbage(&[large, tombstones(400_000)]).next_rewrite(), Some(0..1));
    }
}
