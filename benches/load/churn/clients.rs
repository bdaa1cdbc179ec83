//! Soak test clients: writers, lease holders, watchers, logins, a lister and a compactor.

use super::auth;
use crate::client::objects::{self, PREFIX, PREFIX_END, with_timeout};
use crate::client::{connect, connect_all, kv, mix, requests, value};
use crate::report::Sample;
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb as pb;
use futures::stream;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::Channel;

/// The most writes in flight. Waiting for a free writer counts as latency.
const WRITERS: usize = 500;
const LEASE_INTERVAL: Duration = Duration::from_millis(500);
const LEASE_TTL_SECONDS: u64 = 10;
/// As in etcd, a new leader resets each lease to its full TTL plus an election timeout, so an
/// election just before expiry can more than double its lifetime.
const EXPIRY_WAIT: Duration = Duration::from_secs(2 * LEASE_TTL_SECONDS + 5);
/// The renewals span more than the TTL, so a lease survives only if they work.
const RENEWALS: usize = 4;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
const KEYS_PER_LEASE: i64 = 3;
const LOGIN_INTERVAL: Duration = Duration::from_secs(5);
const LIST_INTERVAL: Duration = Duration::from_secs(5);
const LIST_PAGES: usize = 4;
/// How long each of the watchers keeps a connection.
const WATCH_SECONDS: [u64; 3] = [3, 11, 47];
/// How long a watcher stays disconnected, which forces it to catch up from history.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// Activity since the last sample.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) writes: Sample,
    /// Failures of everything but writes, including failed checks.
    pub(super) errors: u64,
    pub(super) events: u64,
    pub(super) reconnects: u64,
    pub(super) leases: u64,
    pub(super) logins: u64,
    pub(super) pages: u64,
    pub(super) compactions: u64,
}

#[derive(Clone)]
struct Object {
    number: u64,
    revision: i64,
}

/// The key count at a revision, as derived from a watcher's events.
struct Position {
    revision: i64,
    keys: i64,
}

/// The state that all clients share.
pub(super) struct Clients {
    urls: Vec<String>,
    channels: Vec<Channel>,
    initial_keys: u64,
    /// The number of the next object to create.
    next_object: AtomicU64,
    value_bytes: usize,
    /// Objects with no write in flight. A writer removes its object from the list, so that an
    /// update never races with a deletion.
    idle: Mutex<Vec<Object>>,
    counters: Mutex<Counters>,
}

impl Clients {
    /// Connects, and creates the initial objects.
    pub(super) async fn new(urls: Vec<String>, keys: u64, value_bytes: usize) -> Result<Arc<Self>> {
        ensure!(keys > 2 * WRITERS as u64, "--keys must be above {}", 2 * WRITERS);
        let revisions = objects::fill(&urls[0], keys, value_bytes).await?;
        let idle = (0..).zip(revisions).map(|(number, revision)| Object { number, revision });

        Ok(Arc::new(Clients {
            channels: connect_all(&urls, urls.len()).await?,
            urls,
            initial_keys: keys,
            next_object: AtomicU64::new(keys),
            value_bytes,
            idle: Mutex::new(idle.collect()),
            counters: Mutex::default(),
        }))
    }

