//! Checks the segments of the revision log by visiting every record.

use super::{RevisionLog, Segment, tag_of};

impl RevisionLog {
    /// Checks the invariants of [`RevisionLog`] and [`Segment`], without counting any work.
    pub(in crate::mvcc) fn assert_invariants(&self) {
        let mut previous = None;
        for Segment { first, removed, records, tags, .. } in &self.segments {
            assert!(previous < Some(*first), "a segment starts at {first:?}, after {previous:?}");
            assert!(*removed < records.len(), "the segment at {first:?} is empty");
            assert_eq!(*removed, records.iter().filter(|record| record.is_removed()).count());
            assert_eq!(tags.len(), records.len());

            for (record, tag) in records.iter().zip(tags) {
                let order = record.order();
                assert!(*first <= order && previous < Some(order), "{order:?} is out of order");
                assert_eq!(*tag, tag_of(record.main, record.sub), "wrong tag for {order:?}");
                previous = Some(order);
            }
        }
        assert_eq!(self.len, self.segments.iter().map(Segment::len).sum::<usize>());
    }
}
