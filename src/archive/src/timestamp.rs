//! A time on the archiver's wall clock.

use detcd_env::Clock;
use std::fmt;
use std::time::Duration;

/// Milliseconds since the Unix epoch. It is displayed in RFC 3339, in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// The wall time of `clock`.
    pub fn now(clock: &dyn Clock) -> Timestamp {
        Timestamp(millis(clock.wall()))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ok(time) = time::UtcDateTime::from_unix_timestamp(self.0.div_euclid(1000)) else {
            return write!(f, "{} ms after 1970", self.0);
        };

        let (hour, minute, second) = time.as_hms();
        let fraction = self.0.rem_euclid(1000);
        write!(f, "{}T{hour:02}:{minute:02}:{second:02}.{fraction:03}Z", time.date())
    }
}

/// Converts a duration to milliseconds, saturating on overflow.
pub(crate) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
