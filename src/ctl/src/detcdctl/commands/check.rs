//! `check`: load-tests a cluster.

use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{BAD_FEATURE, BAD_INPUT, ERROR, Failure, INTERRUPTED, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::progress_bar;
use crate::detcdctl::probe::metrics::Metrics;
use bytes::Bytes;
use clap::{Args, Subcommand};
use detcd_client::Client;
use detcd_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use detcd_proto::prefix_end;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

const VALUE_BYTES: usize = 1024;
const KEY_BYTES: usize = 256;
const TEST_SECONDS: u64 = 60;
/// The number of clients that share a connection. Opening one connection per client, as etcdctl
/// does, would make this process the bottleneck.
const CLIENTS_PER_CONNECTION: usize = 10;

/// Test the cluster's throughput or memory usage under load.
#[derive(Subcommand)]
pub(crate) enum Check {
    /// Run a one-minute test at 150 (s), 1000 (m), 8000 (l) or 15000 (xl) writes per second.
    #[command(mut_arg("prefix", |arg| arg.default_value("/etcdctl-check-perf/")))]
    Perf(Load),
    /// Measure memory usage with 10000 (s), 100000 (m), 1 million (l) or 3 million (xl) keys.
    #[command(mut_arg("prefix", |arg| arg.default_value("/etcdctl-check-datascale/")))]
    Datascale(Load),
}

#[derive(Args)]
pub(crate) struct Load {
    /// Workload size: s, m, l or xl.
    #[arg(long, value_name = "SIZE", default_value = "s")]
    load: String,
    /// Prefix for the test keys.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Compact the cluster after the test.
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the members after the test.
    #[arg(long)]
    auto_defrag: bool,
}

/// The workload parameters for a `--load` value, as in etcdctl.
#[derive(Clone, Copy)]
struct Workload {
    clients: usize,
    /// The rate of `check perf`.
    writes_per_second: u64,
    /// The number of keys for `check datascale`.
    keys: u64,
}

impl Workload {
    fn parse(name: &str) -> Result<Workload> {
        Ok(match name {
            "s" | "small" => Workload { clients: 50, writes_per_second: 150, keys: 10_000 },
            "m" | "medium" => Workload { clients: 200, writes_per_second: 1000, keys: 100_000 },
            "l" | "large" => Workload { clients: 500, writes_per_second: 8000, keys: 1_000_000 },
            "xl" | "xLarge" => {
                Workload { clients: 1000, writes_per_second: 15_000, keys: 3_000_000 }
            }
            _ => return Err(Failure::new(BAD_FEATURE, format!("unknown load option {name}"))),
        })
    }
}

pub(crate) async fn check(command: Check, options: &Options) -> Result<()> {
    let (Check::Perf(args) | Check::Datascale(args)) = &command;
    let load = Workload::parse(&args.load)?;
    let mut client = options.connect().await?;
    ensure_prefix_unused(&mut client, &args.prefix).await?;

    let outcome = match command {
        Check::Perf(_) => perf(load, args, options).await,
        Check::Datascale(_) => scale(load, args, &client, options).await,
    };

    // The keys are deleted even after a failure or an interrupt. A second interrupt skips that.
    tokio::select! {
        biased;
        cleaned = clean_up(&mut client, args, options) => cleaned?,
        _ = tokio::signal::ctrl_c() => return Err(Failure::new(INTERRUPTED, LEFT).explained()),
    }

    let has_passed = outcome?;
    if !has_passed {
        return Err(Failure::new(ERROR, "").because(Cause::TooSlow));
    }
    Ok(())
}

/// Fails if any key has this prefix, because the check deletes all such keys when it finishes.
async fn ensure_prefix_unused(client: &mut Client, prefix: &str) -> Result<()> {
    let key = prefix.to_string().into();
    let range_end = prefix_end(prefix.as_bytes());
    let request = RangeRequest { key, range_end, limit: 1, ..RangeRequest::default() };
    if client.call(request).await?.kvs.is_empty() {
        return Ok(());
    }
    let delete = format!("Delete with 'etcdctl del --prefix {prefix}' first");
    Err(Failure::new(BAD_INPUT, format!("prefix {prefix:?} has keys. {delete}")))
}

/// Deletes what the check has written.
async fn clean_up(client: &mut Client, args: &Load, options: &Options) -> Result<()> {
    let prefix = &args.prefix;
    let key = prefix.to_string().into();
    let range_end = prefix_end(prefix.as_bytes());
    let request = DeleteRangeRequest { key, range_end, prev_kv: false };
    let deleted = client.call_without_timeout(request).await?;

    if args.auto_compact {
        let revision = deleted.header.unwrap_or_default().revision;
        println!("Compacting with revision {revision}");
        let request = CompactionRequest { revision, physical: true };
        client.call_without_timeout(request).await?;
        println!("Compacted with revision {revision}");
    }

    if args.auto_defrag {
        for address in &options.client.endpoints {
            println!("Defragmenting {address:?}");
            let mut member = options.connect_to(address).await?;
            member.call_without_timeout(DefragmentRequest {}).await?;
            println!("Defragmented {address:?}");
        }
    }
    Ok(())
}

/// In-flight writes.
struct Writes {
    /// The latency of each write, or its error.
    results: mpsc::UnboundedReceiver<detcd_client::Result<Duration>>,
    /// The sequence number of the next write. Setting it to `STOP` ends all writers.
    next: Arc<AtomicU64>,
}

/// A sequence number that tells the writers to stop. It leaves room for further increments.
const STOP: u64 = u64::MAX / 2;
/// The error after a second interrupt.
const LEFT: &str = "interrupted; delete the test keys with `del --prefix`";

/// How fast and for how long a check writes.
#[derive(Clone, Copy)]
enum Pace {
    /// This many writes per second, for `TEST_SECONDS`.
    PerSecond(u64),
    /// This many writes in total, as fast as possible.
    Total(u64),
}

impl Pace {
    /// When write `number` is due, relative to the start, or `None` if the check is over.
    fn due(self, number: u64) -> Option<Duration> {
        if number >= STOP {
            return None;
        }
        match self {
            Pace::PerSecond(rate) => {
                let due = Duration::from_micros(number * 1_000_000 / rate);
                if due <= Duration::from_secs(TEST_SECONDS) { Some(due) } else { None }
            }
            Pace::Total(count) if number < count => Some(Duration::ZERO),
            Pace::Total(_) => None,
        }
    }
}

/// The task of one client. All writers take their sequence numbers from one counter.
#[derive(Clone)]
struct Writer {
    pace: Pace,
    prefix: String,
    value: Bytes,
    started_at: Instant,
    next: Arc<AtomicU64>,
    results: mpsc::UnboundedSender<detcd_client::Result<Duration>>,
}

impl Writer {
    async fn run(self, mut client: Client) {
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let Some(due) = self.pace.due(number) else { return };
            tokio::time::sleep_until((self.started_at + due).into()).await;

            let key = format!("{}{number:0KEY_BYTES$}", self.prefix).into();
            let request = PutRequest { key, value: self.value.clone(), ..PutRequest::default() };
            let sent_at = Instant::now();
            let latency = client.call_without_timeout(request).await.map(|_| sent_at.elapsed());
            if self.results.send(latency).is_err() {
                return;
            }
        }
    }
}

