//! Catches up lagging watchers from history, in bounded steps.

use super::history::{History, READ_BYTES_MAX, Revision, Revisions};
use super::hub::Hub;
use super::interest::Interest;
use super::matches::Matches;
use super::ranges::{RangeIndex, Slot};
use super::stream::Outgoing;
use super::watcher::{Hits, Watcher, WatcherState};
use crate::mvcc::{Change, HistoryQuery};
use detcd_env::Threshold;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of watchers that one call of `Hub::catch_up` serves.
const STEP_WATCHERS_MAX: Threshold = Threshold::new("catch-up/step-watchers-max", 4096, 1);

/// A step reads previous values for different key ranges until it has visited each change of the
/// revision this many times on average.
const PREV_PASSES_MAX: Threshold = Threshold::new("catch-up/prev-passes-max", 8, 1);
/// The default of `StepBudget::items`.
const STEP_ITEMS: Threshold = Threshold::new("catch-up/step-items", 4096, 1);

/// Limits for one call of `Hub::catch_up`.
#[derive(Clone, Copy, Debug)]
pub struct StepBudget {
    /// The maximum number of changes to read from history. Changes that no watcher needs are
    /// skipped, and count much less.
    pub changes: usize,
    /// The maximum number of items to queue, where an item is one revision's events for one
    /// watcher. The current revision is always completed, even if that exceeds the limit.
    pub items: usize,
    /// The maximum bytes of previous values to read for one watcher and one revision. A watcher
    /// that needs more is canceled.
    pub prev_bytes: usize,
    /// Starts the step at this revision from `Hub::next_behind`, instead of letting the hub choose.
    pub from: Option<i64>,
}

impl Default for StepBudget {
    fn default() -> StepBudget {
        StepBudget { changes: 1000, items: STEP_ITEMS.get(), prev_bytes: usize::MAX, from: None }
    }
}

impl Hub {
    /// Whether any watcher is behind.
    pub fn is_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// The number of revisions that the watcher farthest behind still needs.
    pub fn farthest_behind(&self) -> i64 {
        self.behind.first().map_or(0, |(next, _)| self.revision + 1 - next)
    }

    /// The lowest revision from `revision` on that a lagging watcher needs next.
    pub fn next_behind(&self, revision: i64) -> Option<i64> {
        self.behind.range((revision, 0)..).next().map(|(next, _)| *next)
    }

    /// Performs one bounded step, which reads part of the history and queues it for all watchers
    /// that need it. Returns whether more work remains.
    ///
    /// The steps alternate between the watcher that is farthest behind and the one that is least
    /// behind, so that neither has to wait while the other reads a million revisions. Other
    /// watchers join a step if their next revision is near its start.
    ///
    /// If a value can't be read now, the call returns false, and the caller must retry later.
    pub fn catch_up<H: History + ?Sized>(&mut self, history: &H, budget: StepBudget) -> bool {
        if !self.cancel_compacted_watchers(i64::MIN, history.compact_revision()) {
            return true;
        }
        for jump in history.jumps() {
            // A watcher that resumes at the first skipped revision has seen only kept writes.
            if !self.cancel_compacted_watchers(jump.from.saturating_add(2), jump.to) {
                return true;
            }
        }

        // Choose the watcher whose next revision starts this step.
        let pick = if let Some(from) = budget.from {
            self.behind.range((from, 0)..).next()
        } else {
            self.newest_first = !self.newest_first;
            if self.newest_first { self.behind.last() } else { self.behind.first() }
        };
        let Some(&(from, _)) = pick else { return false };
        assert!(from <= self.revision, "behind at {from}, published {}", self.revision);

        let (nearby, to) = self.watchers_near(from, budget.changes);
        let interest = Interest::of(nearby.iter().map(|(_, slot)| self.watcher(*slot)));
        let select = &|key: &[u8], is_delete| interest.select(key, is_delete);
        let read = history.history(HistoryQuery { from, to, max_changes: budget.changes, select });
        let Ok(Revisions { selected: mut revisions, last }) = read else { return false };
        let mut slots_in_step = self.take_watchers(&nearby, last);

        // A revision with many previous values on disk is returned alone, without those values.
        if let [only] = &mut revisions[..]
            && only.changes.iter().any(|change| change.cold_prev.is_some())
        {
            self.read_previous_values(history, only, &mut slots_in_step, budget.prev_bytes);
            if slots_in_step.is_empty() {
                return false;
            }
        }

        let last_queued = self.queue_revisions(&revisions, last, &slots_in_step, budget.items);
        self.finish_step(&slots_in_step, last_queued);
        self.wake_readers();
        self.is_behind()
    }

