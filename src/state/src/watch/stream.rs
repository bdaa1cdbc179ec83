//! `Stream`: one watch stream and its response queues.

use super::ranges::Slot;
use super::watcher::Batch;
use detcd_proto::etcdserverpb::WatchResponse;
use detcd_proto::mvccpb::Event;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Waker;
use std::time::Duration;

/// The maximum number of progress notifications queued in a stream. Further requests are merged
/// into one, which is handled once there is space.
const QUEUED_PROGRESS_MAX: usize = 4;

/// Refers to a watcher from a queue. The watcher may be canceled and its slot reused meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WatcherRef {
    pub(crate) slot: Slot,
    pub(crate) serial: u64,
}

/// A response without events.
#[derive(Debug)]
pub(crate) enum Control {
    /// The response that announces a new watcher. Its events may be sent from then on.
    Created(WatcherRef, Box<WatchResponse>),
    /// The response to any other create or cancel request.
    Reply(Box<WatchResponse>),
    /// A progress notification for one watcher.
    WatcherProgress(WatcherRef),
    /// A progress notification for all watchers, in response to the oldest of `progress_requests`.
    Progress,
}

/// A request for a stream-wide progress notification.
pub(crate) struct ProgressRequest {
    /// The hub's revision when the notification was queued. All watchers were synced then.
    pub(crate) revision: i64,
    /// Whether a watcher has dropped events up to `revision`. If it was canceled, the client reads
    /// that only after the notification, and would assume that the watcher had no events.
    pub(crate) has_dropped_events: bool,
}

/// The batch whose values are being read from disk. Its items have left the queue, and the reader
/// is charged for it.
pub(crate) struct Loading {
    pub(crate) watcher: WatcherRef,
    pub(crate) batch: Batch,
    /// Set once all values are read.
    pub(crate) events: Option<Vec<Event>>,
}

/// One watch stream.
///
/// Control responses are sent in order, and ahead of events. Watchers with events take turns, and
/// one that waits for the disk or for memory lets the others pass.
///
/// Invariants:
/// - `queued`, `uncounted` and `queued_bytes` are sums over its watchers' items;
/// - a watcher is in at most one of `turns`, `held`, `cold`, `refused` and `loading`;
/// - events up to the revision of a progress notification are sent before it;
/// - later events are sent after it. etcd's Go client resumes every watcher from a notification,
///   and would otherwise repeat those events.
pub(crate) struct Stream {
    /// Maps watch IDs to slots.
    pub(crate) ids: BTreeMap<i64, Slot>,
    /// The total length of the keys that bound the watchers' ranges.
    pub(crate) range_bytes: usize,
    /// The next watch ID to try for a request that leaves the choice to the server.
    pub(crate) next_id: i64,

    /// The rest of a response that was split into fragments. It is sent before anything else.
    pub(crate) fragments: VecDeque<WatchResponse>,
    pub(crate) control: VecDeque<Control>,
    /// The number of `Created` and `Reply` entries in `control`.
    pub(crate) replies: usize,
    /// The number of control responses since the watchers last had a turn.
    pub(crate) control_streak: usize,
    /// Watchers that have events to send, or their cancellation by a compaction.
    pub(crate) turns: VecDeque<WatcherRef>,
    /// Watchers whose next events must wait for the next `Progress` entry.
    pub(crate) held: Vec<WatcherRef>,
    /// Watchers whose next events have values on disk.
    pub(crate) cold: VecDeque<WatcherRef>,
    pub(crate) loading: Option<Loading>,
    /// Watchers for whose next response there was no memory.
    pub(crate) refused: VecDeque<WatcherRef>,

    pub(crate) queued: usize,
    /// The queued items that do not count toward the item limit; see `Item::waits_for_disk`.
    pub(crate) uncounted: usize,
    pub(crate) queued_bytes: usize,
    /// The size of the most recently dequeued events. They count as queued until the reader polls
    /// again, so that a stream does not buffer one large revision while sending another.
    pub(crate) sending_bytes: usize,
    /// Watchers waiting for queue space.
    pub(crate) parked: BTreeSet<Slot>,

    /// The request for each `Progress` entry in `control`, oldest first.
    pub(crate) progress_requests: VecDeque<ProgressRequest>,
    /// Whether a progress request has no `Progress` entry yet.
    pub(crate) wants_progress: bool,
    /// The number of watchers that are not synced, plus those whose start revision is in the
    /// future.
    pub(crate) progress_blockers: usize,
    /// The number of watchers that have asked for periodic progress notifications.
    pub(crate) progress_watchers: usize,
    /// When the progress timer fires. It stops once it fires without any `progress_watchers`.
    pub(crate) progress_at: Option<Duration>,
    pub(crate) progress_interval: Duration,

