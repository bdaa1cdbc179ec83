//! Decides which events a stream may queue, and moves watchers between their states.

use super::hub::{Hub, StreamId};
use super::options::HubOptions;
use super::ranges::Slot;
use super::stream::WatcherRef;
use super::watcher::{Item, WatcherState};

impl Hub {
    /// Queues an item for a watcher, or parks the watcher if its stream is full.
    pub(super) fn offer(&mut self, slot: Slot, mut item: Item) {
        let watcher = self.watcher(slot);
        if watcher.state == WatcherState::Synced {
            let is_waiting = watcher.pending.back().is_some_and(|last| last.waits_for_disk);
            item.waits_for_disk =
                item.has_cold_values || is_waiting || watcher.loading_from.is_some();
        } else {
            // The history keeps these events, so there is no use in queuing more than can be sent.
            item.charged_bytes = item.charged_bytes.max(item.size_bytes);
        }
        if !self.has_space_for(slot, &item) {
            return self.set_state(slot, WatcherState::Parked, item.revision);
        }

        let watcher = self.watchers[slot as usize].as_mut().expect("a watcher with hits");
        let stream = self.streams[watcher.stream as usize].as_mut().expect("the stream is open");
        stream.queued += 1;
        stream.uncounted += usize::from(item.waits_for_disk);
        stream.queued_bytes += item.charged_bytes;
        self.queued_bytes += item.charged_bytes;
        watcher.pending_bytes += item.charged_bytes;
        watcher.pending.push_back(item);
        self.schedule(slot);
    }

    fn has_space_for(&self, slot: Slot, item: &Item) -> bool {
        let watcher = self.watcher(slot);
        let stream = self.streams[watcher.stream as usize].as_ref().expect("the stream is open");
        // The last item may exceed the byte limit, or a large revision could never be sent.
        let HubOptions { queue_items, queue_items_per_watcher, .. } = self.options;
        let items = stream.queued - stream.uncounted;
        let items_max = queue_items + queue_items_per_watcher * stream.ids.len();
        let bytes = stream.queued_bytes + stream.sending_bytes;
        (item.waits_for_disk || !stream.is_full_for(watcher.pending.len(), items, items_max))
            && !stream.is_full_for(watcher.pending_bytes, bytes, self.queue_bytes())
    }

    /// The current per-stream queue limit, in bytes.
    fn queue_bytes(&self) -> usize {
        let HubOptions { queue_bytes, all_queues_bytes, .. } = self.options;
        // See `limit_memory`.
        let queue_bytes = queue_bytes.min(all_queues_bytes / 2);
        if self.queued_bytes < all_queues_bytes {
            return queue_bytes;
        }

        let share = all_queues_bytes / self.stream_count.max(1);
        // A tiny queue would be full after one watcher, so each watcher of the stream would have to
        // read the same revision from history separately.
        let floor = queue_bytes.div_ceil(64);
        share.max(floor).min(queue_bytes)
    }

    /// Empties queues if all together exceed their limit. It frees half of the limit, so that
    /// the pass over all streams is rare. A stream within an equal share of that half is spared.
    pub(super) fn limit_memory(&mut self) {
        if self.memory.limited_bytes() <= self.options.all_queues_bytes {
            return;
        }

        let target_bytes = self.options.all_queues_bytes / 2;
        let share_bytes = target_bytes / self.streams.len();
        self.work.add_sequential(self.streams.len());
        let mut holders = Vec::new();
        for (id, stream) in (0..).zip(&self.streams) {
            if let Some(stream) = stream
                && stream.queued_bytes > share_bytes
            {
                holders.push((stream.last_read, StreamId(id)));
            }
        }

        holders.sort_unstable();
        // One stream must make progress. Its own limit is the other half.
        holders.pop();
        for (_, id) in holders {
            self.empty_queue(id);
            if self.memory.limited_bytes() <= target_bytes {
                return;
            }
        }
    }

    /// Parks each watcher at its first queued event. The reader resumes them when it next polls.
    fn empty_queue(&mut self, id: StreamId) {
        let slots = Vec::from_iter(self.stream(id.0).ids.values().copied());
        self.work.add(slots.len());
        for slot in slots {
            if let Some(first) = self.drop_pending(slot) {
                self.rewind(slot, WatcherState::Parked, first);
            }
        }
    }

