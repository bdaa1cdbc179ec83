//! Client watch streams, and the task that catches up lagging watchers.

use super::trusted_state::TrustedState;
use super::watch_loads::{LoadTask, Loader};
use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::state::{HubGuard, Watchers};
use detcd_env::Threshold;
use detcd_env::{MonotonicTime, Pacer, RateLimiter, yield_now};
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_proto::{Error, Result};
use detcd_state::auth::Identity;
use detcd_state::watch::{Batch, HubStats, Owner, StepBudget, StreamId, rejection};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::task::{self, Poll, ready};
use std::time::Duration;

/// The minimum and maximum interval between checks of the progress timers and metrics.
const CHECK_MIN: Duration = Duration::from_millis(10);
const CHECK_MAX: Duration = Duration::from_secs(1);
/// Catch-up pauses between steps while any watcher lags by more than this many revisions.
const FAR_BEHIND: Threshold = Threshold::new("watch/far-behind", 10_000, 1);
/// How long catch-up may run between pauses while a watcher is `FAR_BEHIND`.
const CATCH_UP_BURST: Duration = Duration::from_millis(2);
/// The maximum number of watchers of closed streams that are removed in one step.
const REMOVAL_STEP_WATCHERS: Threshold = Threshold::new("watch/removal-step-watchers", 1024, 1);

/// A watch stream. Dropping it cancels all of its watchers.
///
/// Responses are created only when the client reads the stream. If the client stops reading,
/// `is_congested` becomes true and the caller should stop reading its requests.
pub struct WatchSession {
    service: Arc<WatchService>,
    stream: StreamId,
    /// The watch hub's generation when this stream was opened. It changes when the hub ends all
    /// streams, for example at a quarantine.
    generation: u64,
    /// Completes with the reason when the stream must end.
    end_reason: BoxFuture<'static, Error>,
    ended: bool,
    /// Reads the values of the next events that need the disk.
    load: Option<LoadTask>,
    is_loading: bool,
}

/// Opens watch streams and catches up lagging watchers.
pub struct WatchService {
    pub(crate) context: Arc<Context>,
    pub(crate) trusted: TrustedState,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) loader: Arc<Loader>,
    /// Rate-limits log lines about watchers canceled for lack of memory.
    pub(crate) cancellations: RateLimiter,
}

impl WatchService {
    /// Opens a watch stream.
    ///
    /// # Errors
    /// Returns `Stopped` if the server has stopped, or `NotServing` if its state is not trusted.
    pub fn open(self: &Arc<Self>) -> Result<WatchSession> {
        self.lifecycle.check_running()?;
        let (stream, generation) = {
            // If a quarantine begins just after this check, `end_reason` ends the stream.
            let _state = self.trusted.read()?;
            let mut hub = self.watchers.hub();
            (hub.open_stream(), hub.generation())
        };

        let lifecycle = self.lifecycle.clone();
        let end_reason = Box::pin(async move { lifecycle.closing().await });
        Ok(WatchSession {
            service: self.clone(),
            stream,
            generation,
            end_reason,
            ended: false,
            load: None,
            is_loading: false,
        })
    }

    /// Sends events to lagging watchers, sends progress notifications and works off the hub's
    /// backlog until the server stops. Yields between steps, with writers going first.
    pub async fn catch_up(self: Arc<Self>) {
        // Catch-up may pause for a long time, which must not delay the other two.
        futures::future::join3(self.run_progress_timer(), self.run_backlog(), self.run_catch_up())
            .await;
    }

    /// Does the work that the hub defers: waking stream readers, and removing the watchers of
    /// closed streams. Dropping the hub guard notifies this loop again while work remains.
    async fn run_backlog(&self) {
        loop {
            self.watchers.backlog.notified().await;

            // Let the readers that are already awake run first.
            yield_now().await;
            let mut hub = self.watchers.hub();
            hub.wake_readers();
            hub.remove_closed(REMOVAL_STEP_WATCHERS.get());
        }
    }

    async fn run_catch_up(&self) {
        loop {
            self.watchers.notified().await;
            self.catch_up_all().await;
        }
    }

    /// Periodically sends the progress notifications that are due, and updates the watch metrics.
    async fn run_progress_timer(&self) {
        // A new watcher's first progress notification is not due for a full interval, so sleeping
        // this long cannot delay it.
        let pause = self.watchers.hub().progress_interval().clamp(CHECK_MIN, CHECK_MAX);
        let mut check_at: MonotonicTime = self.context.clock.now() + pause;
        let mut events = 0;
        loop {
            self.context.clock.sleep_until(check_at).await;
            check_at = self.notify_progress(pause);
            self.measure(&mut events);
        }
    }

