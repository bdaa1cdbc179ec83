//! `check`: puts load on a cluster, and says whether it bears it.

use crate::detcdctl::failure::{
    BAD_FEATURE, BAD_INPUT, Cause, ERROR, Failure, INTERRUPTED, Result,
};
use crate::detcdctl::metrics::Metrics;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::progress_bar;
use crate::detcdctl::server_hint::TOO_SLOW;
use bytes::Bytes;
use clap::{Args, Subcommand};
use detcd_client::Client;
use detcd_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use detcd_proto::prefix_end;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

const VALUE_BYTES: usize = 1024;
const KEY_BYTES: usize = 256;
const TEST_SECONDS: u64 = 60;
/// As many connections as etcdctl opens would only measure this process.
const CLIENTS_OF_A_CONNECTION: usize = 10;

/// Whether a cluster bears some load.
#[derive(Subcommand)]
pub(crate) enum Check {
    /// Writes for a minute: 150 (s), 1000 (m), 8000 (l) or 15000 (xl) times a second.
    #[command(mut_arg("prefix", |arg| arg.default_value("/etcdctl-check-perf/")))]
    Perf(Load),
    /// Prints the memory for 10000 (s), 100000 (m), 1 million (l) or 3 million keys (xl).
    #[command(mut_arg("prefix", |arg| arg.default_value("/etcdctl-check-datascale/")))]
    Datascale(Load),
}

#[derive(Args)]
pub(crate) struct Load {
    /// s, m, l or xl.
    #[arg(long, default_value = "s")]
    load: String,
    /// The keys that it writes begin with this.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Compact the cluster at the end.
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the members at the end.
    #[arg(long)]
    auto_defrag: bool,
}

/// The number of a load in the tables of writes and clients.
fn load(args: &Load) -> Result<usize> {
    let names = [["s", "small"], ["m", "medium"], ["l", "large"], ["xl", "xLarge"]];
    let load = args.load.as_str();
    let found = names.iter().position(|names| names.contains(&load));
    found.ok_or_else(|| Failure::new(BAD_FEATURE, format!("unknown load option {load}")))
}

pub(crate) async fn check(command: Check, options: &Options) -> Result<()> {
    let (Check::Perf(args) | Check::Datascale(args)) = &command;
    let load = load(args)?;
    let mut client = options.connect().await?;
    refuse_used_prefix(&mut client, &args.prefix).await?;
    let outcome = match command {
        Check::Perf(_) => perf(load, args, options).await,
        Check::Datascale(_) => scale(load, args, &client, options).await,
    };
    // A second interrupt ends the command without the cleaning.
    tokio::select! {
        biased;
        cleaned = clean_up(&mut client, args, options) => cleaned?,
        _ = tokio::signal::ctrl_c() => return Err(Failure::new(INTERRUPTED, LEFT).explained()),
    }
    match outcome? {
        true => Ok(()),
        false => Err(Failure::new(ERROR, "").because(Cause::Unprinted(TOO_SLOW.to_string()))),
    }
}

async fn refuse_used_prefix(client: &mut Client, prefix: &str) -> Result<()> {
    let (key, range_end) = (prefix.to_string().into(), prefix_end(prefix.as_bytes()));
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
    let (key, range_end) = (prefix.to_string().into(), prefix_end(prefix.as_bytes()));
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

/// Writes that are under way.
struct Writes {
    /// The time of each, or its error.
    results: mpsc::UnboundedReceiver<std::result::Result<Duration, String>>,
    /// The number of the next one. From `STOP` on, nobody writes.
    next: Arc<AtomicU64>,
}

const STOP: u64 = u64::MAX / 2;
/// The error after a second interrupt.
const LEFT: &str = "interrupted; delete the keys of this check with `del --prefix`";

/// Writes keys from many clients at once, until there are `writes` or `until` has come. `rate` is
/// their number a second.
async fn write(
    options: &Options,
    clients: usize,
    prefix: &str,
    rate: Option<u64>,
    writes: Option<u64>,
) -> Result<Writes> {
    let (results, all) = mpsc::unbounded_channel();
    let begun = Instant::now();
    let next = Arc::new(AtomicU64::new(0));
    let value = Bytes::from(vec![0; VALUE_BYTES]);
    let mut shared = options.connect().await?;
    for number in 0..clients {
        if number > 0 && number % CLIENTS_OF_A_CONNECTION == 0 {
            shared = options.connect().await?;
        }
        let (mut client, results, next) = (shared.clone(), results.clone(), next.clone());
        let (prefix, value) = (prefix.to_string(), value.clone());
        tokio::spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= STOP {
                    return;
                }
                let due = rate.map_or(0, |rate| number * 1_000_000 / rate);
                let is_last = writes.is_some_and(|writes| number >= writes);
                if is_last || due > TEST_SECONDS * 1_000_000 {
                    return;
                }
                tokio::time::sleep_until((begun + Duration::from_micros(due)).into()).await;
                let key = format!("{prefix}{number:0width$}", width = KEY_BYTES);
                let value = value.clone();
                let request = PutRequest { key: key.into(), value, ..PutRequest::default() };
                let sent = Instant::now();
                let done = client.call_without_timeout(request).await;
                let result = done.map(|_| sent.elapsed()).map_err(|error| error.to_string());
                if results.send(result).is_err() {
                    return;
                }
            }
        });
    }
    Ok(Writes { results: all, next })
}

