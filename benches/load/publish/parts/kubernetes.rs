//! A steady Kubernetes-like workload of updates, paginated lists, watches and compactions. Each
//! member has one connection with one watch, as if it had its own API server.
//!
//! Idle CPU usage is measured from when the clients disconnect, so it includes background work such
//! as checkpoints and detcd's scrub.

use super::meter;
use crate::client::schedule::open_loop;
use crate::client::{Timestamps, connect_leader_first, key, kv, requests, schedule};
use crate::publish::options::PublishOptions;
use crate::publish::results::{Metric, Recorder};
use crate::report::{CpuTimes, Sample};
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb as pb;
use futures::future::try_join_all;
use futures::{StreamExt, stream};
use harness::Cluster;
use pb::watch_client::WatchClient;
use std::cell::Cell;
use std::time::{Duration, Instant};
use tonic::Streaming;
use tonic::transport::Channel;

pub(crate) const DURATION: Duration = Duration::from_secs(24);
/// The row with the CPU time and the memory.
const WHOLE_LOAD: &str = "Total";
/// The row with the CPU usage after the clients have disconnected.
const IDLE: &str = "After the Kubernetes workload";
/// A full minute includes periodic work, such as the start of a scrub.
const IDLE_DURATION: Duration = Duration::from_secs(60);
const WARM_UP: Duration = Duration::from_secs(2);
const OBJECTS: u64 = 50_000;
const OBJECT_BYTES: usize = 4096;
const UPDATES_PER_SECOND: u64 = 300;
const PAGES_PER_SECOND: u64 = 4;
const PAGE_KEYS: u64 = 500;
const COMPACTIONS: u32 = 2;
/// A prime stride scatters the updates and visits every object before repeating.
const STRIDE: u64 = 7919;
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Fills the cluster, and records the load's latencies and cost, followed by idle CPU usage.
pub(crate) async fn measure(
    cluster: &Cluster,
    options: &PublishOptions,
    recorder: &mut Recorder<'_>,
) -> Result<()> {
    let revisions = requests::fill(cluster, OBJECTS, OBJECT_BYTES, 1).await?;
    let load = Load {
        channels: connect_leader_first(cluster, cluster.members.len()).await?,
        next_object: Cell::new(0),
        newest_revision: Cell::new(revisions.iter().copied().fold(0, i64::max)),
        revisions: revisions.into_iter().map(Cell::new).collect(),
        timestamps: Timestamps::start(),
    };

    let mut watches = try_join_all(load.channels.iter().map(|channel| load.watch(channel))).await?;
    load.run(&mut watches, options.scaled(WARM_UP)).await?;

    let duration = options.scaled(DURATION);
    let work = async {
        let (rows, ()) =
            futures::try_join!(load.run(&mut watches, duration), load.compact(duration))?;
        Ok(rows)
    };
    let (rows, figures) = meter::during(cluster, work).await?;

    for (row, sample) in rows {
        recorder.add(row, meter::percentiles(&sample));
    }
    recorder.add(WHOLE_LOAD, figures);

    drop((watches, load));
    let before = CpuTimes::read(&cluster.pids());
    tokio::time::sleep(options.scaled(IDLE_DURATION)).await;
    let cores = CpuTimes::read(&cluster.pids()).since(&before);
    recorder.add(IDLE, [(Metric::IdleCpu, cores.servers * 1000.0)].into());
    Ok(())
}

type Watch = Streaming<pb::WatchResponse>;

struct Load {
    channels: Vec<Channel>,
    next_object: Cell<u64>,
    /// The revision of each object, by its number.
    revisions: Vec<Cell<i64>>,
    newest_revision: Cell<i64>,
    /// A value begins with the time at which its update was due.
    timestamps: Timestamps,
}

impl Load {
    /// Returns the latencies by row, once every watch has had the event of every update.
    async fn run(
        &self,
        watches: &mut [Watch],
        duration: Duration,
    ) -> Result<[(&'static str, Sample); 3]> {
        let count = schedule::count(UPDATES_PER_SECOND, duration);
        let (updates, pages, watched) = futures::try_join!(
            open_loop(UPDATES_PER_SECOND, duration, |number, due| self.update(number, due)),
            open_loop(PAGES_PER_SECOND, duration, |number, due| self.read_page(number, due)),
            try_join_all(watches.iter_mut().map(|watch| self.receive(watch, count))),
        )?;

        let events = Sample::from_iter(watched);
        Ok([("Update", updates), ("List page", pages), ("Watch event", events)])
    }

    async fn update(&self, number: u64, due: Instant) -> Result<Duration> {
        let object = self.next_object.get();
        self.next_object.set((object + STRIDE) % OBJECTS);

        let put = requests::put(key(object), self.timestamps.value(due, OBJECT_BYTES));
        let known = &self.revisions[object as usize];
        let revision = requests::update(&mut kv(self.channel(number)), put, known.get()).await?;

        known.set(revision);
        self.newest_revision.set(self.newest_revision.get().max(revision));
        Ok(due.elapsed())
    }

    /// Like an API server, asks for all remaining objects with a limit.
    async fn read_page(&self, number: u64, due: Instant) -> Result<Duration> {
        let page = number % (OBJECTS / PAGE_KEYS);
        let request = pb::RangeRequest {
            key: key(page * PAGE_KEYS),
            range_end: key(OBJECTS),
            limit: PAGE_KEYS as i64,
            ..Default::default()
        };

        let response = kv(self.channel(number)).range(request).await?.into_inner();
        ensure!(response.kvs.len() as u64 == PAGE_KEYS, "page {page} is incomplete");
        Ok(due.elapsed())
    }

    /// Like an API server, compacts up to the revision of one interval ago.
    async fn compact(&self, duration: Duration) -> Result<()> {
        for _ in 0..COMPACTIONS {
            let revision = self.newest_revision.get();
            tokio::time::sleep(duration / (COMPACTIONS + 1)).await;

            let request = pb::CompactionRequest { revision, physical: false };
            kv(&self.channels[0]).compact(request).await?;
        }
        Ok(())
    }

    async fn watch(&self, channel: &Channel) -> Result<Watch> {
        let create = pb::WatchCreateRequest {
            key: key(0),
            range_end: key(OBJECTS),
            start_revision: self.newest_revision.get() + 1,
            prev_kv: true,
            ..Default::default()
        };
        let request = requests::watch(create);
        let requests = stream::iter([request]).chain(stream::pending());

        let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        Ok(client.watch(requests).await?.into_inner())
    }

    /// Receives `count` events. The latency of each counts from when its update was due.
    async fn receive(&self, watch: &mut Watch, count: u64) -> Result<Sample> {
        let mut sample = Sample::default();
        while sample.count() < count {
            let response = tokio::time::timeout(EVENT_TIMEOUT, watch.message()).await;
            let response = response.context("events are missing")??.context("a watch has ended")?;
            ensure!(!response.canceled, "a watch was canceled: {response:?}");

            for event in response.events {
                ensure!(event.prev_kv.is_some(), "an event lacks the previous value");
                sample.add_latency(self.timestamps.age(&event.kv.unwrap_or_default().value)?);
            }
        }
        Ok(sample)
    }

    fn channel(&self, number: u64) -> &Channel {
        &self.channels[number as usize % self.channels.len()]
    }
}