    /// Sends the progress notifications that are due. Returns when to check again, which is after
    /// `pause_max` at the latest.
    fn notify_progress(&self, pause_max: Duration) -> MonotonicTime {
        let now = self.context.clock.now();
        let next_due = self.watchers.hub().tick_progress(now.since_start());
        match next_due {
            Some(due) => MonotonicTime::new(due).clamp(now + CHECK_MIN, now + pause_max),
            None => now + pause_max,
        }
    }

    /// Reads history in steps until every watcher with queue space is up to date. While a watcher
    /// is far behind, there is a pause after each step, so that a million revisions take at most
    /// half of the CPU. Other tasks encode and send the events before the pause, and their work
    /// counts too.
    async fn catch_up_all(&self) {
        let mut pacer = None;
        while self.step() {
            self.pause_after_step(&mut pacer).await;
        }
    }

    /// Yields after a catch-up step, and pauses longer if a watcher is `FAR_BEHIND`.
    /// The `pacer` is created on first use.
    async fn pause_after_step(&self, pacer: &mut Option<Pacer>) {
        yield_now().await;
        if self.watchers.hub().farthest_behind() > FAR_BEHIND.get() as i64 {
            let pacer = pacer.get_or_insert_with(|| {
                Pacer::with_bursts(self.context.clock.clone(), CATCH_UP_BURST)
            });
            pacer.pause().await;
        }
    }

    /// Updates the watch metrics. `events` is the number of events counted so far.
    fn measure(&self, events: &mut u64) {
        let stats = self.update_gauges();
        self.context.metrics.mvcc_events_total.inc_by(stats.events - *events);
        *events = stats.events;
    }

    /// Updates the gauges from the hub's current statistics, and returns the statistics.
    pub fn update_gauges(&self) -> HubStats {
        let stats = self.watchers.hub().stats();
        let metrics = &self.context.metrics;
        metrics.mvcc_watch_stream_total.set(stats.streams as i64);
        metrics.mvcc_watcher_total.set(stats.watchers as i64);
        metrics.mvcc_slow_watcher_total.set(stats.slow_watchers as i64);
        metrics.mvcc_pending_events_total.set(stats.pending as i64);
        stats
    }

    /// Reads a bounded amount of history for lagging watchers. Returns whether there is more to do.
    fn step(&self) -> bool {
        // Quarantine has already canceled all watchers.
        let Ok(state) = self.trusted.read() else { return false };
        let changes = self.context.settings.limits.catch_up_changes;
        self.watchers.hub().catch_up(&state.store, StepBudget { changes, ..StepBudget::default() })
    }
}

