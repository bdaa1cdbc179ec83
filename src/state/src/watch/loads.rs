//! Reads the values that queued events lack, because they are on disk.
//!
//! Neither publishing nor catching up reads the disk. The reader of a stream does, just before it
//! sends the events, so a slow disk delays only the watchers that need it. They keep queuing
//! events meanwhile. A stream has one load at a time, which covers one response.

use super::hub::{Hub, StreamId};
use super::ranges::Slot;
use super::stream::{Loading, WatcherRef};
use super::watcher::{Batch, WatcherState};
use crate::mvcc::Store;
use crate::mvcc::events::Events;
use detcd_proto::Result;

/// The events of one response, whose values are read in bounded steps without the hub.
#[derive(Debug)]
pub struct Load {
    watcher: WatcherRef,
    events: Events,
}

impl Load {
    /// Reads values until `budget` is spent, and returns true once all are read.
    ///
    /// # Errors
    /// `Unreadable` if the next values must first be fetched or repaired, and `Compacted` if one of
    /// them is gone.
    pub fn resume(&mut self, store: &Store, budget: &mut usize) -> Result<bool> {
        self.events.read_values(store, budget)
    }
}

impl Hub {
    /// Starts the next load of a stream, unless one is under way or `has_memory` returns false.
    /// The memory must stay reserved until the events are sent. Pass the outcome to `finish_load`.
    pub fn start_load(
        &mut self,
        id: StreamId,
        has_memory: &mut dyn FnMut(Batch) -> bool,
    ) -> Option<Load> {
        while self.can_start_load(id) {
            let next = self.stream(id.0).cold.pop_front()?;
            let Some(batch) = self.next_batch(id, next) else { continue };
            if !has_memory(batch) {
                self.stream(id.0).cold.push_front(next);
                return None;
            }

            let watcher = self.find(next).expect("a watcher with a batch");
            let events = watcher.events(batch);
            watcher.loading_from = watcher.pending.front().map(|item| item.revision);
            self.work.add_sequential(batch.size.keys);
            self.stream(id.0).loading = Some(Loading { watcher: next, batch, events: None });
            self.dequeue(next.slot, batch.items);
            self.unpark(id);
            return Some(Load { watcher: next, events });
        }
        None
    }

    /// Whether a watcher of the stream needs a load, and no other response is partly done.
    pub fn can_start_load(&mut self, id: StreamId) -> bool {
        let stream = self.stream(id.0);
        !stream.cold.is_empty() && stream.loading.is_none() && stream.fragments.is_empty()
    }

    /// Whether the stream is loading events, or has loaded and not sent them. If their watcher is
    /// canceled, this becomes false, and the caller must drop the load.
    pub fn is_loading(&mut self, id: StreamId) -> bool {
        self.stream(id.0).loading.is_some()
    }

    /// Ends a load, whose events are sent next if it has succeeded. Otherwise the watcher returns
    /// to the history, to try again or to be canceled as compacted.
    pub fn finish_load(&mut self, id: StreamId, load: Load, has_succeeded: bool) {
        let loading = self.stream(id.0).loading.as_mut();
        // The watcher may have been canceled meanwhile.
        let Some(loading) = loading.filter(|it| it.watcher == load.watcher) else { return };
        if has_succeeded {
            loading.events = Some(load.events.finish());
            return;
        }

        let slot = load.watcher.slot;
        let first = self.drop_load(slot).expect("the watcher is loading");
        self.drop_pending(slot);
        self.rewind(slot, WatcherState::Behind, first);
        self.end_turn(slot);
        self.unpark(id);
    }

    /// Forgets a watcher's load without sending it. Returns the revision of its first event.
    pub(super) fn drop_load(&mut self, slot: Slot) -> Option<i64> {
        let watcher = self.watchers[slot as usize].as_mut().expect("the watcher exists");
        let first = watcher.loading_from.take()?;
        let stream = self.streams[watcher.stream as usize].as_mut().expect("the stream is open");
        stream.loading = None;
        stream.drop_events_from(first);
        Some(first)
    }
}
