//! `load size` measures memory, disk usage and restart time by key count.

use crate::DETCD;
use crate::client::{LARGE_QUOTA, connect, key, kv, requests, shuffle};
use crate::report::figure;
use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::Args;
use detcd_proto::etcdserverpb as pb;
use futures::{StreamExt, stream};
use harness::{Cluster, usage};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

/// Keeps preload transactions within the server's default limits.
const TXN_PUTS_MAX: usize = 100;
const TXN_BYTES_MAX: usize = 1 << 20;
const TXNS_IN_FLIGHT: usize = 24;
/// Time for the member to finish background work after the preload.
const PAUSE: Duration = Duration::from_secs(10);
const RESTART_TIMEOUT: Duration = Duration::from_mins(15);

#[derive(Args)]
pub(crate) struct SizeOptions {
    /// Number of keys. With several sizes, the same member grows to each in turn.
    #[arg(long, value_delimiter = ',', default_value = "1000000")]
    keys: Vec<u64>,
    /// Value size in bytes.
    #[arg(long, default_value_t = 256)]
    val_size: usize,
    /// Write the keys in random order instead of ascending.
    #[arg(long)]
    random: bool,
}

impl SizeOptions {
    /// The key that is written at this position of the whole fill.
    fn key_at(&self, position: u64) -> Bytes {
        let total = *self.keys.last().expect("the option has a default");
        key(if self.random { shuffle(position, total) } else { position })
    }
}

/// Fills one member to each size and prints its resource usage.
pub(crate) async fn run(options: &SizeOptions) -> Result<()> {
    ensure!(options.keys[0] > 0 && options.keys.is_sorted(), "--keys must be above 0, and ascend");
    let mut cluster = Cluster::start(Path::new(DETCD), 1, &[LARGE_QUOTA])?;
    let url = cluster.members[0].client_url.clone();

    let mut written = 0;
    for &keys in &options.keys {
        let begin = Instant::now();
        fill(&url, written..keys, options).await?;
        println!("{keys} keys, of which {} took {:.1?} to write", keys - written, begin.elapsed());
        written = keys;

        let peak_rss_mib = usage::peak_rss_mib(&cluster.pids());
        tokio::time::sleep(PAUSE).await;
        let disk_mib = usage::disk_bytes(&cluster.members[0].dir) as f64 / f64::from(1 << 20);
        println!("  RSS: {} MiB", figure(usage::rss_mib(&cluster.pids())));
        println!("  peak RSS: {} MiB", figure(peak_rss_mib));
        println!("  disk: {} MiB", figure(disk_mib));

        let seconds = restart(&mut cluster, options.key_at(keys - 1)).await?.as_secs_f64();
        let per_million = seconds * 1e6 / keys as f64;
        println!("  restart: {} s, {} s per million keys", figure(seconds), figure(per_million));

        let found = count_keys(&url).await?;
        ensure!(found == keys, "the member has {found} keys instead of {keys}");
    }
    Ok(())
}

/// Writes the keys at these positions.
async fn fill(url: &str, positions: Range<u64>, options: &SizeOptions) -> Result<()> {
    let channel = connect(url).await?;
    let puts = (TXN_BYTES_MAX / options.val_size.max(1)).clamp(1, TXN_PUTS_MAX);

    let transactions = positions.clone().step_by(puts).map(|first| {
        let batch = first..positions.end.min(first + puts as u64);
        let keys = batch.map(|position| options.key_at(position));
        let txn = requests::put_all(keys, options.val_size);
        let mut client = kv(&channel);
        async move { client.txn(txn).await }
    });

    let mut responses = stream::iter(transactions).buffered(TXNS_IN_FLIGHT);
    while let Some(response) = responses.next().await {
        response?;
    }
    Ok(())
}

/// Kills the member, and returns the time from its start until a linearizable read finds `key`.
async fn restart(cluster: &mut Cluster, key: Bytes) -> Result<Duration> {
    cluster.kill(0)?;

    let begin = Instant::now();
    cluster.spawn(0)?;
    cluster.wait_ready(0, RESTART_TIMEOUT)?;
    let channel = connect(&cluster.members[0].client_url).await?;
    requests::read(&mut kv(&channel), key, false).await?;
    Ok(begin.elapsed())
}

async fn count_keys(url: &str) -> Result<u64> {
    // As the end of a range, a zero byte means all keys from the first on.
    let range_end = Bytes::from_static(&[0]);
    let count = pb::RangeRequest { key: key(0), range_end, count_only: true, ..Default::default() };
    Ok(kv(&connect(url).await?).range(count).await?.into_inner().count as u64)
}
