//! The in-memory log of records, in revision order.
//!
//! Records are stored in bounded segments, so that a write never has to move many records.
//! Compaction merges sparse segments, so the segment count depends on the number of remaining
//! records rather than on the range of revisions that they span.

mod invariants;

use crate::mix::mix;
use crate::mvcc::key_index::KeyId;
use crate::mvcc::record::Value;
use crate::mvcc::record_meta::{Packed, RecordMeta};
use crate::mvcc::revision::Revision;
use crate::work::{BYTES_PER_KEY, WorkCounter};
use bytes::Bytes;
use detcd_env::Threshold;
use std::collections::VecDeque;

/// Limit for the records in one segment. (Small in tests, so that there are several.)
const SEGMENT_RECORDS_MAX: Threshold =
    Threshold::new("log/segment-records-max", if cfg!(test) { 5 } else { 512 }, 5);
/// A segment is rebuilt once `1 / REMOVED_DIVISOR` of its records are removed.
const REMOVED_DIVISOR: usize = 4;
/// The number of tags that a search compares at a time, using vector instructions.
const TAGS_PER_GROUP: usize = 32;
/// The key id that marks a removed record until `Segment::rebuild` frees it.
const REMOVED: KeyId = KeyId::MAX;

/// One record in 64 bytes. The key itself is in `Keys`.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) main: i64,
    /// The create revision, the version and the lease. `RevisionLog::meta` unpacks them.
    meta: Packed,
    /// This record's contribution to the state hash. It is cached because the value may no longer
    /// be in memory when the record is compacted.
    pub(super) digest: u64,
    pub(super) value: Value,
    pub(super) sub: u32,
    pub(super) key: KeyId,
}

const _: () = assert!(size_of::<Version>() == 64);

impl Version {
    /// A record without its `RecordMeta`, which `RevisionLog::push` fills in.
    pub(super) fn new((main, sub): (i64, u32), key: KeyId, value: Value, digest: u64) -> Version {
        Version { main, meta: Packed::TOMBSTONE, digest, value, sub, key }
    }

    pub(super) fn tombstone(&self) -> bool {
        self.meta == Packed::TOMBSTONE
    }

    pub(super) fn revision(&self) -> Revision {
        Revision::new(self.main, i64::from(self.sub))
    }

    pub(super) fn is_removed(&self) -> bool {
        self.key == REMOVED
    }

    fn order(&self) -> (i64, u32) {
        (self.main, self.sub)
    }
}

/// A short hash of a revision.
fn tag_of(main: i64, sub: u32) -> u16 {
    mix((main as u64).rotate_left(32) ^ u64::from(sub)) as u16
}

/// Consecutive records.
///
/// Invariants: `records` ascends by (main, sub), and none is below `first`; `tags[i]` is the tag of
/// `records[i]`.
#[derive(Debug, Default)]
struct Segment {
    /// The (main, sub) revision of the record that started the segment. It may be gone by now.
    first: (i64, u32),
    /// How many of `records` are marked as removed but not freed yet.
    removed: usize,
    records: Vec<Version>,
    /// A lookup searches these instead of the records, each of which fills a CPU cache line.
    tags: Vec<u16>,
    /// The create revision, version and lease of each record for which they do not fit in `Packed`.
    overflow: Vec<RecordMeta>,
}

impl Segment {
    /// Makes room for exactly `count` more records.
    fn reserve(&mut self, count: usize) {
        self.records.reserve_exact(count);
        self.tags.reserve_exact(count);
    }

    fn push(&mut self, mut record: Version, meta: RecordMeta) {
        self.tags.push(tag_of(record.main, record.sub));
        record.meta = Packed::new(record.main, meta, &mut self.overflow);
        self.records.push(record);
    }

    /// The number of records that are not removed.
    fn len(&self) -> usize {
        self.records.len() - self.removed
    }

    /// Frees the removed records, and appends those of `next`, which may be empty.
    fn rebuild(&mut self, next: Segment) {
        // Reallocate, because the allocator may keep the whole block when shrinking in place.
        let mut empty = Segment { first: self.first, ..Segment::default() };
        empty.reserve(self.len() + next.len());

        for Segment { records, overflow, .. } in [std::mem::replace(self, empty), next] {
            for record in records.into_iter().filter(|record| !record.is_removed()) {
                let meta = record.meta.unpack(record.main, || &overflow);
                self.push(record, meta);
            }
        }
    }

    /// The index in `records` of this revision's record, even if it is marked as removed. Adds the
    /// other records that it visits to `work`.
    fn position(&self, main: i64, sub: u32, work: &WorkCounter) -> Option<usize> {
        let tag = tag_of(main, sub);
        let is_at = |index: usize| {
            if self.tags.get(index) != Some(&tag) {
                return false;
            }
            let is_found = self.records[index].order() == (main, sub);
            if !is_found {
                work.add(1);
            }
            is_found
        };

        // If each revision has exactly one record and none has been removed, the position can be
        // computed directly.
        let guess = (main - self.first.0) as usize;
        if is_at(guess) {
            return Some(guess);
        }

        for (number, group) in self.tags.chunks(TAGS_PER_GROUP).enumerate() {
            let start = number * TAGS_PER_GROUP;
            if group.contains(&tag)
                && let Some(index) = (start..start + group.len()).find(|index| is_at(*index))
            {
                return Some(index);
            }
        }
        None
    }
}

