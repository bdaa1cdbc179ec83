//! Brings watchers that are behind up to date from history, in bounded steps.

use super::history::{History, Revision, STRETCH_BYTES_MAX};
use super::hub::Hub;
use super::ranges::Slot;
use super::stream::Turn;
use super::watcher::State;
use detcd_env::Threshold;
use std::sync::Arc;

/// Limit for the watchers that take part in one step.
const STEP_WATCHERS_MAX: Threshold = Threshold::new("catch-up/step-watchers-max", 4096, 1);

/// Up to this many watchers are compared with each change one by one. Beyond that, the index finds
/// the watchers of each change.
const COMPARE_MAX: Threshold = Threshold::new("catch-up/compare-max", 8, 1);

/// Limits for one step.
#[derive(Clone, Copy, Debug)]
pub struct StepBudget {
    /// Limit for the changes read from history.
    pub changes: usize,
    /// Limit for the queued items. The current revision is completed even beyond it.
    pub items: usize,
    /// Limit for the previous values that are read for one watcher and one revision. A watcher
    /// that needs more is cancelled.
    pub prev_bytes: usize,
}

impl Default for StepBudget {
    fn default() -> StepBudget {
        StepBudget { changes: 1000, items: 20_000, prev_bytes: usize::MAX }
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

    /// Makes one bounded step: reads a part of the history and queues it for all watchers that need
    /// it. Returns whether there is more to do.
    ///
    /// The steps alternate between the watcher that is farthest behind and the one that is least
    /// behind. So neither has to wait while the other reads a million revisions. The watcher that
    /// is farthest behind catches up with all others on its way. If a value can't be read, the call
    /// returns false, and the caller has to call again later.
    pub fn catch_up<H: History + ?Sized>(&mut self, history: &H, budget: StepBudget) -> bool {
        self.end_compacted(history.compact_revision());
        self.newest_first = !self.newest_first;
        let pick = if self.newest_first { self.behind.last() } else { self.behind.first() };
        let Some(&(from, _)) = pick else { return false };
        assert!(from <= self.revision, "behind at {from}, published {}", self.revision);

        let stretch = history.history(from, self.revision, budget.changes);
        let Ok(mut stretch) = stretch else { return false };
        let last = stretch.last().map_or(self.revision, |revision| revision.main);
        let mut step = self.take_step(from, last);
        if let [only] = &mut stretch[..]
            && only.changes.iter().any(|change| change.prev_is_cold)
        {
            self.read_previous_values(history, only, &mut step, budget.prev_bytes);
            if step.is_empty() {
                return false;
            }
        }

        let upto = self.hand_out(&stretch, last, &step, budget.items);
        self.finish_step(&step, upto);
        self.is_behind()
    }

    /// Ends the watchers whose next revision is compacted, each after the events that still wait
    /// for it.
    fn end_compacted(&mut self, compact_revision: i64) {
        while let Some(&(next, slot)) = self.behind.first() {
            if next >= compact_revision {
                break;
            }
            self.behind.pop_first();
            let watcher = self.watchers[slot as usize].as_mut().expect("a watcher behind");
            watcher.state = State::Compacted { compact_revision };
            self.index.remove(&watcher.range, slot);
            let (serial, id) = (watcher.serial, watcher.stream);
            let stream = self.stream(id);
            stream.line.push_back(Turn::End(slot, serial));
            stream.wake();
        }
    }

    /// Removes the watchers whose next revision is in this part of the history from the list.
    fn take_step(&mut self, from: i64, last: i64) -> Vec<Slot> {
        let within = self.behind.range((from, 0)..=(last, Slot::MAX));
        let taken: Vec<(i64, Slot)> = within.take(STEP_WATCHERS_MAX.get()).copied().collect();
        for position in &taken {
            self.behind.remove(position);
            let watcher = self.watchers[position.1 as usize].as_mut().expect("a watcher behind");
            watcher.in_step = true;
        }
        taken.into_iter().map(|(_, slot)| slot).collect()
    }

    /// Reads those previous values of a large revision that the watchers of a step need. Watchers
    /// whose values are left for later leave the step. One that needs more than `bytes_max` gets an
    /// incomplete item, and is cancelled when its stream reaches that.
    fn read_previous_values<H: History + ?Sized>(
        &mut self,
        history: &H,
        revision: &mut Revision,
        step: &mut Vec<Slot>,
        bytes_max: usize,
    ) {
        let mut touched = Vec::new();
        self.find(revision, step, &mut touched);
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

            let mut is_complete =
                bytes == 0 || read_bytes == 0 || read_bytes + bytes <= STRETCH_BYTES_MAX.get();
            if is_complete {
                read_bytes += bytes;
                // It goes on after a failure, so that all values are fetched from disk together.
                for hit in hits {
                    is_complete &= history.complete(&mut changes[hit as usize]).is_ok();
                }
            }
            if !is_complete {
                watcher.in_step = false;
                self.behind.insert((watcher.next, slot));
            }
        }

        step.retain(|slot| self.watchers[*slot as usize].as_ref().is_some_and(|it| it.in_step));
    }

    /// Queues a part of the history. Returns the last revision that was queued completely.
    fn hand_out(
        &mut self,
        stretch: &[Revision],
        last: i64,
        step: &[Slot],
        items_max: usize,
    ) -> i64 {
        let mut items = 0;
        let mut touched = std::mem::take(&mut self.touched);
        let mut upto = last;
        for revision in stretch {
            self.find(revision, step, &mut touched);
            items += touched.len();
            for slot in touched.drain(..) {
                self.offer(slot, revision.main, &revision.changes);
            }
            if items >= items_max {
                upto = revision.main;
                break;
            }
        }
        self.touched = touched;
        upto
    }

    /// Notes in each watcher of the step which changes of a revision it gets.
    fn find(&mut self, revision: &Revision, step: &[Slot], touched: &mut Vec<Slot>) {
        for (n, change) in revision.changes.iter().enumerate() {
            let n = u32::try_from(n).expect("fewer than 2^32 changes in a revision");
            let watchers = &mut self.watchers;
            let mut note = |slot: Slot, compare: bool| {
                let watcher = watchers[slot as usize].as_mut().expect("an indexed watcher");
                let owed = watcher.in_step
                    && watcher.state == State::Behind
                    && watcher.next <= revision.main;
                let hit = owed && (!compare || watcher.range.contains(&change.kv.key));
                if hit && watcher.wants(change) {
                    if watcher.hits.is_empty() {
                        touched.push(slot);
                    }
                    watcher.hits.push(n);
                }
            };
            if step.len() <= COMPARE_MAX.get() {
                step.iter().for_each(|&slot| note(slot, true));
            } else {
                let each = &mut |slots: &[Slot]| slots.iter().for_each(|&slot| note(slot, false));
                self.index.for_key(&change.kv.key, each);
            }
        }
    }

    /// Updates the positions of the watchers in a step. A watcher that has caught up becomes
    /// synced.
    fn finish_step(&mut self, step: &[Slot], upto: i64) {
        for &slot in step {
            let watcher = self.watchers[slot as usize].as_mut().expect("no step removes one");
            watcher.in_step = false;
            if watcher.state != State::Behind {
                assert!(watcher.state == State::Parked, "{:?} after a step", watcher.state);
                continue;
            }
            watcher.next = watcher.next.max(upto + 1);
            if watcher.next > self.revision {
                watcher.state = State::Synced;
            } else {
                self.behind.insert((watcher.next, slot));
            }
        }
    }
}
