//! The load of a Kubernetes cluster: nodes renew their leases, pods come and go, and everything is
//! watched. Writes are due at fixed times, whether the ones before are done or not, and a latency
//! counts from the time at which its write was due.

use crate::compare::{cell, figure, markdown};
use crate::operate::QUOTA;
use crate::options::CompareOptions;
use crate::stats::{Report, Sample};
use crate::workload::{kv, open, value};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use futures::channel::mpsc;
use harness::{Cluster, usage};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use prost::bytes::Bytes;
use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::Channel;

/// How often a node renews its lease.
const RENEWAL: Duration = Duration::from_secs(10);
const LEASE_BYTES: usize = 400;
/// When each write of a pod is due after its creation, and the size of the object then: created,
/// bound to a node, initialized, running. The pod is deleted with the last one.
const POD: [(Duration, usize); 5] = [
    (Duration::ZERO, 1500),
    (Duration::from_millis(50), 1600),
    (Duration::from_millis(500), 2400),
    (Duration::from_secs(2), 3200),
    (Duration::from_secs(10), 0),
];
/// Connections to the members. API servers have about so many.
const CONNECTIONS: usize = 24;
/// A watch is opened again after this time, at the next member, from where it was.
const WATCH_TIME: Duration = Duration::from_secs(20);
const COMPACTION: Duration = Duration::from_secs(300);
/// The time for the last events to arrive, and how often the watcher looks whether all are done.
const TIMEOUT: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(100);

/// The state that the tasks of one run share.
struct Run {
    channels: Vec<Channel>,
    begin: Instant,
    until: Instant,
    samples: Mutex<[Sample; 3]>,
    /// The number of successful writes, and the revision of the newest.
    writes: AtomicU64,
    newest: AtomicI64,
    /// When the last write was done.
    done: OnceLock<Instant>,
}

/// The samples: renewals of leases, writes of pods, and events from the write to the watcher.
const LEASES: usize = 0;
const PODS: usize = 1;
const EVENTS: usize = 2;
const NAMES: [&str; 3] = ["leases of nodes", "writes of pods", "events at the watcher"];

/// A node or a pod. It gets its number, and the time at which its first write is due.
type Task<F> = fn(Arc<Run>, u64, Instant) -> F;

/// The figures of one binary.
struct Measured {
    reports: Vec<Report>,
    lost: u64,
    /// Events at the end of the run that the watcher has never received.
    undelivered: i64,
    busiest_thread: f64,
}

/// Runs the load on three members of etcd, then on as many of detcd.
pub(crate) async fn run(options: &CompareOptions) -> Result<(), String> {
    let Some(etcd) = &options.etcd else {
        return measure(options, &options.detcd).await.map(drop);
    };
    let theirs = measure(options, etcd).await?;
    let ours = measure(options, &options.detcd).await?;
    println!("\n{} nodes, {} pods a second; a cell is etcd / detcd\n", options.nodes, options.pods);
    let mut table = markdown(" | p50 ms | p99 ms | p99.9 ms");
    for (theirs, ours) in theirs.reports.iter().zip(&ours.reports) {
        let cells = [0, 2, 3].map(|at| (theirs.percentiles_ms[at], ours.percentiles_ms[at]));
        let [p50, p99, p999] = cells.map(|pair| cell(pair, false));
        table.add_row([theirs.name.clone(), p50, p99, p999]);
    }
    println!("{table}");
    let pair =
        |pick: fn(&Report) -> f64| cell((pick(&theirs.reports[0]), pick(&ours.reports[0])), false);
    println!("\nprocessor seconds for 10,000 writes: {}", pair(|r| r.server_cpu_seconds));
    println!("peak memory, MiB: {}", pair(|r| r.server_peak_mib));
    let threads = (theirs.busiest_thread, ours.busiest_thread);
    println!("busiest thread, cores: {} / {}", figure(threads.0), figure(threads.1));
    println!("events lost: {} / {}", theirs.lost, ours.lost);
    println!("events not delivered by the end: {} / {}", theirs.undelivered, ours.undelivered);
    Ok(())
}