    /// Wakes the reader when a response is ready. Registered when the reader polls an empty stream.
    pub(crate) waker: Option<Waker>,
    /// The value of `Hub::reads` at the reader's last poll.
    pub(crate) last_read: u64,
}

impl Stream {
    pub(crate) fn new(progress_interval: Duration) -> Stream {
        Stream {
            ids: BTreeMap::new(),
            range_bytes: 0,
            next_id: 0,
            fragments: VecDeque::new(),
            control: VecDeque::new(),
            replies: 0,
            control_streak: 0,
            turns: VecDeque::new(),
            held: Vec::new(),
            cold: VecDeque::new(),
            loading: None,
            refused: VecDeque::new(),
            queued: 0,
            uncounted: 0,
            queued_bytes: 0,
            sending_bytes: 0,
            parked: BTreeSet::new(),
            progress_requests: VecDeque::new(),
            wants_progress: false,
            progress_blockers: 0,
            progress_watchers: 0,
            progress_at: None,
            progress_interval,
            waker: None,
            last_read: 0,
        }
    }

    /// Assigns a watch ID: the requested one, or if that is 0, the lowest one that was not used
    /// yet. Returns `None` if the requested ID is in use.
    pub(crate) fn take_id(&mut self, requested_id: i64, slot: Slot) -> Option<i64> {
        let id = if requested_id == 0 {
            while self.ids.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            self.next_id += 1;
            self.next_id - 1
        } else {
            requested_id
        };
        if self.ids.contains_key(&id) {
            return None;
        }
        self.ids.insert(id, slot);
        Some(id)
    }

    /// Whether a watcher that holds `own` of the `used` items or bytes has reached their `limit`.
    ///
    /// The last quarter is reserved for watchers that hold at most an equal share. Otherwise a busy
    /// watcher would refill the queue first each time, and the others would stay parked.
    pub(crate) fn is_full_for(&self, own: usize, used: usize, limit: usize) -> bool {
        let reserve = if own > limit / self.ids.len() { limit / 4 } else { 0 };
        used >= limit - reserve
    }

    /// Queues the response to a request, and wakes the reader.
    pub(crate) fn reply(&mut self, reply: Control) {
        self.replies += 1;
        self.control.push_back(reply);
        self.wake();
    }

    /// Whether there is a next control response that need not wait for events.
    pub(crate) fn has_sendable_control(&self) -> bool {
        match self.control.front() {
            // Watchers that have only later events move to `held` when their turn comes.
            Some(Control::Progress) => {
                let queues = [&self.turns, &self.cold, &self.refused];
                queues.iter().all(|queue| queue.is_empty()) && self.loading.is_none()
            }
            next => next.is_some(),
        }
    }

    /// Removes the next control response, unless it must wait for events.
    pub(crate) fn pop_control(&mut self) -> Option<Control> {
        if !self.has_sendable_control() {
            return None;
        }
        let next = self.control.pop_front()?;
        if matches!(next, Control::Created(..) | Control::Reply(_)) {
            self.replies -= 1;
        }
        Some(next)
    }

    /// Queues the wanted progress notification, if all watchers are synced at the hub's `revision`.
    pub(crate) fn queue_progress(&mut self, revision: i64) {
        let has_space = self.progress_requests.len() < QUEUED_PROGRESS_MAX;
        if self.wants_progress && self.progress_blockers == 0 && has_space {
            self.wants_progress = false;
            let request = ProgressRequest { revision, has_dropped_events: false };
            self.progress_requests.push_back(request);
            self.control.push_back(Control::Progress);
            self.wake();
        }
    }

    /// Records that a watcher has become synced, reached its start revision or ended. Returns the
    /// reader, if it must be woken to answer a progress request.
    pub(crate) fn unblock_progress(&mut self) -> Option<Waker> {
        self.progress_blockers -= 1;
        if self.wants_progress && self.progress_blockers == 0 { self.waker.take() } else { None }
    }

    /// Records that a watcher will not send its events from `revision` on in their turn.
    pub(crate) fn drop_events_from(&mut self, revision: i64) {
        for request in &mut self.progress_requests {
            request.has_dropped_events |= revision <= request.revision;
        }
    }

    /// The newest revision that may be reported before the next stream-wide notification.
    pub(crate) fn sendable_revision(&self) -> i64 {
        self.progress_requests.front().map_or(i64::MAX, |request| request.revision)
    }

    /// Removes the oldest progress request, and releases the events that were waiting for it.
    pub(crate) fn take_progress_request(&mut self) -> ProgressRequest {
        self.turns.extend(self.held.drain(..));
        self.progress_requests.pop_front().expect("each `Progress` entry has a request")
    }

    /// Wakes the reader, if it is waiting.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
