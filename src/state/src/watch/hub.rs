//! `Hub`: a member's watchers and their pending events.
//!
//! Publishing a revision only queues a reference for each matching watcher, and responses are built
//! when the stream polls for one. A client that stops reading therefore costs only a bounded list
//! of references, and a slow client receives several revisions per response.

use super::matches::Matches;
use super::memory::QueueMemory;
use super::options::HubOptions;
use super::owner::{Owner, rejection};
use super::ranges::{KeyRange, RangeIndex, Slot};
use super::stream::{Control, Stream, WatcherRef};
use super::watcher::{Watcher, WatcherState};
use crate::auth::identity::Identity;
use crate::auth::users::AuthStore;
use crate::mix::mix;
use crate::mvcc::Change;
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
    pub(super) free_watchers: Vec<Slot>,
    pub(super) streams: Vec<Option<Stream>>,
    pub(super) free_streams: Vec<u32>,
    /// Closed streams whose watchers have yet to be removed.
    pub(super) closed_streams: VecDeque<u32>,
    /// The readers that have new events but have not been woken yet; at most one for each poll.
    pub(super) ready_readers: VecDeque<Waker>,
    pub(super) index: RangeIndex,
    /// The watchers that must read from history, ordered by the next revision that they need.
    pub(super) behind: BTreeSet<(i64, Slot)>,
    /// The watchers whose start revision is in the future, ordered by that revision.
    pub(super) starting: BTreeSet<(i64, Slot)>,
    /// When the progress timer of each stream fires, with the stream's ID.
    pub(super) timers: BTreeSet<(Duration, u32)>,
    /// Counts the streams and watchers ever created. A watcher's serial number tells it apart from
    /// a later one in the same slot.
    serial: u64,
    /// The number of `end_all` calls so far. A stream belongs to the generation in which it was
    /// opened.
    generation: u64,
    /// The last step of `catch_up` began with the watcher that is least behind.
    pub(super) newest_first: bool,
    pub(super) watcher_count: usize,
    pub(super) stream_count: usize,
    /// The sum of the streams' `queued_bytes`.
    pub(super) queued_bytes: usize,
    pub(super) memory: QueueMemory,
    /// Counts the polls of all streams.
    pub(super) reads: u64,
    pub(super) events: u64,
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
            starting: BTreeSet::new(),
            timers: BTreeSet::new(),
            serial: 0,
            generation: 0,
            newest_first: false,
            watcher_count: 0,
            stream_count: 0,
            queued_bytes: 0,
            memory: QueueMemory::default(),
            reads: 0,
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
            self.work.add_sequential(stream.control.len() + stream.turns.len() + stream.held.len());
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

        // A watcher that has to catch up must not delay the response to an earlier request.
        let revision = self.revision;
        self.stream(id.0).queue_progress(revision);

        self.serial += 1;
        let mut watcher = Watcher::new(self.serial, id.0, watch_id, range, request);
        watcher.owner = owner;
        self.index.insert(&watcher.range, slot);
        self.stream(id.0).range_bytes += watcher.range.bytes();
        self.watchers[slot as usize] = Some(watcher);
        self.watcher_count += 1;
        self.set_start(slot, request.start_revision);

        let reply = WatchResponse { created: true, ..self.response(watch_id, revision) };
        let created = WatcherRef { slot, serial: self.serial };
        let stream = self.stream(id.0);
        stream.reply(Control::Created(created, Box::new(reply)));

        // The stream's first watcher that wants progress notifications starts the timer.
        if request.progress_notify {
            stream.progress_watchers += 1;
            if stream.progress_at.is_none() {
                let at = now + stream.progress_interval;
                stream.progress_at = Some(at);
                self.timers.insert((at, id.0));
            }
        }
        self.debug_assert_invariants();
    }

    /// Positions a new watcher. By default, it starts after the current revision.
    fn set_start(&mut self, slot: Slot, start: i64) {
        if start == 0 {
            self.set_state(slot, WatcherState::Synced, self.revision + 1);
        } else if start <= self.revision {
            self.set_state(slot, WatcherState::Behind, start);
        } else {
            self.starting.insert((start, slot));
            self.stream(self.watcher(slot).stream).progress_blockers += 1;
        }
    }

    /// Rejects a create request with the given reason.
    pub fn reject(&mut self, id: StreamId, cancel_reason: String) {
        let mut reply = self.response(NO_WATCH_ID, self.revision);
        reply.created = true;
        reply.canceled = true;
        reply.cancel_reason = cancel_reason;
        self.stream(id.0).reply(Control::Reply(Box::new(reply)));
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
        self.remove_watcher(slot);

        // Dropping the watcher's events may have freed queue space, so resume parked watchers now.
        // If the queue is empty, nothing else would resume them.
        self.unpark(id);

        let mut reply = self.response(watch_id, self.revision);
        reply.canceled = true;
        reply.cancel_reason = cancel_reason;
        reply.compact_revision = compact_revision;
        self.stream(id.0).reply(Control::Reply(Box::new(reply)));
    }

    // --- store changes ---

    /// Queues a revision's changes for every matching synced watcher, and wakes a bounded number
    /// of waiting readers. Waking the rest is deferred; see `has_backlog`.
    pub fn publish(&mut self, revision: i64, changes: &Arc<Vec<Change>>) {
        assert!(revision > self.revision, "published {revision} after {}", self.revision);
        self.advance_to(revision);
        if self.watcher_count == 0 {
            return;
        }

        let (mut matches, watchers) = Matches::find(revision, changes, &self.index, &self.work);
        for (slot, positions) in watchers {
            let watcher = self.watcher(slot);
            if watcher.state == WatcherState::Synced
                && watcher.next <= revision
                && let Some(item) = matches.item(watcher, positions, &self.memory)
            {
                self.offer(slot, item);
            }
        }
        drop(matches);
        self.limit_memory();
        self.wake_readers();
        self.debug_assert_invariants();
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
        for slot in 0..self.watchers.len() {
            let Some(watcher) = &self.watchers[slot] else { continue };
            let next = watcher.next.max(self.revision + 1);
            if watcher.state == WatcherState::Synced && next <= revision && may_have_events(watcher)
            {
                self.set_state(slot as Slot, WatcherState::Behind, next);
            }
        }
        self.advance_to(revision);
    }

    /// Sets the hub's revision, and releases the progress requests that waited for it.
    fn advance_to(&mut self, revision: i64) {
        self.revision = revision;
        while let Some(&(start, slot)) = self.starting.first()
            && start <= revision
        {
            self.starting.pop_first();
            self.work.add(1);
            let reader = self.stream(self.watcher(slot).stream).unblock_progress();
            self.ready_readers.extend(reader);
        }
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

    // --- internals ---

    /// Removes a watcher from all lists and counts, and drops its pending events.
    pub(super) fn remove_watcher(&mut self, slot: Slot) {
        self.work.add(1);
        self.drop_pending(slot);
        self.drop_load(slot);
        if !matches!(self.watcher(slot).state, WatcherState::Compacted { .. }) {
            // This state is in no list.
            self.set_state(slot, WatcherState::Compacted { compact_revision: 0 }, 0);
        }

        let watcher = self.watchers[slot as usize].take().expect("the watcher exists");
        let stream = self.streams[watcher.stream as usize].as_mut().expect("the stream is open");
        stream.ids.remove(&watcher.id);
        stream.range_bytes -= watcher.range.bytes();
        stream.progress_watchers -= usize::from(watcher.progress_notify);
        stream.progress_blockers -= usize::from(self.starting.remove(&(watcher.start, slot)));
        self.ready_readers.extend(stream.unblock_progress());

        self.free_watchers.push(slot);
        self.watcher_count -= 1;
        self.debug_assert_invariants();
    }

    pub(super) fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        let header = Some(ResponseHeader { revision, ..Default::default() });
        WatchResponse { header, watch_id, ..Default::default() }
    }

    /// Looks up the watcher for a queue entry. Returns `None` if it has since been canceled.
    pub(super) fn find(&mut self, WatcherRef { slot, serial }: WatcherRef) -> Option<&mut Watcher> {
        self.watchers[slot as usize].as_mut().filter(|watcher| watcher.serial == serial)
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
