//! The highest rate of short calls. Each client sends its next call when the last has returned.

use super::options::{PublishOptions, Workload};
use super::results::{Figures, Recorder};
use super::{meter, requests};
use crate::stats::Sample;
use crate::workload::{key, kv, mix, value};
use anyhow::{Context, Result};
use clap::ValueEnum;
use detcd_proto::etcdserverpb::kv_client::KvClient;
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
pub(super) const CLIENTS: u64 = 1000;
pub(super) const DURATION: Duration = Duration::from_millis(2500);
const WARM_UP: Duration = Duration::from_millis(500);

/// Fills the cluster, and runs one workload after the other on it.
pub(super) async fn measure(
    cluster: &Cluster,
    options: &PublishOptions,
    recorder: &mut Recorder<'_>,
) -> Result<()> {
    requests::fill(cluster, KEYS / options.shrink, VALUE_BYTES, KEYS_PER_TXN).await?;

    for &workload in Workload::value_variants() {
        if options.workloads.is_empty() || options.workloads.contains(&workload) {
            let figures = closed_loop(cluster, workload, options).await;
            recorder.add(workload.title(), figures.context(workload.title())?);
        }
    }
    Ok(())
}

async fn closed_loop(
    cluster: &Cluster,
    workload: Workload,
    options: &PublishOptions,
) -> Result<Figures> {
    let count = if workload == Workload::SinglePut { 1 } else { CLIENTS };
    let channels = requests::connect(cluster, CONNECTIONS.min(count as usize)).await?;
    let keys = KEYS / options.shrink;

    let window = Arc::new(Window::default());
    let mut clients = JoinSet::new();
    for (id, channel) in (0..count).zip(channels.iter().cycle()) {
        let client = Client { id, kv: kv(channel), workload, keys, revision: 0 };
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

    let mut calls = Sample::default();
    for sample in clients.join_all().await {
        calls.merge(sample?);
    }
    meter::add_calls(&mut figures, calls);
    Ok(figures)
}

/// The time in which responses count. All clients are busy from before it until after it.
#[derive(Default)]
struct Window {
    has_begun: AtomicBool,
    has_ended: AtomicBool,
}

struct Client {
    id: u64,
    kv: KvClient<Channel>,
    workload: Workload,
    keys: u64,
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
                sample.success(begin.elapsed());
            }
        }
    }

    async fn call(&mut self, random: u64) -> Result<()> {
        let number = random % self.keys;
        let is_one_in_ten = (random / self.keys).is_multiple_of(10);
        match self.workload {
            Workload::SinglePut | Workload::Put => self.put(number).await,
            Workload::Mixed if is_one_in_ten => self.put(number).await,
            Workload::Mixed | Workload::Linearizable => {
                requests::read(&mut self.kv, key(number), false).await
            }
            Workload::Serializable => requests::read(&mut self.kv, key(number), true).await,
            Workload::Txn => {
                let put = requests::put(key(self.keys + self.id), value(VALUE_BYTES));
                self.revision = requests::update(&mut self.kv, put, self.revision).await?;
                Ok(())
            }
        }
    }

    async fn put(&mut self, number: u64) -> Result<()> {
        self.kv.put(requests::put(key(number), value(VALUE_BYTES))).await?;
        Ok(())
    }
}
