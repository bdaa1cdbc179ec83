//! Shares a number of calls among clients, each of which takes the next when it is free.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The numbers of the calls, and the times at which they are due.
pub(crate) struct Tickets {
    next: AtomicU64,
    total: u64,
    per_second: Option<u64>,
    begin: Instant,
}

impl Tickets {
    /// Hands out the numbers `0..total` at this rate, or else as fast as they are asked for.
    pub(crate) fn new(total: u64, per_second: Option<u64>) -> Tickets {
        Tickets { next: AtomicU64::new(0), total, per_second, begin: Instant::now() }
    }

    /// Waits until the next call is due. Returns its number, and when its latency begins.
    pub(crate) async fn take(&self) -> Option<(u64, Instant)> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        if number >= self.total {
            return None;
        }

        // If the call has waited for a free client, that counts. Oversleeping does not.
        if let Some(per_second) = self.per_second {
            let due = self.begin + Duration::from_secs_f64(number as f64 / per_second as f64);
            let pause = due.saturating_duration_since(Instant::now());
            if pause.is_zero() {
                return Some((number, due));
            }
            tokio::time::sleep(pause).await;
        }
        Some((number, Instant::now()))
    }
}
