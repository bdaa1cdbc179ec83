//! The records in the order of their revisions.
//!
//! The records are in segments. Each segment covers a fixed range of main revisions, so that the
//! position of a record can be computed. After a compaction has removed records, a short binary
//! search finds it. A range with many records has several segments: a transaction can change a
//! million keys, and a single large segment would have to be moved when it grows.

use crate::mvcc::key_index::KeyId;
use crate::mvcc::numbers::{Numbers, Packed};
use crate::mvcc::record::Value;
use crate::mvcc::revision::Revision;
use crate::mvcc::work::Work;
use bytes::Bytes;
use detcd_env::Threshold;
use std::collections::VecDeque;

const SEGMENT_BITS: u32 = 8;
const SEGMENT_REVISIONS: usize = 1 << SEGMENT_BITS;
/// Limit for the records in one segment. (Small in tests, so that some ranges have several.)
const SEGMENT_RECORDS_MAX: Threshold =
    Threshold::new("log/segment-records-max", if cfg!(test) { 5 } else { 1 << 14 }, 5);
/// The key id that marks a removed record until `Segment::drop_removed` frees it.
const REMOVED: KeyId = KeyId::MAX;

/// One record in 64 bytes. The key itself is in `Keys`.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) main: i64,
    /// The create revision, the version and the lease. `RevisionLog::numbers` unpacks them.
    numbers: Packed,
    /// This record's part of the state hash. It is kept because the value may not be in memory when
    /// a compaction kills the record.
    pub(super) digest: u64,
    pub(super) value: Value,
    pub(super) sub: u32,
    pub(super) key: KeyId,
}

const _: () = assert!(size_of::<Version>() == 64);

impl Version {
    /// A record without its `Numbers`, which `RevisionLog::push` fills in.
    pub(super) fn new((main, sub): (i64, u32), key: KeyId, value: Value, digest: u64) -> Version {
        Version { main, numbers: Packed::TOMBSTONE, digest, value, sub, key }
    }

