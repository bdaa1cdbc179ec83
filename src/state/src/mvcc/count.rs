//! Counts the keys of a range without visiting them.
//!
//! Every range response has the number of keys in the whole range, even if it returns only one
//! page. The index knows that number for the present. A count for the past comes from the previous
//! page of the same listing, or from undoing the changes made since.

use crate::mvcc::index::Walk;
use crate::mvcc::revision::{KeyRange, Point};
use crate::mvcc::store::Store;
use detcd_env::Threshold;

/// The maximum number of later changes to replay when correcting a range's key count or cached
/// creation order. With more, the keys are counted by a scan, and the order is not cached. (Small
/// in tests, to cover both cases.)
pub(super) const COUNTED_CHANGES_MAX: Threshold =
    Threshold::new("range/counted-changes-max", if cfg!(test) { 4 } else { 8192 }, 4);

impl Store {
    /// The exact number of keys in a range at `point`, or `None` if the caller must visit the keys
    /// to count them.
    pub(super) fn count_without_scan(&self, range: &KeyRange, point: Point) -> Option<i64> {
        if matches!(range, KeyRange::One(_)) {
            return None;
        }
        let live = self.index.live_within(&self.keys, range.bounds());
        let live = i64::try_from(live).expect("keys fit into memory");
        if point == self.uncommitted_point() {
            return Some(live);
        }
        if let Some(count) = self.next_pages.count(point, range) {
            return Some(count);
        }

        // Undoing a change costs about as much as visiting a key, so choose the smaller number.
        let changes = self.log.count_from(point.main, point.sub, COUNTED_CHANGES_MAX.get())?;
        if live < changes as i64 && self.has_fewer_keys(range, changes) {
            return None;
        }
        Some(live - self.growth_since(range, point))
    }

    /// Whether a scan of `range` visits fewer than `limit` keys, including deleted ones.
    fn has_fewer_keys(&self, range: &KeyRange, limit: usize) -> bool {
        let mut keys = 0;
        self.index.visit(&self.keys, range.bounds(), Walk::Ascending, &mut |_| {
            keys += 1;
            keys < limit
        });
        keys < limit
    }

    /// The net number of live keys that `range` has gained since `point`.
    fn growth_since(&self, range: &KeyRange, point: Point) -> i64 {
        // Count each modified key once, at its first change.
        let mut growth = 0;
        for record in self.log.from(point.main, point.sub) {
            let entry = self.keys.entry(record.key);
            let before = entry.before(record.main, record.sub);
            let is_first_change =
                before.is_none_or(|mark| (mark.main, mark.sub) < (point.main, point.sub));
            let was_live = before.is_some_and(|mark| !mark.tombstone);
            let is_live = !entry.newest().tombstone;
            if is_first_change && was_live != is_live && range.contains(self.keys.key(record.key)) {
                growth += i64::from(is_live) - i64::from(was_live);
            }
        }
        growth
    }
}
