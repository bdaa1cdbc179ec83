//! The ordinary clients, which run beside the fuzzed ones. They write, read, watch, keep a lease
//! alive and use a lock. They must see no error, lose nothing and get responses as fast as before.

use detcd_proto::etcdserverpb as pb;
use detcd_proto::v3lockpb::lock_client::LockClient;
use detcd_proto::v3lockpb::{LockRequest, UnlockRequest};
use futures::channel::mpsc;
use futures::future::{self, BoxFuture, FutureExt};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use sim_fuzzers::requests::Known;
use sim_fuzzers::requests::sanitize::ORDINARY;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tonic::transport::{Channel, Endpoint};

const WRITERS: usize = 4;
const KEYS: usize = 50;
/// The time between two requests of one client.
const PACE: Duration = Duration::from_millis(4);
/// The TTL of the lease that is kept alive, and the time between two keep-alives.
const TTL_S: i64 = 6;
const ALIVE: Duration = Duration::from_secs(1);
/// The time between compactions. Kubernetes also compacts, but less often. Old versions take no
/// space this way.
const COMPACTION: Duration = Duration::from_secs(2);
/// The time that the watch has to catch up at the end.
const CATCH_UP_MAX: Duration = Duration::from_secs(20);
/// The number of faults of each kind that are printed.
const PRINTED_MAX: u64 = 3;

/// The results of the ordinary clients, in two phases: without the fuzzed clients, and with them.
pub(crate) struct Observations {
    pub(crate) phase: AtomicUsize,
    pub(crate) stop: AtomicBool,
    latencies: Mutex<BTreeMap<(&'static str, usize), Vec<u32>>>,
    /// The number of faults of each kind.
    faults: Mutex<BTreeMap<String, u64>>,
    /// The last acknowledged number for each key of each writer.
    acknowledged: Vec<Vec<AtomicI64>>,
    /// The last number of each writer that the watch has seen.
    watched: Vec<AtomicI64>,
    /// The number of clients that hold the lock now, and how often it was taken.
    holders: AtomicUsize,
    locked: AtomicU64,
}

impl Observations {
    pub(crate) fn new() -> Observations {
        let numbers = || (0..KEYS).map(|_| AtomicI64::new(-1)).collect();
        Observations {
            phase: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            latencies: Mutex::default(),
            faults: Mutex::default(),
            acknowledged: (0..WRITERS).map(|_| numbers()).collect(),
            watched: (0..WRITERS).map(|_| AtomicI64::new(-1)).collect(),
            holders: AtomicUsize::new(0),
            locked: AtomicU64::new(0),
        }
    }

    pub(crate) fn fault(&self, text: String) {
        let kind: String = text.chars().filter(|letter| !letter.is_ascii_digit()).collect();
        let mut faults = self.faults.lock().expect("no panic here");
        let count = faults.entry(kind).or_default();
        *count += 1;
        if *count <= PRINTED_MAX {
            println!("FAULT: {text}");
        }
    }

    pub(crate) fn faults(&self) -> u64 {
        self.faults.lock().expect("no panic here").values().sum()
    }

    fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Makes a call and records its time. Returns the response if the call succeeded.
    async fn timed<T>(
        &self,
        kind: &'static str,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Option<T> {
        let begin = Instant::now();
        let reply = call.await;
        let took = u32::try_from(begin.elapsed().as_micros()).unwrap_or(u32::MAX);
        let phase = self.phase.load(Ordering::Relaxed);
        let mut latencies = self.latencies.lock().expect("no panic here");
        latencies.entry((kind, phase)).or_default().push(took);
        drop(latencies);
        match reply {
            Ok(response) => Some(response.into_inner()),
            Err(status) => {
                self.fault(format!("{kind}: {:?} {}", status.code(), status.message()));
                None
            }
        }
    }

