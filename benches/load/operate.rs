//! The memory and disk space of one member, ours beside etcd's: after a fill, and while the same
//! keys are written over and over.

use crate::compare::markdown;
use crate::options::{CompareOptions, Options};
use crate::run::run as run_group;
use crate::stats::Report;
use crate::workload::{key, kv, open};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use harness::Cluster;
use harness::usage::{self, disk_bytes};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// A quota that no measurement reaches.
pub(crate) const QUOTA: [&str; 1] = ["--quota-backend-bytes=68719476736"];
/// The loop: these keys of so many bytes, written until the total is reached.
const LOOP_KEYS: u64 = 100_000;
const LOOP_VALUE_BYTES: usize = 4096;
const LOOP_TOTAL_BYTES: u64 = 10 << 30;
const LOOP_CLIENTS: u64 = 50;
const LOOP_COMPACTION: Duration = Duration::from_secs(10);

/// The figures of one binary, by their names.
type Figures = BTreeMap<&'static str, f64>;

/// Measures both binaries and prints the table.
pub(crate) async fn run(options: &CompareOptions) -> Result<(), String> {
    let mut columns = Vec::new();
    for binary in [options.etcd.as_ref(), Some(&options.detcd)] {
        let mut figures = Figures::new();
        let Some(binary) = binary else {
            columns.push(figures);
            continue;
        };
        println!("{}", binary.display());
        let wants = |part: &str| options.groups.is_empty() || options.groups.contains(&part.into());
        if wants("size") {
            size(binary, options.keys / options.shrink, options.val_size, &mut figures).await?;
        }
        if wants("loop") {
            write_in_a_loop(binary, LOOP_TOTAL_BYTES / options.shrink, &mut figures).await?;
        }
        columns.push(figures);
    }
    let mut table = markdown("figure | etcd | detcd | etcd / detcd");
    for (name, ours) in &columns[1] {
        let theirs = columns[0].get(name).copied().unwrap_or(f64::NAN);
        let ratio = format!("{:.2}", theirs / ours);
        table.add_row([name.to_string(), format!("{theirs:.1}"), format!("{ours:.1}"), ratio]);
    }
    println!("\n{table}");
    Ok(())
}

/// The memory and the disk space that so many keys take, for `docs/operations/sizing.md`.
async fn size(binary: &Path, keys: u64, size: usize, figures: &mut Figures) -> Result<(), String> {
    let cluster = Cluster::start(binary, 1, &QUOTA).map_err(text)?;
    let (url, pids) = (cluster.endpoints().remove(0), cluster.pids());
    let words = format!("--order sequential --total {keys} --val-size {size}");
    let fill = load(&url, &pids, "fill", &words, keys).await?;
    tokio::time::sleep(Duration::from_secs(10)).await;
    figures.insert("size: memory, MiB", usage::rss_mib(&pids));
    figures.insert("size: peak memory, MiB", fill.server_peak_mib);
    figures
        .insert("size: disk, MiB", disk_bytes(&cluster.members[0].dir) as f64 / f64::from(1 << 20));
    Ok(())
}