    pub(super) fn tombstone(&self) -> bool {
        self.numbers == Packed::TOMBSTONE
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

/// Consecutive records, all with `main >> SEGMENT_BITS == id`.
///
/// Invariant: `records` ascends by (main, sub), and none is below `first`.
#[derive(Debug)]
struct Segment {
    id: i64,
    first: (i64, u32),
    removed: usize,
    records: Vec<Version>,
    /// The create revision, version and lease of each record for which they do not fit in `Packed`.
    listed: Vec<Numbers>,
}

impl Segment {
    fn push(&mut self, mut record: Version, numbers: Numbers) {
        record.numbers = Packed::new(record.main, numbers, &mut self.listed);
        self.records.push(record);
    }

    /// Frees the records that are marked as removed.
    fn drop_removed(&mut self) {
        self.records.retain(|record| !record.is_removed());
        // Round the capacity up to a power of two, so that the allocator can reuse the memory.
        self.records.shrink_to(self.records.len().next_power_of_two());
        self.removed = 0;

        // Rebuild `listed` without the entries of the removed records.
        let listed = std::mem::take(&mut self.listed);
        for record in &mut self.records {
            let numbers = record.numbers.unpack(record.main, || &listed);
            record.numbers = Packed::new(record.main, numbers, &mut self.listed);
        }
    }

    fn position(&self, main: i64, sub: u32) -> Option<usize> {
        // If every revision has one record and none is removed, the position is known.
        let guess = main as usize & (SEGMENT_REVISIONS - 1);
        if self.records.get(guess).is_some_and(|record| record.order() == (main, sub)) {
            return Some(guess);
        }
        self.records.binary_search_by_key(&(main, sub), Version::order).ok()
    }
}

/// All records, oldest first. Invariant: segments ascend by `first`, and none is empty.
#[derive(Default, Debug)]
pub(super) struct RevisionLog {
    segments: VecDeque<Segment>,
    len: usize,
    pub(super) work: Work,
}

impl RevisionLog {
    /// The number of records that are not removed.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Appends a record, which must be newer than all others. Starts a new segment if the last one
    /// is full or covers another range of revisions.
    pub(super) fn push(&mut self, record: Version, numbers: Numbers) {
        let id = record.main >> SEGMENT_BITS;
        let first = record.order();
        self.len += 1;
        self.work.note(1);

        if let Some(last) = self.segments.back_mut() {
            let end = last.records.last().expect("no segment is empty").order();
            assert!(end < first, "record {record:?} is not after {end:?}");
            if last.id == id && last.records.len() < SEGMENT_RECORDS_MAX.get() {
                last.push(record, numbers);
                return;
            }
            last.records.shrink_to_fit();
        }

        let records = Vec::with_capacity(SEGMENT_REVISIONS);
        let mut segment = Segment { id, first, removed: 0, records, listed: Vec::new() };
        segment.push(record, numbers);
        self.segments.push_back(segment);
    }

    /// The create revision, the version and the lease of a record in this log.
    pub(super) fn numbers(&self, record: &Version) -> Numbers {
        record.numbers.unpack(record.main, || {
            let index = self.segment_uncounted(record.main, record.sub);
            &self.segments[index.expect("segment should exist")].listed
        })
    }

    /// The only segment that can have the record of this revision.
    fn segment(&self, main: i64, sub: u32) -> Option<usize> {
        self.work.note(1);
        self.segment_uncounted(main, sub)
    }

    /// Like `segment`, but does not add to `work`, the simulator's count of visited records.
    fn segment_uncounted(&self, main: i64, sub: u32) -> Option<usize> {
        let revision = (main, sub);
        let oldest = self.segments.front()?;

        // If every range of revisions has exactly one segment, the index can be computed.
        let guess = usize::try_from((main >> SEGMENT_BITS) - oldest.id).unwrap_or(0);
        if self.segments.get(guess).is_some_and(|segment| segment.first <= revision)
            && self.segments.get(guess + 1).is_none_or(|next| next.first > revision)
        {
            return Some(guess);
        }

        self.segments.partition_point(|segment| segment.first <= revision).checked_sub(1)
    }

    pub(super) fn find(&self, main: i64, sub: u32) -> Option<&Version> {
        let segment = &self.segments[self.segment(main, sub)?];
        let record = &segment.records[segment.position(main, sub)?];
        if record.is_removed() { None } else { Some(record) }
    }

    pub(super) fn find_mut(&mut self, main: i64, sub: u32) -> Option<&mut Version> {
        let index = self.segment(main, sub)?;
        let segment = &mut self.segments[index];
        let position = segment.position(main, sub)?;
        let record = &mut segment.records[position];
        if record.is_removed() { None } else { Some(record) }
    }

    /// Removes an existing record. Its memory is freed once half of its segment is removed.
    pub(super) fn remove(&mut self, main: i64, sub: u32) {
        let index = self.segment(main, sub).expect("segment should exist");
        let segment = &mut self.segments[index];
        let position = segment.position(main, sub).expect("record should exist");
        let record = &mut segment.records[position];
        assert!(!record.is_removed(), "record {main}.{sub} is removed twice");

        record.key = REMOVED;
        record.value = Value::Resident(Bytes::new());
        segment.removed += 1;
        self.len -= 1;

        if segment.removed * 2 < segment.records.len() {
            return;
        }
        segment.drop_removed();
        if segment.records.is_empty() {
            self.segments.remove(index);
        }
    }

    /// The records from (main, sub) on.
    pub(super) fn from(&self, main: i64, sub: u32) -> impl Iterator<Item = &Version> {
        self.with_removed(main, sub).filter(|record| !record.is_removed())
    }

    /// Like `from`, but includes the removed records that are not freed yet. There can be thousands
    /// in a row, so a caller that must bound its work has to count them too.
    pub(super) fn with_removed(&self, main: i64, sub: u32) -> impl Iterator<Item = &Version> {
        let (first, skip) = match self.segment(main, sub) {
            Some(index) => {
                let records = &self.segments[index].records;
                (index, records.partition_point(|record| record.order() < (main, sub)))
            }
            None => (0, 0),
        };

        let head = self.segments.get(first).map_or(&[][..], |segment| &segment.records[skip..]);
        let tail = self.segments.range((first + 1).min(self.segments.len())..);
        let records = head.iter().chain(tail.flat_map(|segment| segment.records.iter()));
        records.inspect(|_| self.work.note(1))
    }
}