/// Collects the results. Prints errors, and returns the times of the others. After an interrupt it
/// waits for the writes that are under way, so that all can be deleted.
async fn collect(mut writes: Writes, all: u64) -> Result<(Vec<f64>, bool)> {
    let (mut times, mut errors) = (Vec::new(), std::collections::BTreeMap::<String, u64>::new());
    let progress = progress_bar("writes");
    progress.set_length(all);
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
            Some(Err(text)) => *errors.entry(text).or_default() += 1,
            None => break,
        }
        progress.set_position(times.len() as u64);
    }
    drop(progress);
    if is_interrupted {
        return Err(Failure::new(INTERRUPTED, "interrupted; the keys of this check are deleted")
            .explained());
    }
    if !errors.is_empty() {
        println!("FAIL: too many errors");
        errors.iter().for_each(|(text, count)| println!("FAIL: ERROR({text}) -> {count}"));
    }
    Ok((times, errors.is_empty()))
}

async fn perf(load: usize, args: &Load, options: &Options) -> Result<bool> {
    let (rate, clients) = ([150, 1000, 8000, 15_000][load], [50, 200, 500, 1000][load]);
    let begun = Instant::now();
    let writes = write(options, clients, &args.prefix, Some(rate), None).await?;
    let (times, mut passed) = collect(writes, rate * TEST_SECONDS).await?;
    let count = times.len().max(1) as f64;
    let reached = times.len() as f64 / begun.elapsed().as_secs_f64();
    let slowest = times.iter().copied().fold(0.0, f64::max);
    let mean = times.iter().sum::<f64>() / count;
    let variance = times.iter().map(|time| (time - mean).powi(2)).sum::<f64>() / count;
    let deviation = variance.sqrt();
    let mut expect = |holds: bool, good: String, bad: String| {
        println!("{}", if holds { good } else { bad });
        passed &= holds;
    };
    let writes = reached as u64 + 1;
    expect(
        reached / rate as f64 > 0.9,
        format!("PASS: Throughput is {writes} writes/s"),
        format!("FAIL: Throughput too low: {writes} writes/s"),
    );
    expect(
        slowest <= 0.5,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    expect(
        deviation <= 0.1,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    );
    println!("{}", if passed { "PASS" } else { "FAIL" });
    Ok(passed)
}

async fn scale(load: usize, args: &Load, client: &Client, options: &Options) -> Result<bool> {
    let keys = [10_000, 100_000, 1_000_000, 3_000_000][load];
    let clients = [50, 200, 500, 1000][load];
    let memory = async |when: &str| {
        let found = Metrics::read(client.connector()).await;
        let found = found.ok().and_then(|metrics| metrics.value("process_resident_memory_bytes"));
        let text = format!("FAIL: Could not read process_resident_memory_bytes {when}.");
        found.ok_or_else(|| Failure::of(text))
    };
    let before = memory("before the put operations").await?;
    println!(
        "Start data scale check for work load [{keys} key-value pairs, {VALUE_BYTES} bytes per \
         key-value, {clients} concurrent clients]."
    );
    let writes = write(options, clients, &args.prefix, None, Some(keys)).await?;
    let (_, passed) = collect(writes, keys).await?;
    let used = memory("after the put operations").await? - before;
    if passed {
        println!("PASS: Approximate system memory used : {:.2} MB.", used / f64::from(1 << 20));
    }
    Ok(passed)
}
