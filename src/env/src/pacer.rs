//! Throttles background work so that it does not delay client requests.

use super::clock::{Clock, MonotonicTime};
use super::yield_now;
use std::sync::Arc;
use std::time::Duration;

/// How long background work may run, summed over its steps, before it must pause.
///
/// The pause must be a sleep rather than a yield. When this thread wakes another, such as the fsync
/// thread, the kernel often schedules both on the same core, so the woken thread cannot run until
/// this one sleeps.
pub const BURST: Duration = Duration::from_micros(300);
/// The minimum pause, limited by timer resolution.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The maximum pause. Time spent on a stalled disk is measured as work, and would otherwise cause
/// an equally long pause.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Pauses for as long as the preceding work took, within fixed bounds, so that background work uses
/// at most about half of the disk and CPU time.
pub struct Pacer {
    clock: Arc<dyn Clock>,
    burst: Duration,
    /// When the current work started.
    started_at: MonotonicTime,
    /// The time spent working since the last pause.
    work_time: Duration,
}

impl Pacer {
    /// Creates a pacer that sleeps after every `BURST` of work.
    pub fn new(clock: Arc<dyn Clock>) -> Pacer {
        Pacer::with_bursts(clock, BURST)
    }

    /// Creates a pacer for more urgent work, which may run for `burst` before pausing.
    pub fn with_bursts(clock: Arc<dyn Clock>, burst: Duration) -> Pacer {
        let started_at = clock.now();
        Pacer { clock, burst, started_at, work_time: Duration::ZERO }
    }

    /// Sleeps if the work has used up its time slice (`burst`), and otherwise only yields. Await it
    /// between two steps of the work, which should each be shorter than that slice.
    pub async fn pause(&mut self) {
        self.work_time += self.clock.now() - self.started_at;
        if self.work_time < self.burst {
            yield_now().await;
        } else {
            let work_time = std::mem::take(&mut self.work_time);
            self.clock.sleep(work_time.clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
        self.started_at = self.clock.now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use futures::FutureExt;

    #[test]
    fn pause_equals_preceding_work_time() {
        let clock = ManualClock::new();
        let mut pacer = Pacer::new(Arc::new(clock.clone()));
        clock.advance(Duration::from_millis(9));
        let mut pause = Box::pin(pacer.pause());
        assert!(pause.as_mut().now_or_never().is_none());

        clock.advance(Duration::from_millis(8));
        assert!(pause.as_mut().now_or_never().is_none());
        clock.advance(Duration::from_millis(1));
        assert!(pause.now_or_never().is_some());

        // No work has been done since the pause.
        assert_eq!((pacer.started_at, pacer.work_time), (clock.now(), Duration::ZERO));
    }

    #[test]
    fn short_steps_accumulate_until_a_pause_is_due() {
        let clock = ManualClock::new();
        let mut pacer = Pacer::new(Arc::new(clock.clone()));
        clock.advance(BURST / 2);

        // This only yields: it is ready at the next poll.
        let mut yielded = Box::pin(pacer.pause());
        assert!(yielded.as_mut().now_or_never().is_none());
        assert!(yielded.now_or_never().is_some());

        // The second half of the burst uses it up, and the sleep is rounded up to `PAUSE_MIN`.
        clock.advance(BURST / 2);
        let mut pause = Box::pin(pacer.pause());
        assert!(pause.as_mut().now_or_never().is_none());

        clock.advance(PAUSE_MIN - Duration::from_micros(1));
        assert!(pause.as_mut().now_or_never().is_none());
        clock.advance(Duration::from_micros(1));
        assert!(pause.now_or_never().is_some());
    }

    #[test]
    fn pause_after_stall_is_capped() {
        let clock = ManualClock::new();
        let mut pacer = Pacer::new(Arc::new(clock.clone()));
        clock.advance(Duration::from_secs(9));
        let mut pause = Box::pin(pacer.pause());
        assert!(pause.as_mut().now_or_never().is_none());
        clock.advance(PAUSE_MAX);
        assert!(pause.now_or_never().is_some());
    }
}
