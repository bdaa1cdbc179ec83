//! Matches the changes of one revision against watchers.
//!
//! A deletion of 100,000 keys that 100,000 clients watch has ten billion events, so they cannot be
//! enumerated while the write is applied. Once the changes are sorted by key, however, those in any
//! key range are adjacent. Each watcher gets only their bounds, and its events are enumerated when
//! its response is built.

use super::ranges::{End, RangeIndex, Slot, Slots};
use super::watcher::{Hits, Item, Watcher, encoded_bytes};
use crate::mvcc::Change;
use crate::work::WorkCounter;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Sums over a run of changes.
#[derive(Clone, Copy, Default)]
struct Totals {
    count: usize,
    bytes: usize,
    prev_bytes: usize,
    cold_prev_count: usize,
}

/// The watchers whose ranges contain a key that one revision has changed.
///
/// A *position* is an index into the revision's changes sorted by key.
pub(super) struct Matches {
    /// See `Hits::order`.
    order: Option<Arc<[u32]>>,
    /// Each matching watcher, with the positions of the changes in its range.
    pub(super) watchers: Vec<(Slot, Range<u32>)>,
    /// For each bound in `watchers`, the totals of the puts and of the deletes before it.
    totals_before: BTreeMap<u32, [Totals; 2]>,
}

impl Matches {
    /// Finds the matching watchers in `index`, regardless of their filters and state.
    pub(super) fn find(changes: &[Change], index: &RangeIndex, work: &WorkCounter) -> Matches {
        let count = u32::try_from(changes.len()).expect("fewer than 2^32 changes in a revision");
        let order = key_order(changes, work);
        let change_at = |position: u32| {
            &changes[order.as_ref().map_or(position, |order| order[position as usize]) as usize]
        };
        let key_at = |position: u32| &change_at(position).kv.key[..];

        let mut watchers = Vec::new();
        let mut totals_before = BTreeMap::new();
        let mut add_range = |start: &[u8], end: &End, slots: &Slots| {
            let first = partition_point(0..count, |position| key_at(position) < start);
            let last = partition_point(first..count, |at| end.includes(start, key_at(at)));
            if first < last {
                watchers.extend(slots.iter().map(|&slot| (slot, first..last)));
                totals_before.insert(first, Default::default());
                totals_before.insert(last, Default::default());
            }
        };

        // Iterate over the smaller side, and search the other.
        work.add(changes.len().min(index.len()));
        if index.len() < changes.len() {
            index.for_each(&mut add_range);
        } else {
            for position in 0..count {
                let previous_key = position.checked_sub(1).map(key_at);
                index.for_key(key_at(position), previous_key, &mut add_range);
            }
        }
        work.add(watchers.len());

        // Compute prefix sums at every bound, so that `item` gets a range's totals by subtraction.
        let mut running = [Totals::default(); 2];
        let mut summed_to = 0;
        for (&bound, totals) in &mut totals_before {
            for change in (summed_to..bound).map(change_at) {
                let sums = &mut running[usize::from(change.deleted)];
                sums.count += 1;
                sums.bytes += encoded_bytes(&change.kv);
                sums.prev_bytes += change.prev.as_ref().map_or(0, encoded_bytes);
                sums.cold_prev_count += usize::from(change.cold_prev.is_some());
            }
            summed_to = bound;
            *totals = running;
        }
        work.add_sequential(summed_to as usize);

        Matches { order, watchers, totals_before }
    }

    /// The changes at the `positions` of an entry in `watchers`.
    pub(super) fn hits(&self, positions: &Range<u32>) -> Hits {
        Hits { order: self.order.clone(), positions: positions.clone() }
    }

    /// Builds the item for an entry in `watchers`. Returns `None` if the watcher's filters exclude
    /// all of the changes.
    pub(super) fn item(
        &self,
        watcher: &Watcher,
        positions: &Range<u32>,
        revision: i64,
        changes: &Arc<Vec<Change>>,
    ) -> Option<Item> {
        let mut item = Item {
            revision,
            changes: Arc::clone(changes),
            hits: self.hits(positions),
            event_count: 0,
            size_bytes: 0,
            is_incomplete: false,
        };

        for is_delete in
            [false, true].into_iter().filter(|is_delete| watcher.passes_filter(*is_delete))
        {
            let start = self.totals_before[&positions.start][usize::from(is_delete)];
            let end = self.totals_before[&positions.end][usize::from(is_delete)];
            item.event_count += end.count - start.count;
            item.size_bytes += end.bytes - start.bytes;
            if watcher.prev_kv {
                item.size_bytes += end.prev_bytes - start.prev_bytes;
                item.is_incomplete |= end.cold_prev_count > start.cold_prev_count;
            }
        }
        if item.event_count > 0 { Some(item) } else { None }
    }
}

/// The indexes of the changes sorted by key, or `None` if they are already in that order, as those
/// of a range deletion or a lease expiry are.
fn key_order(changes: &[Change], work: &WorkCounter) -> Option<Arc<[u32]>> {
    work.add_sequential(changes.len());
    if changes.is_sorted_by_key(|change| &change.kv.key) {
        return None;
    }

    // A transaction has few operations, so this merges a few sorted runs.
    work.add_sequential(changes.len());
    let mut order: Vec<u32> = (0..changes.len() as u32).collect();
    order.sort_by_key(|&index| &changes[index as usize].kv.key);
    Some(order.into())
}

/// Like `slice::partition_point`, for a range of positions.
fn partition_point(mut positions: Range<u32>, is_before: impl Fn(u32) -> bool) -> u32 {
    while !positions.is_empty() {
        let middle = positions.start.midpoint(positions.end);
        if is_before(middle) {
            positions.start = middle + 1;
        } else {
            positions.end = middle;
        }
    }
    positions.start
}
