//! `Hub`: a member's watchers and their pending events.
//!
//! Publishing a revision only queues a reference for each matching watcher, and responses are built
//! when the stream polls for one. A client that stops reading therefore costs only a bounded list
//! of references, and a slow client receives several revisions per response.

use super::matches::Matches;
use super::options::HubOptions;
use super::owner::{Owner, rejection};
use super::ranges::{KeyRange, RangeIndex, Slot};
use super::stream::{Outgoing, ProgressRequest, QUEUED_PROGRESS_MAX, Stream};
use super::watcher::{Batch, Item, Watcher, WatcherState};
use crate::auth::identity::Identity;
use crate::auth::users::AuthStore;
use crate::mix::mix;
use crate::mvcc::{Change, ResponseSize};
use crate::work::WorkCounter;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

/// The watch ID used in stream-wide responses and when a create request is rejected.
pub const NO_WATCH_ID: i64 = -1;

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const NEGATIVE_START: &str = "etcdserver: mvcc: required revision has been compacted";

/// The maximum number of watchers that `Hub::close_stream` removes itself. It is low because one
/// disconnect can close thousands of streams.
const CLOSE_WATCHERS_MAX: Threshold = Threshold::new("hub/close-watchers-max", 8, 1);

/// The work, in keys, after which `Hub::publish_all` leaves the remaining revisions to catch-up.
const PUBLISH_WORK_MAX: Threshold = Threshold::new("hub/publish-work-max", 1 << 15, 16);

/// The maximum number of readers that one step wakes.
const WAKE_READERS_MAX: Threshold = Threshold::new("hub/wake-readers-max", 256, 1);

/// The ID of a stream in its hub. It is valid until the stream is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u32);

/// Counts of streams, watchers and events, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubStats {
    /// Open streams.
    pub streams: usize,
    /// Watchers on all streams.
    pub watchers: usize,
    /// Watchers that are behind.
    pub slow_watchers: usize,
    /// Events sent since startup.
    pub events: u64,
    /// Unsent items in all streams; an item is one revision's events for one watcher.
    pub pending: usize,
}

/// The watchers of one member.
///
/// Invariants:
/// - `revision` is the last one published. For every synced watcher, all its events up to that
///   revision were sent or are in its queue;
/// - `behind` holds exactly the watchers in `WatcherState::Behind`, each at its `next`;
/// - a watcher is in `index` unless its state is `Compacted`.
pub struct Hub {
    pub(super) options: HubOptions,
    pub(super) revision: i64,
    pub(super) watchers: Vec<Option<Watcher>>,
    free_watchers: Vec<Slot>,
    pub(super) streams: Vec<Option<Stream>>,
    free_streams: Vec<u32>,
    /// Closed streams whose watchers have yet to be removed.
    closed_streams: VecDeque<u32>,
    /// The readers that have new events but have not been woken yet; at most one for each poll.
    ready_readers: VecDeque<Waker>,
    pub(super) index: RangeIndex,
    /// The watchers that must read from history, ordered by the next revision that they need.
    pub(super) behind: BTreeSet<(i64, Slot)>,
    /// When the progress timer of each stream fires, with the stream's ID.
    timers: BTreeSet<(Duration, u32)>,
    /// Counts the streams and watchers ever created. A watcher's serial number tells it apart from
    /// a later one in the same slot.
    serial: u64,
    /// The number of `end_all` calls so far. A stream belongs to the generation in which it was
    /// opened.
    generation: u64,
    /// The last step of `catch_up` began with the watcher that is least behind.
    pub(super) newest_first: bool,
    watcher_count: usize,
    stream_count: usize,
    /// The bytes of queued events in all streams.
    queued_bytes: usize,
    events: u64,
    /// The watchers and changes visited.
    pub(super) work: WorkCounter,
}

