//! Chooses and builds the next response of a stream.

use super::hub::{Hub, StreamId};
use super::ranges::Slot;
use super::stream::{Control, WatcherRef};
use super::watcher::{Batch, WatcherState};
use detcd_proto::etcdserverpb::WatchResponse;
use detcd_proto::mvccpb::Event;
use std::task::Waker;

/// The next events must wait until memory is reserved for them.
struct NoMemory;

/// The outcome of looking for a response in one of a stream's queues.
type Next = Result<Option<WatchResponse>, NoMemory>;

impl Hub {
    /// Returns a stream's next response, or registers `waker` if none is ready. Events may then
    /// still be waiting for `start_load`.
    ///
    /// Events are dequeued only if `has_memory` returns true. Otherwise the result is `None`, and
    /// the caller must poll again once memory is available.
    pub fn poll_next(
        &mut self,
        id: StreamId,
        waker: &Waker,
        has_memory: &mut dyn FnMut(Batch) -> bool,
    ) -> Option<WatchResponse> {
        let response = self.next_if(id, has_memory);
        if response.is_none() {
            let stream = self.stream(id.0);
            match &mut stream.waker {
                Some(known) => known.clone_from(waker),
                none => *none = Some(waker.clone()),
            }
        }
        response
    }

    /// The next response of a stream, if there is one.
    ///
    /// Only the header's revision is set. All of the watcher's events up to that revision are in
    /// this response or an earlier one.
    pub fn next(&mut self, id: StreamId) -> Option<WatchResponse> {
        self.next_if(id, &mut |_| true)
    }

    fn next_if(
        &mut self,
        id: StreamId,
        has_memory: &mut dyn FnMut(Batch) -> bool,
    ) -> Option<WatchResponse> {
        let stream = self.stream(id.0);
        stream.is_reader_waiting = false;
        if let Some(fragment) = stream.fragments.pop_front() {
            return Some(fragment);
        }

        // The reader is polling again, so the last response no longer counts against the queue.
        if std::mem::take(&mut stream.sending_bytes) > 0 {
            self.unpark(id);
        }

        let response = self.next_response(id, has_memory).ok()?;
        if response.is_none() {
            self.stream(id.0).is_reader_waiting = true;
            self.unpark_drained(id);
        }
        response
    }

    /// Works through the stream's queues until an entry yields a response.
    fn next_response(&mut self, id: StreamId, has_memory: &mut dyn FnMut(Batch) -> bool) -> Next {
        let revision = self.revision;
        let streak_max = self.options.queue_replies;
        loop {
            let stream = self.stream(id.0);
            stream.queue_progress(revision);

            // A client that keeps sending requests must still get its events.
            if stream.control_streak < streak_max
                && let Some(control) = stream.pop_control()
            {
                stream.control_streak += 1;
                match self.control_response(id, control) {
                    Some(response) => return Ok(Some(response)),
                    None => continue,
                }
            }

            stream.control_streak = 0;
            if let Some(response) = self.next_events(id, has_memory)? {
                return Ok(Some(response));
            }
            if !self.stream(id.0).has_sendable_control() {
                return Ok(None);
            }
        }
    }

    fn control_response(&mut self, id: StreamId, control: Control) -> Option<WatchResponse> {
        match control {
            Control::Created(created, response) => {
                if let Some(watcher) = self.find(created) {
                    watcher.is_announced = true;
                    self.schedule(created.slot);
                }
                Some(*response)
            }
            Control::Reply(response) => Some(*response),
            Control::WatcherProgress(watcher) => self.watcher_progress(id, watcher),
            Control::Progress => self.stream_progress(id),
        }
    }

