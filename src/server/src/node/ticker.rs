//! Turns the member's clock into ticks of the consensus core.

use crate::consensus::{Event, RaftStatus};
use crate::context::Context;
use detcd_env::{Clock, Mono};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Ticks in one heartbeat interval. More than one, so that election timeouts are drawn finely
/// enough to keep two members from campaigning at once.
pub(crate) const TICKS_PER_HEARTBEAT: u32 = 4;
/// A timer of the runtime ends up to this much late, even on an idle machine.
const TIMER_RESOLUTION: Duration = Duration::from_millis(2);

/// The task that sends ticks.
pub(crate) struct Ticker {
    pub(crate) context: Arc<Context>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) inbox: mpsc::Sender<Event>,
}

impl Ticker {
    /// Sends a tick every `period` until the consensus task has ended. Late ticks are not repeated:
    /// after a pause of this process, a burst of ticks would make the other members look dead.
    pub(crate) async fn run(self, period: Duration) {
        let clock = &self.context.clock;
        let mut next = clock.align(clock.now() + period, period);
        loop {
            clock.sleep_until(next).await;
            if clock.now() - next > period * TICKS_PER_HEARTBEAT && self.status.view().is_leader {
                // A whole heartbeat interval was missed.
                self.context.metrics.heartbeat_send_failures_total.inc();
            }
            if self.inbox.send(Event::Tick).await.is_err() {
                return;
            }
            next = next_tick(&**clock, next, period);
        }
    }
}

/// When the tick after the one that was `due` is to be sent.
fn next_tick(clock: &dyn Clock, due: Mono, period: Duration) -> Mono {
    let next = due + period;
    let now = clock.now();
    // Ticks that are shorter than a timer can be must still add up to the election timeout.
    if now - next <= TIMER_RESOLUTION { next } else { clock.align(now, period) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::ManualClock;

    #[test]
    fn ticks_are_dropped_after_a_pause_but_not_between_two_timers() {
        let period = Duration::from_micros(250);
        let clock = ManualClock::new();

        clock.advance(Duration::from_millis(2));
        assert_eq!(next_tick(&clock, Mono::ZERO, period), Mono::ZERO + period);

        clock.advance(Duration::from_secs(1));
        assert_eq!(next_tick(&clock, Mono::ZERO, period), clock.now());
    }
}