    /// Starts all clients. They run until the set is dropped.
    pub(super) fn spawn(self: &Arc<Self>, rate: u64, compaction: Duration) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().run_writers(rate));
        tasks.spawn(self.clone().run_leases());
        tasks.spawn(self.clone().run_logins());
        tasks.spawn(self.clone().run_lister());
        tasks.spawn(self.clone().run_compactor(compaction));
        for seconds in WATCH_SECONDS {
            tasks.spawn(self.clone().run_watcher(Duration::from_secs(seconds)));
        }
        tasks
    }

    pub(super) fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock().expect("lock poisoned")
    }

    /// Picks a connection round-robin by request number.
    pub(super) fn channel(&self, number: u64) -> &Channel {
        &self.channels[number as usize % self.channels.len()]
    }

    /// Checks that a member has each object's last acknowledged write, and returns the number of
    /// objects. No new writes may start in the meantime.
    pub(super) async fn check_acknowledged(&self, url: &str) -> Result<usize> {
        let channel = connect(url).await?;
        let acknowledged = self.idle.lock().expect("lock poisoned").clone();

        let all = pb::RangeRequest { keys_only: true, ..objects::all_at(0) };
        let stored = with_timeout(kv(&channel).range(all)).await?.into_inner().kvs;
        let revisions: BTreeMap<_, _> =
            stored.iter().map(|kv| (&kv.key, kv.mod_revision)).collect();

        for object in &acknowledged {
            let key = objects::key(object.number);
            let revision = revisions.get(&key).copied().unwrap_or(0);
            ensure!(
                revision >= object.revision,
                "{url} lost revision {} of {key:?}",
                object.revision
            );
        }
        Ok(acknowledged.len())
    }

    /// Sends `rate` writes per second until canceled.
    pub(super) async fn run_writers(self: Arc<Self>, rate: u64) {
        let begin = Instant::now();
        let writers = Arc::new(Semaphore::new(WRITERS));
        for number in 0..u64::MAX {
            let offset = Duration::from_secs_f64(number as f64 / rate as f64);
            let due = wait_until(begin + offset).await;
            let writer = writers.clone().acquire_owned().await.expect("semaphore is never closed");
            let clients = self.clone();
            tokio::spawn(async move {
                let outcome = clients.write(number).await;
                clients.counters().writes.add(due, outcome);
                drop(writer);
            });
        }
    }

    /// Of ten writes, one creates an object with a new name, one deletes, and eight update.
    async fn write(&self, number: u64) -> Result<(), Status> {
        let channel = self.channel(number);
        let mut object = match number % 10 {
            0 => Object { number: self.next_object.fetch_add(1, Ordering::Relaxed), revision: 0 },
            5 => {
                let key = objects::key(self.take_random(number).number);
                let delete = pb::DeleteRangeRequest { key, ..Default::default() };
                return with_timeout(kv(channel).delete_range(delete)).await.map(drop);
            }
            _ => self.take_random(number),
        };

        let write = objects::write(channel, object.number, object.revision, self.value_bytes);
        let outcome = with_timeout(write).await;
        if let Ok(revision) = outcome {
            object.revision = revision;
        }

        self.idle.lock().expect("lock poisoned").push(object);
        outcome.map(drop)
    }

    fn take_random(&self, number: u64) -> Object {
        let mut idle = self.idle.lock().expect("lock poisoned");
        let index = mix(number) as usize % idle.len();
        idle.swap_remove(index)
    }

    async fn run_leases(self: Arc<Self>) {
        let mut holders = JoinSet::new();
        for number in 0..u64::MAX {
            while holders.try_join_next().is_some() {}

            let clients = self.clone();
            holders.spawn(async move {
                if let Err(error) = clients.hold_lease(number).await {
                    clients.report("lease", &error);
                }
            });
            sleep(LEASE_INTERVAL).await;
        }
    }

    /// Runs one lease through its lifecycle. Half of the leases are revoked, and the rest expire.
    async fn hold_lease(&self, number: u64) -> Result<()> {
        let mut kv = kv(self.channel(number));
        let mut leases = LeaseClient::new(self.channel(number).clone());
        let grant = pb::LeaseGrantRequest { ttl: LEASE_TTL_SECONDS as i64, id: 0 };
        let id = with_timeout(leases.lease_grant(grant)).await?.into_inner().id;

        for index in 0..KEYS_PER_LEASE {
            let key = format!("/registry/events/{number:010}/{index}").into();
            let put = pb::PutRequest { key, value: value(256), lease: id, ..Default::default() };
            with_timeout(kv.put(put)).await?;
        }

        for _ in 0..RENEWALS {
            sleep(RENEWAL_INTERVAL).await;
            let requests = stream::iter([pb::LeaseKeepAliveRequest { id }]);
            let mut responses = with_timeout(leases.lease_keep_alive(requests)).await?.into_inner();
            let renewed =
                with_timeout(responses.message()).await?.context("keepalive stream closed")?;
            ensure!(renewed.ttl > 0, "lease {id:x} has expired despite its renewals");
        }

        if number.is_multiple_of(2) {
            with_timeout(leases.lease_revoke(pb::LeaseRevokeRequest { id })).await?;
        } else {
            sleep(EXPIRY_WAIT).await;
        }

        let its_keys = pb::RangeRequest {
            key: format!("/registry/events/{number:010}/").into(),
            range_end: format!("/registry/events/{number:010}0").into(),
            ..Default::default()
        };
        let left = with_timeout(kv.range(its_keys)).await?.into_inner().count;
        ensure!(left == 0, "{left} keys have outlived lease {id:x}");
        self.counters().leases += 1;
        Ok(())
    }

    async fn run_logins(self: Arc<Self>) {
        for number in 0..u64::MAX {
            sleep(LOGIN_INTERVAL).await;
            match auth::log_in_and_read(self.channel(number)).await {
                Ok(()) => self.counters().logins += 1,
                Err(error) => self.report("login", &error),
            }
        }
    }

    async fn run_lister(self: Arc<Self>) {
        for number in 0..u64::MAX {
            sleep(LIST_INTERVAL).await;
            if let Err(error) = self.list(number).await {
                self.report("list", &error);
            }
        }
    }

    /// Reads consecutive pages at one revision, from a random key on.
    async fn list(&self, number: u64) -> Result<()> {
        let channel = self.channel(number);
        let revision = objects::revision(channel).await?;

        let mut start = objects::key(mix(number) % self.initial_keys);
        for _ in 0..LIST_PAGES {
            let page = objects::page(channel, start, revision).await?;
            let Some(last) = page.kvs.last() else { break };
            start = [&last.key[..], b"\0"].concat().into();
            self.counters().pages += 1;
        }
        Ok(())
    }

    async fn run_compactor(self: Arc<Self>, interval: Duration) {
        for number in 0..u64::MAX {
            match objects::compact_after(self.channel(number), interval).await {
                Ok(()) => self.counters().compactions += 1,
                Err(error) => self.report("compaction", &error),
            }
        }
    }

    async fn run_watcher(self: Arc<Self>, stay: Duration) {
        let mut position = None;
        for url in self.urls.iter().cycle() {
            // After a failure the watcher starts afresh, so that one gap is reported only once.
            match self.watch(url, position.take(), stay).await {
                Ok(reached) => position = Some(reached),
                Err(error) => self.report("watch", &error),
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Watches all keys on a new connection. Fails on a missing or duplicate event.
    async fn watch(&self, url: &str, from: Option<Position>, stay: Duration) -> Result<Position> {
        let channel = connect(url).await?;
        let latest = objects::revision(&channel).await?;
        let mut position = match from {
            Some(position) => position,
            None => Position { revision: latest, keys: objects::count(&channel, latest).await? },
        };

        let create = pb::WatchCreateRequest {
            key: PREFIX,
            range_end: PREFIX_END,
            start_revision: position.revision + 1,
            ..Default::default()
        };
        let request = requests::watch(create);

        // Dropping `sender` ends the request stream. An infinite stream would leak the watch and
        // its connection.
        let (sender, requests) = futures::channel::mpsc::unbounded();
        sender.unbounded_send(request)?;
        let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let mut responses = with_timeout(client.watch(requests)).await?.into_inner();

        let begin = Instant::now();
        while begin.elapsed() < stay || position.revision < latest {
            let response =
                with_timeout(responses.message()).await?.context("the stream has ended")?;
            ensure!(!response.canceled, "canceled: {response:?}");
            position.advance(&response)?;
            self.counters().events += response.events.len() as u64;
        }

        // Revoking a lease deletes several keys in one revision, so only the key count shows
        // whether each event arrived exactly once.
        let keys = objects::count(&channel, position.revision).await?;
        ensure!(keys == position.keys, "{keys} keys exist, but the events leave {}", position.keys);
        self.counters().reconnects += 1;
        Ok(position)
    }

    fn report(&self, client: &str, error: &anyhow::Error) {
        println!("  {client} FAILED: {error:#}");
        self.counters().errors += 1;
    }
}

impl Position {
    /// Applies events. Every revision changes a watched key, so revisions must be consecutive.
    fn advance(&mut self, response: &pb::WatchResponse) -> Result<()> {
        let changes: Vec<_> = response.events.iter().flat_map(|event| &event.kv).collect();
        for group in changes.chunk_by(|a, b| a.mod_revision == b.mod_revision && a.key != b.key) {
            let revision = group[0].mod_revision;
            ensure!(revision == self.revision + 1, "revision {revision} after {}", self.revision);
            self.revision = revision;

            // A new key has version 1, and a deleted one 0.
            self.keys += group.iter().filter(|change| change.version == 1).count() as i64;
            self.keys -= group.iter().filter(|change| change.version == 0).count() as i64;
        }
        Ok(())
    }
}

/// Waits until a request is due, and returns the start time for its latency. Queuing for a free
/// writer counts as latency, but timer overshoot does not.
async fn wait_until(due: Instant) -> Instant {
    let pause = due.saturating_duration_since(Instant::now());
    if pause.is_zero() {
        return due;
    }

    tokio::time::sleep(pause).await;
    Instant::now()
}
