//! Decides which changes a group of watchers needs, before any value is read from the history.

use super::ranges::{End, KeyRange};
use super::watcher::Watcher;
use crate::mvcc::Selection;

/// The keys that any of the watchers needs. Their ranges are merged, so that selecting a change
/// takes a binary search however many watchers overlap.
pub(super) struct Interest<'a> {
    /// The keys whose puts are needed, and those whose deletes are needed.
    changes: [Union<'a>; 2],
    /// Likewise for the previous versions.
    previous: [Union<'a>; 2],
}

impl<'a> Interest<'a> {
    pub(super) fn of(watchers: impl Iterator<Item = &'a Watcher>) -> Interest<'a> {
        let mut watchers = Vec::from_iter(watchers);
        watchers.sort_unstable_by_key(|watcher| &watcher.range.start);

        let mut interest = Interest { changes: Default::default(), previous: Default::default() };
        for watcher in watchers {
            for is_delete in [false, true] {
                if !watcher.passes_filter(is_delete) {
                    continue;
                }
                interest.changes[usize::from(is_delete)].push(&watcher.range);
                if watcher.prev_kv {
                    interest.previous[usize::from(is_delete)].push(&watcher.range);
                }
            }
        }
        interest
    }

    /// The parts of a change to `key` that the watchers need.
    pub(super) fn select(&self, key: &[u8], is_delete: bool) -> Selection {
        if !self.changes[usize::from(is_delete)].contains(key) {
            Selection::Nothing
        } else if self.previous[usize::from(is_delete)].contains(key) {
            Selection::ChangeAndPrev
        } else {
            Selection::Change
        }
    }
}

/// Key ranges as their starts and ends. Invariant: they ascend and do not overlap.
#[derive(Default)]
struct Union<'a>(Vec<(&'a [u8], &'a End)>);

impl<'a> Union<'a> {
    /// Adds a range, which must not start before any earlier one.
    fn push(&mut self, range: &'a KeyRange) {
        debug_assert!(
            self.0.last().is_none_or(|(start, _)| *start <= &range.start[..]),
            "{range:?} starts before an earlier range"
        );
        match self.0.last_mut() {
            Some((start, end)) if end.includes(start, &range.start) => {
                *end = (*end).max(&range.end)
            }
            _ => self.0.push((&range.start, &range.end)),
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let after = self.0.partition_point(|(start, _)| *start <= key);
        self.0[..after].last().is_some_and(|(start, end)| end.includes(start, key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use detcd_proto::etcdserverpb::WatchCreateRequest;
    use proptest::prelude::*;

    /// A request for one-byte keys. An end of 0 is open, and one that is too low is left out.
    fn request() -> impl Strategy<Value = WatchCreateRequest> {
        let filters = prop::collection::vec(0..2, 0..2);
        (1..12_u8, 0..12_u8, filters, any::<bool>()).prop_map(|(key, end, filters, prev_kv)| {
            let range_end = if (1..=key).contains(&end) { Bytes::new() } else { vec![end].into() };
            let key = vec![key].into();
            WatchCreateRequest { key, range_end, filters, prev_kv, ..Default::default() }
        })
    }

    fn watcher(request: &WatchCreateRequest) -> Watcher {
        let range = KeyRange::of_request(&request.key, &request.range_end).unwrap();
        Watcher::new(0, 0, 0, range, request)
    }

    proptest! {
        #[test]
        fn selection_is_exactly_what_any_watcher_needs(
            requests in prop::collection::vec(request(), 0..8),
            key in prop::collection::vec(0..13_u8, 1..3),
            is_delete: bool,
        ) {
            let watchers = Vec::from_iter(requests.iter().map(watcher));
            let needing = watchers
                .iter()
                .filter(|watcher| watcher.range.contains(&key) && watcher.passes_filter(is_delete));
            let expected = match needing.map(|watcher| watcher.prev_kv).max() {
                None => Selection::Nothing,
                Some(false) => Selection::Change,
                Some(true) => Selection::ChangeAndPrev,
            };
            prop_assert_eq!(Interest::of(watchers.iter()).select(&key, is_delete), expected);
        }
    }
}
