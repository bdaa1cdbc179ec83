//! Checks the invariants that `Hub`, `Stream` and `Watcher` document.

use super::hub::Hub;
use super::stream::{Control, Stream};
use super::watcher::{Watcher, WatcherState};

/// A hub or stream with more than this many streams, watchers or items is too expensive to check.
const CHECKED_MAX: usize = 32;

impl Hub {
    /// If debug assertions are enabled, compares the hub's counts and lists with its watchers and
    /// streams. Called when watchers are created or removed, and after events were queued.
    pub(super) fn debug_assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.watchers.len() + self.streams.len() > CHECKED_MAX {
            return;
        }

        self.assert_watchers();
        self.assert_streams();
    }

    fn assert_watchers(&self) {
        let mut count = 0;
        let mut behind = 0;
        let mut starting = 0;
        let mut indexed = 0;
        for (slot, watcher) in (0..).zip(&self.watchers) {
            let Some(watcher) = watcher else { continue };
            count += 1;
            indexed += usize::from(!matches!(watcher.state, WatcherState::Compacted { .. }));

            if watcher.state == WatcherState::Behind {
                behind += 1;
                assert!(self.behind.contains(&(watcher.next, slot)), "lost at {}", watcher.next);
            }
            if watcher.start > self.revision {
                starting += 1;
                assert!(self.starting.contains(&(watcher.start, slot)), "{slot} would not start");
            }
            if let Some(last) = watcher.pending.back() {
                let is_synced = watcher.state == WatcherState::Synced;
                assert!(is_synced || last.revision < watcher.next, "{} repeats", last.revision);
            }
        }
        assert_eq!(count, self.watcher_count);
        assert_eq!(count + self.free_watchers.len(), self.watchers.len());
        assert_eq!((behind, starting), (self.behind.len(), self.starting.len()));

        let mut listed = 0;
        self.index.for_each(&mut |_, _, slots| listed += slots.len());
        assert_eq!(listed, indexed, "the index must have all watchers but the compacted ones");
    }

    fn assert_streams(&self) {
        let mut count = 0;
        let mut watcher_count = 0;
        let mut queued_bytes = 0;
        let mut timers = 0;
        for (id, stream) in (0..).zip(&self.streams) {
            let Some(stream) = stream else { continue };
            count += 1;
            watcher_count += stream.ids.len();
            queued_bytes += stream.queued_bytes;
            self.assert_watchers_of(id, stream);
            stream.assert_control();

            if let Some(at) = stream.progress_at {
                timers += 1;
                assert!(self.timers.contains(&(at, id)), "stream {id} has lost its timer");
            } else if stream.progress_watchers > 0 {
                assert!(self.closed_streams.contains(&id), "stream {id} needs a timer");
            }
        }
        assert_eq!(count, self.stream_count + self.closed_streams.len());
        assert_eq!(count + self.free_streams.len(), self.streams.len());
        assert_eq!((watcher_count, queued_bytes), (self.watcher_count, self.queued_bytes));
        assert_eq!(timers, self.timers.len());
    }

    /// Recomputes a stream's sums over its watchers.
    fn assert_watchers_of(&self, id: u32, stream: &Stream) {
        let mut range_bytes = 0;
        let mut parked = 0;
        let mut progress_blockers = 0;
        let mut progress_watchers = 0;
        let loading = stream.loading.as_ref().map(|loading| loading.watcher.serial);
        for (watch_id, slot) in &stream.ids {
            let watcher = self.watcher(*slot);
            assert_eq!((watcher.stream, watcher.id), (id, *watch_id));
            assert_eq!(watcher.loading_from.is_some(), loading == Some(watcher.serial));

            range_bytes += watcher.range.bytes();
            parked += usize::from(watcher.state == WatcherState::Parked);
            progress_blockers += usize::from(watcher.state != WatcherState::Synced);
            progress_blockers += usize::from(watcher.start > self.revision);
            progress_watchers += usize::from(watcher.progress_notify);
        }
        assert_eq!((range_bytes, parked), (stream.range_bytes, stream.parked.len()));
        assert_eq!(progress_blockers, stream.progress_blockers);
        assert_eq!(progress_watchers, stream.progress_watchers);
    }
}

impl Stream {
    /// Recounts the kinds of control responses.
    fn assert_control(&self) {
        if self.control.len() > CHECKED_MAX {
            return;
        }

        let mut replies = 0;
        let mut progress = 0;
        for control in &self.control {
            match control {
                Control::Created(..) | Control::Reply(_) => replies += 1,
                Control::Progress => progress += 1,
                Control::WatcherProgress(_) => {}
            }
        }
        assert_eq!((replies, progress), (self.replies, self.progress_requests.len()));
    }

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