impl Hub {
    /// Creates a hub without watchers for a store at `revision`.
    pub fn new(options: HubOptions, revision: i64) -> Hub {
        Hub {
            options,
            revision,
            watchers: Vec::new(),
            free_watchers: Vec::new(),
            streams: Vec::new(),
            free_streams: Vec::new(),
            closed_streams: VecDeque::new(),
            ready_readers: VecDeque::new(),
            index: RangeIndex::default(),
            behind: BTreeSet::new(),
            timers: BTreeSet::new(),
            serial: 0,
            generation: 0,
            newest_first: false,
            watcher_count: 0,
            stream_count: 0,
            queued_bytes: 0,
            events: 0,
            work: WorkCounter::default(),
        }
    }

    /// The last revision published.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// See `HubOptions::progress_interval`.
    pub fn progress_interval(&self) -> Duration {
        self.options.progress_interval
    }

    /// The number of watchers on all streams.
    pub fn watchers(&self) -> usize {
        self.watcher_count
    }

    /// Counts the watchers and changes that the hub visits.
    pub fn work(&self) -> &WorkCounter {
        &self.work
    }

    /// Counts for the metrics.
    pub fn stats(&self) -> HubStats {
        self.work.add_sequential(self.streams.len());
        let parked = self.streams.iter().flatten().map(|stream| stream.parked.len());
        HubStats {
            streams: self.stream_count,
            watchers: self.watcher_count,
            slow_watchers: self.behind.len() + parked.sum::<usize>(),
            events: self.events,
            pending: self.streams.iter().flatten().map(|stream| stream.queued).sum(),
        }
    }

    // --- client requests ---

    /// Opens a stream without watchers.
    pub fn open_stream(&mut self) -> StreamId {
        self.serial += 1;
        self.stream_count += 1;

        // Up to 10% jitter keeps the streams' progress timers from firing together.
        let tenth = u64::try_from(self.options.progress_interval.as_nanos() / 10);
        let tenth = tenth.unwrap_or(u64::MAX).max(1);
        let jitter = Duration::from_nanos(mix(self.options.seed ^ self.serial) % tenth);
        let stream = Stream::new(self.options.progress_interval + jitter);

        if let Some(at) = self.free_streams.pop() {
            self.streams[at as usize] = Some(stream);
            return StreamId(at);
        }
        self.streams.push(Some(stream));
        StreamId(u32::try_from(self.streams.len() - 1).expect("fewer than 2^32 streams"))
    }

    /// Closes a stream. Panics if the stream is not open.
    ///
    /// Only the first few watchers are removed, and the rest are deferred; see `has_backlog`.
    pub fn close_stream(&mut self, id: StreamId) {
        let stream = self.stream(id.0);
        stream.waker = None;
        if let Some(at) = stream.progress_at.take() {
            self.timers.remove(&(at, id.0));
        }
        self.stream_count -= 1;

        self.closed_streams.push_back(id.0);
        self.remove_closed(CLOSE_WATCHERS_MAX.get());
    }

    /// Whether the hub has deferred work. Two operations do only a bounded part of their work
    /// immediately, so that they cannot stall the member:
    ///
    /// - `close_stream` leaves most watchers of a large stream to `remove_closed`.
    /// - Queuing events for many streams leaves most of their readers to `wake_readers`.
    ///
    /// While this returns true, the hub's owner must keep calling both of those methods, and yield
    /// to other tasks after each round.
    pub fn has_backlog(&self) -> bool {
        !self.closed_streams.is_empty() || !self.ready_readers.is_empty()
    }

    /// Wakes a bounded number of the readers that have new events. Waking 100,000 tasks together
    /// would queue all of them ahead of the next heartbeat.
    pub fn wake_readers(&mut self) {
        let count = self.ready_readers.len().min(WAKE_READERS_MAX.get());
        self.work.add(count);
        self.ready_readers.drain(..count).for_each(Waker::wake);
    }

    /// Does up to `max` units of cleanup, each of which removes one watcher of a closed stream, or
    /// the stream itself once it is empty. A removed stream's ID may be reused.
    pub fn remove_closed(&mut self, max: usize) {
        for _ in 0..max {
            let Some(&id) = self.closed_streams.front() else { return };
            if let Some((_, &slot)) = self.stream(id).ids.first_key_value() {
                self.remove_watcher(slot);
                continue;
            }

            let stream = self.streams[id as usize].take().expect("the stream was just used");
            self.work.add_sequential(stream.outbox.len() + stream.held.len());
            self.closed_streams.pop_front();
            self.free_streams.push(id);
        }
    }

