//! Remembers how many keys remain after the latest page of each listing.

use crate::mvcc::revision::{KeyRange, Point};
use bytes::Bytes;
use detcd_env::Threshold;
use std::collections::VecDeque;
use std::sync::Mutex;

/// The maximum number of listings whose next page has a known count.
const LISTINGS_MAX: Threshold = Threshold::new("next-pages/listings-max", 64, 1);
/// The maximum length of each bound of such a page, which limits the memory of `NextPages`.
const BOUND_BYTES_MAX: Threshold = Threshold::new("next-pages/bound-bytes-max", 2048, 16);

const POISONED: &str = "lock poisoned";

/// The rest of a paginated listing.
#[derive(Debug)]
struct NextPage {
    point: Point,
    range: KeyRange,
    count: i64,
}

/// The counts for the next pages of recent listings, oldest first.
///
/// Kubernetes reads all pages of a list at one revision, each starting just after the last key of
/// the previous page. Counting the remaining keys for each page would take quadratic time. An entry
/// never becomes outdated, because the history before a point is immutable.
#[derive(Debug, Default)]
pub(super) struct NextPages(Mutex<VecDeque<NextPage>>);

impl NextPages {
    /// Records that `count` keys of `range` follow `last_key` at `point`.
    pub(super) fn insert(&self, point: Point, range: &KeyRange, last_key: &[u8], count: i64) {
        let end = match range {
            KeyRange::One(_) => return,
            KeyRange::From(_) => &[0][..],
            KeyRange::Between(_, end) => end,
        };
        if last_key.len().max(end.len()) > BOUND_BYTES_MAX.get() {
            return;
        }

        // Copy the end, because a slice would keep the whole request buffer alive.
        let start = Bytes::from([last_key, &[0]].concat());
        let rest = KeyRange::new(&start, &Bytes::copy_from_slice(end));

        // Each listing keeps one entry, so that a fast listing does not evict the others.
        let mut pages = self.0.lock().expect(POISONED);
        pages.retain(|page| page.point != point || (page.range != *range && page.range != rest));
        if pages.len() >= LISTINGS_MAX.get() {
            pages.pop_front();
        }
        pages.push_back(NextPage { point, range: rest, count });
    }

    /// The number of keys in `range` at `point`, if it is the rest of a recent listing.
    pub(super) fn count(&self, point: Point, range: &KeyRange) -> Option<i64> {
        let pages = self.0.lock().expect(POISONED);
        let page = pages.iter().find(|page| page.point == point && page.range == *range)?;
        Some(page.count)
    }
}