/// All records, oldest first. Invariant: segments ascend by `first`, and none is empty.
#[derive(Default, Debug)]
pub(super) struct RevisionLog {
    segments: VecDeque<Segment>,
    len: usize,
    pub(super) work: WorkCounter,
}

impl RevisionLog {
    /// The number of records that are not removed.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Appends a record, which must be newer than all others. Starts a new segment if the last one
    /// is full.
    pub(super) fn push(&mut self, record: Version, meta: RecordMeta) {
        let first = record.order();
        self.len += 1;
        self.work.add(1);

        if let Some(last) = self.segments.back_mut() {
            let end = last.records.last().expect("no segment is empty").order();
            assert!(end < first, "record {record:?} is not after {end:?}");
            let space = SEGMENT_RECORDS_MAX.get() - last.records.len();
            if space > 0 {
                // After a rebuild, doubling the capacity could exceed the segment size.
                last.reserve(space);
                last.push(record, meta);
                return;
            }
        }

        let mut segment = Segment { first, ..Segment::default() };
        segment.reserve(SEGMENT_RECORDS_MAX.get());
        segment.push(record, meta);
        self.segments.push_back(segment);
    }

    /// The create revision, the version and the lease of a record in this log.
    pub(super) fn meta(&self, record: &Version) -> RecordMeta {
        record.meta.unpack(record.main, || {
            let index = self.segment_uncounted(record.main, record.sub);
            &self.segments[index.expect("segment should exist")].overflow
        })
    }

    /// The only segment that can have the record of this revision.
    fn segment(&self, main: i64, sub: u32) -> Option<usize> {
        self.work.add(1);
        self.segment_uncounted(main, sub)
    }

    /// Like `segment`, but does not add to `work`, the simulator's count of visited records.
    fn segment_uncounted(&self, main: i64, sub: u32) -> Option<usize> {
        let revision = (main, sub);
        let oldest = self.segments.front()?;

        // If every revision has one record and none is removed, the index can be computed.
        let distance = usize::try_from(main.saturating_sub(oldest.first.0)).unwrap_or(0);
        let guess = distance / SEGMENT_RECORDS_MAX.get();
        if self.segments.get(guess).is_some_and(|segment| segment.first <= revision)
            && self.segments.get(guess + 1).is_none_or(|next| next.first > revision)
        {
            return Some(guess);
        }

        self.segments.partition_point(|segment| segment.first <= revision).checked_sub(1)
    }

    pub(super) fn find(&self, main: i64, sub: u32) -> Option<&Version> {
        let segment = &self.segments[self.segment(main, sub)?];
        let record = &segment.records[segment.position(main, sub, &self.work)?];
        if record.is_removed() { None } else { Some(record) }
    }

    pub(super) fn find_mut(&mut self, main: i64, sub: u32) -> Option<&mut Version> {
        let index = self.segment(main, sub)?;
        let segment = &mut self.segments[index];
        let position = segment.position(main, sub, &self.work)?;
        let record = &mut segment.records[position];
        if record.is_removed() { None } else { Some(record) }
    }

    /// Removes an existing record. Its memory is freed when its segment is next rebuilt.
    pub(super) fn remove(&mut self, main: i64, sub: u32) {
        let index = self.segment(main, sub).expect("segment should exist");
        let segment = &mut self.segments[index];
        let position = segment.position(main, sub, &self.work).expect("record should exist");
        let record = &mut segment.records[position];
        assert!(!record.is_removed(), "record {main}.{sub} is removed twice");

        record.key = REMOVED;
        record.value = Value::Resident(Bytes::new());
        segment.removed += 1;
        self.len -= 1;

        if segment.removed * REMOVED_DIVISOR >= segment.records.len() {
            self.shrink(index);
        }
    }

    /// Frees the removed records of a segment, and merges it with a neighbor if both fit into one.
    fn shrink(&mut self, index: usize) {
        // Leave some space, or alternating pushes and removals would merge every time.
        let merged_max = SEGMENT_RECORDS_MAX.get() - SEGMENT_RECORDS_MAX.get() / REMOVED_DIVISOR;
        let len = self.segments[index].len();
        let fits = |neighbor: &Segment| len + neighbor.len() <= merged_max;

        if len == 0 {
            self.take_segment(index);
        } else if index > 0 && fits(&self.segments[index - 1]) {
            let segment = self.take_segment(index);
            self.segments[index - 1].rebuild(segment);
        } else if self.segments.get(index + 1).is_some_and(fits) {
            let next = self.take_segment(index + 1);
            self.segments[index].rebuild(next);
        } else {
            self.segments[index].rebuild(Segment::default());
        }
    }