/// Starts `clients` tasks that write keys with this prefix.
async fn start_writers(
    options: &Options,
    clients: usize,
    prefix: &str,
    pace: Pace,
) -> Result<Writes> {
    let (sender, results) = mpsc::unbounded_channel();
    let writer = Writer {
        pace,
        prefix: prefix.to_string(),
        value: Bytes::from(vec![0; VALUE_BYTES]),
        started_at: Instant::now(),
        next: Arc::default(),
        results: sender,
    };

    let mut connection = options.connect().await?;
    for number in 0..clients {
        if number > 0 && number % CLIENTS_PER_CONNECTION == 0 {
            connection = options.connect().await?;
        }
        tokio::spawn(writer.clone().run(connection.clone()));
    }
    Ok(Writes { results, next: writer.next })
}

struct Measurements {
    /// The latencies of the successful writes, in seconds.
    times: Vec<f64>,
    has_errors: bool,
}

/// Collects the results and prints any errors. Waits for in-flight writes even after an interrupt,
/// so that the cleanup finds all keys.
async fn collect(mut writes: Writes, expected_count: u64) -> Result<Measurements> {
    let mut times = Vec::new();
    let mut errors = BTreeMap::<String, u64>::new();
    let progress = progress_bar("writes");
    progress.set_length(expected_count);

    let mut is_interrupted = false;
    loop {
        let result = tokio::select! {
            biased;
            result = writes.results.recv() => result,
            _ = tokio::signal::ctrl_c() => {
                if is_interrupted {
                    break;
                }
                is_interrupted = true;
                writes.next.store(STOP, Ordering::Relaxed);
                continue;
            }
        };
        match result {
            Some(Ok(time)) => times.push(time.as_secs_f64()),
            Some(Err(error)) => *errors.entry(error.to_string()).or_default() += 1,
            None => break,
        }
        progress.set_position(times.len() as u64);
    }
    drop(progress);

    if is_interrupted {
        return Err(
            Failure::new(INTERRUPTED, "interrupted; the test keys were deleted").explained()
        );
    }
    if !errors.is_empty() {
        println!("FAIL: too many errors");
        for (text, count) in &errors {
            println!("FAIL: ERROR({text}) -> {count}");
        }
    }
    Ok(Measurements { times, has_errors: !errors.is_empty() })
}

