//! A timer that registers with the runtime only once, however often it is polled.
//!
//! The simulated runtime registers an alarm on every poll of a sleep and never removes it, so
//! frequent polling causes many spurious wakeups. This timer passes the runtime an [`Alarm`] as its
//! waker, which wakes the task once, or not at all if the timer was dropped.

use detcd_env::locks::Mutex;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// Completes at a given time.
pub struct Timer {
    alarm: Arc<Alarm>,
    sleep: Pin<Box<Sleep>>,
}

/// The waker that the runtime gets for a timer. It passes a wake-up on to the waiting task.
pub struct Alarm {
    /// Whether the alarm has fired since the last poll, so the sleep must be polled again.
    fired: AtomicBool,
    waiting: Mutex<Option<Waker>>,
}

impl Alarm {
    /// Marks the timer as needing another poll, and wakes the task that waits for it.
    pub fn notify(&self) {
        self.fired.store(true, Ordering::SeqCst);
        let waiting = self.waiting.lock().take();
        if let Some(waker) = waiting {
            waker.wake();
        }
    }

    /// Sets the task that `notify` wakes, or none.
    fn set_waker(&self, waker: Option<&Waker>) {
        let mut waiting = self.waiting.lock();
        match (&mut *waiting, waker) {
            (Some(old), Some(new)) => old.clone_from(new),
            (waiting, new) => *waiting = new.cloned(),
        }
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Alarm>) {
        self.notify();
    }
}

impl Timer {
    pub fn new(at: Instant) -> Timer {
        // `fired` starts as true, so that the first poll registers the sleep with the runtime.
        let alarm = Alarm { fired: AtomicBool::new(true), waiting: Mutex::new(None) };
        Timer { alarm: Arc::new(alarm), sleep: Box::pin(tokio::time::sleep_until(at)) }
    }

    /// Resets the deadline.
    pub fn reset(&mut self, at: Instant) {
        self.sleep.as_mut().reset(at);
        self.alarm.fired.store(true, Ordering::SeqCst);
    }

    /// Whether the timer was notified or set since its last poll. If not, it is still pending.
    pub(crate) fn has_fired(&self) -> bool {
        self.alarm.fired.load(Ordering::SeqCst)
    }

    /// The alarm that wakes the task which waits for this timer.
    pub fn alarm(&self) -> &Arc<Alarm> {
        &self.alarm
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Timer>, cx: &mut Context<'_>) -> Poll<()> {
        self.alarm.set_waker(Some(cx.waker()));
        if !self.alarm.fired.swap(false, Ordering::SeqCst) {
            return Poll::Pending;
        }

        // Each poll of the sleep sets an alarm in the runtime, so it is only polled when needed.
        let waker = Waker::from(self.alarm.clone());
        self.sleep.as_mut().poll(&mut Context::from_waker(&waker))
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.alarm.set_waker(None);
    }
}

/// Waits for as long as `pause`.
pub fn sleep(pause: Duration) -> Timer {
    Timer::new(Instant::now() + pause)
}

/// The time limit was exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

/// Returns the result of `work`, unless it takes longer than `limit`.
///
/// # Errors
/// Returns `Elapsed` if `work` does not complete within `limit`.
pub async fn timeout<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, Elapsed> {
    let timer = sleep(limit);
    tokio::select! {
        biased;
        done = work => Ok(done),
        () = timer => Err(Elapsed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    /// Counts how often it is woken.
    #[derive(Default)]
    struct Notifier(std::sync::atomic::AtomicUsize);

    impl Wake for Notifier {
        fn wake(self: Arc<Notifier>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn a_timer_wakes_once_however_often_it_was_polled() {
        let notifier = Arc::new(Notifier::default());
        let waker = Waker::from(notifier.clone());
        let mut cx = Context::from_waker(&waker);
        let mut timer = Box::pin(sleep(Duration::from_millis(20)));
        for _ in 0..10 {
            assert!(timer.as_mut().poll(&mut cx).is_pending());
        }

        // Ten polls before the deadline lead to a single wakeup after it.
        tokio::time::sleep(Duration::from_millis(60)).await;
        assert_eq!(notifier.0.load(Ordering::SeqCst), 1);
        assert!(timer.as_mut().poll(&mut cx).is_ready());
    }

    #[tokio::test]
    async fn dropped_timer_does_not_wake_its_task() {
        let notifier = Arc::new(Notifier::default());
        let waker = Waker::from(notifier.clone());
        let mut timer = Box::pin(sleep(Duration::from_millis(5)));
        assert!(timer.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        drop(timer);
        tokio::time::sleep(Duration::from_millis(30)).await;
        assert_eq!(notifier.0.load(Ordering::SeqCst), 0);
    }

    #[tokio::test]
    async fn timeout_cancels_only_futures_that_exceed_the_limit() {
        let started_at = Instant::now();
        let never = timeout(Duration::from_millis(10), std::future::pending::<()>());
        assert_eq!(never.await, Err(Elapsed));
        assert!(started_at.elapsed() >= Duration::from_millis(10));
        assert_eq!(timeout(Duration::from_secs(60), async { 7 }).await, Ok(7));

        // A timer that has already been polled must honor an earlier deadline from `reset`.
        let mut reset = sleep(Duration::from_secs(60));
        assert!((&mut reset).now_or_never().is_none());
        reset.reset(Instant::now() + Duration::from_millis(5));
        assert!(timeout(Duration::from_secs(5), reset).await.is_ok());
    }
}