    /// The events of the finished load, or else those of the next watcher that can send any.
    fn next_events(&mut self, id: StreamId, has_memory: &mut dyn FnMut(Batch) -> bool) -> Next {
        if let Some(loading) = &mut self.stream(id.0).loading
            && loading.events.is_some()
        {
            if !has_memory(loading.batch) {
                return Err(NoMemory);
            }
            let events = loading.events.take().expect("the load has finished");
            let (slot, batch) = (loading.watcher.slot, loading.batch);
            self.stream(id.0).loading = None;
            return Ok(Some(self.send_events(id, slot, batch, events)));
        }

        while let Some(next) = self.stream(id.0).turns.pop_front() {
            if self.find(next).is_some_and(|watcher| watcher.pending.is_empty()) {
                return Ok(Some(self.cancel_compacted(id, next.slot)));
            }

            let Some(batch) = self.next_batch(id, next) else { continue };
            if batch.has_cold_values {
                self.stream(id.0).cold.push_back(next);
            } else if has_memory(batch) {
                let events = self.watcher(next.slot).events(batch).finish();
                return Ok(Some(self.send_events(id, next.slot, batch, events)));
            } else {
                self.stream(id.0).turns.push_front(next);
                return Err(NoMemory);
            }
        }
        Ok(None)
    }

    /// Selects as many complete revisions as fit in one response, or returns `None` if the watcher
    /// has been canceled or must wait for a progress notification.
    pub(super) fn next_batch(&mut self, id: StreamId, next: WatcherRef) -> Option<Batch> {
        let revision_max = self.stream(id.0).sendable_revision();
        let bytes_max = self.options.response_bytes;
        let batch = self.find(next)?.next_batch(bytes_max, revision_max);
        if batch.items == 0 {
            self.stream(id.0).held.push(next);
            return None;
        }
        Some(batch)
    }

    /// Removes a batch from the watcher's pending items, and builds the response for its events.
    fn send_events(
        &mut self,
        id: StreamId,
        slot: Slot,
        batch: Batch,
        events: Vec<Event>,
    ) -> WatchResponse {
        self.dequeue(slot, batch.items);
        self.stream(id.0).sending_bytes = batch.size.bytes;
        self.events += events.len() as u64;
        self.end_turn(slot);
        self.unpark(id);

        let watcher = self.watchers[slot as usize].as_mut().expect("a watcher with a batch");
        watcher.quiet = false;
        let is_too_large = watcher.fragment && batch.size.bytes > self.options.fragment_bytes;
        let response = WatchResponse { events, ..self.response(batch.watch_id, batch.revision) };
        if is_too_large && response.events.len() > 1 {
            return self.split_into_fragments(id, response);
        }
        response
    }

    /// Lets the other watchers go first, since this one may never run out of events.
    pub(super) fn end_turn(&mut self, slot: Slot) {
        self.watchers[slot as usize].as_mut().expect("the watcher exists").has_turn = false;
        self.schedule(slot);
    }

    /// Splits a response into fragments, returning the first and queuing the rest.
    fn split_into_fragments(&mut self, id: StreamId, response: WatchResponse) -> WatchResponse {
        let limit = self.options.fragment_bytes;
        let WatchResponse { header, watch_id, events, .. } = response;
        let stream = self.stream(id.0);
        let empty = WatchResponse { header, watch_id, fragment: true, ..Default::default() };

        let mut current = empty.clone();
        let mut size = 0;
        for event in events {
            let event_size = prost::Message::encoded_len(&event);
            if size + event_size > limit && !current.events.is_empty() {
                stream.fragments.push_back(std::mem::replace(&mut current, empty.clone()));
                size = 0;
            }
            size += event_size;
            current.events.push(event);
        }

        // A cleared flag tells the client that this is the last fragment.
        current.fragment = false;
        stream.fragments.push_back(current);
        stream.fragments.pop_front().expect("at least one fragment was pushed")
    }

    /// Removes a watcher whose next revision has been compacted, and returns the cancel response.
    fn cancel_compacted(&mut self, id: StreamId, slot: Slot) -> WatchResponse {
        let watcher = self.watcher(slot);
        let WatcherState::Compacted { compact_revision } = watcher.state else {
            panic!("watcher {} ends and is {:?}", watcher.id, watcher.state);
        };
        let mut response = self.response(watcher.id, self.revision);
        response.canceled = true;
        response.compact_revision = compact_revision;

        self.remove_watcher(slot);
        self.unpark(id);
        response
    }
}