    /// Returns a stream's watcher count and the total size of their range bounds in bytes.
    pub fn watchers_of(&self, id: StreamId) -> (usize, usize) {
        let stream = self.streams[id.0 as usize].as_ref().expect("the stream is open");
        (stream.ids.len(), stream.range_bytes)
    }

    /// Whether so many replies are queued that the caller should stop reading requests.
    pub fn is_congested(&self, id: StreamId) -> bool {
        self.streams[id.0 as usize].as_ref().expect("the stream is open").replies
            >= self.options.queue_replies
    }

    /// Creates a watcher and queues the `created` response ahead of any events. `now` is used to
    /// start the stream's progress timer.
    pub fn create(&mut self, id: StreamId, request: &WatchCreateRequest, now: Duration) {
        self.create_for(id, None, request, now);
    }

    /// Like `create`, with an owner whose permission `authorize_all` checks again later. A watcher
    /// without an owner belongs to an anonymous client.
    pub fn create_for(
        &mut self,
        id: StreamId,
        owner: Option<Box<Owner>>,
        request: &WatchCreateRequest,
        now: Duration,
    ) {
        let Some(range) = KeyRange::of_request(&request.key, &request.range_end) else {
            return self.reject(id, EMPTY_RANGE.to_owned());
        };
        if request.start_revision < 0 {
            return self.reject(id, NEGATIVE_START.to_owned());
        }

        // Keep up with a client that opens and closes large streams faster than they are removed.
        self.remove_closed(1);
        self.work.add(1);

        let slot = self.free_watchers.pop().unwrap_or_else(|| {
            self.watchers.push(None);
            Slot::try_from(self.watchers.len() - 1).expect("fewer than 2^32 watchers")
        });
        let Some(watch_id) = self.stream(id.0).take_id(request.watch_id, slot) else {
            self.free_watchers.push(slot);
            return self.reject(id, DUPLICATE_ID.to_owned());
        };

        self.serial += 1;
        let mut watcher = Watcher::new(self.serial, id.0, watch_id, range, request);
        watcher.owner = owner;
        self.index.insert(&watcher.range, slot);
        self.stream(id.0).range_bytes += watcher.range.bytes();

        // By default, start after the current revision. A start revision in the past needs history.
        if watcher.start == 0 {
            watcher.next = self.revision + 1;
        } else if watcher.start <= self.revision {
            watcher.state = WatcherState::Behind;
            self.behind.insert((watcher.next, slot));
        }
        let progress_notify = watcher.progress_notify;
        self.watchers[slot as usize] = Some(watcher);
        self.watcher_count += 1;

        let mut reply = self.response(watch_id, self.revision);
        reply.created = true;
        let stream = self.stream(id.0);
        stream.reply(reply);

        // The stream's first watcher that wants progress notifications starts the timer.
        if progress_notify {
            stream.progress_watchers += 1;
            if stream.progress_at.is_none() {
                let at = now + stream.progress_interval;
                stream.progress_at = Some(at);
                self.timers.insert((at, id.0));
            }
        }
    }

    /// Rejects a create request with the given reason.
    pub fn reject(&mut self, id: StreamId, cancel_reason: String) {
        let mut reply = self.response(NO_WATCH_ID, self.revision);
        reply.created = true;
        reply.canceled = true;
        reply.cancel_reason = cancel_reason;
        self.stream(id.0).reply(reply);
    }

    /// Cancels a watcher. A watcher that does not exist is ignored without a reply.
    pub fn cancel(&mut self, id: StreamId, watch_id: i64) {
        self.cancel_watcher(id, watch_id, String::new(), 0);
    }

