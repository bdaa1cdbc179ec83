//! Checks the invariants that `Stream` and `Watcher` document.

use super::stream::Stream;
use super::watcher::{Watcher, WatcherState};

/// Streams with more than this many watchers and queued items are too expensive to check.
const CHECKED_MAX: usize = 32;

impl Stream {
    /// If debug assertions are enabled, checks the queues of this stream and its watchers. Called
    /// whenever the hub enqueues or dequeues events.
    pub(super) fn debug_assert_invariants(&self, watchers: &[Option<Watcher>]) {
        if !cfg!(debug_assertions) || self.ids.len() + self.queued > CHECKED_MAX {
            return;
        }

        let mut queued = 0;
        let mut uncounted = 0;
        let mut queued_bytes = 0;
        let mut unsynced = 0;
        for slot in self.ids.values() {
            let watcher = watchers[*slot as usize].as_ref().expect("each ID has a watcher");
            let pending = watcher.pending.iter();
            queued += pending.len();
            uncounted += pending.clone().filter(|item| item.waits_for_disk).count();
            queued_bytes += watcher.pending_bytes;
            unsynced += usize::from(watcher.state != WatcherState::Synced);
            assert_eq!(
                watcher.pending_bytes,
                pending.clone().map(|item| item.charged_bytes).sum::<usize>()
            );

            let is_ordered =
                pending.is_sorted_by(|earlier, later| earlier.revision < later.revision);
            assert!(is_ordered, "a watcher would get a revision twice, or out of order");
            assert_eq!(self.parked.contains(slot), watcher.state == WatcherState::Parked);

            let loading = self.loading.as_ref().map(|loading| &loading.watcher);
            let waiting = self.held.iter().chain(&self.cold).chain(&self.refused).chain(loading);
            let turns = self.turns.iter().chain(waiting);
            let turns = turns.filter(|turn| turn.serial == watcher.serial).count();
            assert_eq!(turns, usize::from(watcher.has_turn), "send queue count mismatch");
            assert!(watcher.has_turn || !watcher.is_announced || !watcher.has_output());
        }
        assert_eq!((queued, uncounted), (self.queued, self.uncounted));
        assert_eq!(queued_bytes, self.queued_bytes);
        assert!(unsynced <= self.progress_blockers, "progress would cover a lagging watcher");
    }
}