    /// Gives a watcher a turn on its stream, if it has something to send and no turn yet.
    pub(super) fn schedule(&mut self, slot: Slot) {
        let watcher = self.watchers[slot as usize].as_mut().expect("the watcher exists");
        let stream = self.streams[watcher.stream as usize].as_mut().expect("the stream is open");
        if watcher.is_announced && !watcher.has_turn && watcher.has_output() {
            watcher.has_turn = true;
            stream.turns.push_back(WatcherRef { slot, serial: watcher.serial });
            self.ready_readers.extend(stream.waker.take());
        }
        stream.debug_assert_invariants(&self.watchers);
    }

    /// Removes a watcher's first `count` items from the queue.
    pub(super) fn dequeue(&mut self, slot: Slot, count: usize) {
        let watcher = self.watchers[slot as usize].as_mut().expect("the watcher exists");
        let stream = self.streams[watcher.stream as usize].as_mut().expect("the stream is open");
        for item in watcher.pending.drain(..count) {
            stream.queued -= 1;
            stream.uncounted -= usize::from(item.waits_for_disk);
            stream.queued_bytes -= item.charged_bytes;
            self.queued_bytes -= item.charged_bytes;
            watcher.pending_bytes -= item.charged_bytes;
        }

        // Only the items are charged, so the space for a past burst must not stay allocated.
        if watcher.pending.capacity() > 4 * (watcher.pending.len() + 1) {
            watcher.pending.shrink_to(2 * watcher.pending.len());
        }
    }

    /// Drops a watcher's pending items without sending them. Returns the revision of the first.
    pub(super) fn drop_pending(&mut self, slot: Slot) -> Option<i64> {
        let watcher = self.watcher(slot);
        let first = watcher.pending.front()?.revision;
        let count = watcher.pending.len();

        self.stream(watcher.stream).drop_events_from(first);
        self.dequeue(slot, count);
        Some(first)
    }

    /// Moves a watcher back to the `first` of the events that it has dropped.
    pub(super) fn rewind(&mut self, slot: Slot, state: WatcherState, first: i64) {
        let watcher = self.watchers[slot as usize].as_mut().expect("the watcher exists");
        if matches!(watcher.state, WatcherState::Compacted { .. }) {
            // It is still canceled, but must not report progress beyond the dropped events.
            watcher.next = first;
        } else {
            self.set_state(slot, state, first);
        }
    }

    /// Resumes watchers that were parked on a full queue, once the queue is half empty.
    pub(super) fn unpark(&mut self, id: StreamId) {
        let bytes_max = self.queue_bytes();
        let items_max = self.options.queue_items;
        let stream = self.stream(id.0);
        let has_space = stream.queued - stream.uncounted <= items_max / 2
            && stream.queued_bytes + stream.sending_bytes <= bytes_max / 2;
        if has_space {
            self.unpark_if(id, |_| true);
        }
    }

    /// Resumes the parked watchers that have sent everything. Call this when the stream has nothing
    /// to send: its queue may stay more than half full while another watcher waits for the disk.
    pub(super) fn unpark_drained(&mut self, id: StreamId) {
        self.unpark_if(id, |pending_items| pending_items == 0);
    }

    fn unpark_if(&mut self, id: StreamId, is_due: impl Fn(usize) -> bool) {
        let parked = Vec::from_iter(self.stream(id.0).parked.iter().copied());
        self.work.add(parked.len());
        for slot in parked {
            let watcher = self.watcher(slot);
            if is_due(watcher.pending.len()) {
                self.set_state(slot, WatcherState::Behind, watcher.next);
            }
        }
    }

    /// Changes a watcher's state and position, and updates the lists and counts that depend on
    /// them.
    pub(super) fn set_state(&mut self, slot: Slot, state: WatcherState, next: i64) {
        let watcher = self.watchers[slot as usize].as_mut().expect("the watcher exists");
        let stream = self.streams[watcher.stream as usize].as_mut().expect("the stream is open");

        match watcher.state {
            WatcherState::Synced => stream.progress_blockers += 1,
            WatcherState::Behind => {
                assert!(self.behind.remove(&(watcher.next, slot)), "lost at {}", watcher.next);
            }
            WatcherState::Parked => assert!(stream.parked.remove(&slot), "lost while parked"),
            WatcherState::Compacted { .. } => {}
        }

        watcher.state = state;
        watcher.next = next;
        match state {
            WatcherState::Synced => self.ready_readers.extend(stream.unblock_progress()),
            WatcherState::Behind => _ = self.behind.insert((next, slot)),
            WatcherState::Parked => _ = stream.parked.insert(slot),
            WatcherState::Compacted { .. } => self.index.remove(&watcher.range, slot),
        }
    }
}