    /// Prints the times of the calls, and what was done.
    pub(crate) fn print(&self) {
        let latencies = self.latencies.lock().expect("no panic here");
        for ((kind, phase), values) in latencies.iter() {
            let mut values = values.clone();
            values.sort_unstable();
            let at = |share: f64| {
                let position = (values.len() as f64 * share) as usize;
                f64::from(values[position.min(values.len() - 1)]) / 1000.0
            };
            let beside = if *phase == 0 { "alone" } else { "beside the fuzzed ones" };
            let (p50, p99, longest) = (at(0.5), at(0.99), at(1.0));
            let times = format!("p50 {p50:>7.2} ms, p99 {p99:>7.2} ms, longest {longest:>7.2} ms");
            println!("ordinary {kind:>6} {beside:<20} {times}, {} calls", values.len());
        }
        let watched: i64 = self.watched.iter().map(|n| n.load(Ordering::Relaxed) + 1).sum();
        let locked = self.locked.load(Ordering::Relaxed);
        println!("ordinary watch: {watched} events, each once and in order; {locked} locks taken");
    }
}

/// Runs the ordinary clients until `stop` is set, and then checks that their data is there.
pub(crate) async fn run(urls: &[String], observations: &Observations, known: &Known) {
    let channels: Vec<Channel> =
        (0..urls.len() + 6).map(|n| channel(&urls[n % urls.len()])).collect();
    let at = |n: usize| channels[n % channels.len()].clone();
    let mut clients: Vec<BoxFuture<()>> = Vec::new();
    for writer in 0..WRITERS {
        clients.push(write(writer, at(writer), observations).boxed());
        clients.push(read(writer, at(writer + 1), observations).boxed());
    }
    clients.push(keep_alive(at(5), observations).boxed());
    clients.push(lock(at(6), observations).boxed());
    clients.push(lock(at(7), observations).boxed());
    clients.push(compact(at(8), observations, known).boxed());
    let all = async {
        future::join_all(clients).await;
        catch_up(observations).await;
        check(&urls[0], observations).await;
    };
    let watch = watch(at(4), observations);
    futures::pin_mut!(all, watch);
    // The watch only ends if it fails.
    if let future::Either::Left(((), all)) = future::select(watch, all).await {
        all.await;
    }
}

fn channel(url: &str) -> Channel {
    Endpoint::from_shared(url.to_string()).expect("an address of a member").connect_lazy()
}

fn key(writer: usize, number: i64) -> Vec<u8> {
    let number = number as usize % KEYS;
    [ORDINARY, format!("{writer}/{number}").as_bytes()].concat()
}

/// Puts the numbers from 0 on, each once, to a few keys in turn.
async fn write(writer: usize, channel: Channel, observations: &Observations) {
    let mut kv = KvClient::new(channel);
    for number in 0_i64.. {
        if !observations.goes_on() {
            return;
        }
        let (key, value) = (key(writer, number).into(), number.to_string().into());
        let put = pb::PutRequest { key, value, ..Default::default() };
        if observations.timed("put", kv.put(put)).await.is_some() {
            let acknowledged = &observations.acknowledged[writer][number as usize % KEYS];
            acknowledged.store(number, Ordering::SeqCst);
        }
        tokio::time::sleep(PACE).await;
    }
}

/// Reads the keys of a writer. None may be older than what was acknowledged before the read.
async fn read(writer: usize, channel: Channel, observations: &Observations) {
    let mut kv = KvClient::new(channel);
    for number in 0_i64.. {
        if !observations.goes_on() {
            return;
        }
        let least =
            observations.acknowledged[writer][number as usize % KEYS].load(Ordering::SeqCst);
        let range = pb::RangeRequest { key: key(writer, number).into(), ..Default::default() };
        if let Some(response) = observations.timed("get", kv.range(range)).await {
            let found = value(response.kvs.first());
            if found < least {
                observations.fault(format!("a read gave {found} after {least} was acknowledged"));
            }
        }
        tokio::time::sleep(PACE).await;
    }
}

/// The number in a key, or -1 if the key does not exist.
fn value(kv: Option<&detcd_proto::mvccpb::KeyValue>) -> i64 {
    let text = kv.map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
    text.and_then(|text| text.parse().ok()).unwrap_or(-1)
}

/// Watches all keys of the writers. Each number must arrive once, and in order.
async fn watch(channel: Channel, observations: &Observations) {
    let create = pb::WatchCreateRequest {
        key: [ORDINARY, b"0"].concat().into(),
        range_end: [ORDINARY, b":"].concat().into(),
        start_revision: 1,
        ..Default::default()
    };
    let (requests, receiver) = mpsc::unbounded();
    let union = Some(RequestUnion::CreateRequest(create));
    requests.unbounded_send(pb::WatchRequest { request_union: union }).expect("an open stream");
    let ended = |why: &dyn Debug| observations.fault(format!("the watch ended: {why:?}"));
    let mut responses = match WatchClient::new(channel).watch(receiver).await {
        Ok(response) => response.into_inner(),
        Err(status) => return ended(&status),
    };
    loop {
        let reply = match responses.message().await {
            Ok(Some(reply)) if !reply.canceled => reply,
            other => return ended(&other),
        };
        for event in reply.events {
            let Some(kv) = &event.kv else { return ended(&event) };
            let writer = usize::from(kv.key[ORDINARY.len()] - b'0');
            let (found, before) =
                (value(Some(kv)), observations.watched[writer].load(Ordering::SeqCst));
            if event.r#type != 0 || found != before + 1 {
                observations
                    .fault(format!("the watch of writer {writer} has {found} after {before}"));
            }
            observations.watched[writer].store(found, Ordering::SeqCst);
        }
    }
}