/// Prints and returns whether a criterion is met.
fn report_criterion(is_met: bool, if_met: String, otherwise: String) -> bool {
    println!("{}", if is_met { if_met } else { otherwise });
    is_met
}

/// Runs `check perf` with etcdctl's thresholds, and returns whether the cluster passed.
async fn perf(load: Workload, args: &Load, options: &Options) -> Result<bool> {
    let rate = load.writes_per_second;
    let started_at = Instant::now();
    let writes = start_writers(options, load.clients, &args.prefix, Pace::PerSecond(rate)).await?;
    let Measurements { times, has_errors } = collect(writes, rate * TEST_SECONDS).await?;

    let count = times.len().max(1) as f64;
    let throughput = times.len() as f64 / started_at.elapsed().as_secs_f64();
    let slowest = times.iter().copied().fold(0.0, f64::max);
    let mean = times.iter().sum::<f64>() / count;
    let variance = times.iter().map(|time| (time - mean).powi(2)).sum::<f64>() / count;
    let deviation = variance.sqrt();

    // Passing needs over 90% of the target rate, no write slower than 0.5 s, and a standard
    // deviation of at most 0.1 s.
    let mut passed = !has_errors;
    let writes = throughput as u64 + 1;
    passed &= report_criterion(
        throughput / rate as f64 > 0.9,
        format!("PASS: Throughput is {writes} writes/s"),
        format!("FAIL: Throughput too low: {writes} writes/s"),
    );
    passed &= report_criterion(
        slowest <= 0.5,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    passed &= report_criterion(
        deviation <= 0.1,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    );
    println!("{}", if passed { "PASS" } else { "FAIL" });
    Ok(passed)
}

/// The member's resident memory in bytes. `when` is used in the error message.
async fn resident_bytes(client: &Client, when: &str) -> Result<f64> {
    let metrics = Metrics::read(client.connector()).await.ok();
    let bytes = metrics.and_then(|metrics| metrics.value("process_resident_memory_bytes"));
    bytes.ok_or_else(|| {
        Failure::of(format!("FAIL: Could not read process_resident_memory_bytes {when}."))
    })
}

/// Runs `check datascale`. Returns whether all writes have succeeded.
async fn scale(load: Workload, args: &Load, client: &Client, options: &Options) -> Result<bool> {
    let Workload { keys, clients, .. } = load;
    let before = resident_bytes(client, "before the put operations").await?;

    println!(
        "Start data scale check for work load [{keys} key-value pairs, {VALUE_BYTES} bytes per \
         key-value, {clients} concurrent clients]."
    );
    let writes = start_writers(options, clients, &args.prefix, Pace::Total(keys)).await?;
    let passed = !collect(writes, keys).await?.has_errors;

    let used = resident_bytes(client, "after the put operations").await? - before;
    if passed {
        println!("PASS: Approximate system memory used : {:.2} MB.", used / f64::from(1 << 20));
    }
    Ok(passed)
}
