//! Upgrades a running cluster of an older build, one member after the other, while a client writes.
//!
//! No acknowledged write may be lost, all members must have the same data at the end, and
//! operations that the older build does not know must be refused until the last member is upgraded.
//! One member also goes back to the older build and forward again.

use crate::{Outcome, runtime, text};
use detcd_proto::etcdserverpb as pb;
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use process::Cluster;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{Builder, JoinHandle, sleep};
use std::time::{Duration, Instant};
use tonic::transport::{Channel, Endpoint};

const READY_MAX: Duration = Duration::from_secs(60);
const CALL_MAX: Duration = Duration::from_secs(10);
/// Writes that must be acknowledged between two replacements.
const WRITES: usize = 50;
const PREFIX: &str = "load/";
const NEW: &str = env!("CARGO_BIN_EXE_detcd");

pub(crate) fn run(old: &Path) -> Outcome {
    let runtime = runtime();
    let mut cluster = Cluster::start(old, 3, &[]).map_err(text)?;
    let urls = cluster.endpoints();
    let load = Load::start(urls.clone())?;
    let new = Path::new(NEW);
    // Forward, back, and forward again.
    for binary in [new, old, new] {
        replace(&mut cluster, 0, binary)?;
        load.go_on()?;
    }
    for member in [1, 2] {
        let refused = runtime.block_on(add_user(&urls[0]));
        if !refused.as_ref().is_err_and(|error| error.contains("not capable")) {
            return Err(format!("member {member} is old, and a user is added: {refused:?}"));
        }
        replace(&mut cluster, member, new)?;
        load.go_on()?;
    }
    runtime.block_on(add_user(&urls[0])).map_err(|error| format!("all are new: {error}"))?;
    let acknowledged = load.stop();
    runtime.block_on(compare(&urls, &acknowledged))?;
    println!("{} writes were acknowledged, and none was lost", acknowledged.len());
    Ok(())
}

/// Ends a member as an operator does, and starts another binary with its data.
fn replace(cluster: &mut Cluster, member: usize, binary: &Path) -> Outcome<()> {
    cluster.terminate(member).map_err(text)?;
    let ended = cluster.wait_exit(member, READY_MAX).map_err(text)?;
    ended.ok_or_else(|| format!("member {member} does not end"))?;
    cluster.set_binary(binary);
    cluster.spawn(member).map_err(text)?;
    cluster.wait_ready(member, READY_MAX).map_err(text)?;
    println!("member {member} runs {}", binary.display());
    Ok(())
}

fn channel(url: &str) -> Channel {
    let endpoint = Endpoint::from_shared(url.to_string()).expect("an address of a member");
    endpoint.connect_timeout(Duration::from_secs(1)).timeout(CALL_MAX).connect_lazy()
}

/// Tries to add a user, for as long as the cluster may be without a leader.
async fn add_user(url: &str) -> Outcome<()> {
    let begun = Instant::now();
    loop {
        let user = pb::AuthUserAddRequest {
            name: "ann".to_string(),
            password: "secret".to_string(),
            ..Default::default()
        };
        match AuthClient::new(channel(url)).user_add(user).await {
            Err(error) if error.message().contains("leader") && begun.elapsed() < READY_MAX => {}
            added => return added.map(drop).map_err(text),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The revisions of acknowledged writes, by key.
type Acknowledged = BTreeMap<String, i64>;

/// Checks that every acknowledged write is there, and that all members have the same data.
async fn compare(urls: &[String], acknowledged: &Acknowledged) -> Outcome<()> {
    let request =
        pb::RangeRequest { key: PREFIX.into(), range_end: "load0".into(), ..Default::default() };
    let found = KvClient::new(channel(&urls[1])).range(request).await.map_err(text)?.into_inner();
    let found: BTreeMap<&[u8], i64> =
        found.kvs.iter().map(|kv| (&kv.key[..], kv.mod_revision)).collect();
    for (key, revision) in acknowledged {
        if found.get(key.as_bytes()) != Some(revision) {
            return Err(format!("{key} was acknowledged at revision {revision} and is lost"));
        }
    }
    let revision = *acknowledged.values().max().ok_or("no write was acknowledged")?;
    let mut hashes = Vec::new();
    for url in urls {
        let request = pb::HashKvRequest { revision };
        let response = MaintenanceClient::new(channel(url)).hash_kv(request).await.map_err(text)?;
        hashes.push(response.into_inner().hash);
    }
    match hashes.iter().all(|hash| *hash == hashes[0]) {
        true => Ok(()),
        false => Err(format!("the members differ at revision {revision}: {hashes:?}")),
    }
}

/// A client that writes one key after the other, and never repeats a write.
struct Load {
    ended: Arc<AtomicBool>,
    /// How many writes are acknowledged.
    count: Arc<AtomicUsize>,
    writing: JoinHandle<Acknowledged>,
}

impl Load {
    fn start(urls: Vec<String>) -> Outcome<Load> {
        let (ended, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (told, counted) = (ended.clone(), count.clone());
        let writing =
            Builder::new().spawn(move || runtime().block_on(write(&urls, &told, &counted)));
        Ok(Load { ended, count, writing: writing.map_err(text)? })
    }

    /// Waits for more acknowledged writes.
    fn go_on(&self) -> Outcome<()> {
        let (before, begun) = (self.count.load(Ordering::Relaxed), Instant::now());
        while self.count.load(Ordering::Relaxed) < before + WRITES {
            if begun.elapsed() > READY_MAX {
                return Err("the cluster takes no more writes".to_string());
            }
            sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn stop(self) -> Acknowledged {
        self.ended.store(true, Ordering::Relaxed);
        self.writing.join().expect("the client does not panic")
    }
}

async fn write(urls: &[String], ended: &AtomicBool, count: &AtomicUsize) -> Acknowledged {
    let mut clients: Vec<_> = urls.iter().map(|url| KvClient::new(channel(url))).collect();
    let mut acknowledged = Acknowledged::new();
    let mut last = 0;
    for number in 0_usize.. {
        if ended.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("{PREFIX}{number:08}");
        let request = pb::PutRequest { key: key.clone().into(), ..Default::default() };
        let client = number % clients.len();
        if let Ok(response) = clients[client].put(request).await {
            let revision = response.into_inner().header.map_or(0, |header| header.revision);
            assert!(revision > last, "revision {revision} was acknowledged after {last}");
            last = revision;
            acknowledged.insert(key, revision);
            count.store(acknowledged.len(), Ordering::Relaxed);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    acknowledged
}