/// Waits until a member has applied this revision.
pub(crate) async fn has_revision(url: &str, revision: u64, limit: Duration) -> Result<(), String> {
    let begin = Instant::now();
    while begin.elapsed() < limit {
        if let Ok(channel) = open(url).await {
            let read = pb::RangeRequest { key: key(0), serializable: true, ..Default::default() };
            let response =
                kv(&channel).range(read).await.map(|response| response.into_inner().header);
            if response.is_ok_and(|header| header.is_some_and(|h| h.revision as u64 >= revision)) {
                return Ok(());
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(format!("{url} has not caught up within {limit:?}"))
}

/// The most that the disk held, and the most that it had to hold, in bytes.
#[derive(Default)]
struct Space {
    disk: u64,
    /// The values of the keys, and of the history since the last compaction.
    readable: u64,
}

impl Space {
    fn look(&mut self, disk: u64, revision: u64, compacted: u64) {
        let values = compacted.min(LOOP_KEYS) + revision.saturating_sub(compacted);
        self.disk = self.disk.max(disk);
        self.readable = self.readable.max(values * LOOP_VALUE_BYTES as u64);
    }
}

/// Overwrites the same keys until the total is reached, with a compaction now and then.
async fn write_in_a_loop(binary: &Path, total: u64, figures: &mut Figures) -> Result<(), String> {
    let cluster = Cluster::start(binary, 1, &QUOTA).map_err(text)?;
    let url = cluster.endpoints().remove(0);
    let dir = cluster.members[0].dir.clone();
    let (stop, mut stopped) = tokio::sync::watch::channel(false);
    let compactions = tokio::spawn({
        let url = url.clone();
        async move {
            let (mut most, mut look, mut last) = (Space::default(), Instant::now(), Instant::now());
            let mut compacted = 0;
            while !*stopped.borrow() {
                let _ = tokio::time::timeout(Duration::from_millis(500), stopped.changed()).await;
                if look.elapsed() >= Duration::from_millis(500) {
                    most.look(disk_bytes(&dir), revision(&url).await?, compacted);
                    look = Instant::now();
                }
                if last.elapsed() >= LOOP_COMPACTION {
                    last = Instant::now();
                    compacted = revision(&url).await?;
                    compact(&url, compacted).await?;
                }
            }
            Ok::<Space, String>(most)
        }
    });
    let words = format!(
        "--clients {LOOP_CLIENTS} --conns 10 --val-size {LOOP_VALUE_BYTES} --total {}",
        total / LOOP_VALUE_BYTES as u64
    );
    let report = load(&url, &cluster.pids(), "loop", &words, LOOP_KEYS).await?;
    stop.send(true).map_err(text)?;
    let most = compactions.await.map_err(text)??;
    figures.insert("loop, puts/s", report.per_second());
    figures.insert("loop, put p99, ms", report.percentiles_ms[2]);
    figures.insert("loop, put p99.9, ms", report.percentiles_ms[3]);
    figures.insert("loop, put max, ms", report.percentiles_ms[4]);
    figures.insert("loop, peak memory, MiB", usage::peak_rss_mib(&cluster.pids()));
    let disk = most.disk as f64;
    figures.insert("loop, most disk / most that could be read", disk / most.readable as f64);
    let keys = LOOP_KEYS * LOOP_VALUE_BYTES as u64;
    figures.insert("loop, most disk / what the keys hold", disk / keys as f64);
    Ok(())
}

/// Puts by many clients, unless the words say otherwise.
pub(crate) async fn load(
    url: &str,
    pids: &[u32],
    name: &str,
    words: &str,
    keyspace: u64,
) -> Result<Report, String> {
    let all = format!("put --clients 500 --conns 50 --keyspace {keyspace} {words}");
    let mut options = Options::of(&all);
    options.endpoints = vec![url.to_string()];
    options.server_pids = pids.to_vec();
    options.limit_seconds = 3600;
    let report = run_group(name, &options).await?;
    println!("  {report}");
    Ok(report)
}

/// Pulls a whole backup and throws it away.
pub(crate) async fn back_up(url: &str) -> Result<(u64, Duration), String> {
    let mut client = MaintenanceClient::new(open(url).await?);
    let begin = Instant::now();
    let stream = client.snapshot(pb::SnapshotRequest::default()).await.map_err(text)?;
    let (mut stream, mut bytes) = (stream.into_inner(), 0);
    while let Some(part) = stream.message().await.map_err(text)? {
        bytes += part.blob.len() as u64;
    }
    Ok((bytes, begin.elapsed()))
}

/// The revision of the store.
pub(crate) async fn revision(url: &str) -> Result<u64, String> {
    let read = pb::RangeRequest { key: key(0), ..Default::default() };
    let response = kv(&open(url).await?).range(read).await.map_err(text)?;
    Ok(response.into_inner().header.map_or(0, |header| header.revision as u64))
}

/// Compacts everything up to a revision.
async fn compact(url: &str, revision: u64) -> Result<(), String> {
    let mut client = kv(&open(url).await?);
    let revision = revision as i64;
    client.compact(pb::CompactionRequest { revision, physical: false }).await.map_err(text)?;
    Ok(())
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

pub(crate) fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
