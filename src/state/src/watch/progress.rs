//! Progress notifications: periodic ones for a watcher, and requested ones for a whole stream.

use super::hub::{Hub, NO_WATCH_ID, StreamId};
use super::stream::{Control, WatcherRef};
use super::watcher::WatcherState;
use detcd_proto::etcdserverpb::WatchResponse;
use std::time::Duration;

impl Hub {
    /// Asks for a progress notification for all watchers of a stream. It is queued once all of them
    /// are synced and have reached their start revision, and requests are merged until then. As in
    /// etcd, a stream without watchers gets no response.
    pub fn request_progress(&mut self, id: StreamId) {
        let revision = self.revision;
        let stream = self.stream(id.0);
        stream.wants_progress |= !stream.ids.is_empty();
        stream.queue_progress(revision);
    }

    /// The response to a stream's oldest progress request. The events up to its revision have been
    /// sent or dropped. If any were dropped, the request is repeated instead.
    pub(super) fn stream_progress(&mut self, id: StreamId) -> Option<WatchResponse> {
        let stream = self.stream(id.0);
        let request = stream.take_progress_request();
        if request.has_dropped_events {
            stream.wants_progress = true;
            return None;
        }
        Some(self.response(NO_WATCH_ID, request.revision))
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
        let before = stream.control.len();
        self.work.add_sequential(stream.ids.len());
        for &slot in stream.ids.values() {
            let watcher = self.watchers[slot as usize].as_mut().expect("each ID has a watcher");
            if !watcher.progress_notify || watcher.is_progress_queued {
                continue;
            }
            let synced = watcher.state == WatcherState::Synced && watcher.start <= self.revision;
            if watcher.quiet && synced {
                watcher.is_progress_queued = true;
                let watcher = WatcherRef { slot, serial: watcher.serial };
                stream.control.push_back(Control::WatcherProgress(watcher));
            }
            // Start a new interval. `send_events` clears the flag if the watcher gets an event.
            watcher.quiet = true;
        }
        if stream.control.len() > before {
            stream.wake();
        }
    }

    /// The progress notification for one watcher. `None` if it was canceled, or has not reached its
    /// start revision.
    pub(super) fn watcher_progress(
        &mut self,
        id: StreamId,
        watcher: WatcherRef,
    ) -> Option<WatchResponse> {
        let revision = self.revision;
        let sendable = self.stream(id.0).sendable_revision();
        let watcher = self.find(watcher)?;
        watcher.is_progress_queued = false;

        let position = watcher.position(revision).min(sendable);
        if position < watcher.start {
            return None;
        }
        let watch_id = watcher.id;
        Some(self.response(watch_id, position))
    }
}
