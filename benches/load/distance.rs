//! Long messages and transfers over a distance, ours beside etcd's. Forwarders delay the ports.

use crate::compare::{figure, markdown};
use crate::failover::leader;
use crate::operate::{QUOTA, back_up, has_revision, load, millis, revision, text};
use crate::options::CompareOptions;
use crate::stats::median;
use crate::workload::{key, kv, open, value};
use detcd_proto::etcdserverpb as pb;
use harness::Cluster;
use harness::forwarder::Forwarder;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// The round trips in milliseconds, unless `--rtt` names others.
const ROUND_TRIPS_MS: [u64; 2] = [2, 40];
/// The groups, and their rows in the table.
const GROUPS: [(&str, &str); 5] = [
    ("far-client", "a put of 1 MiB from a distant client"),
    ("far-members", "the same from a near client, distant members"),
    ("catch-up", "a member catches up 100 MB"),
    ("snapshot", "the same by a snapshot"),
    ("backup", "a backup of 90 MB by a distant client"),
];
/// With these flags, the leader keeps too little of its log for a member that was away.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=1000", "--snapshot-catchup-entries=100"];
/// The values for a member that was away are so long that the default log keeps them all.
const CATCH_UP_VALUE_BYTES: u64 = 20_000;
/// About the length of a pod in Kubernetes.
const BACKUP_VALUE_BYTES: u64 = 4096;
const PUTS: usize = 21;
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Runs all rounds and prints the table.
pub(crate) async fn run(options: &CompareOptions) -> Result<(), String> {
    let binaries = [options.etcd.as_ref().expect("clap requires it"), &options.detcd];
    let round_trips = if options.rtt.is_empty() { &ROUND_TRIPS_MS[..] } else { &options.rtt };
    let titles = round_trips.iter().map(|ms| format!(" | round trip {ms} ms"));
    let mut table = markdown(&format!("time{}", titles.collect::<String>()));
    for (group, title) in GROUPS {
        if !options.groups.is_empty() && !options.groups.iter().any(|name| name == group) {
            continue;
        }
        let mut row = vec![title.to_string()];
        for &ms in round_trips {
            let mut times: BTreeMap<usize, Vec<f64>> = BTreeMap::new();
            for (at, binary) in binaries.iter().enumerate().cycle().take(2 * options.rounds) {
                let took = measure(group, binary, Duration::from_millis(ms), options.shrink);
                let took = millis(took.await?);
                println!("{group}, {ms} ms, {}: {took:.1} ms", binary.display());
                times.entry(at).or_default().push(took);
            }
            let [theirs, ours] = [0, 1].map(|at| median(times[&at].clone()));
            row.push(format!("{:.2} ({} / {})", ours / theirs, figure(ours), figure(theirs)));
        }
        table.add_row(row);
    }
    println!("\ndetcd's time over etcd's (both in ms), medians of {} rounds\n", options.rounds);
    println!("{table}");
    Ok(())
}

/// Runs one group on a new cluster of three.
async fn measure(
    group: &str,
    binary: &Path,
    round_trip: Duration,
    shrink: u64,
) -> Result<Duration, String> {
    let flags = [&QUOTA[..], if group == "snapshot" { &SHORT_LOG[..] } else { &[] }].concat();
    let mut cluster = match group {
        "far-client" | "backup" => Cluster::start(binary, 3, &flags),
        _ => Cluster::start_apart(binary, 3, &flags, round_trip),
    }
    .map_err(text)?;
    let endpoints = cluster.endpoints();
    let first = leader(&endpoints, WAIT_MAX).await?;
    let near = &endpoints[first];
    let far = Forwarder::start(near, round_trip).map_err(text)?;
    match group {
        "far-client" => long_put(&far.url).await,
        "far-members" => long_put(near).await,
        "backup" => {
            fill(near, 90_000_000 / shrink, BACKUP_VALUE_BYTES).await?;
            Ok(back_up(&far.url).await?.1)
        }
        _ => {
            let away = (first + 1) % endpoints.len();
            cluster.kill(away).map_err(text)?;
            fill(near, 100_000_000 / shrink, CATCH_UP_VALUE_BYTES).await?;
            let (revision, begin) = (revision(near).await?, Instant::now());
            cluster.spawn(away).map_err(text)?;
            has_revision(&endpoints[away], revision, WAIT_MAX).await?;
            Ok(begin.elapsed())
        }
    }
}

/// The median time of puts of 1 MiB, one after the other on one connection.
async fn long_put(url: &str) -> Result<Duration, String> {
    let (mut client, mut times) = (kv(&open(url).await?), Vec::new());
    for _ in 0..PUTS {
        let put = pb::PutRequest { key: key(0), value: value(1 << 20), ..Default::default() };
        let begin = Instant::now();
        client.put(put).await.map_err(text)?;
        times.push(begin.elapsed());
    }
    times.sort();
    Ok(times[PUTS / 2])
}

/// Writes so many bytes, and lets the members finish the work that this causes.
async fn fill(url: &str, bytes: u64, value_bytes: u64) -> Result<(), String> {
    let keys = bytes / value_bytes;
    let words = format!("--clients 200 --total {keys} --val-size {value_bytes}");
    load(url, &[], "fill", &words, keys).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    Ok(())
}
