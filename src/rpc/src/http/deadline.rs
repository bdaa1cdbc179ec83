//! Request deadlines, from the `grpc-timeout` header.
//!
//! A partitioned client cannot cancel its request. Without the deadline, it could be granted a lock
//! long after it has timed out.

use detcd_env::{Clock, MonotonicTime};
use std::future::pending;
use std::time::Duration;
use tonic::Status;

pub(crate) const HEADER: &str = "grpc-timeout";

/// Parses up to eight digits and a unit (gRPC, `PROTOCOL-HTTP2.md`). The error matches grpc-go's.
pub(crate) fn parse(value: &[u8]) -> Result<Duration, Status> {
    match duration(value) {
        Some(timeout) if value.len() <= 9 => Ok(timeout),
        _ => Err(Status::internal(format!("malformed grpc-timeout: \"{}\"", value.escape_ascii()))),
    }
}

/// Parses the header of a JSON request, where the number may be longer and 0 means no deadline
/// (grpc-gateway, `runtime/context.go`).
pub(crate) fn parse_for_gateway(value: &[u8]) -> Result<Option<Duration>, Status> {
    match duration(value) {
        Some(Duration::ZERO) => Ok(None),
        Some(timeout) => Ok(Some(timeout)),
        None if value.is_empty() => Ok(None),
        None => {
            Err(Status::invalid_argument(format!("invalid grpc-timeout: {}", value.escape_ascii())))
        }
    }
}

/// Parses a number and a unit, such as `100m`. As in Go, it saturates at about 292 years.
fn duration(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    let nanos: i64 = match unit {
        b'H' => 3_600_000_000_000,
        b'M' => 60_000_000_000,
        b'S' => 1_000_000_000,
        b'm' => 1_000_000,
        b'u' => 1_000,
        b'n' => 1,
        _ => return None,
    };

    // Require a leading digit, because `str::parse` would also accept a sign.
    if !digits.first()?.is_ascii_digit() {
        return None;
    }
    let count: i64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(Duration::from_nanos(count.saturating_mul(nanos).unsigned_abs()))
}

/// The status for a request whose deadline has expired.
pub(crate) fn exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Completes at the deadline, if there is one. No timer is set until the first poll.
pub(crate) async fn wait_for_expiry(clock: &dyn Clock, deadline: Option<MonotonicTime>) {
    match deadline {
        Some(deadline) => clock.sleep_until(deadline).await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        for same in ["1M", "60S", "060000m", "60000000u"] {
            assert_eq!(parse(same.as_bytes()).ok(), Some(Duration::from_secs(60)), "{same}");
        }

        // The largest timeout saturates at `i64::MAX` nanoseconds.
        assert_eq!(parse(b"99999999H").ok(), Some(Duration::from_nanos(u64::MAX / 2)));

        for malformed in ["", "S", "5", "5s", "+5S", "-5S", "5 S", "1.5S", "123456789n"] {
            assert!(parse(malformed.as_bytes()).is_err(), "{malformed}");
        }
        assert_eq!(parse_for_gateway(b"1000000000n").ok(), Some(Some(Duration::from_secs(1))));
        assert_eq!(parse_for_gateway(b"0S").ok(), Some(None));
    }
}
