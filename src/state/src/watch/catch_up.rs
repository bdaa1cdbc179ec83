//! Catches up lagging watchers from history, in bounded steps. No step reads the disk.

use super::history::{History, Revision, Revisions};
use super::hub::Hub;
use super::interest::Interest;
use super::matches::Matches;
use super::ranges::{RangeIndex, Slot};
use super::watcher::WatcherState;
use crate::mvcc::HistoryQuery;
use detcd_env::Threshold;

/// The maximum number of watchers that one call of `Hub::catch_up` serves.
const STEP_WATCHERS_MAX: Threshold = Threshold::new("catch-up/step-watchers-max", 4096, 1);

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
}

impl Default for StepBudget {
    fn default() -> StepBudget {
        StepBudget { changes: 1000, items: STEP_ITEMS.get() }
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
    /// watchers join a step if their next revision is near its start.
    pub fn catch_up<H: History + ?Sized>(&mut self, history: &H, budget: StepBudget) -> bool {
        let has_more = self.step(history, budget);
        self.limit_memory();
        self.wake_readers();
        self.debug_assert_invariants();
        has_more
    }

    fn step<H: History + ?Sized>(&mut self, history: &H, budget: StepBudget) -> bool {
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
        self.newest_first = !self.newest_first;
        let pick = if self.newest_first { self.behind.last() } else { self.behind.first() };
        let Some(&(from, _)) = pick else { return false };
        assert!(from <= self.revision, "behind at {from}, published {}", self.revision);

        let (nearby, to) = self.watchers_near(from, budget.changes);
        let interest = Interest::of(nearby.iter().map(|(_, slot)| self.watcher(*slot)));
        let select = &|key: &[u8], is_delete| interest.select(key, is_delete);
        let query = HistoryQuery { from, to, max_changes: budget.changes, select };
        let Revisions { selected: revisions, last } = history.history(query);
        let in_step = nearby.iter().take_while(|(next, _)| *next <= last);
        let slots_in_step = Vec::from_iter(in_step.map(|(_, slot)| *slot));

        let last_queued = self.queue_revisions(&revisions, last, &slots_in_step, budget.items);
        self.finish_step(&slots_in_step, last_queued);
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
            self.set_state(slot, WatcherState::Compacted { compact_revision }, next);
            self.schedule(slot);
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
        let to = self.behind.range((end, 0)..).next().map_or(self.revision, |(next, _)| next - 1);
        (nearby.copied().collect(), to)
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
            let (mut matches, watchers) = Matches::find(*main, changes, &index, &self.work);
            items += watchers.len();
            for (slot, positions) in watchers {
                let watcher = self.watcher(slot);
                if watcher.needs_from_history(*main)
                    && let Some(item) = matches.item(watcher, positions, &self.memory)
                {
                    self.offer(slot, item);
                }
            }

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
            let watcher = self.watcher(slot);
            if watcher.state != WatcherState::Behind {
                // The stream's queue filled up during this step, and `offer` has set the position.
                assert!(watcher.state == WatcherState::Parked, "{:?} after a step", watcher.state);
                continue;
            }
            let next = watcher.next.max(last_queued + 1);
            let is_synced = next > self.revision;
            let state = if is_synced { WatcherState::Synced } else { WatcherState::Behind };
            self.set_state(slot, state, next);
        }
    }
}
