//! Measures the latency of concurrent puts and linearizable reads on a slow disk, in fsyncs.

use super::calls::{CONNECTIONS, DURATION, KEYS, VALUE_BYTES};
use super::meter;
use crate::client::schedule::open_loop;
use crate::client::{connect_leader_first, key, kv, mix, requests, value};
use crate::publish::options::PublishOptions;
use crate::publish::results::{Metric, Recorder};
use crate::report::millis;
use anyhow::Result;
use harness::Cluster;
use std::time::{Duration, Instant};

pub(crate) const FSYNC: Duration = Duration::from_millis(10);
pub(crate) const PUTS: &str = "Puts";
pub(crate) const READS: &str = "Linearizable reads";
/// The offered rate of each kind of request. It keeps the disk busy, but not the CPU.
const PER_SECOND: u64 = 300;
const KEYS_PER_TXN: u64 = 100;

/// Fills the cluster, and then sends puts and reads to all members on a fixed schedule.
pub(crate) async fn measure(
    cluster: &Cluster,
    options: &PublishOptions,
    recorder: &mut Recorder<'_>,
) -> Result<()> {
    requests::fill(cluster, KEYS, VALUE_BYTES, KEYS_PER_TXN).await?;
    let channels = connect_leader_first(cluster, CONNECTIONS).await?;
    let client = |number: u64| kv(&channels[number as usize % channels.len()]);

    let put = async |number: u64, due: Instant| {
        client(number).put(requests::put(key(mix(number) % KEYS), value(VALUE_BYTES))).await?;
        Ok(due.elapsed())
    };
    let read = async |number: u64, due: Instant| {
        requests::read(&mut client(number), key(number % KEYS), false).await?;
        Ok(due.elapsed())
    };
    let duration = options.scaled(DURATION);
    let work = async {
        futures::try_join!(
            open_loop(PER_SECOND, duration, &put),
            open_loop(PER_SECOND, duration, &read),
        )
    };
    let ((puts, reads), usage) = meter::during(cluster, work).await?;

    for (row, sample) in [(PUTS, puts), (READS, reads)] {
        let mut figures = usage.clone();
        figures.extend(meter::percentiles(&sample));
        figures.insert(Metric::P50InFsyncs, figures[&Metric::P50] / millis(FSYNC));
        recorder.add(row, figures);
    }
    Ok(())
}