    /// Cancels a watcher because there is no memory for its events of `revision`.
    ///
    /// The reply also sets a compact revision. Without one, etcd's Go client closes its channel
    /// without reporting an error, and the application would retry from the same revision forever.
    pub fn cancel_for_memory(&mut self, id: StreamId, watch_id: i64, revision: i64) {
        let reason = format!(
            "rpc error: code = ResourceExhausted desc = etcdserver: the events at revision \
             {revision} are too large for this member's memory. Read the keys again and watch \
             from there, watch without prev_kv, or raise the memory limit"
        );
        self.cancel_watcher(id, watch_id, reason, revision + 1);
    }

    /// Reauthorizes all watchers after a permission change, and cancels those whose owners may no
    /// longer read the watched keys. Their pending events are dropped.
    pub fn authorize_all(&mut self, auth: &AuthStore) {
        self.work.add(self.watcher_count);
        let mut rejected = Vec::new();
        for watcher in self.watchers.iter().flatten() {
            let authorized = match &watcher.owner {
                Some(owner) => owner.may_read(auth),
                None => auth.check_authenticated(&Identity::Anonymous),
            };
            if let Err(error) = authorized {
                rejected.push((StreamId(watcher.stream), watcher.id, rejection(&error)));
            }
        }

        for (id, watch_id, reason) in rejected {
            self.cancel_watcher(id, watch_id, reason, 0);
        }
    }

    /// Removes a watcher, if it exists, and queues the `canceled` response.
    fn cancel_watcher(
        &mut self,
        id: StreamId,
        watch_id: i64,
        cancel_reason: String,
        compact_revision: i64,
    ) {
        let Some(&slot) = self.stream(id.0).ids.get(&watch_id) else { return };
        if let Some(dropped) = self.watcher(slot).pending.front().map(|item| item.revision) {
            for request in &mut self.stream(id.0).progress_requests {
                request.has_dropped_events |= dropped <= request.revision;
            }
        }
        self.remove_watcher(slot);

        // Dropping the watcher's events may have freed queue space, so resume parked watchers now.
        // If the outbox is empty, nothing else would resume them.
        self.unpark(id);

        let mut reply = self.response(watch_id, self.revision);
        reply.canceled = true;
        reply.cancel_reason = cancel_reason;
        reply.compact_revision = compact_revision;
        self.stream(id.0).reply(reply);
    }

    /// Asks for a progress notification for all watchers of a stream. There is no response unless
    /// all of them are synced and have reached their start revision.
    pub fn request_progress(&mut self, id: StreamId) {
        let revision = self.revision;
        let stream = self.stream(id.0);
        stream.has_deferred_progress = stream.progress_requests.len() >= QUEUED_PROGRESS_MAX;
        if stream.ids.is_empty() || stream.has_deferred_progress {
            return;
        }

        let stream = self.streams[id.0 as usize].as_ref().expect("the stream is open");
        self.work.add_sequential(stream.ids.len());
        let synced = stream.ids.values().all(|&slot| {
            let watcher = self.watcher(slot);
            watcher.state == WatcherState::Synced && watcher.start <= revision
        });
        if synced {
            let stream = self.stream(id.0);
            let request = ProgressRequest { revision, has_dropped_events: false };
            stream.progress_requests.push_back(request);
            stream.outbox.push_back(Outgoing::Progress);
            stream.wake();
        }
    }

    // --- store changes ---

    /// Queues a revision's changes for every matching synced watcher, and wakes a bounded number
    /// of waiting readers. Waking the rest is deferred; see `has_backlog`.
    pub fn publish(&mut self, revision: i64, changes: &Arc<Vec<Change>>) {
        assert!(revision > self.revision, "published {revision} after {}", self.revision);
        self.revision = revision;
        if self.watcher_count == 0 {
            return;
        }

        let matches = Matches::find(changes, &self.index, &self.work);
        for (slot, positions) in &matches.watchers {
            let watcher = self.watcher(*slot);
            if watcher.state != WatcherState::Synced || watcher.next > revision {
                continue;
            }

            match matches.item(watcher, positions, revision, changes) {
                Some(item) if item.is_incomplete => self.fall_behind(*slot, revision),
                Some(item) => self.offer(*slot, item),
                None => {}
            }
        }
        self.wake_readers();
    }

