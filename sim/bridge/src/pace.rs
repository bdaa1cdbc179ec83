//! Holds simulated time to the wall clock.

use std::fmt;
use std::time::{Duration, Instant};

/// The simulation catches up with this much lag. Any more is lost time: running fast to regain it
/// would expire leases that their clients have renewed on schedule.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);
/// Less lost time than this is ordinary scheduling noise.
const NOTABLE_LOSS: Duration = Duration::from_millis(100);

/// How far a simulation has fallen behind the wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    pub lost: Duration,
    pub longest_stall: Duration,
}

impl Lag {
    pub fn is_notable(&self) -> bool {
        self.lost >= NOTABLE_LOSS
    }
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the simulation fell {:.1} s behind the wall clock (longest stall: {} ms), so clients \
             saw a slower cluster than the timeline shows",
            self.lost.as_secs_f64(),
            self.longest_stall.as_millis()
        )
    }
}

pub(crate) struct Pacer {
    /// A real and a simulated time that correspond to each other.
    origin: (Instant, Duration),
    pub(crate) lag: Lag,
}

impl Pacer {
    pub(crate) fn new(real: Instant, simulated: Duration) -> Pacer {
        Pacer { origin: (real, simulated), lag: Lag::default() }
    }

    /// When the time `simulated` is due, given that it is now `real`.
    pub(crate) fn due(&mut self, real: Instant, simulated: Duration) -> Instant {
        let planned = self.origin.0 + (simulated - self.origin.1);
        let late = real.saturating_duration_since(planned + self.lag.lost);
        self.lag.longest_stall = self.lag.longest_stall.max(late);
        self.lag.lost += late.saturating_sub(CATCH_UP_MAX);
        planned + self.lag.lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn short_stall_is_caught_up_and_long_one_is_reported() {
        let start = Instant::now();
        let mut pacer = Pacer::new(start, ms(1_000));

        assert_eq!(pacer.due(start + ms(40), ms(1_010)), start + ms(10));
        assert_eq!(pacer.due(start + ms(40), ms(1_050)), start + ms(50));
        assert!(!pacer.lag.is_notable());

        assert_eq!(pacer.due(start + ms(1_100), ms(1_100)), start + ms(1_000));
        assert_eq!(pacer.lag, Lag { lost: ms(900), longest_stall: ms(1_000) });
        assert!(pacer.lag.is_notable());
    }
}
