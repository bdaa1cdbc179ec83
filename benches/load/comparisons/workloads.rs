//! `load compare`: puts, lease grants and watches, one after the other on one cluster.

use super::closed_loop::{self, Call};
use super::rounds::{MEMBERS, RoundOptions};
use super::watchers::Watchers;
use crate::client::connect_all;
use crate::report::{CpuTimes, Summary, markdown_table};
use anyhow::{Context, Result};
use clap::Args;
use harness::forwarder::Forwarder;
use harness::{Cluster, usage};
use std::path::Path;
use std::time::Duration;
use tonic::transport::Channel;

const PUT: Call = Call::Put { value_bytes: 256 };
const WORKLOAD_TIMEOUT: Duration = Duration::from_mins(15);
/// The members get this long to finish the work of one workload before the next.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct CompareOptions {
    #[command(flatten)]
    rounds: RoundOptions,
    /// Add this round trip between the members, and between them and the clients.
    #[arg(long, value_name = "MS")]
    rtt: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Workload {
    /// Puts of one client, to the first member, which need not be the leader.
    Put1,
    /// Puts of 1,000 clients.
    Put1000,
    /// Lease grants of 1,000 clients.
    LeaseGrant,
    /// Events at 1,000 watchers, with 100 puts a second.
    WatchRate100,
    /// Events at 1,000 watchers, with as many puts as the cluster takes.
    Watch1000,
}

impl Workload {
    const ALL: [Workload; 5] = [
        Workload::Put1,
        Workload::Put1000,
        Workload::LeaseGrant,
        Workload::WatchRate100,
        Workload::Watch1000,
    ];

    fn connections(self) -> usize {
        match self {
            Workload::Put1 => 1,
            Workload::Watch1000 => 10,
            Workload::Put1000 | Workload::LeaseGrant | Workload::WatchRate100 => 100,
        }
    }

    async fn run(self, channels: &[Channel], url: &str) -> Result<Summary> {
        match self {
            Workload::Put1 => Ok(closed_loop::run(channels, 1, PUT, 4000).await),
            Workload::Put1000 => Ok(closed_loop::run(channels, 1000, PUT, 100_000).await),
            Workload::LeaseGrant => {
                Ok(closed_loop::run(channels, 1000, Call::LeaseGrant, 30_000).await)
            }
            Workload::WatchRate100 => {
                let watchers = Watchers { per_stream: 10, puts: 500, puts_per_second: Some(100) };
                watchers.run(channels, url).await
            }
            Workload::Watch1000 => {
                let watchers = Watchers { per_stream: 100, puts: 1000, puts_per_second: None };
                watchers.run(channels, url).await
            }
        }
    }
}

/// The figures of one workload. CPU and memory are sums over the members.
struct Measurement {
    calls: Summary,
    cpu_us_per_call: f64,
    server_cores: f64,
    peak_rss_mib: f64,
}

/// Runs all rounds and prints the table.
pub(crate) async fn run(options: &CompareOptions) -> Result<()> {
    let rounds = options.rounds.run(async |binary| run_round(binary, options).await).await?;

    let mut table = markdown_table(
        "workload | calls/s | p50 ms | p99 ms | CPU us/call | server cores | peak RSS MiB",
    );
    for (index, workload) in Workload::ALL.iter().enumerate() {
        table.add_row([
            format!("{workload:?}"),
            rounds.cell(|round| round[index].calls.per_second()),
            rounds.cell(|round| round[index].calls.latency.p50_ms),
            rounds.cell(|round| round[index].calls.latency.p99_ms),
            rounds.cell(|round| round[index].cpu_us_per_call),
            rounds.cell(|round| round[index].server_cores),
            rounds.cell(|round| round[index].peak_rss_mib),
        ]);
    }
    options.rounds.print_table(&table);
    Ok(())
}

/// Starts a cluster, and returns one measurement for each workload.
async fn run_round(binary: &Path, options: &CompareOptions) -> Result<Vec<Measurement>> {
    let round_trip = options.rtt.map(Duration::from_millis);
    let cluster = match round_trip {
        Some(round_trip) => Cluster::start_apart(binary, MEMBERS, &[], round_trip)?,
        None => Cluster::start(binary, MEMBERS, &[])?,
    };

    // Distant clients reach each member through a forwarder, which must outlive the workloads.
    let mut urls = cluster.endpoints();
    let mut forwarders = Vec::new();
    if let Some(round_trip) = round_trip {
        for url in &mut urls {
            let forwarder = Forwarder::start(url, round_trip)?;
            url.clone_from(&forwarder.url);
            forwarders.push(forwarder);
        }
    }

    let mut measurements = Vec::new();
    for workload in Workload::ALL {
        let measurement = measure(workload, &urls, &cluster.pids()).await;
        measurements.push(measurement.with_context(|| format!("{workload:?}"))?);
        tokio::time::sleep(PAUSE).await;
    }
    Ok(measurements)
}

async fn measure(workload: Workload, urls: &[String], pids: &[u32]) -> Result<Measurement> {
    let channels = connect_all(urls, workload.connections()).await?;
    usage::reset_peak_rss(pids);
    let threads_before = usage::threads(pids);
    let before = CpuTimes::read(pids);

    let work = workload.run(&channels, &urls[0]);
    let calls = tokio::time::timeout(WORKLOAD_TIMEOUT, work).await??;

    let cores = CpuTimes::read(pids).since(&before);
    let seconds = cores.elapsed.as_secs_f64();
    println!("  {workload:?}: {calls}");
    println!(
        "    cores: busiest thread {:.2}, first thread {:.2}, generator {:.2}, others {:.2}",
        usage::busiest_thread(pids, &threads_before) / seconds,
        usage::first_thread(pids, &threads_before) / seconds,
        cores.generator,
        cores.others,
    );

    Ok(Measurement {
        cpu_us_per_call: cores.servers * seconds * 1e6 / calls.count as f64,
        server_cores: cores.servers,
        peak_rss_mib: usage::peak_rss_mib(pids),
        calls,
    })
}
