//! Measures peak throughput and memory usage for small requests, with closed-loop clients.

use super::{lower_bound, meter};
use crate::client::{connect_leader_first, key, kv, mix, requests, value};
use crate::publish::options::{Part, PublishOptions, Workload};
use crate::publish::results::{Figures, Recorder};
use crate::report::Sample;
use anyhow::{Context, Result};
use clap::ValueEnum;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use futures::future::try_join_all;
use harness::Cluster;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::Channel;

pub(super) const KEYS: u64 = 50_000;
pub(super) const KEYS_PER_TXN: u64 = 5;
pub(super) const VALUE_BYTES: usize = 256;
pub(super) const CONNECTIONS: usize = 100;
const CLIENTS: u64 = 1000;
pub(crate) const DURATION: Duration = Duration::from_secs(10);
const WARM_UP: Duration = Duration::from_secs(1);
/// The number of requests in each memory workload. A single client sends a tenth of them.
const MEMORY_REQUESTS: u64 = 100_000;
/// Each round of aging creates, deletes and compacts as many keys as the store holds.
const AGING_ROUNDS: u64 = 10;

/// Preloads the cluster and runs the workloads sequentially.
pub(crate) async fn measure(
    cluster: &Cluster,
    options: &PublishOptions,
    recorder: &mut Recorder<'_>,
) -> Result<()> {
    requests::fill(cluster, KEYS, VALUE_BYTES, KEYS_PER_TXN).await?;

    let part = recorder.part;
    if part == Part::Aged {
        let leader = connect_leader_first(cluster, 1).await?;
        for round in 0..AGING_ROUNDS {
            requests::churn_keys(&leader[0], round, KEYS).await?;
        }
    }

    for &workload in workloads(part) {
        let mut figures =
            closed_loop(cluster, workload, options).await.context(workload.title())?;
        if workload == Workload::SinglePut && part == Part::Plain {
            lower_bound::add(&mut figures, cluster)?;
        }
        recorder.add(workload.title(), figures);
    }
    Ok(())
}

/// Preloads a fresh cluster and measures its memory during a fixed number of requests. In a fixed
/// time, the faster server would accumulate more history.
pub(crate) async fn measure_memory(
    cluster: &Cluster,
    workload: Workload,
    recorder: &mut Recorder<'_>,
) -> Result<()> {
    requests::fill(cluster, KEYS, VALUE_BYTES, KEYS_PER_TXN).await?;

    let clients = connect_clients(cluster, workload).await?;
    let total = if clients.len() == 1 { MEMORY_REQUESTS / 10 } else { MEMORY_REQUESTS };
    let count = total / clients.len() as u64;

    let work = try_join_all(clients.into_iter().map(|client| client.send(count)));
    let (_, figures) = meter::during(cluster, work).await.context(workload.title())?;
    recorder.add(workload.title(), figures);
    Ok(())
}

/// The workloads of a part. The variations of `Plain` repeat only the most affected ones.
pub(crate) fn workloads(part: Part) -> &'static [Workload] {
    match part {
        Part::Memory => &[
            Workload::Linearizable,
            Workload::SinglePut,
            Workload::Put,
            Workload::Txn,
            Workload::LeaseGrant,
        ],
        Part::Tls => &[Workload::Linearizable, Workload::SinglePut, Workload::Put],
        Part::SlowFsync => &[Workload::SinglePut, Workload::Put],
        Part::Aged => &[Workload::Linearizable, Workload::Put],
        _ => Workload::value_variants(),
    }
}

async fn closed_loop(
    cluster: &Cluster,
    workload: Workload,
    options: &PublishOptions,
) -> Result<Figures> {
    let window = Arc::new(Window::default());
    let mut clients = JoinSet::new();
    for client in connect_clients(cluster, workload).await? {
        clients.spawn(client.run(window.clone()));
    }
    tokio::time::sleep(options.scaled(WARM_UP)).await;

    let measurement = async {
        window.has_begun.store(true, Ordering::Relaxed);
        tokio::time::sleep(options.scaled(DURATION)).await;
        window.has_ended.store(true, Ordering::Relaxed);
        Ok(())
    };
    let ((), mut figures) = meter::during(cluster, measurement).await?;

    let calls: Result<Sample> = clients.join_all().await.into_iter().collect();
    meter::add_calls(&mut figures, &calls?);
    Ok(figures)
}

async fn connect_clients(cluster: &Cluster, workload: Workload) -> Result<Vec<Client>> {
    let count = if workload == Workload::SinglePut { 1 } else { CLIENTS };
    let channels = connect_leader_first(cluster, CONNECTIONS.min(count as usize)).await?;

    let clients = (0..count).zip(channels.iter().cycle()).map(|(id, channel)| {
        let leases = LeaseClient::new(channel.clone());
        Client { id, kv: kv(channel), leases, workload, revision: 0 }
    });
    Ok(clients.collect())
}

/// The measurement window. All clients are active throughout it.
#[derive(Default)]
struct Window {
    has_begun: AtomicBool,
    has_ended: AtomicBool,
}

struct Client {
    id: u64,
    kv: KvClient<Channel>,
    leases: LeaseClient<Channel>,
    workload: Workload,
    /// The revision of the client's own key, which its transactions update.
    revision: i64,
}

impl Client {
    async fn run(mut self, window: Arc<Window>) -> Result<Sample> {
        let mut sample = Sample::default();
        let mut random = self.id;
        loop {
            random = mix(random);
            let begin = Instant::now();
            self.call(random).await?;

            if window.has_ended.load(Ordering::Relaxed) {
                return Ok(sample);
            }
            if window.has_begun.load(Ordering::Relaxed) {
                sample.add_latency(begin.elapsed());
            }
        }
    }

    /// Sends `count` requests, one after another.
    async fn send(mut self, count: u64) -> Result<()> {
        let mut random = self.id;
        for _ in 0..count {
            random = mix(random);
            self.call(random).await?;
        }
        Ok(())
    }

    async fn call(&mut self, random: u64) -> Result<()> {
        let number = random % KEYS;
        let is_one_in_ten = (random / KEYS).is_multiple_of(10);
        match self.workload {
            Workload::SinglePut | Workload::Put => self.put(number).await,
            Workload::Mixed if is_one_in_ten => self.put(number).await,
            Workload::Mixed | Workload::Linearizable => {
                requests::read(&mut self.kv, key(number), false).await
            }
            Workload::Serializable => requests::read(&mut self.kv, key(number), true).await,
            Workload::Txn => {
                let put = requests::put(key(KEYS + self.id), value(VALUE_BYTES));
                self.revision = requests::update(&mut self.kv, put, self.revision).await?;
                Ok(())
            }
            Workload::LeaseGrant => {
                self.leases.lease_grant(requests::LEASE_GRANT).await?;
                Ok(())
            }
        }
    }

    async fn put(&mut self, number: u64) -> Result<()> {
        self.kv.put(requests::put(key(number), value(VALUE_BYTES))).await?;
        Ok(())
    }
}
