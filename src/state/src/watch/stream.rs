//! `Stream`: one watch stream and its response queue.

use super::ranges::Slot;
use detcd_proto::etcdserverpb::WatchResponse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Waker;
use std::time::Duration;

/// The maximum number of progress requests queued in a stream's outbox. Further requests are
/// merged into one, which is handled once there is space.
pub(crate) const QUEUED_PROGRESS_MAX: usize = 4;

/// An entry in a stream's outbox. Watchers are identified by slot and serial number, because a
/// watcher may be canceled and its slot reused while the entry is queued.
#[derive(Debug)]
pub(crate) enum Outgoing {
    /// The response to a request.
    Reply(Box<WatchResponse>),
    /// A watcher's pending events, including any added while this entry is queued.
    Events(Slot, u64),
    /// A progress notification for one watcher.
    WatcherProgress(Slot, u64),
    /// A progress notification for all watchers, in response to the oldest of `progress_requests`.
    Progress,
    /// The cancellation of a watcher whose revision is compacted.
    End(Slot, u64),
}

/// A request for a stream-wide progress notification.
pub(crate) struct ProgressRequest {
    /// The hub's revision at the time of the request.
    pub(crate) revision: i64,
    /// Whether a canceled watcher has dropped events up to `revision`. The client reads that
    /// cancellation only after the notification, and would assume that the watcher had no events.
    pub(crate) has_dropped_events: bool,
}

/// One watch stream.
///
/// Invariants:
/// - `queued` and `queued_bytes` are the sums over the pending items of all its watchers;
/// - a watcher has at most one `Events` entry in `outbox` and `held` together;
/// - events that were queued before a `Progress` entry are sent before it: each watcher with
///   pending items has an earlier entry, which stays at the front until all of them are sent;
/// - events that were published after a progress request are sent after its response. etcd's Go
///   client resumes every watcher from a notification, and would otherwise repeat those events.
pub(crate) struct Stream {
    /// Maps watch IDs to slots.
    pub(crate) ids: BTreeMap<i64, Slot>,
    /// The total length of the keys that bound the watchers' ranges.
    pub(crate) range_bytes: usize,
    /// The next watch ID to try for a request that leaves the choice to the server.
    pub(crate) next_id: i64,
    pub(crate) outbox: VecDeque<Outgoing>,
    /// The rest of a response that was split into fragments. It is sent before anything else.
    pub(crate) fragments: VecDeque<WatchResponse>,
    pub(crate) queued: usize,
    pub(crate) queued_bytes: usize,
    /// The size of the most recently dequeued events. They count as queued until the reader polls
    /// again, so that a stream does not buffer one large revision while sending another.
    pub(crate) sending_bytes: usize,
    /// The number of `Reply` entries in `outbox`.
    pub(crate) replies: usize,
    /// The request for each `Progress` entry in `outbox`, oldest first.
    pub(crate) progress_requests: VecDeque<ProgressRequest>,
    /// Whether a progress request has arrived while `progress_requests` was full.
    pub(crate) has_deferred_progress: bool,
    /// `Events` entries whose remaining items must wait for the next `Progress` entry.
    pub(crate) held: Vec<Outgoing>,
    /// Watchers waiting for queue space.
    pub(crate) parked: BTreeSet<Slot>,
    /// Wakes the reader when a response is ready. Registered when the reader polls an empty stream.
    pub(crate) waker: Option<Waker>,
    /// The number of watchers that have asked for periodic progress notifications.
    pub(crate) progress_watchers: usize,
    /// When the progress timer fires; `None` while no watcher wants progress notifications.
    pub(crate) progress_at: Option<Duration>,
    pub(crate) progress_interval: Duration,
}

impl Stream {
    pub(crate) fn new(progress_interval: Duration) -> Stream {
        Stream {
            ids: BTreeMap::new(),
            range_bytes: 0,
            next_id: 0,
            outbox: VecDeque::new(),
            fragments: VecDeque::new(),
            queued: 0,
            queued_bytes: 0,
            sending_bytes: 0,
            replies: 0,
            progress_requests: VecDeque::new(),
            has_deferred_progress: false,
            held: Vec::new(),
            parked: BTreeSet::new(),
            waker: None,
            progress_watchers: 0,
            progress_at: None,
            progress_interval,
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
    pub(crate) fn reply(&mut self, response: WatchResponse) {
        self.replies += 1;
        self.outbox.push_back(Outgoing::Reply(Box::new(response)));
        self.wake();
    }

    /// Removes the next entry from the outbox.
    pub(crate) fn pop_outgoing(&mut self) -> Option<Outgoing> {
        let outgoing = self.outbox.pop_front()?;
        if matches!(outgoing, Outgoing::Reply(_)) {
            self.replies -= 1;
        }
        Some(outgoing)
    }

    /// The newest revision that may be reported before the next stream-wide notification.
    pub(crate) fn sendable_revision(&self) -> i64 {
        self.progress_requests.front().map_or(i64::MAX, |request| request.revision)
    }

    /// Removes the oldest progress request. The events that were waiting for its response are sent
    /// next.
    pub(crate) fn take_progress_request(&mut self) -> ProgressRequest {
        for entry in self.held.drain(..).rev() {
            self.outbox.push_front(entry);
        }
        self.progress_requests.pop_front().expect("each `Progress` entry has a request")
    }

    /// Wakes the reader, if it is waiting.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
