//! Notices a run whose simulated time stands still, because a task of a user's service never waits.
//!
//! Such a thread cannot be stopped, so the caller has to end the process.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The watchdog counts ticks instead of reading the clock, so a suspended process raises no alarm.
const TICK: Duration = Duration::from_millis(100);
/// The value of a pulse until it is armed.
const UNARMED: u64 = u64::MAX;

thread_local! {
    static PULSE: OnceCell<Pulse> = const { OnceCell::new() };
}

/// The simulated second that a run has last reported.
#[derive(Clone)]
pub struct Pulse(Arc<AtomicU64>);

impl Pulse {
    /// Makes [`beat`] on this thread report to the watchdog.
    pub fn attach(&self) {
        PULSE.with(|pulse| drop(pulse.set(self.clone())));
    }
}

/// Starts to watch the run on this thread, which has reached a simulated second.
pub fn arm(second: u64) {
    with_latest(|latest| latest.store(second, Ordering::Relaxed));
}

/// Reports that the run on this thread has reached a simulated second.
pub fn beat(second: u64) {
    with_latest(|latest| {
        if latest.load(Ordering::Relaxed) != UNARMED {
            latest.store(second, Ordering::Relaxed);
        }
    });
}

fn with_latest(update: impl FnOnce(&AtomicU64)) {
    PULSE.with(|pulse| pulse.get().map(|Pulse(latest)| update(latest)));
}

/// Runs `job`. Calls `on_hang` with the last reported second if that stays the same for `limit`.
pub fn watch<T>(
    limit: Duration,
    on_hang: impl FnOnce(u64) + Send,
    job: impl FnOnce(&Pulse) -> T,
) -> T {
    let pulse = &Pulse(Arc::new(AtomicU64::new(UNARMED)));
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            let mut second = UNARMED;
            let mut still = Duration::ZERO;
            while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                let previous = std::mem::replace(&mut second, pulse.0.load(Ordering::Relaxed));
                let has_moved = second != previous || second == UNARMED;
                still = if has_moved { Duration::ZERO } else { still + TICK };
                if still >= limit {
                    return on_hang(second);
                }
            }
        });
        job(pulse)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_armed_watchdog_reports_a_hang() {
        let (hung, reported) = mpsc::channel();

        watch(
            TICK,
            move |second| hung.send(second).unwrap(),
            |pulse| {
                pulse.attach();
                beat(5);
                assert_eq!(reported.recv_timeout(4 * TICK), Err(RecvTimeoutError::Timeout));
                arm(7);
                assert_eq!(reported.recv_timeout(Duration::from_secs(60)), Ok(7));
            },
        );
    }
}
