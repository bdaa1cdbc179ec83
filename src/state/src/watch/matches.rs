//! Matches the changes of one revision against watchers.
//!
//! A deletion of 100,000 keys that 100,000 clients watch has ten billion events, so they cannot be
//! enumerated while the write is applied. Once the changes are sorted by key, however, those in any
//! key range are adjacent. Each watcher gets only their bounds, and its events are enumerated when
//! its response is built.
//!
//! A watcher's bounds keep the whole revision in memory, however, and its queue is charged for
//! that. If it needs only a small part, it therefore gets a copy of that part instead.

use super::memory::{QueueMemory, QueuedChanges};
use super::ranges::{End, RangeIndex, Slot, Slots};
use super::watcher::{Hits, Item, Watcher, encoded_bytes};
use crate::mvcc::{Change, ColdValue};
use crate::work::WorkCounter;
use detcd_env::Threshold;
use detcd_proto::mvccpb::KeyValue;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The copies for all watchers together visit each change at most this many times on average.
const COPY_PASSES_MAX: Threshold = Threshold::new("matches/copy-passes-max", 4, 1);
/// A copy is made only if it saves more than its own size plus this many bytes.
const COPY_SAVING_BYTES_MIN: Threshold = Threshold::new("matches/copy-saving-bytes-min", 512, 1);

/// The sizes of some versions in a response, by where their bytes are now.
#[derive(Clone, Copy, Default)]
struct Sizes {
    resident_bytes: usize,
    cold_bytes: usize,
}

impl Sizes {
    fn add(&mut self, kv: &KeyValue, cold: Option<ColdValue>) {
        self.resident_bytes += encoded_bytes(kv);
        self.cold_bytes += cold.map_or(0, |cold| cold.len as usize);
    }

    fn add_difference(&mut self, start: Sizes, end: Sizes) {
        self.resident_bytes += end.resident_bytes - start.resident_bytes;
        self.cold_bytes += end.cold_bytes - start.cold_bytes;
    }
}

/// Sums over a run of changes.
#[derive(Clone, Copy, Default)]
struct Totals {
    count: usize,
    written: Sizes,
    previous: Sizes,
}

/// What a watcher needs of a revision: its bounds, and whether it wants puts, deletes and previous
/// versions.
type Need = (u32, u32, [bool; 3]);

/// Builds the items of one revision.
///
/// A *position* is an index into the revision's changes sorted by key.
pub(super) struct Matches<'a> {
    revision: i64,
    changes: &'a Arc<Vec<Change>>,
    /// See `Hits::order`.
    order: Option<Arc<[u32]>>,
    /// For each bound of a watcher, the totals of the puts and of the deletes before it.
    totals_before: BTreeMap<u32, [Totals; 2]>,
    /// The memory that `changes` and `order` keep alive.
    revision_bytes: usize,
    /// The whole revision, once an item refers to it.
    whole: Option<Arc<QueuedChanges>>,
    /// The parts that have been copied, which watchers with the same need share.
    copies: BTreeMap<Need, Arc<QueuedChanges>>,
    /// The number of changes that further copies may visit.
    copy_budget: usize,
}

impl<'a> Matches<'a> {
    /// Finds the matching watchers in `index`, regardless of their filters and state. Returns each
    /// with the positions of the changes in its range.
    pub(super) fn find(
        revision: i64,
        changes: &'a Arc<Vec<Change>>,
        index: &RangeIndex,
        work: &WorkCounter,
    ) -> (Matches<'a>, Vec<(Slot, Range<u32>)>) {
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
                sums.written.add(&change.kv, change.cold_value);
                if let Some(prev) = &change.prev {
                    sums.previous.add(prev, change.cold_prev);
                }
            }
            summed_to = bound;
            *totals = running;
        }
        work.add_sequential(summed_to as usize);

        let revision_bytes = if watchers.is_empty() { 0 } else { memory_bytes(changes) };
        let copy_budget = COPY_PASSES_MAX.get() * changes.len() + watchers.len();
        let copies = BTreeMap::new();
        let matches = Matches {
            revision,
            changes,
            order,
            totals_before,
            revision_bytes,
            whole: None,
            copies,
            copy_budget,
        };
        (matches, watchers)
    }

    /// Builds the item for a watcher that `find` has returned. Returns `None` if the watcher's
    /// filters exclude all of the changes.
    pub(super) fn item(
        &mut self,
        watcher: &Watcher,
        positions: Range<u32>,
        memory: &QueueMemory,
    ) -> Option<Item> {
        let mut event_count = 0;
        let mut sizes = Sizes::default();
        for is_delete in
            [false, true].into_iter().filter(|is_delete| watcher.passes_filter(*is_delete))
        {
            let start = self.totals_before[&positions.start][usize::from(is_delete)];
            let end = self.totals_before[&positions.end][usize::from(is_delete)];
            event_count += end.count - start.count;
            sizes.add_difference(start.written, end.written);
            if watcher.prev_kv {
                sizes.add_difference(start.previous, end.previous);
            }
        }
        if event_count == 0 {
            return None;
        }

        let hits = Hits { order: self.order.clone(), positions };
        let own_bytes = event_count * size_of::<Change>() + sizes.resident_bytes;
        let is_small_part = self.revision_bytes > 2 * own_bytes + COPY_SAVING_BYTES_MIN.get();
        let copy = if is_small_part { self.copy(watcher, &hits, own_bytes, memory) } else { None };
        let (queued, hits) = match copy {
            Some(copy) => (copy, Hits { order: None, positions: 0..event_count as u32 }),
            None => {
                let track = || memory.track(Arc::clone(self.changes), self.revision_bytes);
                (Arc::clone(self.whole.get_or_insert_with(track)), hits)
            }
        };

        Some(Item {
            revision: self.revision,
            charged_bytes: size_of::<Item>() + queued.bytes,
            queued,
            hits,
            event_count,
            size_bytes: sizes.resident_bytes + sizes.cold_bytes,
            has_cold_values: sizes.cold_bytes > 0,
            waits_for_disk: false,
        })
    }

    /// Copies what a watcher needs of its hits, unless too much has been copied already. Keys and
    /// values are shared.
    fn copy(
        &mut self,
        watcher: &Watcher,
        hits: &Hits,
        bytes: usize,
        memory: &QueueMemory,
    ) -> Option<Arc<QueuedChanges>> {
        let wants = [watcher.passes_filter(false), watcher.passes_filter(true), watcher.prev_kv];
        let need = (hits.positions.start, hits.positions.end, wants);
        if let Some(copy) = self.copies.get(&need) {
            return Some(Arc::clone(copy));
        }

        self.copy_budget = self.copy_budget.checked_sub(hits.positions.len())?;
        let mut copy = Vec::with_capacity(hits.positions.len());
        copy.extend(watcher.wanted(self.changes, hits).cloned().map(|change| {
            if watcher.prev_kv { change } else { Change { prev: None, cold_prev: None, ..change } }
        }));
        copy.shrink_to_fit();
        Some(Arc::clone(self.copies.entry(need).or_insert(memory.track(Arc::new(copy), bytes))))
    }
}

/// The memory that a revision's changes keep alive, with their order.
fn memory_bytes(changes: &Vec<Change>) -> usize {
    let versions = changes.iter().flat_map(|change| [Some(&change.kv), change.prev.as_ref()]);
    let version_bytes: usize = versions.flatten().map(encoded_bytes).sum();
    changes.capacity() * (size_of::<Change>() + size_of::<u32>()) + version_bytes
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