async fn grant(lease: &mut LeaseClient<Channel>, observations: &Observations) -> Option<i64> {
    let grant = pb::LeaseGrantRequest { ttl: TTL_S, id: 0 };
    observations.timed("grant", lease.lease_grant(grant)).await.map(|granted| granted.id)
}

/// Keeps a lease alive. Its key must stay.
async fn keep_alive(channel: Channel, observations: &Observations) {
    let mut lease = LeaseClient::new(channel.clone());
    let Some(id) = grant(&mut lease, observations).await else { return };
    let key = [ORDINARY, b"leased"].concat();
    let put = pb::PutRequest { key: key.clone().into(), lease: id, ..Default::default() };
    let mut kv = KvClient::new(channel);
    observations.timed("put", kv.put(put)).await;
    let (requests, receiver) = mpsc::unbounded();
    let ask = || requests.unbounded_send(pb::LeaseKeepAliveRequest { id });
    ask().expect("an open stream");
    let Some(mut responses) = observations.timed("keep", lease.lease_keep_alive(receiver)).await
    else {
        return;
    };
    while observations.goes_on() {
        match responses.message().await {
            Ok(Some(response)) if response.ttl == TTL_S => {}
            other => return observations.fault(format!("a lease was not kept alive: {other:?}")),
        }
        tokio::time::sleep(ALIVE).await;
        if ask().is_err() {
            return observations.fault("the stream of a lease ended".to_string());
        }
    }
    let range = pb::RangeRequest { key: key.into(), ..Default::default() };
    if observations
        .timed("get", kv.range(range))
        .await
        .is_some_and(|response| response.kvs.is_empty())
    {
        observations.fault("the key of a lease that was kept alive is gone".to_string());
    }
}

/// Takes a lock again and again. Only one client may hold it at a time.
async fn lock(channel: Channel, observations: &Observations) {
    let mut leases = LeaseClient::new(channel.clone());
    let mut locks = LockClient::new(channel);
    while observations.goes_on() {
        let Some(lease) = grant(&mut leases, observations).await else { return };
        let name = [ORDINARY, b"lock"].concat().into();
        let Some(held) = observations.timed("lock", locks.lock(LockRequest { name, lease })).await
        else {
            return;
        };
        if observations.holders.fetch_add(1, Ordering::SeqCst) != 0 {
            observations.fault("two clients hold one lock".to_string());
        }
        observations.locked.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(PACE).await;
        observations.holders.fetch_sub(1, Ordering::SeqCst);
        observations.timed("unlock", locks.unlock(UnlockRequest { key: held.key })).await;
        let revoke = pb::LeaseRevokeRequest { id: lease };
        observations.timed("revoke", leases.lease_revoke(revoke)).await;
    }
}

/// Compacts at the revision of a moment ago, and tells the fuzzed clients the present revision.
async fn compact(channel: Channel, observations: &Observations, known: &Known) {
    let mut kv = KvClient::new(channel);
    let mut last = 0;
    while observations.goes_on() {
        let range = pb::RangeRequest { key: ORDINARY.into(), ..Default::default() };
        let Some(response) = observations.timed("get", kv.range(range)).await else { continue };
        let now = response.header.map_or(0, |header| header.revision);
        known.revision.store(now, Ordering::Relaxed);
        if last > 0 {
            let compaction = pb::CompactionRequest { revision: last, physical: false };
            // A fuzzed client may already have compacted at a later revision.
            drop(kv.compact(compaction).await);
        }
        last = now;
        tokio::time::sleep(COMPACTION).await;
    }
}

/// Waits until the watch has seen everything that was acknowledged.
async fn catch_up(observations: &Observations) {
    let begin = Instant::now();
    for (watched, keys) in observations.watched.iter().zip(&observations.acknowledged) {
        let last = keys.iter().map(|n| n.load(Ordering::SeqCst)).max().expect("a writer has keys");
        while watched.load(Ordering::SeqCst) < last {
            if begin.elapsed() > CATCH_UP_MAX {
                let seen = watched.load(Ordering::SeqCst);
                return observations
                    .fault(format!("the watch has {seen} of {last} events of a writer"));
            }
            tokio::time::sleep(PACE).await;
        }
    }
}

/// Checks that everything that was acknowledged is there.
pub(crate) async fn check(url: &str, observations: &Observations) {
    let mut kv = KvClient::new(channel(url));
    for (writer, keys) in observations.acknowledged.iter().enumerate() {
        for (number, acknowledged) in keys.iter().enumerate() {
            let acknowledged = acknowledged.load(Ordering::SeqCst);
            let key = key(writer, number as i64).into();
            let range = pb::RangeRequest { key, ..Default::default() };
            let Some(response) = observations.timed("check", kv.range(range)).await else { return };
            let found = value(response.kvs.first());
            if found != acknowledged {
                observations
                    .fault(format!("{acknowledged} was acknowledged, and {found} is there"));
            }
        }
    }
}
