//! `Stream`: one watch stream, with the queue of its next responses.

use super::ranges::Slot;
use detcd_proto::etcdserverpb::WatchResponse;
use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;
use std::time::Duration;

/// Limit for the progress notifications for all watchers that may wait at once. A further request
/// is ignored, like a request on a stream that is not synced.
pub(crate) const PROGRESS_IN_LINE_MAX: usize = 4;

/// The next thing to send. A turn names its watcher by slot and serial number: before the turn
/// comes, the watcher may be cancelled, and another one may get its slot.
#[derive(Debug)]
pub(crate) enum Turn {
    /// The response to a request.
    Reply(Box<WatchResponse>),
    /// All events that wait for a watcher when its turn comes.
    Events(Slot, u64),
    /// A progress notification for one watcher.
    WatcherProgress(Slot, u64),
    /// A progress notification for all watchers, for this revision or a later one.
    Progress(i64),
    /// The cancellation of a watcher whose revision is compacted.
    End(Slot, u64),
}

/// One watch stream.
///
/// Invariants:
/// - `queued` and `queued_bytes` are the sums over the pending items of all its watchers;
/// - a watcher has at most one `Events` turn in `line`;
/// - events that were queued for any watcher before a `Progress` turn are sent before it: each
///   watcher with pending items has an earlier turn, and a turn that leaves items behind returns to
///   the front of the line.
pub(crate) struct Stream {
    /// The watchers by their ids.
    pub(crate) ids: BTreeMap<i64, Slot>,
    /// The length of their ranges.
    pub(crate) range_bytes: usize,
    pub(crate) next_id: i64,
    pub(crate) line: VecDeque<Turn>,
    /// The rest of a response that was split into fragments. It is sent before anything else.
    pub(crate) fragments: VecDeque<WatchResponse>,
    pub(crate) queued: usize,
    pub(crate) queued_bytes: usize,
    /// The events that the reader has taken last. They fill the queue until it asks for more, so
    /// that a stream does not hold one large revision while it sends another.
    pub(crate) sending_bytes: usize,
    /// The number of `Reply` turns in `line`.
    pub(crate) replies: usize,
    /// The number of `Progress` turns in `line`.
    pub(crate) progress_in_line: usize,
    pub(crate) parked: Vec<Slot>,
    /// Wakes the reader when there is something to send. Set by a reader that found nothing.
    pub(crate) waker: Option<Waker>,
    pub(crate) progress_watchers: usize,
    /// When the progress timer fires; None while no watcher wants progress notifications.
    pub(crate) progress_at: Option<Duration>,
    pub(crate) progress_interval: Duration,
}

impl Stream {
    pub(crate) fn new(progress_interval: Duration) -> Stream {
        Stream {
            ids: BTreeMap::new(),
            range_bytes: 0,
            next_id: 0,
            line: VecDeque::new(),
            fragments: VecDeque::new(),
            queued: 0,
            queued_bytes: 0,
            sending_bytes: 0,
            replies: 0,
            progress_in_line: 0,
            parked: Vec::new(),
            waker: None,
            progress_watchers: 0,
            progress_at: None,
            progress_interval,
        }
    }

    /// Assigns a watch id: the requested one, or if that is 0, the lowest one that was not used
    /// yet. Returns None if the requested id is in use.
    pub(crate) fn take_id(&mut self, asked: i64, slot: Slot) -> Option<i64> {
        let id = if asked == 0 {
            while self.ids.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            self.next_id += 1;
            self.next_id - 1
        } else {
            asked
        };
        if self.ids.contains_key(&id) {
            return None;
        }
        self.ids.insert(id, slot);
        Some(id)
    }

    pub(crate) fn reply(&mut self, response: WatchResponse) {
        self.replies += 1;
        self.line.push_back(Turn::Reply(Box::new(response)));
        self.wake();
    }

    /// Moves the progress notifications for all watchers after the reply to a cancel. If one came
    /// before the reply, the client would assume that it includes the cancelled watcher. But events
    /// of that watcher may have been dropped, or published since.
    pub(crate) fn delay_progress(&mut self) {
        if self.progress_in_line == 0 {
            return;
        }
        let is_report = |turn: &Turn| matches!(turn, Turn::Progress(_));
        let line = std::mem::take(&mut self.line);
        let (reports, others): (Vec<Turn>, Vec<Turn>) = line.into_iter().partition(is_report);
        self.line.extend(others);
        self.line.extend(reports);
    }

    /// Wakes the reader, if it is waiting.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
