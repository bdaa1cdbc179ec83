//! Ordinary clients that write, read, watch, renew a lease and take a lock during fuzzing. They
//! must see no errors, data loss or slowdown.

use super::observations::{KEYS_PER_WRITER, NO_NUMBER, Observations, WRITERS};
use crate::support::grpc::connect_lazy;
use anyhow::{Result, bail};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::v3lockpb::lock_client::LockClient;
use detcd_proto::v3lockpb::{LockRequest, UnlockRequest};
use futures::channel::mpsc;
use futures::future::{self, BoxFuture, Either, FutureExt};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use prost::bytes::Bytes;
use sim_fuzzers::requests::KnownState;
use sim_fuzzers::requests::sanitize::ORDINARY;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tonic::transport::Channel;

/// The time between two requests of one client.
const PAUSE: Duration = Duration::from_millis(4);
const LEASE_TTL_S: i64 = 6;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Compaction keeps old versions from accumulating. Kubernetes does the same, but less often.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(2);
/// The time that the watch has to catch up at the end.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
/// The clients share connections: one for each member, and this many more.
const EXTRA_CONNECTIONS: usize = 6;

/// Runs the ordinary clients until stopped, then verifies their data.
pub(super) async fn run(urls: &[String], observations: &Observations, known: &KnownState) {
    let connection_urls = urls.iter().cycle().take(urls.len() + EXTRA_CONNECTIONS);
    let channels: Vec<Channel> = connection_urls.map(|url| connect_lazy(url)).collect();
    let channel = |number: usize| channels[number % channels.len()].clone();

    // Each reader uses a different member from its writer.
    let mut clients: Vec<BoxFuture<()>> = Vec::new();
    for writer in 0..WRITERS {
        clients.push(write(writer, channel(writer), observations).boxed());
        clients.push(read(writer, channel(writer + 1), observations).boxed());
    }
    clients.push(keep_alive(channel(5), observations).boxed());
    clients.push(lock(channel(6), observations).boxed());
    clients.push(lock(channel(7), observations).boxed());
    clients.push(compact(channel(8), observations, known).boxed());

    let watcher = pin!(async {
        if let Err(error) = watch(channel(4), observations).await {
            observations.record_failure(format!("the watch ended: {error:#}"));
        }
    });
    let others = pin!(async {
        future::join_all(clients).await;
        wait_for_watch(observations).await;
        check_acknowledged(&urls[0], observations).await;
    });

    // The watch returns only on failure, in which case the other clients continue.
    if let Either::Left(((), others)) = future::select(watcher, others).await {
        others.await;
    }
}

/// Checks that every acknowledged write is present.
pub(super) async fn check_acknowledged(url: &str, observations: &Observations) {
    let mut kv = KvClient::new(connect_lazy(url));
    for (writer, keys) in observations.acknowledged.iter().enumerate() {
        for (index, acknowledged) in keys.iter().enumerate() {
            let expected = acknowledged.load(Ordering::SeqCst);
            let get = kv.range(get_request(writer_key(writer, index)));
            let Some(response) = observations.timed("check", get).await else { return };

            let found = response.kvs.first().map_or(NO_NUMBER, number_in);
            if found != expected {
                observations
                    .record_failure(format!("{expected} was acknowledged, and {found} is there"));
            }
        }
    }
}

/// Writes consecutive numbers from 0 to a few keys, round-robin.
async fn write(writer: usize, channel: Channel, observations: &Observations) {
    let mut kv = KvClient::new(channel);
    let mut number = 0;
    while observations.is_running() {
        let index = number % KEYS_PER_WRITER;
        let put = pb::PutRequest {
            key: writer_key(writer, index),
            value: number.to_string().into(),
            ..Default::default()
        };
        if observations.timed("put", kv.put(put)).await.is_some() {
            observations.acknowledged[writer][index].store(number as i64, Ordering::SeqCst);
        }

        number += 1;
        sleep(PAUSE).await;
    }
}

/// Reads the keys of a writer. None may be older than what was acknowledged before the read.
async fn read(writer: usize, channel: Channel, observations: &Observations) {
    let mut kv = KvClient::new(channel);
    let mut index = 0;
    while observations.is_running() {
        let least = observations.acknowledged[writer][index].load(Ordering::SeqCst);
        let get = kv.range(get_request(writer_key(writer, index)));

        if let Some(response) = observations.timed("get", get).await {
            let found = response.kvs.first().map_or(NO_NUMBER, number_in);
            if found < least {
                observations
                    .record_failure(format!("a read gave {found} after {least} was acknowledged"));
            }
        }

        index = (index + 1) % KEYS_PER_WRITER;
        sleep(PAUSE).await;
    }
}

/// Watches the writers' keys, checking that each number arrives exactly once and in order. Returns
/// only on error.
async fn watch(channel: Channel, observations: &Observations) -> Result<()> {
    // The key of a writer begins with a digit, and `:` follows the digits in ASCII.
    let create = pb::WatchCreateRequest {
        key: protected_key("0"),
        range_end: protected_key(":"),
        start_revision: 1,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (requests, receiver) = mpsc::unbounded();
    requests.unbounded_send(request).unwrap();
    let mut responses = WatchClient::new(channel).watch(receiver).await?.into_inner();

    loop {
        let response = match responses.message().await? {
            Some(response) if !response.canceled => response,
            other => bail!("{other:?}"),
        };

        for event in response.events {
            let Some(kv) = &event.kv else { bail!("{event:?}") };
            let writer = usize::from(kv.key[ORDINARY.len()] - b'0');
            let found = number_in(kv);
            let before = observations.watched[writer].swap(found, Ordering::SeqCst);

            if event.r#type != EventType::Put as i32 || found != before + 1 {
                let text = format!("the watch of writer {writer} has {found} after {before}");
                observations.record_failure(text);
            }
        }
    }
}

