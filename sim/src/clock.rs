//! The clock of one simulated node. It has a rate of its own, and its wall clock can jump.
//!
//! The simulator owns the clock, so it continues while the node is down. When the rate changes, all
//! tasks that sleep on the clock are woken and compute their remaining time again.

use crate::random::SimRng;
use crate::timer::{Alarm, Timer};
use detcd_env::{Clock, Mono};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// The rate of a true clock: local microseconds in one simulated second.
pub(crate) const TRUE_RATE: u64 = 1_000_000;

/// The longest time for which other tasks run between two steps of a call: a thread that is not
/// alone on its core may have to wait that long.
const INTERRUPTION_US_MAX: u64 = 4_000;

/// The first time of every monotonic clock. It is not 0, so that 0 can't be taken for "never".
const ORIGIN: Duration = Duration::from_secs(1_000);

/// A clock with a rate of its own. Clones are the same clock.
#[derive(Clone)]
pub(crate) struct SimClock {
    line: Arc<Mutex<Line>>,
    on_work: Arc<OnceLock<WorkHook>>,
    interruptions: Arc<Mutex<Interruptions>>,
}

/// Decides when other tasks run between two steps of a call.
struct Interruptions {
    rng: SimRng,
    per_mille: u64,
}

/// Returns the time until which the node is busy.
type WorkHook = Box<dyn Fn(u64) -> Instant + Send + Sync>;

/// Local time as a straight line through the last change of rate.
struct Line {
    since: Instant,
    /// The end of the work that was already done. Simulated time may not have reached it yet.
    busy_until: Instant,
    local: Duration,
    wall: Duration,
    rate: u64,
    /// Counts the changes of rate.
    changes: u64,
    /// The sleeping tasks that a change of rate wakes, in the order in which they fell asleep.
    sleepers: BTreeMap<u64, Arc<Alarm>>,
    next_sleeper: u64,
}

impl Line {
    /// The present time, after the work that was just done.
    fn present(&self) -> Instant {
        Instant::now().max(self.busy_until)
    }

    /// Local time since the last change of rate.
    fn passed(&self) -> Duration {
        scale(self.present() - self.since, self.rate, TRUE_RATE)
    }

    fn now(&self) -> Duration {
        self.local + self.passed()
    }

    /// Begins a new line at the present time.
    fn rebase(&mut self) {
        let passed = self.passed();
        self.since = self.present();
        self.local += passed;
        self.wall += passed;
    }

    /// When `left` of local time will have passed.
    fn due_in(&self, left: Duration) -> Instant {
        // The division rounds down; a nanosecond more makes sure that the moment is reached.
        self.present() + scale(left, TRUE_RATE, self.rate) + Duration::from_nanos(1)
    }

    /// Sets a timer that a change of rate wakes.
    fn register(&mut self, left: Duration) -> Registered {
        let (timer, number) = (Timer::new(self.due_in(left)), self.next_sleeper);
        self.next_sleeper += 1;
        self.sleepers.insert(number, timer.alarm().clone());
        Registered { timer, number, set_after: Some(self.changes) }
    }
}

/// `duration * numerator / denominator`, in whole nanoseconds and hence alike on every machine.
fn scale(duration: Duration, numerator: u64, denominator: u64) -> Duration {
    let nanos = duration.as_nanos() * u128::from(numerator) / u128::from(denominator);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

impl SimClock {
    /// A true clock whose wall shows `wall` since the Unix epoch.
    pub(crate) fn new(wall: Duration) -> SimClock {
        let line = Line {
            since: Instant::now(),
            busy_until: Instant::now(),
            local: ORIGIN,
            wall,
            rate: TRUE_RATE,
            changes: 0,
            sleepers: BTreeMap::new(),
            next_sleeper: 0,
        };
        let interruptions = Interruptions { rng: SimRng::new(0, "none"), per_mille: 0 };
        SimClock {
            line: Arc::new(Mutex::new(line)),
            on_work: Arc::default(),
            interruptions: Arc::new(Mutex::new(interruptions)),
        }
    }

    /// Lets other tasks run at this share of the points where a call may be interrupted.
    pub(crate) fn interrupt(&self, rng: SimRng, per_mille: u64) {
        *self.interruptions() = Interruptions { rng, per_mille };
    }

    fn interruptions(&self) -> MutexGuard<'_, Interruptions> {
        self.interruptions.lock().expect("no holder of this lock panics")
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock().expect("no holder of this lock panics")
    }

    /// Sets the hook that is called with the number of records, each time that the node looks at
    /// some. The hook returns when that work is done.
    pub(crate) fn on_work(&self, hook: impl Fn(u64) -> Instant + Send + Sync + 'static) {
        assert!(self.on_work.set(Box::new(hook)).is_ok(), "one hook is enough");
    }

    /// Makes this clock run `rate` local microseconds in a second of the simulation.
    pub(crate) fn set_rate(&self, rate: u64) {
        assert!(rate > 0, "a clock that stands still never wakes anybody");
        let sleepers: Vec<Arc<Alarm>> = {
            let mut line = self.line();
            line.rebase();
            line.rate = rate;
            line.changes += 1;
            line.sleepers.values().cloned().collect()
        };
        sleepers.iter().for_each(|sleeper| sleeper.notify());
    }

    /// Makes the wall clock jump forward; timers are not touched.
    pub(crate) fn jump_forward(&self, by: Duration) {
        self.line().wall += by;
    }

    /// Makes the wall clock jump back, at most to the Unix epoch.
    pub(crate) fn jump_back(&self, by: Duration) {
        let mut line = self.line();
        line.rebase();
        line.wall = line.wall.saturating_sub(by);
    }
}

