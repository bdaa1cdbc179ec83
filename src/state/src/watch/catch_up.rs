//! Catches up lagging watchers from history, in bounded steps.

use super::history::{History, Revision, STRETCH_BYTES_MAX};
use super::hub::Hub;
use super::ranges::Slot;
use super::stream::Outgoing;
use super::watcher::WatcherState;
use detcd_env::Threshold;
use std::sync::Arc;

/// The maximum number of watchers that one call of `Hub::catch_up` serves.
const STEP_WATCHERS_MAX: Threshold = Threshold::new("catch-up/step-watchers-max", 4096, 1);

/// Up to this many watchers are matched against each change by a linear scan. With more, the range
/// index is used.
const COMPARE_MAX: Threshold = Threshold::new("catch-up/compare-max", 8, 1);
/// The default of `StepBudget::items`.
const STEP_ITEMS: Threshold = Threshold::new("catch-up/step-items", 20_000, 1);

/// Limits for one call of `Hub::catch_up`.
#[derive(Clone, Copy, Debug)]
pub struct StepBudget {
    /// The maximum number of changes to read from history.
    pub changes: usize,
    /// The maximum number of items to queue, where an item is one revision's events for one
    /// watcher. The current revision is always completed, even if that exceeds the limit.
    pub items: usize,
    /// The maximum bytes of previous values to read for one watcher and one revision. A watcher
    /// that needs more is canceled.
    pub prev_bytes: usize,
}