    /// Cancels watchers whose next revision is in `from..compact_revision`. Their pending events
    /// are delivered first. Returns false if there may be more than one step can cancel.
    fn cancel_compacted_watchers(&mut self, from: i64, compact_revision: i64) -> bool {
        for _ in 0..STEP_WATCHERS_MAX.get() {
            let Some(&(next, slot)) = self.behind.range((from, 0)..).next() else { return true };
            if next >= compact_revision {
                return true;
            }

            self.work.add(1);
            self.behind.remove(&(next, slot));
            let watcher = self.watchers[slot as usize].as_mut().expect("a lagging watcher");
            watcher.state = WatcherState::Compacted { compact_revision };
            self.index.remove(&watcher.range, slot);

            let serial = watcher.serial;
            let stream_id = watcher.stream;
            let stream = self.stream(stream_id);
            stream.outbox.push_back(Outgoing::End(slot, serial));
            stream.wake();
        }
        false
    }

    /// The entries of `behind` that may join a step of about `changes` changes from `from` on, and
    /// the last revision that the step may cover.
    fn watchers_near(&self, from: i64, changes: usize) -> (Vec<(i64, Slot)>, i64) {
        let end = from.saturating_add_unsigned(changes.max(1) as u64);
        let nearby = self.behind.range((from, 0)..(end, 0)).take(STEP_WATCHERS_MAX.get());

        // A step that skips changes can cover many revisions. It ends where the next watcher
        // waits, so that they share the following steps.
        let to = self.next_behind(end).map_or(self.revision, |next| next - 1);
        (nearby.copied().collect(), to)
    }

    /// Takes the `nearby` watchers that need a revision up to `last` out of `behind`.
    fn take_watchers(&mut self, nearby: &[(i64, Slot)], last: i64) -> Vec<Slot> {
        let taken = &nearby[..nearby.partition_point(|(next, _)| *next <= last)];
        for entry in taken {
            self.behind.remove(entry);
        }
        taken.iter().map(|(_, slot)| *slot).collect()
    }

    /// Indexes the watchers of a step. The hub's own index would also return all synced watchers.
    fn index_of(&self, slots_in_step: &[Slot]) -> RangeIndex {
        self.work.add(slots_in_step.len());
        let mut index = RangeIndex::default();
        for &slot in slots_in_step {
            index.insert(&self.watcher(slot).range, slot);
        }
        index
    }

