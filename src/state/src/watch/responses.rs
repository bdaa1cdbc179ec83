//! Chooses and builds the next response of a stream.

use super::hub::{Hub, StreamId};
use super::ranges::Slot;
use super::stream::{Control, Loading, WatcherRef};
use super::watcher::{Batch, WatcherState};
use detcd_proto::etcdserverpb::WatchResponse;
use detcd_proto::mvccpb::Event;
use std::task::Waker;

/// What became of a watcher's turn.
enum Turn {
    Sent(WatchResponse),
    /// The watcher has nothing to send now, and is queued wherever it has to wait.
    Passed,
    /// There is no memory for its response.
    Refused,
}

impl Hub {
    /// Returns a stream's next response, or registers `waker` if none is ready. Events may then
    /// still be waiting for `start_load`.
    ///
    /// Events are dequeued only if `has_memory` returns true. Otherwise other responses may pass
    /// them, and the caller must poll again once memory is available.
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
        self.reads += 1;
        let stream = self.streams[id.0 as usize].as_mut().expect("the stream is open");
        stream.last_read = self.reads;
        if let Some(fragment) = stream.fragments.pop_front() {
            return Some(fragment);
        }

        // The reader is polling again, so the last response no longer counts against the queue.
        if std::mem::take(&mut stream.sending_bytes) > 0 {
            self.unpark(id);
        }

        let response = self.next_response(id, has_memory);
        if response.is_none() {
            self.unpark_drained(id);
        }
        response
    }

    /// Works through the stream's queues until an entry yields a response.
    fn next_response(
        &mut self,
        id: StreamId,
        has_memory: &mut dyn FnMut(Batch) -> bool,
    ) -> Option<WatchResponse> {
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
                    Some(response) => return Some(response),
                    None => continue,
                }
            }

            stream.control_streak = 0;
            if let Some(response) = self.next_events(id, has_memory) {
                return Some(response);
            }
            if !self.stream(id.0).has_sendable_control() {
                return None;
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
    fn next_events(
        &mut self,
        id: StreamId,
        has_memory: &mut dyn FnMut(Batch) -> bool,
    ) -> Option<WatchResponse> {
        if let Some(Loading { watcher, batch, events: Some(events) }) =
            self.stream(id.0).loading.take_if(|loading| loading.events.is_some())
        {
            return Some(self.send_events(id, watcher.slot, batch, events));
        }

        // The caller reserves memory for one response at a time, so only the first refused watcher
        // tries again.
        while let Some(next) = self.stream(id.0).refused.pop_front() {
            match self.take_turn(id, next, has_memory) {
                Turn::Sent(response) => return Some(response),
                Turn::Passed => {}
                Turn::Refused => {
                    self.stream(id.0).refused.push_front(next);
                    break;
                }
            }
        }

        while let Some(next) = self.stream(id.0).turns.pop_front() {
            match self.take_turn(id, next, has_memory) {
                Turn::Sent(response) => return Some(response),
                Turn::Passed => {}
                Turn::Refused => self.stream(id.0).refused.push_back(next),
            }
        }
        None
    }

    fn take_turn(
        &mut self,
        id: StreamId,
        next: WatcherRef,
        has_memory: &mut dyn FnMut(Batch) -> bool,
    ) -> Turn {
        if self.find(next).is_some_and(|watcher| watcher.pending.is_empty() && watcher.has_output())
        {
            return Turn::Sent(self.cancel_compacted(id, next.slot));
        }

        let Some(batch) = self.next_batch(id, next) else { return Turn::Passed };
        if batch.has_cold_values {
            self.stream(id.0).cold.push_back(next);
            return Turn::Passed;
        }
        if !has_memory(batch) {
            return Turn::Refused;
        }

        let events = self.watcher(next.slot).events(batch).finish();
        self.dequeue(next.slot, batch.items);
        Turn::Sent(self.send_events(id, next.slot, batch, events))
    }

    /// Selects as many complete revisions as fit in one response, or returns `None` if the watcher
    /// has been canceled, has lost its queue, or must wait for a progress notification.
    pub(super) fn next_batch(&mut self, id: StreamId, next: WatcherRef) -> Option<Batch> {
        let revision_max = self.stream(id.0).sendable_revision();
        let bytes_max = self.options.response_bytes;
        let watcher = self.find(next)?;
        if watcher.pending.is_empty() {
            self.end_turn(next.slot);
            return None;
        }

        let batch = watcher.next_batch(bytes_max, revision_max);
        if batch.items == 0 {
            self.stream(id.0).held.push(next);
            return None;
        }
        Some(batch)
    }

    /// Builds the response for a batch that has left the queue.
    fn send_events(
        &mut self,
        id: StreamId,
        slot: Slot,
        batch: Batch,
        events: Vec<Event>,
    ) -> WatchResponse {
        let watcher = self.watchers[slot as usize].as_mut().expect("a watcher with a batch");
        watcher.quiet = false;
        watcher.loading_from = None;
        let is_too_large = watcher.fragment && batch.size.bytes > self.options.fragment_bytes;

        self.stream(id.0).sending_bytes = batch.size.bytes;
        self.events += events.len() as u64;
        self.end_turn(slot);
        self.unpark(id);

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
                current.events.shrink_to_fit();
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
