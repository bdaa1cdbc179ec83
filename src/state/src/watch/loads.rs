//! Reads the values that queued events lack, because they are on disk.
//!
//! Neither publishing nor catching up reads the disk. The reader of a stream does, just before it
//! sends the events, so a slow disk delays only the watchers that need it. They keep their place
//! in the queue meanwhile. A stream has one load at a time, which covers one response.

use super::hub::{Hub, StreamId};
use super::stream::{Loading, WatcherRef};
use super::watcher::{Batch, WatcherState};
use crate::mvcc::Store;
use crate::mvcc::events::Events;
use detcd_proto::{Error, Result};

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
    /// Pass the outcome to `finish_load`.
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

            let events = self.watcher(next.slot).events(batch);
            self.work.add_sequential(batch.size.keys);
            self.stream(id.0).loading = Some(Loading { watcher: next, batch, events: None });
            return Some(Load { watcher: next, events });
        }
        None
    }

    /// Whether a watcher of the stream needs a load, and no other response is partly done.
    pub fn can_start_load(&mut self, id: StreamId) -> bool {
        let stream = self.stream(id.0);
        !stream.cold.is_empty() && stream.loading.is_none() && stream.fragments.is_empty()
    }

    /// The size of the events that the stream is loading, or has loaded and not sent.
    pub fn loading_bytes(&mut self, id: StreamId) -> usize {
        self.stream(id.0).loading.as_ref().map_or(0, |loading| loading.batch.size.bytes)
    }

    /// Ends a load, whose events are sent next if it has succeeded. After `Compacted`, the watcher
    /// returns to the history, where it is usually canceled. After any other error, it tries again
    /// once the other watchers have had their turn.
    pub fn finish_load(&mut self, id: StreamId, load: Load, outcome: Result<()>) {
        let stream = self.stream(id.0);
        let Some(loading) = &mut stream.loading else { return };
        if loading.watcher != load.watcher {
            // The watcher was canceled meanwhile.
            return;
        }

        match outcome {
            Ok(()) => {
                loading.events = Some(load.events.finish());
                loading.batch.queued_bytes = loading.batch.size.bytes;
            }
            Err(Error::Compacted) => self.rewind(id, load.watcher),
            Err(_) => {
                stream.loading = None;
                stream.cold.push_back(load.watcher);
            }
        }
    }

    /// Makes a watcher read its pending events from the history again.
    fn rewind(&mut self, id: StreamId, WatcherRef { slot, .. }: WatcherRef) {
        let first = self.drop_pending(slot).expect("a load has pending items");
        if !matches!(self.watcher(slot).state, WatcherState::Compacted { .. }) {
            self.set_state(slot, WatcherState::Behind, first);
        }
        self.end_turn(slot);
        self.unpark(id);
    }
}
