//! Open-loop scheduling: requests are due at fixed times, whether or not earlier ones completed.

use crate::report::Sample;
use anyhow::Result;
use futures::channel::mpsc;
use futures::{Stream, StreamExt};
use std::time::{Duration, Instant};

/// The number of requests in `duration` at `rate` per second.
pub(crate) fn count(rate: u64, duration: Duration) -> u64 {
    (rate as f64 * duration.as_secs_f64()).ceil() as u64
}

/// Yields each request's number and scheduled time when it is due. Measuring latency from that time
/// avoids coordinated omission.
pub(crate) fn start(rate: u64, duration: Duration) -> impl Stream<Item = (u64, Instant)> + Unpin {
    let (sender, receiver) = mpsc::unbounded();

    // tokio's timers fire a millisecond late, which is as long as a put takes, so sleep on a thread
    // instead. Rounding the schedule to milliseconds batches its wakeups.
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

/// Starts each call when it is due, and gathers the latencies that the calls return.
pub(crate) async fn open_loop<F: Future<Output = Result<Duration>>>(
    rate: u64,
    duration: Duration,
    call: impl Fn(u64, Instant) -> F,
) -> Result<Sample> {
    let calls = start(rate, duration).map(|(number, due)| call(number, due));
    let mut latencies = calls.buffer_unordered(usize::MAX);

    let mut sample = Sample::default();
    while let Some(latency) = latencies.next().await {
        sample.add_latency(latency?);
    }
    Ok(sample)
}