/// Keeps a lease alive and checks that its key is not deleted.
async fn keep_alive(channel: Channel, observations: &Observations) {
    let mut leases = LeaseClient::new(channel.clone());
    let mut kv = KvClient::new(channel);

    let Some(id) = grant_lease(&mut leases, observations).await else { return };
    let key = protected_key("leased");
    let put = pb::PutRequest { key: key.clone(), lease: id, ..Default::default() };
    observations.timed("put", kv.put(put)).await;

    let (requests, receiver) = mpsc::unbounded();
    requests.unbounded_send(pb::LeaseKeepAliveRequest { id }).unwrap();
    let stream = leases.lease_keep_alive(receiver);
    let Some(mut responses) = observations.timed("keep", stream).await else { return };

    while observations.is_running() {
        match responses.message().await {
            Ok(Some(response)) if response.ttl == LEASE_TTL_S => {}
            other => {
                observations.record_failure(format!("a lease was not kept alive: {other:?}"));
                return;
            }
        }

        sleep(KEEP_ALIVE_INTERVAL).await;
        if requests.unbounded_send(pb::LeaseKeepAliveRequest { id }).is_err() {
            observations.record_failure("the stream of a lease ended".to_string());
            return;
        }
    }

    if let Some(response) = observations.timed("get", kv.range(get_request(key))).await
        && response.kvs.is_empty()
    {
        observations.record_failure("the key of a lease that was kept alive is gone".to_string());
    }
}

/// Repeatedly acquires a lock and checks mutual exclusion.
async fn lock(channel: Channel, observations: &Observations) {
    let mut leases = LeaseClient::new(channel.clone());
    let mut locks = LockClient::new(channel);

    while observations.is_running() {
        let Some(lease) = grant_lease(&mut leases, observations).await else { return };
        let request = LockRequest { name: protected_key("lock"), lease };
        let Some(held) = observations.timed("lock", locks.lock(request)).await else { return };

        let other_holders = observations.lock_holders.fetch_add(1, Ordering::SeqCst);
        if other_holders != 0 {
            observations.record_failure("two clients hold one lock".to_string());
        }
        observations.locks_taken.fetch_add(1, Ordering::Relaxed);
        sleep(PAUSE).await;
        observations.lock_holders.fetch_sub(1, Ordering::SeqCst);

        observations.timed("unlock", locks.unlock(UnlockRequest { key: held.key })).await;
        let revoke = pb::LeaseRevokeRequest { id: lease };
        observations.timed("revoke", leases.lease_revoke(revoke)).await;
    }
}

/// Periodically compacts at a recent revision and publishes the current one to the fuzzers.
async fn compact(channel: Channel, observations: &Observations, known: &KnownState) {
    let mut kv = KvClient::new(channel);
    let mut previous_revision = 0;

    while observations.is_running() {
        let get = kv.range(get_request(protected_key("")));
        let Some(response) = observations.timed("get", get).await else { continue };
        let revision = response.header.map_or(0, |header| header.revision);
        known.revision.store(revision, Ordering::Relaxed);

        if previous_revision > 0 {
            let compaction = pb::CompactionRequest { revision: previous_revision, physical: false };
            // A fuzzed client may already have compacted at a later revision.
            drop(kv.compact(compaction).await);
        }

        previous_revision = revision;
        sleep(COMPACTION_INTERVAL).await;
    }
}

/// Waits until the watch has seen everything that was acknowledged.
async fn wait_for_watch(observations: &Observations) {
    let begin = Instant::now();
    for (watched, keys) in observations.watched.iter().zip(&observations.acknowledged) {
        let numbers = keys.iter().map(|number| number.load(Ordering::SeqCst));
        let last = numbers.max().expect("a writer has keys");

        while watched.load(Ordering::SeqCst) < last {
            if begin.elapsed() > CATCH_UP_TIMEOUT {
                let seen = watched.load(Ordering::SeqCst);
                observations
                    .record_failure(format!("the watch has {seen} of {last} events of a writer"));
                return;
            }
            sleep(PAUSE).await;
        }
    }
}

async fn grant_lease(
    leases: &mut LeaseClient<Channel>,
    observations: &Observations,
) -> Option<i64> {
    let request = pb::LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
    let granted = observations.timed("grant", leases.lease_grant(request)).await?;
    Some(granted.id)
}

/// Returns a key under the prefix that fuzzed requests never modify.
fn protected_key(name: &str) -> Bytes {
    [ORDINARY, name.as_bytes()].concat().into()
}

fn writer_key(writer: usize, index: usize) -> Bytes {
    protected_key(&format!("{writer}/{index}"))
}

fn get_request(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key, ..Default::default() }
}

fn number_in(kv: &KeyValue) -> i64 {
    String::from_utf8_lossy(&kv.value).parse().unwrap_or(NO_NUMBER)
}