    /// Publishes the consecutive revisions of one entry, such as a batch of lease expiries. If that
    /// visits too many watchers, those with events in the remaining revisions read them from
    /// history instead. The others stay synced, so that a compaction cannot cancel them.
    pub fn publish_all<'a>(
        &mut self,
        revisions: impl Iterator<Item = (i64, &'a Arc<Vec<Change>>)>,
    ) {
        // Falling behind visits every watcher, so it pays off only after at least that much work.
        let work_max = self.work.pending() + (PUBLISH_WORK_MAX.get() + self.watcher_count) as u64;

        let mut last_skipped = None;
        let mut skipped = Vec::new();
        for (revision, changes) in revisions {
            if self.work.pending() < work_max {
                self.publish(revision, changes);
            } else {
                last_skipped = Some(revision);
                skipped.extend(changes.iter().map(|change| (change.deleted, &change.kv.key[..])));
            }
        }

        if let Some(revision) = last_skipped {
            // The keys of each revision are already sorted, so this only merges them.
            self.work.add_sequential(skipped.len());
            skipped.sort();
            self.skip(revision, |watcher| has_event_in(watcher, &skipped));
        }
    }

    /// Makes a synced watcher read this revision from history instead. The watcher needs a previous
    /// value from disk, and that read must not block the write being published.
    fn fall_behind(&mut self, slot: Slot, revision: i64) {
        let watcher = self.watchers[slot as usize].as_mut().expect("a watcher with hits");
        watcher.state = WatcherState::Behind;
        watcher.next = revision;
        self.behind.insert((revision, slot));
    }

    /// Advances to `revision` without publishing, as when a snapshot replaces the store. Watchers
    /// resume from their positions and read the intervening events from history exactly once.
    pub fn skip_to(&mut self, revision: i64) {
        self.skip(revision, |_| true);
    }

    /// Like `skip_to`, but a watcher stays synced unless it `may_have_events` in between.
    fn skip(&mut self, revision: i64, may_have_events: impl Fn(&Watcher) -> bool) {
        assert!(
            revision >= self.revision,
            "revision regressed from {} to {revision}",
            self.revision
        );
        self.work.add(self.watcher_count);
        for (slot, watcher) in self.watchers.iter_mut().enumerate() {
            let Some(watcher) = watcher else { continue };
            if watcher.state == WatcherState::Synced && may_have_events(watcher) {
                watcher.next = watcher.next.max(self.revision + 1);
                if watcher.next <= revision {
                    watcher.state = WatcherState::Behind;
                    self.behind.insert((watcher.next, slot as Slot));
                }
            }
        }
        self.revision = revision;
    }

    /// Terminates all streams, because their earlier events may have been wrong, and resets the hub
    /// for a store at `revision`. Readers of the old streams are woken and see that the generation
    /// has changed.
    pub fn end_all(&mut self, revision: i64) {
        for stream in self.streams.iter_mut().flatten() {
            stream.wake();
        }
        self.ready_readers.drain(..).for_each(Waker::wake);

        *self = Hub {
            serial: self.serial,
            generation: self.generation + 1,
            events: self.events,
            ..Hub::new(self.options.clone(), revision)
        };
    }

    /// The current generation, incremented by each `end_all`.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Handles the progress timers that are due. Returns the time of the next one.
    pub fn tick_progress(&mut self, now: Duration) -> Option<Duration> {
        while let Some(&(at, id)) = self.timers.first() {
            if at > now {
                return Some(at);
            }
            self.timers.pop_first();
            self.report_progress(id);
            let stream = self.stream(id);
            stream.progress_at = None;
            if stream.progress_watchers > 0 {
                let at = now + stream.progress_interval;
                stream.progress_at = Some(at);
                self.timers.insert((at, id));
            }
        }
        None
    }