async fn measure(options: &CompareOptions, binary: &Path) -> Result<Measured, String> {
    println!("measuring {}", binary.display());
    let cluster = Cluster::start(binary, options.members, &QUOTA).map_err(text)?;
    let endpoints = cluster.endpoints();
    let mut channels = Vec::new();
    for number in 0..CONNECTIONS {
        channels.push(open(&endpoints[number % endpoints.len()]).await?);
    }
    let begin = Instant::now();
    let run = Arc::new(Run {
        channels,
        begin,
        until: begin + Duration::from_secs(options.seconds),
        samples: Mutex::default(),
        writes: AtomicU64::new(0),
        newest: AtomicI64::new(0),
        done: OnceLock::new(),
    });
    let (pids, watcher) = (cluster.pids(), tokio::spawn(watch(run.clone())));
    usage::reset_peak_rss(&pids);
    let (cpu, threads) = (usage::cpu_seconds(&pids), usage::threads(&pids));
    futures::join!(
        compact(run.clone()),
        run.spread(options.nodes, RENEWAL, node),
        run.spread(options.pods * options.seconds, run.until - begin, pod),
    );
    run.done.get_or_init(Instant::now);
    let writes = run.writes.load(Ordering::Relaxed);
    let cpu = (usage::cpu_seconds(&pids) - cpu) * 10_000.0 / writes as f64;
    let elapsed = begin.elapsed();
    let busiest_thread = usage::busiest_thread(&pids, &threads) / elapsed.as_secs_f64();
    let Watched { seen, lost } = watcher.await.map_err(text)??;
    let samples = std::mem::take(&mut *run.samples.lock().expect("no task panics"));
    println!("  p99 of leases over time: {:.0?} ms", samples[LEASES].p99_over_time_ms(15));
    let mut reports = Vec::new();
    for (name, sample) in NAMES.into_iter().zip(samples) {
        let mut report = Report::new(name.to_string(), sample, elapsed);
        let [p50, _, p99, p999, _] = report.percentiles_ms;
        println!("  {name}: p50 {p50:.1}, p99 {p99:.1}, p99.9 {p999:.1} ms");
        report.errors.iter().for_each(|(text, count)| println!("  {name}: {count} times {text}"));
        report.server_cpu_seconds = cpu;
        report.server_peak_mib = usage::peak_rss_mib(&pids);
        reports.push(report);
    }
    let undelivered = (run.newest.load(Ordering::Relaxed) - seen).max(0);
    let peak = usage::peak_rss_mib(&pids);
    println!("  {writes} writes, {cpu:.2} s/10k, peak {peak:.0} MiB");
    println!("  {lost} events lost, {undelivered} not delivered by the end");
    Ok(Measured { reports, lost, undelivered, busiest_thread })
}

impl Run {
    /// Starts `count` tasks, evenly spread over `time`, and waits for them. Each starts only when
    /// it is due: starting all at once would delay the first writes.
    async fn spread<F>(self: &Arc<Run>, count: u64, time: Duration, task: Task<F>)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut tasks = JoinSet::new();
        for number in 0..count {
            let due = self.begin + time.mul_f64(number as f64 / count as f64);
            tokio::time::sleep_until(due.into()).await;
            tasks.spawn(task(self.clone(), number, due));
            while let Some(ended) = tasks.try_join_next() {
                ended.expect("no task panics");
            }
        }
        tasks.join_all().await;
    }

    /// Whether a watcher that has seen this revision need not wait any more.
    fn is_over(&self, seen: i64) -> bool {
        let is_complete = seen >= self.newest.load(Ordering::Relaxed);
        self.done.get().is_some_and(|done| is_complete || done.elapsed() > TIMEOUT)
    }

    /// Writes or deletes (`size` 0) an object if it has not changed since the revision. Returns its
    /// new revision.
    async fn write(&self, kind: usize, key: &str, known: i64, size: usize, due: Instant) -> i64 {
        let key = Bytes::from(key.to_string());
        let compare = pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(known)),
            ..Default::default()
        };
        let read = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let write = if size == 0 {
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
        } else {
            let sent = self.begin.elapsed().as_nanos() as u64;
            let value = [&sent.to_be_bytes()[..], &value(size)].concat().into();
            Request::RequestPut(pb::PutRequest { key, value, ..Default::default() })
        };
        let operation = |request| vec![pb::RequestOp { request: Some(request) }];
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: operation(write),
            failure: operation(Request::RequestRange(read)),
        };
        let connection = self.writes.load(Ordering::Relaxed) as usize % self.channels.len();
        let response = kv(&self.channels[connection]).txn(txn).await;
        let mut samples = self.samples.lock().expect("no task panics");
        match response.map(tonic::Response::into_inner) {
            Ok(response) if response.succeeded => {
                samples[kind].success(due.elapsed());
                self.writes.fetch_add(1, Ordering::Relaxed);
                let revision = response.header.map_or(0, |header| header.revision);
                self.newest.fetch_max(revision, Ordering::Relaxed);
                revision
            }
            // A write whose outcome was unknown has succeeded after all.
            Ok(response) => {
                match response.responses.into_iter().next().and_then(|one| one.response) {
                    Some(Response::ResponseRange(found)) => {
                        found.kvs.first().map_or(0, |found| found.mod_revision)
                    }
                    _ => known,
                }
            }
            Err(status) => {
                samples[kind].failure(&status);
                known
            }
        }
    }
}

