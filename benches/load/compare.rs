//! detcd and etcd side by side: the same groups on both, in turn, and the ratios of the medians.

use crate::failover::{Probe, leader};
use crate::options::{CompareOptions, Options};
use crate::secure::{self, Security};
use crate::stats::{Report, median};
use comfy_table::{Table, presets};
use harness::Cluster;
use harness::certificates::Certificates;
use harness::forwarder::Forwarder;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// The groups, in an order in which each finds the keys that it needs.
const GROUPS: [(&str, &str); 25] = [
    ("put-1", "put --total 4000"),
    ("put-1000", "put --conns 100 --clients 1000 --total 100000 --keyspace 100000"),
    (
        "put-1000-random",
        "put --conns 100 --clients 1000 --total 60000 --order random --keyspace 100000",
    ),
    ("range-1-l", "range --total 4000 --keyspace 100000"),
    ("range-1-s", "range --total 10000 --consistency s --keyspace 100000"),
    ("range-1000-l", "range --conns 100 --clients 1000 --total 100000 --keyspace 100000"),
    (
        "range-1000-s",
        "range --conns 100 --clients 1000 --total 100000 --consistency s --keyspace 100000",
    ),
    ("mixed-1000", "mixed --conns 100 --clients 1000 --total 80000 --keyspace 100000"),
    (
        "range-prefix",
        "range-prefix --conns 10 --clients 20 --total 1500 --consistency s --keyspace 90000",
    ),
    ("txn-1", "txn --total 3000"),
    ("txn-1000", "txn --conns 100 --clients 1000 --total 60000"),
    ("put-rate-2000", "put --conns 100 --clients 1000 --total 20000 --rate 2000 --keyspace 100000"),
    ("put-rate-5000", "put --conns 100 --clients 1000 --total 50000 --rate 5000 --keyspace 100000"),
    ("lease-grant", "lease-grant --conns 100 --clients 1000 --total 30000"),
    ("lease-keepalive", "lease-keepalive --conns 100 --clients 1000 --total 150000"),
    ("watch-rate-100", "watch --conns 100 --clients 10 --total 500 --rate 100"),
    ("watch-fast", "watch --conns 100 --clients 100 --total 2000"),
    ("watch-1000", "watch --conns 10 --clients 100 --total 1000"),
    ("watches-1", "put-watched --clients 1 --total 4000 --rate 500"),
    ("watches-10000", "put-watched --clients 10000 --total 4000 --rate 500"),
    ("laggards-0", "put-laggard --clients 0 --keyspace 1000000 --total 4000 --rate 500"),
    ("laggards-1", "put-laggard --clients 1 --keyspace 1000000 --total 4000 --rate 500"),
    ("greedy-0", "put-greedy --clients 0 --total 10000 --rate 500"),
    ("greedy-1", "put-greedy --clients 1 --total 10000 --rate 500"),
    ("lease-due-50000", "lease-due --conns 20 --clients 50000"),
];

/// How long a change of leader may take.
const FAILOVER_MAX: Duration = Duration::from_secs(30);

/// What was measured of one binary.
#[derive(Default)]
struct Measured {
    reports: BTreeMap<&'static str, Vec<Report>>,
    failovers_ms: BTreeMap<Loss, Vec<f64>>,
}

/// How a leader is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    /// The process ends, so its machine refuses connections.
    Killed,
    /// The process stands still, as if its machine were gone.
    Frozen,
}

/// Runs all rounds and prints the table.
pub(crate) async fn run(options: &CompareOptions) -> Result<(), String> {
    print_table(options, &measure(options).await?);
    Ok(())
}

/// Runs all rounds. Returns what was measured of etcd and of detcd.
async fn measure(options: &CompareOptions) -> Result<[Measured; 2], String> {
    assert!(options.members > 0 && options.rounds > 0 && options.shrink > 0, "{options:?}");
    let baseline = options.etcd.as_ref().expect("clap requires it");
    let mut etcd = Measured::default();
    let mut detcd = Measured::default();
    let certificates = match options.security {
        Security::None => None,
        Security::Tls | Security::Users => Some(secure::prepare()?),
    };
    for round in 0..options.rounds {
        for (name, binary, measured) in
            [("etcd", baseline, &mut etcd), ("detcd", &options.detcd, &mut detcd)]
        {
            println!("round {} of {}: {name}", round + 1, options.rounds);
            run_round(options, binary, certificates.as_ref(), measured).await?;
        }
    }
    Ok([etcd, detcd])
}