    /// Queues a progress notification for each synced watcher on the stream that requested them and
    /// has received no event since the timer last fired.
    fn report_progress(&mut self, id: u32) {
        let stream = self.streams[id as usize].as_mut().expect("a closed stream has no timer");
        let before = stream.outbox.len();
        self.work.add_sequential(stream.ids.len());
        for &slot in stream.ids.values() {
            let watcher = self.watchers[slot as usize].as_mut().expect("each ID has a watcher");
            if !watcher.progress_notify || watcher.progress_in_outbox {
                continue;
            }
            let synced = watcher.state == WatcherState::Synced && watcher.start <= self.revision;
            if watcher.quiet && synced {
                watcher.progress_in_outbox = true;
                stream.outbox.push_back(Outgoing::WatcherProgress(slot, watcher.serial));
            }
            // Start a new interval. `take_events` clears the flag if the watcher gets an event.
            watcher.quiet = true;
        }
        if stream.outbox.len() > before {
            stream.wake();
        }
    }

    // --- responses ---

    /// Returns a stream's next response, or registers `waker` if none is ready.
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

    /// Works through the stream's outbox until an entry yields a response. See `poll_next`.
    fn next_if(
        &mut self,
        id: StreamId,
        has_memory: &mut dyn FnMut(Batch) -> bool,
    ) -> Option<WatchResponse> {
        loop {
            let stream = self.stream(id.0);
            if let Some(fragment) = stream.fragments.pop_front() {
                return Some(fragment);
            }

            // The reader is polling again, so the last response no longer counts against the queue.
            if std::mem::take(&mut stream.sending_bytes) > 0 {
                self.unpark(id);
                continue;
            }

            let outgoing = stream.pop_outgoing()?;
            let response = match outgoing {
                Outgoing::Reply(response) => Some(*response),
                Outgoing::Events(slot, serial) => {
                    let Some(batch) = self.next_batch(id, slot, serial) else { continue };
                    if !has_memory(batch) {
                        self.stream(id.0).outbox.push_front(Outgoing::Events(slot, serial));
                        return None;
                    }
                    Some(self.take_events(id, slot, batch))
                }
                Outgoing::WatcherProgress(slot, serial) => self.watcher_progress(id, slot, serial),
                Outgoing::Progress => self.stream_progress(id),
                Outgoing::End(slot, serial) => self.cancel_compacted(id, slot, serial),
            };
            if response.is_some() {
                return response;
            }
        }
    }

    /// Selects as many complete revisions as fit in one response, or returns `None` if the watcher
    /// has been canceled or must wait for a progress notification. Cancels it if its next events
    /// lack previous values that were too large to read.
    fn next_batch(&mut self, id: StreamId, slot: Slot, serial: u64) -> Option<Batch> {
        let revision_max = self.stream(id.0).sendable_revision();
        let watcher = self.watcher_with_serial(slot, serial)?;
        let first = watcher.pending.front().expect("an `Events` entry has pending items");
        if first.revision > revision_max {
            self.stream(id.0).held.push(Outgoing::Events(slot, serial));
            return None;
        }
        if first.is_incomplete {
            self.cancel_for_memory(id, watcher.id, first.revision);
            return None;
        }
        Some(watcher.next_batch(self.options.response_bytes, revision_max))
    }