    /// Removes a segment from the deque, shifting the segments between it and the nearer end.
    fn take_segment(&mut self, index: usize) -> Segment {
        let shifted = index.min(self.segments.len() - index);
        self.work.add(shifted * size_of::<Segment>() / BYTES_PER_KEY);
        self.segments.remove(index).expect("the segment exists")
    }

    /// The records from (main, sub) on.
    pub(super) fn from(&self, main: i64, sub: u32) -> impl Iterator<Item = &Version> {
        self.with_removed(main, sub).filter(|record| !record.is_removed())
    }

    /// Like `from`, but includes the removed records that are not freed yet. There can be many
    /// in a row, so a caller that must bound its work has to count them too.
    pub(super) fn with_removed(&self, main: i64, sub: u32) -> impl Iterator<Item = &Version> {
        self.slices_from(main, sub).flatten().inspect(|_| self.work.add(1))
    }

    /// The number of records that `with_removed` yields, or `None` if it exceeds `max`.
    pub(super) fn count_from(&self, main: i64, sub: u32, max: usize) -> Option<usize> {
        self.slices_from(main, sub)
            .try_fold(0, |count, records| Some(count + records.len()).filter(|count| *count <= max))
    }

    /// The records from (main, sub) on, as one slice per segment.
    fn slices_from(&self, main: i64, sub: u32) -> impl Iterator<Item = &[Version]> {
        let (first, skip) = match self.segment(main, sub) {
            Some(index) => {
                let records = &self.segments[index].records;
                (index, records.partition_point(|record| record.order() < (main, sub)))
            }
            // The revision precedes all segments, so start at the very first record.
            None => (0, 0),
        };

        let head = self.segments.get(first).map_or(&[][..], |segment| &segment.records[skip..]);
        let tail = self.segments.range((first + 1).min(self.segments.len())..);
        std::iter::once(head).chain(tail.map(|segment| &segment.records[..]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn record(revision: (i64, u32)) -> Version {
        Version::new(revision, 0, Value::Resident(Bytes::new()), 0)
    }

    /// A segment of any length, although `RevisionLog` keeps them short in tests.
    fn segment_of(revisions: &BTreeSet<(i64, u32)>) -> Segment {
        let mut segment = Segment::default();
        for revision in revisions {
            segment.push(record(*revision), RecordMeta::default());
        }
        segment
    }

    #[test]
    fn lookup_visits_no_other_records_after_transactions_and_compactions() {
        // Every third change of 16 transactions has survived.
        let revisions = (0..512).map(|n| (100 + 7 * i64::from(n / 32), 3 * (n % 32))).collect();
        let segment = segment_of(&revisions);

        let work = WorkCounter::default();
        for (index, &(main, sub)) in revisions.iter().enumerate() {
            assert_eq!(segment.position(main, sub, &work), Some(index));
        }
        // A few tags may collide. A binary search would visit eight other records per lookup.
        assert!(work.pending() < 16, "{} other records were visited", work.pending());
    }

    #[test]
    fn lookup_distinguishes_revisions_with_equal_tags() {
        let colliding = (0..).filter(|main| tag_of(*main, 0) == tag_of(1, 0));
        let mut revisions: BTreeSet<_> = colliding.take(4).map(|main| (main, 0)).collect();
        let (absent, _) = revisions.pop_last().unwrap();
        let segment = segment_of(&revisions);

        let position = |main| segment.position(main, 0, &WorkCounter::default());
        assert!(revisions.iter().map(|(main, _)| position(*main)).eq([0, 1, 2].map(Some)));
        assert_eq!(position(absent), None);
    }

    proptest! {
        #[test]
        fn lookup_agrees_with_a_linear_search(
            revisions in prop::collection::btree_set((0..60_i64, 0..8_u32), 0..200),
        ) {
            let segment = segment_of(&revisions);
            for (main, sub) in (0..60).flat_map(|main| (0..8).map(move |sub| (main, sub))) {
                let expected = revisions.iter().position(|revision| *revision == (main, sub));
                prop_assert_eq!(segment.position(main, sub, &WorkCounter::default()), expected);
            }
        }
    }

    #[test]
    fn sparse_segments_are_merged_after_record_removal() {
        let meta = |main| RecordMeta { create_revision: main, version: 1, lease: main };
        let mut log = RevisionLog::default();
        for main in 1..=30_000 {
            log.push(record((main, 0)), meta(main));
        }

        // Keep only every 300th record.
        for main in (1..=30_000).filter(|main| main % 300 != 0) {
            log.remove(main, 0);
        }

        assert_eq!(log.from(0, 0).count(), 100);
        // The records have leases, so their metadata is in `overflow`, which merges must preserve.
        assert!(log.from(0, 0).all(|record| log.meta(record) == meta(record.main)));
        // Without merging, each of the 100 records would occupy a segment of its own.
        assert!(log.segments.len() <= 3 * 100 / SEGMENT_RECORDS_MAX.get());
    }
}