impl WatchSession {
    /// The hub, unless a quarantine has ended all streams since this one was opened.
    fn hub(&self) -> Option<HubGuard<'_>> {
        let hub = self.service.watchers.hub();
        if hub.generation() == self.generation { Some(hub) } else { None }
    }

    /// Creates a watcher and reports the result in the stream's next response. On failure, also
    /// returns the reason for the rejection, which is `Canceled` for an invalid request.
    pub fn create(&self, identity: &Identity, request: &WatchCreateRequest) -> Option<Error> {
        let now = self.service.context.clock.now().since_start();

        // The state stays locked, so that permissions can't change between check and creation.
        let Ok(state) = self.service.trusted.read() else { return Some(Error::NotServing) };
        let Some(mut hub) = self.hub() else { return Some(Error::NotServing) };
        let watchers_before = hub.watchers();
        let rejected = match Owner::of(identity, request, &state.auth) {
            Ok(owner) => {
                hub.create_for(self.stream, Some(Box::new(owner)), request, now);
                // The hub adds no watcher for an invalid request.
                if hub.watchers() == watchers_before { Some(Error::Canceled) } else { None }
            }
            Err(error) => {
                hub.reject(self.stream, rejection(&error));
                Some(error)
            }
        };
        let behind = hub.is_behind();
        drop(hub);
        drop(state);

        if behind {
            self.service.watchers.wake();
        }
        rejected
    }

    /// Rejects a request to create a watcher.
    pub fn reject(&self, error: &Error) {
        if let Some(mut hub) = self.hub() {
            hub.reject(self.stream, rejection(error));
        }
    }

    /// The number of watchers in this stream, and the size of their key ranges in bytes.
    pub fn watchers(&self) -> (usize, usize) {
        self.hub().map_or((0, 0), |hub| hub.watchers_of(self.stream))
    }

    /// Cancels a watcher and sends a confirmation on the stream.
    pub fn cancel(&self, watch_id: i64) {
        let Some(mut hub) = self.hub() else { return };
        hub.cancel(self.stream, watch_id);
        if hub.is_behind() {
            self.service.watchers.wake();
        }
    }

    /// Cancels the watcher of `batch`, because there is no memory to send these events. The client
    /// is told that reason.
    pub fn cancel_for_memory(&self, batch: Batch) {
        if let Some(mut hub) = self.hub() {
            hub.cancel_for_memory(self.stream, batch.watch_id, batch.revision);
        }
    }

    /// Asks for a progress notification.
    pub fn request_progress(&self) {
        if let Some(mut hub) = self.hub() {
            hub.request_progress(self.stream);
        }
    }

    /// Whether so many responses are queued that no more requests should be read.
    pub fn is_congested(&self) -> bool {
        self.hub().is_some_and(|hub| hub.is_congested(self.stream))
    }

    /// Whether events were being read from disk at the last poll. `has_memory` has agreed to them,
    /// and their memory must stay reserved while other responses pass.
    pub fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Polls for the next response. The stream ends after an error. See `Hub::poll_next` for
    /// `has_memory`.
    pub fn poll_next(
        &mut self,
        cx: &mut task::Context<'_>,
        has_memory: &mut dyn FnMut(Batch) -> bool,
    ) -> Poll<Option<Result<WatchResponse>>> {
        if self.ended {
            return Poll::Ready(None);
        }

        let Some((response, behind)) = self.poll_hub(cx, has_memory) else {
            self.ended = true;
            return Poll::Ready(Some(Err(Error::NotServing)));
        };
        if behind {
            // This response may have made space in the queue for watchers that lag behind.
            self.service.watchers.wake();
        }

        if let Some(mut response) = response {
            // A cancellation for lack of memory looks like a compaction to most clients (see
            // `Hub::cancel_for_memory`), so the true reason is logged here.
            if response.compact_revision > 0
                && !response.cancel_reason.is_empty()
                && let Some(suppressed) =
                    self.service.cancellations.allows(self.service.context.clock.now())
            {
                tracing::warn!(reason = response.cancel_reason, suppressed, "canceled watch");
            }

            let revision = response.header.map_or(0, |header| header.revision);
            response.header = Some(self.service.status.header_at(revision));
            return Poll::Ready(Some(Ok(response)));
        }

        // Nothing is queued. Wait for more, unless the member goes out of service.
        let error = ready!(self.end_reason.as_mut().poll(cx));
        self.ended = true;
        Poll::Ready(Some(Err(error)))
    }

    /// The stream's next response, if any, and whether any watcher lags behind. Returns `None` if
    /// the hub has ended this stream.
    fn poll_hub(
        &mut self,
        cx: &mut task::Context<'_>,
        has_memory: &mut dyn FnMut(Batch) -> bool,
    ) -> Option<(Option<WatchResponse>, bool)> {
        let mut is_load_refused = false;
        loop {
            let finished = match self.load.as_mut().map(|load| load.poll_unpin(cx)) {
                Some(Poll::Ready(finished)) => self.load.take().and(Some(finished)),
                Some(Poll::Pending) | None => None,
            };

            let mut hub = self.service.watchers.hub();
            if hub.generation() != self.generation {
                return None;
            }
            if let Some((load, outcome)) = finished {
                hub.finish_load(self.stream, load, outcome.is_ok());
            }
            if !hub.is_loading(self.stream) {
                self.load = None;
            }

            // A load starts before other responses are sent, because those may never run out.
            if !is_load_refused {
                if let Some(load) = hub.start_load(self.stream, has_memory) {
                    // The state is locked before the hub.
                    drop(hub);
                    self.load = Some(self.service.loader.start(load));
                    continue;
                }
                is_load_refused = hub.can_start_load(self.stream);
            }

            let response = hub.poll_next(self.stream, cx.waker(), has_memory);
            if response.is_some() || is_load_refused || !hub.can_start_load(self.stream) {
                self.is_loading = hub.is_loading(self.stream);
                return Some((response, hub.is_behind()));
            }
        }
    }

    /// The next response, for callers that do not need a `Stream`.
    pub async fn next(&mut self) -> Option<Result<WatchResponse>> {
        std::future::poll_fn(|cx| self.poll_next(cx, &mut |_| true)).await
    }
}

impl Drop for WatchSession {
    fn drop(&mut self) {
        let Some(mut hub) = self.hub() else { return };
        hub.defer_report();
        hub.close_stream(self.stream);
    }
}
