//! `Hub`: all watchers of one member, with the events that wait for them.
//!
//! When a revision is published, the hub only notes it for the watchers that want it. A response is
//! built when its stream asks for one. So a client that stops reading costs a bounded list of
//! references, and a slow one gets several revisions in one response.

use super::owner::{Owner, refusal};
use super::ranges::{KeyRange, RangeIndex, Slot};
use super::stream::{PROGRESS_IN_LINE_MAX, Stream, Turn};
use super::watcher::{Batch, State, Watcher};
use crate::auth::identity::Identity;
use crate::auth::users::AuthStore;
use crate::mix::mix;
use crate::mvcc::{Change, ResponseSize};
use detcd_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

/// The watch id for all watchers of a stream, and for a watcher that was not created.
pub(crate) const NO_WATCH_ID: i64 = -1;

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const NEGATIVE_START: &str = "etcdserver: mvcc: required revision has been compacted";

/// The id of a stream in its hub. It is valid until the stream is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u32);

/// The limits of a hub.
#[derive(Clone, Debug)]
pub struct HubOptions {
    /// Limit for the items that wait in a stream. `queue_items_per_watcher` is added for each
    /// watcher.
    pub queue_items: usize,
    /// See `queue_items`.
    pub queue_items_per_watcher: usize,
    /// Limit for the bytes of events that wait in a stream.
    pub queue_bytes: usize,
    /// If all streams together have this many, each may have only its share of them.
    pub all_queues_bytes: usize,
    /// If this many replies wait, no more requests are read from the stream.
    pub queue_replies: usize,
    /// Once a response has this many bytes, no further revision is added.
    pub response_bytes: usize,
    /// A larger response is split if its watcher allows fragments.
    pub fragment_bytes: usize,
    /// The interval between progress notifications.
    pub progress_interval: Duration,
    /// Spreads the progress timers of the streams over time.
    pub seed: u64,
}

impl Default for HubOptions {
    fn default() -> HubOptions {
        HubOptions {
            queue_items: 1024,
            queue_items_per_watcher: 4,
            queue_bytes: 8 << 20,
            all_queues_bytes: usize::MAX,
            queue_replies: 128,
            response_bytes: 1 << 20,
            fragment_bytes: 2 << 20,
            progress_interval: Duration::from_secs(600),
            seed: 0,
        }
    }
}

/// The numbers of a hub, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubStats {
    /// Open streams.
    pub streams: usize,
    /// Watchers on all streams.
    pub watchers: usize,
    /// Watchers that are behind.
    pub slow_watchers: usize,
    /// Events sent since the start.
    pub events: u64,
    /// Items that wait in streams.
    pub pending: usize,
}

/// The watchers of one member.
///
/// Invariants:
/// - `revision` is the last one published. For every synced watcher, all its events up to that
///   revision were sent or are in its queue;
/// - `behind` holds exactly the watchers in `State::Behind`, each at its `next`;
/// - a watcher is in `index` unless it is doomed.
pub struct Hub {
    pub(super) options: HubOptions,
    pub(super) revision: i64,
    pub(super) watchers: Vec<Option<Watcher>>,
    free_watchers: Vec<Slot>,
    pub(super) streams: Vec<Option<Stream>>,
    free_streams: Vec<u32>,
    pub(super) index: RangeIndex,
    pub(super) behind: BTreeSet<(i64, Slot)>,
    timers: BTreeSet<(Duration, u32)>,
    serial: u64,
    /// How often `end_all` has ended all streams. A stream belongs to the generation in which it
    /// was opened.
    generation: u64,
    pub(super) touched: Vec<Slot>,
    pub(super) newest_first: bool,
    watcher_count: usize,
    stream_count: usize,
    /// The sum over all streams.
    queued_bytes: usize,
    events: u64,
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
            index: RangeIndex::default(),
            behind: BTreeSet::new(),
            timers: BTreeSet::new(),
            serial: 0,
            generation: 0,
            touched: Vec::new(),
            newest_first: false,
            watcher_count: 0,
            stream_count: 0,
            queued_bytes: 0,
            events: 0,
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

