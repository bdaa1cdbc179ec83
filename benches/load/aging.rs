//! Ages a cluster with short-lived keys, and measures what maintenance costs before and after.

use crate::DETCD;
use crate::client::{LARGE_QUOTA, key, kv, requests, shuffle, value};
use crate::members::{ExpectedKeys, Members};
use crate::report::{figure, markdown_table};
use anyhow::Result;
use clap::{Args, value_parser};
use detcd_proto::etcdserverpb as pb;
use futures::{StreamExt, TryStreamExt, stream};
use harness::{Cluster, usage};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;
use tonic::transport::Channel;

/// The figures that `measure` returns. All are per member.
const COLUMNS: &str = "compaction CPU s | anonymous MiB | peak RSS MiB | disk MiB | \
    backup CPU s | backup MiB | restart s | restart CPU s | restart peak RSS MiB | join s | \
    join CPU s";

const MEMBERS: usize = 3;
/// Long enough for an idle detcd member to take a checkpoint and rewrite its data files.
const SETTLE_TIME: Duration = Duration::from_secs(35);
const MIB: f64 = 1_048_576.0;
const HOT_VALUE_BYTES: usize = 16;
const PUTS_IN_FLIGHT: usize = 200;
/// One key in this many is updated before the measured compaction.
const UPDATED_PART: u64 = 40;

#[derive(Clone, Debug, Args)]
pub(crate) struct AgingOptions {
    /// The server to measure: detcd or etcd.
    #[arg(long, default_value = DETCD)]
    server: PathBuf,
    /// The number of permanent keys.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1..))]
    keys: u64,
    /// The size of their values in bytes.
    #[arg(long, default_value_t = 4096)]
    val_size: usize,
    /// The number of rounds, each of which creates, deletes and compacts short-lived keys.
    #[arg(long, default_value_t = 20)]
    rounds: u64,
    /// The number of short-lived keys per round.
    #[arg(long, default_value_t = 50_000)]
    round_keys: u64,
    /// Update each permanent key once during the run, this many revisions after the previous one.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    spacing: Option<u64>,
    /// Also measure after every N rounds. A measurement restarts all members and replaces one.
    #[arg(long, value_name = "N")]
    measure_every: Option<u64>,
    /// Additional flags for the servers.
    #[arg(last = true)]
    flags: Vec<String>,
}

/// Prints one table row for the fresh cluster and one for each measured age.
pub(crate) async fn run(options: &AgingOptions) -> Result<()> {
    let mut flags = vec![LARGE_QUOTA];
    flags.extend(options.flags.iter().map(String::as_str));
    let mut members = Members::new(Cluster::start(&options.server, MEMBERS, &flags)?);
    update(&members.connect().await?, options, 0..options.keys, 1).await?;

    let mut table = markdown_table(&format!("deleted keys | {COLUMNS}"));
    for round in 0..=options.rounds {
        let channel = members.connect().await?;
        if round > 0 {
            age(&channel, options, round).await?;
        }

        let interval = options.measure_every.unwrap_or(options.rounds);
        if round.is_multiple_of(interval) || round == options.rounds {
            let middle = options.keys / 2;
            update(&channel, options, middle..middle + options.keys / UPDATED_PART, 1).await?;

            let mut row = vec![(round * options.round_keys).to_string()];
            row.extend(measure(&mut members, options.keys).await?.into_iter().map(figure));
            println!("round {round}: {}", row.join(" | "));
            table.add_row(row);
        }
    }

    println!("\n{table}");
    Ok(())
}

/// Returns the figures that `COLUMNS` names. Fails if a member lacks any of the `keys`.
async fn measure(members: &mut Members, keys: u64) -> Result<Vec<f64>> {
    let channel = members.connect().await?;
    let first = [members.cluster.pids()[0]];

    let cpu_before = usage::cpu_seconds(&first);
    requests::compact(&channel).await?;
    let mut figures = vec![usage::cpu_seconds(&first) - cpu_before];

    tokio::time::sleep(SETTLE_TIME).await;
    figures.push(usage::anonymous_mib(&first));
    let peaks = members.cluster.pids().into_iter().map(|pid| usage::peak_rss_mib(&[pid]));
    figures.push(peaks.fold(0.0, f64::max));
    figures.push(usage::disk_bytes(&members.cluster.members[0].dir) as f64 / MIB);

    let cpu_before = usage::cpu_seconds(&first);
    let backup_bytes = requests::receive_backup(channel).await?;
    figures.extend([usage::cpu_seconds(&first) - cpu_before, backup_bytes as f64 / MIB]);

    // The range also covers the deleted keys, which sort before the permanent ones.
    let range = pb::RangeRequest { key: "/".into(), range_end: key(keys), ..Default::default() };
    let expected = ExpectedKeys { range, count: keys as i64 };
    figures.extend(members.restart_all(&expected).await?);
    figures.extend(members.replace_last(&expected).await?);
    Ok(figures)
}

/// Runs one round of aging. The first `round` is 1.
async fn age(channel: &Channel, options: &AgingOptions, round: u64) -> Result<()> {
    let AgingOptions { keys, rounds, round_keys, .. } = *options;
    if let Some(spacing) = options.spacing {
        let share = keys * (round - 1) / rounds..keys * round / rounds;
        update(channel, options, share, spacing).await?;
    }

    requests::churn_keys(channel, round, round_keys).await
}

/// Updates the permanent keys at these positions in a fixed random permutation. Interleaved puts to
/// a hot key keep the updates `spacing` revisions apart.
async fn update(
    channel: &Channel,
    options: &AgingOptions,
    positions: Range<u64>,
    spacing: u64,
) -> Result<()> {
    let puts = (positions.start * spacing..positions.end * spacing).map(|step| async move {
        let put = if step.is_multiple_of(spacing) {
            requests::put(key(shuffle(step / spacing, options.keys)), value(options.val_size))
        } else {
            requests::put("hot".into(), value(HOT_VALUE_BYTES))
        };
        kv(channel).put(put).await.map(drop)
    });
    Ok(stream::iter(puts).buffer_unordered(PUTS_IN_FLIGHT).try_collect().await?)
}