/// One fresh cluster through all groups, and its leaders killed at the end.
async fn run_round(
    options: &CompareOptions,
    binary: &Path,
    certificates: Option<&Certificates>,
    measured: &mut Measured,
) -> Result<(), String> {
    let (mut cluster, forwarders) = match options.rtt[..] {
        [] => (secure::start(binary, options.members, certificates, options.security).await?, None),
        [ms] => {
            let started = start_apart(binary, options.members, Duration::from_millis(ms));
            started.map(|(cluster, all)| (cluster, Some(all))).map_err(|error| error.to_string())?
        }
        _ => return Err("compare takes one round trip in --rtt".to_string()),
    };
    let endpoints = match &forwarders {
        Some(all) => all.iter().map(|forwarder| forwarder.url.clone()).collect(),
        None => cluster.endpoints(),
    };
    for (name, words) in GROUPS {
        if !options.groups.is_empty() && !options.groups.iter().any(|group| group == name) {
            continue;
        }
        let mut group = Options::of(words);
        group.endpoints.clone_from(&endpoints);
        group.server_pids = cluster.pids();
        group.total = (group.total / options.shrink).max(1);
        group.keyspace = (group.keyspace / options.shrink).max(1);
        group.limit_seconds = group.limit_seconds.max(900);
        match crate::run::run(name, &group).await {
            Ok(report) => {
                println!("  {report}");
                measured.reports.entry(name).or_default().push(report);
            }
            Err(error) => println!("  {name}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    if options.members > 1 {
        for _ in 0..options.failovers {
            for loss in [Loss::Killed, Loss::Frozen] {
                let time = lose_leader(&mut cluster, loss).await?;
                println!("  {loss:?} leader: {time:.0} ms");
                measured.failovers_ms.entry(loss).or_default().push(time);
            }
        }
    }
    Ok(())
}

/// Starts distant members, and a forwarder to each of them for distant clients.
fn start_apart(
    binary: &Path,
    members: usize,
    round_trip: Duration,
) -> std::io::Result<(Cluster, Vec<Forwarder>)> {
    let cluster = Cluster::start_apart(binary, members, &[], round_trip)?;
    let forward = |url: String| Forwarder::start(&url, round_trip);
    let forwarders = cluster.endpoints().into_iter().map(forward).collect::<Result<_, _>>()?;
    Ok((cluster, forwarders))
}

/// Takes the leader away, times the survivors, and brings the member back.
pub(crate) async fn lose_leader(cluster: &mut Cluster, loss: Loss) -> Result<f64, String> {
    let endpoints = cluster.endpoints();
    let victim = leader(&endpoints, FAILOVER_MAX).await?;
    let survivors: Vec<String> = endpoints
        .iter()
        .enumerate()
        .filter(|(i, _)| *i != victim)
        .map(|(_, e)| e.clone())
        .collect();
    let probe = Probe::connect(&survivors).await?;
    let failed = |error: std::io::Error| error.to_string();
    match loss {
        Loss::Killed => cluster.kill(victim).map_err(failed)?,
        Loss::Frozen => cluster.freeze(victim).map_err(failed)?,
    }
    let begin = Instant::now();
    let time = probe.first_success(begin, FAILOVER_MAX).await.ok_or("no put succeeded")?;
    cluster.kill(victim).map_err(failed)?;
    cluster.spawn(victim).map_err(failed)?;
    cluster.wait_ready(victim, FAILOVER_MAX).map_err(failed)?;
    Ok(time.as_secs_f64() * 1000.0)
}

/// Prints medians and ratios; a cell is etcd's figure, ours, and how often ours is better.
fn print_table(options: &CompareOptions, both: &[Measured; 2]) {
    println!("\n{} members each, medians of {} rounds;", options.members, options.rounds);
    println!("a cell is etcd / detcd (how many times better detcd is)\n");
    println!("{}", full_table(both));
    let [etcd, detcd] = both;
    for ((loss, theirs), ours) in etcd.failovers_ms.iter().zip(detcd.failovers_ms.values()) {
        let pair = (median(theirs.clone()), median(ours.clone()));
        let worst = |times: &[f64]| times.iter().copied().fold(f64::NAN, f64::max);
        println!("\n{loss:?} leader to the next successful put, ms: {}", cell(pair, false));
        println!("the longest: {:.0} / {:.0}", worst(theirs), worst(ours));
    }
}

/// A row for each group that was measured.
fn full_table([etcd, detcd]: &[Measured; 2]) -> Table {
    let mut table = markdown(
        "group | ops/s | p50 ms | p99 ms | p99.9 ms | server CPU s per 10k | peak RSS MiB \
         | detcd's busiest thread, CPU s per 10k",
    );
    let none = Vec::new();
    for (name, _) in GROUPS {
        let theirs = etcd.reports.get(name).unwrap_or(&none);
        let ours = detcd.reports.get(name).unwrap_or(&none);
        if theirs.is_empty() && ours.is_empty() {
            continue;
        }
        let pair = |pick: fn(&Report) -> f64| {
            (median(theirs.iter().map(pick).collect()), median(ours.iter().map(pick).collect()))
        };
        table.add_row([
            name.to_string(),
            cell(pair(Report::per_second), true),
            cell(pair(|report| report.percentiles_ms[0]), false),
            cell(pair(|report| report.percentiles_ms[2]), false),
            cell(pair(|report| report.percentiles_ms[3]), false),
            cell(pair(Report::server_cpu_per_10k), false),
            cell(pair(|report| report.server_peak_mib), false),
            figure(pair(Report::busiest_thread_per_10k).1),
        ]);
    }
    table
}

/// An empty table in Markdown. The titles of the columns are separated by ` | `.
pub(crate) fn markdown(titles: &str) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::ASCII_MARKDOWN).set_header(titles.split(" | "));
    table
}

/// Both figures, and how many times better the second one is.
pub(crate) fn cell((theirs, ours): (f64, f64), more_is_better: bool) -> String {
    let ratio = if more_is_better { ours / theirs } else { theirs / ours };
    format!("{} / {} ({ratio:.2}x)", figure(theirs), figure(ours))
}

/// Three digits that count.
pub(crate) fn figure(value: f64) -> String {
    let decimals = match value.abs() {
        v if v >= 100.0 => 0,
        v if v >= 10.0 => 1,
        v if v >= 1.0 => 2,
        _ => 3,
    };
    format!("{value:.decimals$}")
}