    /// Removes a batch from the watcher's pending items, and builds the response for it.
    fn take_events(&mut self, id: StreamId, slot: Slot, batch: Batch) -> WatchResponse {
        let watcher = self.watchers[slot as usize].as_mut().expect("a watcher with a batch");
        let stream = self.streams[id.0 as usize].as_mut().expect("the stream is open");
        let Batch { revision, items, .. } = batch;
        let ResponseSize { keys: count, bytes: size } = batch.size;
        let serial = watcher.serial;

        let mut events = Vec::with_capacity(count);
        for _ in 0..items {
            let item = watcher.pending.pop_front().expect("the batch counted this item");
            events.extend(watcher.events(&item));
        }

        watcher.pending_bytes -= size;
        stream.queued -= items;
        stream.queued_bytes -= size;
        stream.sending_bytes = size;
        self.queued_bytes -= size;

        // Remaining items must precede a queued progress notification or cancellation, which both
        // limit their number. Otherwise the watcher yields, since it may never run out of items.
        watcher.quiet = false;
        watcher.in_outbox = !watcher.pending.is_empty();
        if watcher.in_outbox {
            let is_ending = matches!(watcher.state, WatcherState::Compacted { .. });
            if is_ending || !stream.progress_requests.is_empty() {
                stream.outbox.push_front(Outgoing::Events(slot, serial));
            } else {
                stream.outbox.push_back(Outgoing::Events(slot, serial));
            }
        }
        self.events += count as u64;
        let watch_id = watcher.id;
        let allows_fragments = watcher.fragment;
        stream.debug_assert_invariants(&self.watchers);
        self.unpark(id);

        let mut response = self.response(watch_id, revision);
        response.events = events;
        if allows_fragments && size > self.options.fragment_bytes && response.events.len() > 1 {
            return self.split_into_fragments(id, response);
        }
        response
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

    /// The progress notification for one watcher. `None` if it was canceled, or has not reached its
    /// start revision.
    fn watcher_progress(&mut self, id: StreamId, slot: Slot, serial: u64) -> Option<WatchResponse> {
        let sendable = self.stream(id.0).sendable_revision();
        let watcher = self.watchers[slot as usize].as_mut()?;
        if watcher.serial != serial {
            return None;
        }
        watcher.progress_in_outbox = false;

        let position = watcher.position(self.revision).min(sendable);
        if position < watcher.start {
            return None;
        }
        let watch_id = watcher.id;
        Some(self.response(watch_id, position))
    }

    /// The response to a stream's oldest progress request. All its watchers were synced at the time
    /// of the request, so their events up to that revision have been sent, or dropped by a
    /// cancellation. In that case, the request is repeated after the cancel response.
    fn stream_progress(&mut self, id: StreamId) -> Option<WatchResponse> {
        let request = self.stream(id.0).take_progress_request();
        if request.has_dropped_events || self.stream(id.0).has_deferred_progress {
            self.request_progress(id);
        }
        (!request.has_dropped_events).then(|| self.response(NO_WATCH_ID, request.revision))
    }

    /// Removes a watcher whose next revision has been compacted, and returns the cancel response.
    fn cancel_compacted(&mut self, id: StreamId, slot: Slot, serial: u64) -> Option<WatchResponse> {
        let watcher = self.watcher_with_serial(slot, serial)?;
        let WatcherState::Compacted { compact_revision } = watcher.state else {
            panic!("watcher {} ends and is {:?}", watcher.id, watcher.state);
        };
        let mut response = self.response(watcher.id, self.revision);
        response.canceled = true;
        response.compact_revision = compact_revision;

        self.remove_watcher(slot);
        self.unpark(id);
        Some(response)
    }

    // --- internals ---

    /// The current per-stream queue limit, in bytes.
    fn queue_bytes(&self) -> usize {
        let HubOptions { queue_bytes, all_queues_bytes, .. } = self.options;
        if self.queued_bytes < all_queues_bytes {
            return queue_bytes;
        }

        let share = all_queues_bytes / self.stream_count.max(1);
        // A tiny queue would be full after one watcher, so each watcher of the stream would have to
        // read the same revision from history separately.
        let floor = queue_bytes.div_ceil(64);
        share.max(floor).min(queue_bytes)
    }

    /// Queues an item for a watcher, or parks the watcher if its stream is full.
    pub(super) fn offer(&mut self, slot: Slot, item: Item) {
        let bytes_max = self.queue_bytes();
        let watcher = self.watchers[slot as usize].as_mut().expect("a watcher with hits");
        let stream = self.streams[watcher.stream as usize].as_mut().expect("the stream is open");
        let items_max =
            self.options.queue_items + self.options.queue_items_per_watcher * stream.ids.len();

        let bytes = stream.queued_bytes + stream.sending_bytes;
        if stream.is_full_for(watcher.pending.len(), stream.queued, items_max)
            || stream.is_full_for(watcher.pending_bytes, bytes, bytes_max)
        {
            watcher.state = WatcherState::Parked;
            watcher.next = item.revision;
            stream.parked.insert(slot);
            return;
        }

        stream.queued += 1;
        stream.queued_bytes += item.size_bytes;
        self.queued_bytes += item.size_bytes;
        watcher.pending_bytes += item.size_bytes;
        watcher.pending.push_back(item);
        if !watcher.in_outbox {
            watcher.in_outbox = true;
            stream.outbox.push_back(Outgoing::Events(slot, watcher.serial));
        }
        stream.debug_assert_invariants(&self.watchers);
        self.ready_readers.extend(stream.waker.take());
    }

    /// Resumes watchers that were parked on a full queue, once the queue is half empty.
    fn unpark(&mut self, id: StreamId) {
        let bytes_max = self.queue_bytes();
        let stream = self.streams[id.0 as usize].as_mut().expect("the stream is open");
        let has_space = stream.queued <= self.options.queue_items / 2
            && stream.queued_bytes + stream.sending_bytes <= bytes_max / 2;
        if stream.parked.is_empty() || !has_space {
            return;
        }

        self.work.add(stream.parked.len());
        for slot in std::mem::take(&mut stream.parked) {
            let watcher = self.watchers[slot as usize].as_mut().expect("a parked watcher");
            assert!(watcher.state == WatcherState::Parked, "parked and {:?}", watcher.state);
            watcher.state = WatcherState::Behind;
            self.behind.insert((watcher.next, slot));
        }
    }

    /// Removes a watcher from all lists and counts, and drops its pending events.
    fn remove_watcher(&mut self, slot: Slot) {
        self.work.add(1);
        let watcher = self.watchers[slot as usize].take().expect("the watcher exists");
        let stream = self.streams[watcher.stream as usize].as_mut().expect("the stream is open");

        stream.queued -= watcher.pending.len();
        stream.queued_bytes -= watcher.pending_bytes;
        self.queued_bytes -= watcher.pending_bytes;
        stream.ids.remove(&watcher.id);
        stream.range_bytes -= watcher.range.bytes();
        stream.progress_watchers -= usize::from(watcher.progress_notify);

        match watcher.state {
            WatcherState::Synced | WatcherState::Compacted { .. } => {}
            WatcherState::Behind => {
                assert!(self.behind.remove(&(watcher.next, slot)), "lost at {}", watcher.next);
            }
            WatcherState::Parked => assert!(stream.parked.remove(&slot), "lost while parked"),
        }
        if !matches!(watcher.state, WatcherState::Compacted { .. }) {
            self.index.remove(&watcher.range, slot);
        }
        self.free_watchers.push(slot);
        self.watcher_count -= 1;
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        let header = Some(ResponseHeader { revision, ..Default::default() });
        WatchResponse { header, watch_id, ..Default::default() }
    }

    /// Looks up the watcher for an outbox entry. Returns `None` if it has since been canceled.
    fn watcher_with_serial(&self, slot: Slot, serial: u64) -> Option<&Watcher> {
        self.watchers[slot as usize].as_ref().filter(|watcher| watcher.serial == serial)
    }

    pub(super) fn watcher(&self, slot: Slot) -> &Watcher {
        self.watchers[slot as usize].as_ref().expect("each ID has a watcher")
    }

    pub(super) fn stream(&mut self, id: u32) -> &mut Stream {
        self.streams[id as usize].as_mut().expect("the stream is open")
    }
}

/// Whether a watcher has an event among `changes`, which are sorted pairs of whether the change is
/// a deletion, and its key.
fn has_event_in(watcher: &Watcher, changes: &[(bool, &[u8])]) -> bool {
    let mut kinds = [false, true].into_iter().filter(|is_delete| watcher.passes_filter(*is_delete));
    kinds.any(|is_delete| {
        let start = (is_delete, &watcher.range.start[..]);
        let first = changes.get(changes.partition_point(|change| *change < start));
        first.is_some_and(|(kind, key)| *kind == is_delete && watcher.range.contains(key))
    })
}