    /// Reads the previous values that the watchers in `slots_in_step` need for one large revision.
    ///
    /// A watcher whose values can't be read in this call is removed from `slots_in_step`, and tries
    /// again later. Nothing is read for a watcher that needs more than `bytes_max`: its events are
    /// queued as incomplete, and it is canceled when they are due to be sent.
    fn read_previous_values<H: History + ?Sized>(
        &mut self,
        history: &H,
        revision: &mut Revision,
        slots_in_step: &mut Vec<Slot>,
        bytes_max: usize,
    ) {
        let matches = Matches::find(&revision.changes, &self.index_of(slots_in_step), &self.work);
        let changes = Arc::make_mut(&mut revision.changes);
        let visits_max = changes.len() * PREV_PASSES_MAX.get();
        let mut reader = PrevReader { history, changes, bytes_max, read_bytes: 0 };

        let mut visits = 0;
        let mut outcomes = BTreeMap::new();
        let mut postponed = BTreeSet::new();
        for (slot, positions) in &matches.watchers {
            let watcher = self.watcher(*slot);
            if !watcher.prev_kv || !watcher.needs_from_history(revision.main) {
                continue;
            }

            // Watchers that need the same values share one attempt.
            let cache_key = (
                positions.start,
                positions.end,
                watcher.passes_filter(false),
                watcher.passes_filter(true),
            );
            let is_ready = *outcomes.entry(cache_key).or_insert_with(|| {
                if visits >= visits_max {
                    return false;
                }
                visits += positions.len();
                reader.read(watcher, &matches.hits(positions))
            });
            if !is_ready {
                postponed.insert(*slot);
                self.behind.insert((watcher.next, *slot));
            }
        }

        slots_in_step.retain(|slot| !postponed.contains(slot));
    }

    /// Queues the events of `revisions`, which end at `last`, for the given watchers. Stops after
    /// about `items_max` (watcher, revision) pairs and returns the last revision queued.
    fn queue_revisions(
        &mut self,
        revisions: &[Revision],
        last: i64,
        slots_in_step: &[Slot],
        items_max: usize,
    ) -> i64 {
        let index = self.index_of(slots_in_step);
        let mut items = 0;
        for Revision { main, changes } in revisions {
            let matches = Matches::find(changes, &index, &self.work);
            for (slot, positions) in &matches.watchers {
                let watcher = self.watcher(*slot);
                if watcher.needs_from_history(*main)
                    && let Some(item) = matches.item(watcher, positions, *main, changes)
                {
                    self.offer(*slot, item);
                }
            }

            items += matches.watchers.len();
            if items >= items_max {
                return *main;
            }
        }
        last
    }

    /// Updates the positions of the watchers in a step. A watcher that has caught up becomes
    /// synced.
    fn finish_step(&mut self, slots_in_step: &[Slot], last_queued: i64) {
        for &slot in slots_in_step {
            let watcher = self.watchers[slot as usize].as_mut().expect("steps remove no watchers");
            if watcher.state != WatcherState::Behind {
                // The stream's queue filled up during this step, and `offer` has set the position.
                assert!(watcher.state == WatcherState::Parked, "{:?} after a step", watcher.state);
                continue;
            }
            watcher.next = watcher.next.max(last_queued + 1);
            if watcher.next > self.revision {
                watcher.state = WatcherState::Synced;
            } else {
                self.behind.insert((watcher.next, slot));
            }
        }
    }
}

/// Reads the previous values of one revision's changes, within the limits of a step.
struct PrevReader<'a, H: ?Sized> {
    history: &'a H,
    changes: &'a mut [Change],
    /// See `StepBudget::prev_bytes`.
    bytes_max: usize,
    read_bytes: usize,
}

impl<H: History + ?Sized> PrevReader<'_, H> {
    /// Reads the values that a watcher needs. Returns false if the watcher must try again later.
    fn read(&mut self, watcher: &Watcher, hits: &Hits) -> bool {
        let PrevReader { history, changes, bytes_max, read_bytes } = self;
        let wanted: Vec<usize> =
            hits.indexes().filter(|index| watcher.passes_filter(changes[*index].deleted)).collect();
        let bytes: usize = wanted.iter().map(|index| changes[*index].cold_prev_bytes()).sum();
        // The watcher is over its limit. It proceeds without the values, and is then canceled.
        if bytes > *bytes_max {
            return true;
        }

        // The first watcher may exceed the per-step limit, or it would never make progress.
        if bytes > 0 && *read_bytes > 0 && *read_bytes + bytes > READ_BYTES_MAX.get() {
            return false;
        }
        *read_bytes += bytes;

        // Continue after a failure, so that all values are fetched from disk together.
        let mut is_complete = true;
        for index in wanted {
            is_complete &= history.complete(&mut changes[index]).is_ok();
        }
        is_complete
    }
}
