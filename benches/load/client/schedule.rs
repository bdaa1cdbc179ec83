//! The times at which the calls of an open loop are due, whether earlier ones have returned or not.

use futures::Stream;
use futures::channel::mpsc;
use std::time::{Duration, Instant};

/// The number of calls in `duration`, at `rate` a second.
pub(crate) fn count(rate: u64, duration: Duration) -> u64 {
    (rate as f64 * duration.as_secs_f64()).ceil() as u64
}

/// Yields the number of each call when it is due, and that time. Latencies count from it, so a
/// stall counts for every call that it delays.
pub(crate) fn start(rate: u64, duration: Duration) -> impl Stream<Item = (u64, Instant)> + Unpin {
    let (sender, receiver) = mpsc::unbounded();

    // tokio's timers fire a millisecond late, which is as long as a put takes. A thread sleeps
    // more exactly. Calls are due at whole milliseconds, so that it does not wake for each.
    tokio::task::spawn_blocking(move || {
        let begin = Instant::now();
        for number in 0..count(rate, duration) {
            let due = begin + Duration::from_millis(number * 1000 / rate);
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if sender.unbounded_send((number, due)).is_err() {
                break;
            }
        }
    });
    receiver
}
