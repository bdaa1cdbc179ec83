//! Wall-clock times as text, written like those in a server's log, so that lines of both can be
//! matched.

const DAY_SECONDS: u64 = 24 * 60 * 60;

/// Microseconds since the Unix epoch as text, such as `2026-12-17T19:34:23.012345Z`.
pub fn utc(wall_us: u64) -> String {
    let (seconds, micros) = (wall_us / 1_000_000, wall_us % 1_000_000);
    let (year, month, day) = date(seconds / DAY_SECONDS);
    let second = seconds % DAY_SECONDS;
    let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}Z")
}

/// Year, month and day of the date that is this many days after 1970-01-01.
fn date(mut days: u64) -> (u64, u64, u64) {
    let february = |year: u64| {
        let is_leap =
            year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
        if is_leap { 29 } else { 28 }
    };
    let mut year = 1970;
    while days >= 337 + february(year) {
        days -= 337 + february(year);
        year += 1;
    }
    let mut month = 1;
    for length in [31, february(year), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31] {
        if days < length {
            break;
        }
        days -= length;
        month += 1;
    }
    (year, month, days + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_written_as_in_the_log() {
        let second = |seconds: u64| utc(seconds * 1_000_000);
        assert_eq!(utc(0), "1970-01-01T00:00:00.000000Z");
        assert_eq!(utc(1_797_536_063_012_345), "2026-12-17T19:34:23.012345Z");
        assert_eq!(second(951_782_400), "2000-02-29T00:00:00.000000Z");
        assert_eq!(second(1_735_689_599), "2024-12-31T23:59:59.000000Z");
        assert_eq!(second(1_735_689_600), "2025-01-01T00:00:00.000000Z");
        assert_eq!(second(4_107_542_400), "2100-03-01T00:00:00.000000Z");
    }
}