impl Default for StepBudget {
    fn default() -> StepBudget {
        StepBudget { changes: 1000, items: STEP_ITEMS.get(), prev_bytes: usize::MAX }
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

    /// Performs one bounded step, which reads part of the history and queues it for all watchers
    /// that need it. Returns whether more work remains.
    ///
    /// The steps alternate between the watcher that is farthest behind and the one that is least
    /// behind, so that neither has to wait while the other reads a million revisions. Other
    /// watchers join a step if it contains their next revision.
    ///
    /// If a value can't be read now, the call returns false, and the caller must retry later.
    pub fn catch_up<H: History + ?Sized>(&mut self, history: &H, budget: StepBudget) -> bool {
        self.end_compacted(history.compact_revision());
        self.newest_first = !self.newest_first;
        let pick = if self.newest_first { self.behind.last() } else { self.behind.first() };
        let Some(&(from, _)) = pick else { return false };
        assert!(from <= self.revision, "behind at {from}, published {}", self.revision);

        let revisions = history.history(from, self.revision, budget.changes);
        let Ok(mut revisions) = revisions else { return false };
        let last = revisions.last().map_or(self.revision, |revision| revision.main);
        let mut slots_in_step = self.take_watchers(from, last);

        // A revision with many previous values on disk is returned alone, without those values.
        if let [only] = &mut revisions[..]
            && only.changes.iter().any(|change| change.prev_is_cold)
        {
            self.read_previous_values(history, only, &mut slots_in_step, budget.prev_bytes);
            if slots_in_step.is_empty() {
                return false;
            }
        }

        let last_queued = self.queue_revisions(&revisions, last, &slots_in_step, budget.items);
        self.finish_step(&slots_in_step, last_queued);
        self.is_behind()
    }

    /// Cancels watchers whose next revision has been compacted. Their pending events are delivered
    /// first.
    fn end_compacted(&mut self, compact_revision: i64) {
        while let Some(&(next, slot)) = self.behind.first() {
            if next >= compact_revision {
                break;
            }
            self.behind.pop_first();
            let watcher = self.watchers[slot as usize].as_mut().expect("a lagging watcher");
            watcher.state = WatcherState::Compacted { compact_revision };
            self.index.remove(&watcher.range, slot);

            let serial = watcher.serial;
            let stream_id = watcher.stream;
            let stream = self.stream(stream_id);
            stream.outbox.push_back(Outgoing::End(slot, serial));
            stream.wake();
        }
    }

    /// Selects the watchers for a step over the revisions `from..=last`, and takes them out of
    /// `behind`.
    fn take_watchers(&mut self, from: i64, last: i64) -> Vec<Slot> {
        let within = self.behind.range((from, 0)..=(last, Slot::MAX));
        let taken: Vec<(i64, Slot)> = within.take(STEP_WATCHERS_MAX.get()).copied().collect();
        for &(next, slot) in &taken {
            self.behind.remove(&(next, slot));
            let watcher = self.watchers[slot as usize].as_mut().expect("a lagging watcher");
            watcher.in_step = true;
        }
        taken.into_iter().map(|(_, slot)| slot).collect()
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
        let mut touched = Vec::new();
        self.find_hits(revision, slots_in_step, &mut touched);
        let changes = Arc::make_mut(&mut revision.changes);

        let mut read_bytes = 0;
        for slot in touched {
            let watcher = self.watchers[slot as usize].as_mut().expect("a watcher with hits");
            let hits = std::mem::take(&mut watcher.hits);
            if !watcher.prev_kv {
                continue;
            }
            let bytes: usize =
                hits.iter().map(|hit| history.missing_bytes(&changes[*hit as usize])).sum();
            if bytes > bytes_max {
                continue;
            }

            // The first watcher may exceed the per-step limit, or it would never make progress.
            let mut is_complete =
                bytes == 0 || read_bytes == 0 || read_bytes + bytes <= STRETCH_BYTES_MAX.get();
            if is_complete {
                read_bytes += bytes;
                // Continue after a failure, so that all values are fetched from disk together.
                for hit in hits {
                    is_complete &= history.complete(&mut changes[hit as usize]).is_ok();
                }
            }
            if !is_complete {
                watcher.in_step = false;
                self.behind.insert((watcher.next, slot));
            }
        }

        slots_in_step.retain(|slot| {
            self.watchers[*slot as usize].as_ref().is_some_and(|watcher| watcher.in_step)
        });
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
        let mut items = 0;
        let mut touched = std::mem::take(&mut self.touched);
        let mut last_queued = last;
        for revision in revisions {
            self.find_hits(revision, slots_in_step, &mut touched);
            items += touched.len();
            for slot in touched.drain(..) {
                self.offer(slot, revision.main, &revision.changes);
            }
            if items >= items_max {
                last_queued = revision.main;
                break;
            }
        }
        self.touched = touched;
        last_queued
    }

    /// Records which of a revision's changes match each watcher in the step, and adds watchers with
    /// any match to `touched`.
    fn find_hits(&mut self, revision: &Revision, slots_in_step: &[Slot], touched: &mut Vec<Slot>) {
        let watchers = &mut self.watchers;
        for (index, change) in revision.changes.iter().enumerate() {
            let index = u32::try_from(index).expect("fewer than 2^32 changes in a revision");
            let key = &change.kv.key;

            // For a few watchers, testing each range is cheaper than searching the index.
            if slots_in_step.len() <= COMPARE_MAX.get() {
                for &slot in slots_in_step {
                    let watcher = watchers[slot as usize].as_mut().expect("an indexed watcher");
                    if watcher.needs_from_history(revision.main)
                        && watcher.range.contains(key)
                        && watcher.wants(change)
                    {
                        watcher.add_hit(index, slot, touched);
                    }
                }
                continue;
            }

            self.index.for_key(key, &mut |slots| {
                for &slot in slots {
                    let watcher = watchers[slot as usize].as_mut().expect("an indexed watcher");
                    if watcher.needs_from_history(revision.main) && watcher.wants(change) {
                        watcher.add_hit(index, slot, touched);
                    }
                }
            });
        }
    }

    /// Updates the positions of the watchers in a step. A watcher that has caught up becomes
    /// synced.
    fn finish_step(&mut self, slots_in_step: &[Slot], last_queued: i64) {
        for &slot in slots_in_step {
            let watcher = self.watchers[slot as usize].as_mut().expect("steps remove no watchers");
            watcher.in_step = false;
            if watcher.state != WatcherState::Behind {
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