impl Clock for SimClock {
    fn now(&self) -> Mono {
        Mono::new(self.line().now())
    }

    fn wall(&self) -> Duration {
        let line = self.line();
        line.wall + line.passed()
    }

    fn sleep_until(&self, at: Mono) -> BoxFuture<'static, ()> {
        Box::pin(SimSleep { clock: self.clone(), at, timer: None })
    }

    fn worked(&self, records: u64) {
        if let Some(hook) = self.on_work.get() {
            let busy_until = hook(records);
            self.line().busy_until = busy_until;
        }
    }

    fn interruption(&self) -> Option<Duration> {
        let Interruptions { rng, per_mille } = &mut *self.interruptions();
        let is_due = *per_mille > 0 && rng.chance(*per_mille);
        is_due.then(|| Duration::from_micros(rng.log_between(1, INTERRUPTION_US_MAX)))
    }
}

/// One who sleeps on a [`SimClock`].
struct SimSleep {
    clock: SimClock,
    at: Mono,
    timer: Option<Registered>,
}

/// A timer that a change of rate wakes.
struct Registered {
    timer: Timer,
    number: u64,
    /// The number of rate changes when it was set; none if it has to be set.
    set_after: Option<u64>,
}

impl Future for SimSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut SimSleep>, context: &mut Context<'_>) -> Poll<()> {
        let SimSleep { clock, at, timer } = &mut *self;
        // Most polls are caused by something else that the task waits for.
        if let Some(set) = timer
            && !set.timer.has_fired()
            && Pin::new(&mut set.timer).poll(context).is_pending()
        {
            return Poll::Pending;
        }
        loop {
            let mut line = clock.line();
            let left = *at - Mono::new(line.now());
            if left.is_zero() {
                return Poll::Ready(());
            }
            let timer = timer.get_or_insert_with(|| line.register(left));
            if timer.set_after != Some(line.changes) {
                timer.set_after = Some(line.changes);
                timer.timer.reset(line.due_in(left));
            }
            drop(line);
            if Pin::new(&mut timer.timer).poll(context).is_pending() {
                return Poll::Pending;
            }
            // The remaining time has to be computed again.
            timer.set_after = None;
        }
    }
}

impl Drop for SimSleep {
    fn drop(&mut self) {
        if let Some(registered) = &self.timer {
            self.clock.line().sleepers.remove(&registered.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_fast_clock_wakes_its_sleepers_early() {
        let clock = SimClock::new(Duration::from_secs(1_600_000_000));
        clock.set_rate(100 * TRUE_RATE);
        let (start, local) = (Instant::now(), clock.now());
        clock.sleep(Duration::from_secs(1)).await;
        assert!(clock.now() - local >= Duration::from_secs(1));
        assert!(start.elapsed() < Duration::from_millis(900), "{:?}", start.elapsed());
    }

    #[tokio::test]
    async fn a_change_of_rate_reaches_who_sleeps_already() {
        let clock = SimClock::new(Duration::ZERO);
        clock.set_rate(1);
        let faster = clock.clone();
        let (start, local) = (Instant::now(), clock.now());
        let speed_up = async move {
            tokio::time::sleep(Duration::from_millis(5)).await;
            faster.set_rate(1_000 * TRUE_RATE);
        };
        // At the first rate this sleep would take 116 days.
        futures::join!(clock.sleep(Duration::from_secs(10)), speed_up);
        assert!(clock.now() - local >= Duration::from_secs(10));
        assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
    }

    #[tokio::test]
    async fn the_wall_jumps_and_monotonic_time_does_not() {
        let clock = SimClock::new(Duration::from_secs(5_000));
        let before = clock.now();
        clock.jump_forward(Duration::from_secs(3_600));
        assert!(clock.wall() >= Duration::from_secs(8_600));
        clock.jump_back(Duration::from_secs(1_000_000));
        assert!(clock.wall() < Duration::from_secs(60));
        assert!(clock.now() - before < Duration::from_secs(60));
    }
}