/// Renews the lease of a node.
async fn node(run: Arc<Run>, number: u64, mut due: Instant) {
    let key = format!("/registry/leases/kube-node-lease/node-{number}");
    let mut revision = 0;
    while due < run.until {
        tokio::time::sleep_until(due.into()).await;
        // The box keeps the task small while it sleeps.
        revision = Box::pin(run.write(LEASES, &key, revision, LEASE_BYTES, due)).await;
        due += RENEWAL;
    }
}

async fn pod(run: Arc<Run>, number: u64, created: Instant) {
    let key = format!("/registry/pods/default/pod-{number}");
    let mut revision = 0;
    for (after, size) in POD {
        let due = created + after;
        if due >= run.until {
            return;
        }
        tokio::time::sleep_until(due.into()).await;
        revision = run.write(PODS, &key, revision, size, due).await;
    }
}

/// Compacts the history up to where it was one interval ago, as the API server does.
async fn compact(run: Arc<Run>) {
    let mut before = 0;
    let mut due = run.begin + COMPACTION;
    while due < run.until {
        tokio::time::sleep_until(due.into()).await;
        let newest = run.newest.load(Ordering::Relaxed);
        if before > 0 {
            let request = pb::CompactionRequest { revision: before, physical: false };
            if let Err(status) = kv(&run.channels[0]).compact(request).await {
                println!("  compaction: {status}");
            }
        }
        before = newest;
        due += COMPACTION;
    }
}

/// The result of the watcher. Each revision of this load has exactly one event.
struct Watched {
    /// The revision of its last event.
    seen: i64,
    /// The number of earlier events that it has not received.
    lost: u64,
}

/// Watches all objects until the newest write has been seen, or until it has fallen too far behind.
async fn watch(run: Arc<Run>) -> Result<Watched, String> {
    let (mut lost, mut seen) = (0, 1);
    let mut sample = Sample::default();
    let mut connections = run.channels.iter().cycle();
    'watches: while !run.is_over(seen) {
        let channel = connections.next().expect("there are connections");
        let (_requests, mut stream) = subscribe(channel, seen + 1).await.map_err(text)?;
        let end = Instant::now() + WATCH_TIME;
        while Instant::now() < end && !run.is_over(seen) {
            let Ok(response) = tokio::time::timeout(LOOK, stream.message()).await else { continue };
            let response = response.map_err(text)?.ok_or("a watch has ended")?;
            if response.compact_revision > 0 {
                println!("  the watcher's next revision, {}, was compacted", seen + 1);
                break 'watches;
            }
            for event in response.events {
                let found = event.kv.unwrap_or_default();
                if found.mod_revision <= seen {
                    return Err(format!("revision {} comes twice", found.mod_revision));
                }
                lost += found.mod_revision.abs_diff(seen + 1);
                seen = found.mod_revision;
                if let Some(sent) = found.value.first_chunk() {
                    let sent = Duration::from_nanos(u64::from_be_bytes(*sent));
                    sample.success(run.begin.elapsed().saturating_sub(sent));
                }
            }
        }
    }
    run.samples.lock().expect("no task panics")[EVENTS] = sample;
    Ok(Watched { seen, lost })
}

type Requests = mpsc::UnboundedSender<pb::WatchRequest>;

async fn subscribe(
    channel: &Channel,
    start_revision: i64,
) -> Result<(Requests, tonic::Streaming<pb::WatchResponse>), Status> {
    let (sender, requests) = mpsc::unbounded();
    let create = pb::WatchCreateRequest {
        key: Bytes::from_static(b"/registry/"),
        range_end: Bytes::from_static(b"/registry0"),
        start_revision,
        ..Default::default()
    };
    let union = pb::watch_request::RequestUnion::CreateRequest(create);
    let request = pb::WatchRequest { request_union: Some(union) };
    sender.unbounded_send(request).expect("the receiver is at hand");
    let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    Ok((sender, client.watch(requests).await?.into_inner()))
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
