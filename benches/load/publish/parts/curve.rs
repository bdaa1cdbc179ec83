//! Measures open-loop put latency at increasing rates until the server saturates.

use super::calls::{CONNECTIONS, KEYS, VALUE_BYTES};
use super::meter;
use crate::client::{connect_leader_first, key, kv, mix, requests, schedule, value};
use crate::publish::options::{Part, PublishOptions};
use crate::publish::results::{Metric, Recorder, Results, Server};
use crate::report::Sample;
use anyhow::Result;
use futures::StreamExt;
use harness::Cluster;
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The offered rates in puts per second, which also label the rows.
const RATES: [u64; 17] = [
    100, 250, 500, 1000, 2000, 4000, 6000, 8000, 12_000, 16_000, 24_000, 32_000, 48_000, 64_000,
    96_000, 128_000, 192_000,
];
/// This benchmark does not report memory usage, so the preload can use large transactions.
const KEYS_PER_TXN: u64 = 100;
const WARM_UP_RATE: u64 = 500;
pub(crate) const DURATION: Duration = Duration::from_secs(2);
/// A server is saturated if it completes less than this percentage of a step's puts, even late.
const ACHIEVED_PERCENT_MIN: f64 = 95.0;

/// Fills the cluster, and records a row for each offered rate.
pub(crate) async fn measure(
    cluster: &Cluster,
    options: &PublishOptions,
    recorder: &mut Recorder<'_>,
) -> Result<()> {
    let duration = options.scaled(DURATION);
    requests::fill(cluster, KEYS, VALUE_BYTES, KEYS_PER_TXN).await?;

    // The warm-up uses every connection.
    let channels = connect_leader_first(cluster, CONNECTIONS).await?;
    offer(&channels, WARM_UP_RATE, duration / 4).await?;

    let mut was_saturated = false;
    for rate in RATES {
        let work = offer(&channels, rate, duration);
        let (puts, mut figures) = meter::during(cluster, work).await?;

        // A step that was cut short is still judged by all the puts that were due in it.
        let due = schedule::count(rate, duration);
        let achieved = 100.0 * puts.count() as f64 / due as f64;
        figures.insert(Metric::Achieved, achieved);
        meter::add_calls(&mut figures, &puts);
        recorder.add(&rate.to_string(), figures);

        // Require two consecutive saturated steps, so that one disk stall does not end the curve.
        let is_saturated = achieved < ACHIEVED_PERCENT_MIN;
        if is_saturated && was_saturated {
            break;
        }
        was_saturated = is_saturated;
    }
    Ok(())
}

/// Whether the server has kept up with the rate of this row in most rounds.
pub(crate) fn is_sustained(results: &Results, row: &str, server: Server) -> bool {
    let achieved = results.by_round(Part::Curve, row, Metric::Achieved, server);
    let rounds = achieved.values().filter(|percent| **percent >= ACHIEVED_PERCENT_MIN).count();
    2 * rounds > results.rounds
}

/// The rates that the server sustained, in ascending order.
pub(crate) fn sustained_rates(results: &Results, server: Server) -> Vec<u64> {
    RATES.into_iter().filter(|rate| is_sustained(results, &rate.to_string(), server)).collect()
}

/// Sends each put at its scheduled time, and waits for all responses. Stops sending once half a
/// second's worth of puts is outstanding.
async fn offer(channels: &[Channel], rate: u64, duration: Duration) -> Result<Sample> {
    let mut sample = Sample::default();
    let mut outstanding = JoinSet::new();
    let mut schedule = schedule::start(rate, duration);
    while let Some((number, due)) = schedule.next().await {
        let mut client = kv(&channels[number as usize % channels.len()]);
        let put = requests::put(key(mix(number) % KEYS), value(VALUE_BYTES));
        outstanding.spawn(async move { client.put(put).await.map(|_| due.elapsed()) });

        while let Some(outcome) = outstanding.try_join_next() {
            record(&mut sample, outcome?)?;
        }
        if outstanding.len() as u64 > rate / 2 {
            break;
        }
    }
    drop(schedule);

    for outcome in outstanding.join_all().await {
        record(&mut sample, outcome)?;
    }
    Ok(sample)
}

/// An overloaded server may reject or time out a put, which lowers the achieved rate.
fn record(sample: &mut Sample, outcome: Result<Duration, Status>) -> Result<()> {
    match outcome {
        Ok(latency) => sample.add_latency(latency),
        Err(status) if matches!(status.code(), Code::ResourceExhausted | Code::Unavailable) => {
            if !sample.has_errors() {
                println!("  put errors in the next row: {}", status.message());
            }
            sample.add_error(&status);
        }
        Err(status) => return Err(status.into()),
    }
    Ok(())
}