    /// Counts for the metrics.
    pub fn stats(&self) -> HubStats {
        let parked = self.streams.iter().flatten().map(|stream| stream.parked.len());
        HubStats {
            streams: self.stream_count,
            watchers: self.watcher_count,
            slow_watchers: self.behind.len() + parked.sum::<usize>(),
            events: self.events,
            pending: self.streams.iter().flatten().map(|stream| stream.queued).sum(),
        }
    }

    // --- requests of clients ---

    /// Opens a stream without watchers.
    pub fn open_stream(&mut self) -> StreamId {
        self.serial += 1;
        self.stream_count += 1;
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

    /// Ends a stream and its watchers. Panics if it is not open; its id may be reused.
    pub fn close_stream(&mut self, id: StreamId) {
        let slots: Vec<Slot> = self.stream(id.0).ids.values().copied().collect();
        for slot in slots {
            self.remove_watcher(slot);
        }
        let stream = self.streams[id.0 as usize].take().expect("the stream is open");
        if let Some(at) = stream.progress_at {
            self.timers.remove(&(at, id.0));
        }
        self.free_streams.push(id.0);
        self.stream_count -= 1;
    }

    /// The number of watchers of a stream, and the bytes of the keys that bound their ranges.
    pub fn watchers_of(&self, id: StreamId) -> (usize, usize) {
        let stream = self.streams[id.0 as usize].as_ref().expect("the stream is open");
        (stream.ids.len(), stream.range_bytes)
    }

    /// Whether too many replies wait, so that no further request should be read.
    pub fn is_congested(&self, id: StreamId) -> bool {
        self.streams[id.0 as usize].as_ref().expect("the stream is open").replies
            >= self.options.queue_replies
    }

    /// Creates a watcher, and queues the reply that it is created before any of its events. `now`
    /// starts the progress timer of the stream.
    pub fn create(&mut self, id: StreamId, request: &WatchCreateRequest, now: Duration) {
        self.create_for(id, None, request, now);
    }

    /// Creates a watcher whose owner must be permitted to read its keys. Without an owner it
    /// belongs to somebody who did not say who they are.
    pub fn create_for(
        &mut self,
        id: StreamId,
        owner: Option<Box<Owner>>,
        request: &WatchCreateRequest,
        now: Duration,
    ) {
        let Some(range) = KeyRange::of_request(&request.key, &request.range_end) else {
            return self.refuse(id, EMPTY_RANGE.to_owned());
        };
        if request.start_revision < 0 {
            return self.refuse(id, NEGATIVE_START.to_owned());
        }
        let slot = self.free_watchers.pop().unwrap_or_else(|| {
            self.watchers.push(None);
            Slot::try_from(self.watchers.len() - 1).expect("fewer than 2^32 watchers")
        });
        let Some(watch_id) = self.stream(id.0).take_id(request.watch_id, slot) else {
            self.free_watchers.push(slot);
            return self.refuse(id, DUPLICATE_ID.to_owned());
        };
        self.serial += 1;
        let mut watcher = Watcher::new(self.serial, id.0, watch_id, range, request);
        watcher.owner = owner;
        self.index.insert(&watcher.range, slot);
        self.stream(id.0).range_bytes += watcher.range.bytes();
        if watcher.start == 0 {
            watcher.next = self.revision + 1;
        } else if watcher.start <= self.revision {
            watcher.state = State::Behind;
            self.behind.insert((watcher.next, slot));
        }
        let progress_notify = watcher.progress_notify;
        self.watchers[slot as usize] = Some(watcher);
        self.watcher_count += 1;
        let mut reply = self.response(watch_id, self.revision);
        reply.created = true;
        let stream = self.stream(id.0);
        stream.reply(reply);
        if progress_notify {
            stream.progress_watchers += 1;
            if stream.progress_at.is_none() {
                let at = now + stream.progress_interval;
                stream.progress_at = Some(at);
                self.timers.insert((at, id.0));
            }
        }
    }

    /// Replies that a watcher was not created, with the reason.
    pub fn refuse(&mut self, id: StreamId, cancel_reason: String) {
        let mut reply = self.response(NO_WATCH_ID, self.revision);
        (reply.created, reply.canceled, reply.cancel_reason) = (true, true, cancel_reason);
        self.stream(id.0).reply(reply);
    }

    /// Cancels a watcher. A watcher that does not exist is ignored without a reply.
    pub fn cancel(&mut self, id: StreamId, watch_id: i64) {
        self.end_watcher(id, watch_id, String::new(), 0);
    }

    /// Cancels a watcher because there is no memory for its events of `revision`.
    ///
    /// The reply also has a compact revision. Without one, etcd's Go client closes its channel and
    /// reports no error, so that its caller would watch from the same revision again, for ever.
    pub fn cancel_for_memory(&mut self, id: StreamId, watch_id: i64, revision: i64) {
        let reason = format!(
            "rpc error: code = ResourceExhausted desc = etcdserver: the events of revision \
             {revision} are too large for the memory of this member. Read the keys again and watch \
             from there, watch without prev_kv, or raise the memory limit"
        );
        self.end_watcher(id, watch_id, reason, revision + 1);
    }

    /// Permissions have changed: ends the watchers whose owners may no longer read their keys.
    /// Events that still wait for them are not sent.
    pub fn authorize_all(&mut self, auth: &AuthStore) {
        let refused = |watcher: &Watcher| {
            let authorized = match &watcher.owner {
                Some(owner) => owner.may_read(auth),
                None => auth.is_user(&Identity::Anonymous),
            };
            Some((StreamId(watcher.stream), watcher.id, refusal(&authorized.err()?)))
        };
        let refused: Vec<_> = self.watchers.iter().flatten().filter_map(refused).collect();
        for (id, watch_id, reason) in refused {
            self.end_watcher(id, watch_id, reason, 0);
        }
    }

    fn end_watcher(
        &mut self,
        id: StreamId,
        watch_id: i64,
        cancel_reason: String,
        compact_revision: i64,
    ) {
        let Some(&slot) = self.stream(id.0).ids.get(&watch_id) else { return };
        self.remove_watcher(slot);
        // This watcher's events are gone, so a parked watcher may have space now. If the line is
        // empty, no later turn would check this.
        self.unpark(id);
        let mut reply = self.response(watch_id, self.revision);
        (reply.canceled, reply.cancel_reason) = (true, cancel_reason);
        reply.compact_revision = compact_revision;
        let stream = self.stream(id.0);
        stream.reply(reply);
        stream.delay_progress();
    }

    /// Asks for a progress notification for all watchers of a stream. There is no response unless
    /// all of them are synced and have reached their start revision.
    pub fn request_progress(&mut self, id: StreamId) {
        let revision = self.revision;
        let stream = self.streams[id.0 as usize].as_ref().expect("the stream is open");
        let synced = stream.ids.values().all(|&slot| {
            let watcher = self.watcher(slot);
            watcher.state == State::Synced && watcher.start <= revision
        });
        if synced && !stream.ids.is_empty() && stream.progress_in_line < PROGRESS_IN_LINE_MAX {
            let stream = self.stream(id.0);
            stream.progress_in_line += 1;
            stream.line.push_back(Turn::Progress(revision));
            stream.wake();
        }
    }

    // --- changes of the store ---

    /// Notes the changes of a revision for every synced watcher that wants them, and wakes the
    /// readers that wait for them.
    pub fn publish(&mut self, revision: i64, changes: &Arc<Vec<Change>>) {
        assert!(revision > self.revision, "published {revision} after {}", self.revision);
        self.revision = revision;
        if self.watcher_count == 0 {
            return;
        }
        let mut touched = std::mem::take(&mut self.touched);
        for (n, change) in changes.iter().enumerate() {
            let n = u32::try_from(n).expect("fewer than 2^32 changes in a revision");
            let watchers = &mut self.watchers;
            self.index.for_key(&change.kv.key, &mut |slots| {
                for &slot in slots {
                    let watcher = watchers[slot as usize].as_mut().expect("an indexed watcher");
                    let owed = watcher.state == State::Synced && watcher.next <= revision;
                    if owed && watcher.wants(change) {
                        if watcher.hits.is_empty() {
                            touched.push(slot);
                        }
                        watcher.hits.push(n);
                    }
                }
            });
        }
        let is_cold = !touched.is_empty() && changes.iter().any(|change| change.prev_is_cold);
        for slot in touched.drain(..) {
            if is_cold && self.watcher(slot).prev_kv {
                self.fall_behind(slot, revision);
            } else {
                self.offer(slot, revision, changes);
            }
        }
        self.touched = touched;
    }

    /// Moves a watcher behind. One of its previous values must be read from disk, and a write must
    /// not wait for that. So the watcher gets this revision from history.
    fn fall_behind(&mut self, slot: Slot, revision: i64) {
        let watcher = self.watchers[slot as usize].as_mut().expect("a watcher with hits");
        watcher.hits.clear();
        (watcher.state, watcher.next) = (State::Behind, revision);
        self.behind.insert((revision, slot));
    }

    /// A snapshot has replaced the store by a later state. Watchers continue where they were: they
    /// get the events between from the history of the new store, and none twice.
    pub fn snapshot_installed(&mut self, revision: i64) {
        assert!(revision >= self.revision, "back from {} to {revision}", self.revision);
        for (n, watcher) in self.watchers.iter_mut().enumerate() {
            let Some(watcher) = watcher else { continue };
            if watcher.state == State::Synced {
                watcher.next = watcher.next.max(self.revision + 1);
                if watcher.next <= revision {
                    watcher.state = State::Behind;
                    self.behind.insert((watcher.next, n as Slot));
                }
            }
        }
        self.revision = revision;
    }

    /// Ends all streams, because their earlier events may have been wrong, and continues with an
    /// empty hub for a store at `revision`. The readers of the old streams are woken, and see that
    /// their generation has ended.
    pub fn end_all(&mut self, revision: i64) {
        self.streams.iter_mut().flatten().for_each(Stream::wake);
        let (serial, generation, events) = (self.serial, self.generation + 1, self.events);
        let fresh = Hub::new(self.options.clone(), revision);
        *self = Hub { serial, generation, events, ..fresh };
    }

    /// Rises with each `end_all`.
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

    fn report_progress(&mut self, id: u32) {
        let stream = self.streams[id as usize].as_mut().expect("a closed stream has no timer");
        let before = stream.line.len();
        for &slot in stream.ids.values() {
            let watcher = self.watchers[slot as usize].as_mut().expect("an id has its watcher");
            if !watcher.progress_notify || watcher.progress_in_line {
                continue;
            }
            let synced = watcher.state == State::Synced && watcher.start <= self.revision;
            if watcher.quiet && synced {
                watcher.progress_in_line = true;
                stream.line.push_back(Turn::WatcherProgress(slot, watcher.serial));
            }
            watcher.quiet = true;
        }
        if stream.line.len() > before {
            stream.wake();
        }
    }

    // --- responses ---

    /// The next response of a stream. If there is none, `waker` is woken when there is one.
    ///
    /// Events are taken only if `has_memory` agrees. Otherwise they stay first in line, the result
    /// is `None`, and the caller must poll again once it has the memory.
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
    /// Only the revision of the header is set. All events of the watcher up to that revision were
    /// sent before or are in this response.
    pub fn next(&mut self, id: StreamId) -> Option<WatchResponse> {
        self.next_if(id, &mut |_| true)
    }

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
            if std::mem::take(&mut stream.sending_bytes) > 0 {
                self.unpark(id);
                continue;
            }

            let turn = stream.line.pop_front()?;
            let response = match turn {
                Turn::Reply(response) => {
                    stream.replies -= 1;
                    Some(*response)
                }
                Turn::Events(slot, serial) => {
                    let Some(batch) = self.next_batch(id, slot, serial) else { continue };
                    if !has_memory(batch) {
                        self.stream(id.0).line.push_front(Turn::Events(slot, serial));
                        return None;
                    }
                    Some(self.take_events(id, slot, batch))
                }
                Turn::WatcherProgress(slot, serial) => self.watcher_progress(slot, serial),
                Turn::Progress(at_least) => self.stream_progress(id, at_least),
                Turn::End(slot, serial) => self.end(id, slot, serial),
            };
            if response.is_some() {
                return response;
            }
        }
    }

    /// As many complete revisions of a watcher as fit into a response. `None` if it has ended.
    fn next_batch(&mut self, id: StreamId, slot: Slot, serial: u64) -> Option<Batch> {
        let watcher = self.watchers[slot as usize].as_ref().filter(|w| w.serial == serial)?;
        if let Some(first) = watcher.pending.front()
            && first.is_incomplete
        {
            self.cancel_for_memory(id, watcher.id, first.revision);
            return None;
        }
        Some(watcher.next_batch(self.options.response_bytes))
    }

    fn take_events(&mut self, id: StreamId, slot: Slot, batch: Batch) -> WatchResponse {
        let watcher = self.watchers[slot as usize].as_mut().expect("it has a batch");
        let stream = self.streams[id.0 as usize].as_mut().expect("the stream is open");
        let Batch { revision, items, .. } = batch;
        let ResponseSize { keys: count, bytes: size } = batch.size;
        let serial = watcher.serial;

        let mut events = Vec::with_capacity(count);
        for _ in 0..items {
            let item = watcher.pending.pop_front().expect("it was counted above");
            events.extend(item.iter().map(|change| watcher.event(change)));
        }
        stream.queued -= items;
        stream.queued_bytes -= size;
        stream.sending_bytes = size;
        self.queued_bytes -= size;
        watcher.quiet = false;
        watcher.in_line = !watcher.pending.is_empty();
        if watcher.in_line {
            stream.line.push_front(Turn::Events(slot, serial));
        }
        self.events += count as u64;
        let (watch_id, fragment) = (watcher.id, watcher.fragment);
        self.unpark(id);
        let mut response = self.response(watch_id, revision);
        response.events = events;
        if fragment && size > self.options.fragment_bytes && response.events.len() > 1 {
            return self.cut(id, response);
        }
        response
    }

    /// Splits a response into fragments. Queues all but the first, and returns that one.
    fn cut(&mut self, id: StreamId, response: WatchResponse) -> WatchResponse {
        let limit = self.options.fragment_bytes;
        let WatchResponse { header, watch_id, events, .. } = response;
        let stream = self.stream(id.0);
        let part = || WatchResponse { header, watch_id, fragment: true, ..Default::default() };
        let (mut current, mut size) = (part(), 0);
        for event in events {
            let event_size = prost::Message::encoded_len(&event);
            if size + event_size > limit && !current.events.is_empty() {
                stream.fragments.push_back(std::mem::replace(&mut current, part()));
                size = 0;
            }
            size += event_size;
            current.events.push(event);
        }
        current.fragment = false;
        stream.fragments.push_back(current);
        stream.fragments.pop_front().expect("at least one was pushed")
    }

    fn watcher_progress(&mut self, slot: Slot, serial: u64) -> Option<WatchResponse> {
        let revision = self.revision;
        let watcher = self.watchers[slot as usize].as_mut().filter(|w| w.serial == serial)?;
        watcher.progress_in_line = false;
        let position = watcher.position(revision);
        let (id, start) = (watcher.id, watcher.start);
        (position >= start).then(|| self.response(id, position))
    }

    fn stream_progress(&mut self, id: StreamId, at_least: i64) -> Option<WatchResponse> {
        self.stream(id.0).progress_in_line -= 1;
        let stream = self.streams[id.0 as usize].as_ref().expect("the stream is open");
        let watchers = stream.ids.values().map(|&slot| self.watcher(slot));
        let position = watchers.map(|watcher| watcher.position(self.revision)).min()?;
        let reached = stream.ids.values().all(|&slot| self.watcher(slot).start <= position);
        // A watcher that was created or fell behind since the request makes the stream unsynced
        // again.
        (reached && position >= at_least).then(|| self.response(NO_WATCH_ID, position))
    }

    fn end(&mut self, id: StreamId, slot: Slot, serial: u64) -> Option<WatchResponse> {
        let watcher = self.watchers[slot as usize].as_ref().filter(|w| w.serial == serial)?;
        let State::Compacted { compact_revision } = watcher.state else {
            panic!("watcher {} ends and is {:?}", watcher.id, watcher.state);
        };
        let mut response = self.response(watcher.id, self.revision);
        (response.canceled, response.compact_revision) = (true, compact_revision);
        self.remove_watcher(slot);
        self.unpark(id);
        Some(response)
    }

    // --- internals ---

    /// The bytes that a stream may queue now.
    fn queue_bytes(&self) -> usize {
        let HubOptions { queue_bytes, all_queues_bytes, .. } = self.options;
        if self.queued_bytes < all_queues_bytes {
            return queue_bytes;
        }
        // With less, a revision would reach the watchers of a stream one by one.
        (all_queues_bytes / self.stream_count.max(1)).max(queue_bytes.div_ceil(64)).min(queue_bytes)
    }

    /// Queues the changes of a revision for a watcher, or parks the watcher if its stream is full.
    pub(super) fn offer(&mut self, slot: Slot, revision: i64, changes: &Arc<Vec<Change>>) {
        let bytes_max = self.queue_bytes();
        let watcher = self.watchers[slot as usize].as_mut().expect("a watcher with hits");
        let stream = self.streams[watcher.stream as usize].as_mut().expect("its stream is open");
        let items_max =
            self.options.queue_items + self.options.queue_items_per_watcher * stream.ids.len();

        if stream.queued >= items_max || stream.queued_bytes + stream.sending_bytes >= bytes_max {
            watcher.hits.clear();
            (watcher.state, watcher.next) = (State::Parked, revision);
            stream.parked.push(slot);
            return;
        }
        let item = watcher.take_hits(revision, changes);
        stream.queued += 1;
        stream.queued_bytes += item.size_bytes;
        self.queued_bytes += item.size_bytes;
        watcher.pending.push_back(item);
        if !watcher.in_line {
            watcher.in_line = true;
            stream.line.push_back(Turn::Events(slot, watcher.serial));
        }
        stream.wake();
    }

    /// Once half of a full queue is empty, the parked watchers of the stream continue from history.
    fn unpark(&mut self, id: StreamId) {
        let bytes_max = self.queue_bytes();
        let stream = self.streams[id.0 as usize].as_mut().expect("the stream is open");
        let has_space = stream.queued <= self.options.queue_items / 2
            && stream.queued_bytes + stream.sending_bytes <= bytes_max / 2;
        if stream.parked.is_empty() || !has_space {
            return;
        }
        for slot in stream.parked.drain(..) {
            let watcher = self.watchers[slot as usize].as_mut().expect("a parked watcher");
            assert!(watcher.state == State::Parked, "parked and {:?}", watcher.state);
            watcher.state = State::Behind;
            self.behind.insert((watcher.next, slot));
        }
    }

    fn remove_watcher(&mut self, slot: Slot) {
        let watcher = self.watchers[slot as usize].take().expect("the watcher is there");
        let stream = self.streams[watcher.stream as usize].as_mut().expect("its stream is open");
        stream.queued -= watcher.pending.len();
        let bytes: usize = watcher.pending.iter().map(|item| item.size_bytes).sum();
        stream.queued_bytes -= bytes;
        self.queued_bytes -= bytes;
        stream.ids.remove(&watcher.id);
        stream.range_bytes -= watcher.range.bytes();
        stream.progress_watchers -= usize::from(watcher.progress_notify);
        match watcher.state {
            State::Synced | State::Compacted { .. } => {}
            State::Behind => {
                assert!(self.behind.remove(&(watcher.next, slot)), "lost at {}", watcher.next);
            }
            State::Parked => stream.parked.retain(|&parked| parked != slot),
        }
        if !matches!(watcher.state, State::Compacted { .. }) {
            self.index.remove(&watcher.range, slot);
        }
        self.free_watchers.push(slot);
        self.watcher_count -= 1;
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        let header = Some(ResponseHeader { revision, ..Default::default() });
        WatchResponse { header, watch_id, ..Default::default() }
    }

    fn watcher(&self, slot: Slot) -> &Watcher {
        self.watchers[slot as usize].as_ref().expect("an id has its watcher")
    }

    pub(super) fn stream(&mut self, id: u32) -> &mut Stream {
        self.streams[id as usize].as_mut().expect("the stream is open")
    }
}
