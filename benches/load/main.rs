//! The load generator, which starts and benchmarks detcd and etcd clusters. See `--help` for usage.
//!
//! | module | subject |
//! |---|---|
//! | `publish` | the figures of the README and of `docs/reference/performance.md` |
//! | `breadth` | the CPU cost of every feature through every interface, compared with etcd |
//! | `large`, `churn`, `size` | millions of keys, a soak test, and restart time by size |
//! | `cardinality` | the cost of events with many leases, watchers, users or connections |
//! | `archive` | the cost of continuous backup and point-in-time recovery |
//! | `client` | connections, keys, requests, and when to send them |
//! | `members` | starting, restarting and replacing members |
//! | `report` | latencies, tables and charts |
//!
//! The benchmarks use `client`, `members` and `report`, and never each other.

mod archive;
mod breadth;
mod cardinality;
mod cgroup;
mod churn;
mod client;
mod large;
mod members;
mod publish;
mod report;
mod size;

use anyhow::{Result, bail};
use clap::{Parser, Subcommand};
use std::num::NonZeroUsize;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use workspace_hack as _;

/// The clients share CPU cores with the servers, so their overhead must be minimal.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The server to measure is the one on the `PATH`, so the figures are those of an installed build.
const DETCD: &str = "detcd";

/// Start and benchmark detcd and etcd clusters.
#[derive(Parser)]
#[command(name = "load", bin_name = "cargo run --release -p load --")]
struct Options {
    #[command(subcommand)]
    benchmark: Benchmark,
    /// Number of load generator threads.
    #[arg(long, global = true, default_value = "1")]
    threads: NonZeroUsize,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Compare detcd with etcd, and update the results in the README and the manual.
    Publish(publish::PublishOptions),
    /// Compare CPU per operation and peak memory with etcd, for every feature and interface.
    Breadth(breadth::BreadthOptions),
    /// Measure restart time and update latency during maintenance, with millions of keys.
    Large(large::LargeOptions),
    /// Run a soak test that checks for growth in memory, disk usage, open files and latency.
    Churn(churn::ChurnOptions),
    /// Measure one member's memory, disk usage and restart time after loading keys.
    Size(size::SizeOptions),
    /// Measure writes, failovers and other events with many leases, watchers, users or connections.
    Cardinality(cardinality::CardinalityOptions),
    /// Measure continuous backup overhead, archiver throughput and restore time.
    Archive(archive::ArchiveOptions),
}

impl Benchmark {
    async fn run(&self) -> Result<()> {
        match self {
            Benchmark::Publish(options) => publish::run(options).await,
            Benchmark::Breadth(options) => breadth::run(options).await,
            Benchmark::Large(options) => large::run(options).await,
            Benchmark::Churn(options) => churn::run(options).await,
            Benchmark::Size(options) => size::run(options).await,
            Benchmark::Cardinality(options) => cardinality::run(options).await,
            Benchmark::Archive(options) => archive::run(options).await,
        }
    }
}

fn main() -> Result<()> {
    let options = Options::parse();

    // Generating the first value takes about 50 ms, which must not be attributed to the server.
    client::value(0);

    runtime(options.threads.get())?.block_on(run_until_signal(&options.benchmark))
}

/// Cancels the run on SIGINT or SIGTERM, which stops its members and removes their data.
async fn run_until_signal(benchmark: &Benchmark) -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        biased;
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
        outcome = benchmark.run() => outcome,
    }
}

/// A single thread needs no locks between workers, so it gets the cheaper runtime.
fn runtime(threads: usize) -> std::io::Result<Runtime> {
    if threads == 1 {
        Builder::new_current_thread().enable_all().build()
    } else {
        Builder::new_multi_thread().worker_threads(threads).enable_all().build()
    }
}
