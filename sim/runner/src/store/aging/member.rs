//! The single member that the aging test writes to, restarts and measures.

use crate::store::copies::read_all;
use crate::store::member::Process;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_env::recorder::NoRecorder;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{CompactionRequest, PutRequest, RequestOp, TxnRequest};
use detcd_proto::mvccpb::KeyValue;
use detcd_server::{Caller, Handle, ServerConfig};
use futures::future::try_join_all;
use sim_cluster::event_log::images::AnyError;
use sim_cluster::launcher::EPOCH;
use sim_machine::clock::SimClock;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use sim_machine::random::SimRng;
use sim_machine::timer::sleep;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The size of a WAL segment and of each cache.
pub(super) const BUFFER_BYTES: u64 = 64 << 10;
/// The size below which data files are merged and garbage is tolerated.
pub(super) const SMALL_FILE_BYTES: u64 = 256 << 10;
/// The number of records in a segment of the in-memory revision log.
pub(super) const SEGMENT_RECORDS: u64 = 16;
/// Long enough for leases to expire, and for an idle member to checkpoint and rewrite its files.
const SETTLE_TIME: Duration = Duration::from_secs(35);

/// The value of a threshold in the aging test.
pub(super) fn scale_down(threshold: &Threshold) -> usize {
    match threshold.name {
        "log/segment-records-max" => SEGMENT_RECORDS as usize,
        "checkpoint/small-bytes" | "reclaim/garbage-bytes-min" => SMALL_FILE_BYTES as usize,
        "block-cache/budget-bytes" | "wal/kept-buffer-bytes" => BUFFER_BYTES as usize,
        "data-file/scan-bytes" | "restore/parts-ahead" => threshold.min,
        _ => threshold.production,
    }
}

/// A member with its disk and its clock, which outlive its restarts.
pub(super) struct TestMember {
    pub(super) disk: SimDisk,
    pub(super) clock: SimClock,
    pub(super) rng: SimRng,
    /// The total length of all keys and values written.
    pub(super) payload_bytes: u64,
    /// The most records visited under one acquisition of the state lock.
    pub(super) step_work_max: Arc<AtomicU64>,
    /// The settings for the next start.
    pub(super) config: ServerConfig,
    process: Option<Process>,
}

impl TestMember {
    /// Starts an empty member that takes a checkpoint every `checkpoint_entries` entries.
    pub(super) async fn create(seed: u64, checkpoint_entries: u64) -> Result<TestMember, AnyError> {
        let mut config = ServerConfig {
            segment_bytes: BUFFER_BYTES,
            first_segment_bytes: BUFFER_BYTES,
            ..ServerConfig::default()
        };
        config.checkpoints.entries = checkpoint_entries;
        config.checkpoints.keep_entries = 0;
        config.checkpoints.resident_bytes = BUFFER_BYTES;
        config.checkpoints.scrub_bytes_per_second = 0;

        let clock = SimClock::new(EPOCH);

        // Only observe the size of each step. Returning the current time charges nothing for it.
        let step_work_max = Arc::new(AtomicU64::new(0));
        let observed = step_work_max.clone();
        clock.on_work(move |records| {
            observed.fetch_max(records, Ordering::Relaxed);
            tokio::time::Instant::now()
        });

        let mut member = TestMember {
            disk: SimDisk::new(seed, "disk", DiskFaults::none()),
            clock,
            rng: SimRng::new(seed, "store/aging"),
            payload_bytes: 0,
            step_work_max,
            config,
            process: None,
        };
        member.start().await?;
        Ok(member)
    }

    /// Starts the member on its existing disk with `config`, and waits until it serves.
    pub(super) async fn start(&mut self) -> Result<(), AnyError> {
        let config = self.config.clone();
        let clock = self.clock.clone();
        let recorder = Arc::new(NoRecorder);
        let started = Process::start_with(config, self.rng.next(), clock, &self.disk, recorder);
        self.process = Some(started.await?);
        Ok(())
    }

    /// Kills the member, and waits until the simulator has freed its tasks.
    pub(super) async fn stop(&mut self) {
        self.process = None;
        self.disk.kill();
        sleep(SETTLE_TIME).await;
    }

    pub(super) fn server(&self) -> Handle {
        self.process.as_ref().expect("member should be running").server.handle()
    }

    /// All current keys with their values, in key order.
    pub(super) async fn contents(&self) -> Result<Vec<KeyValue>, AnyError> {
        Ok(self.server().kv.range(&Caller::anonymous(), read_all(0)).await?.kvs)
    }

    /// Writes each key in its own revision, with a value of the given length.
    pub(super) async fn put_each(
        &mut self,
        keys: impl IntoIterator<Item = (Bytes, usize)>,
    ) -> Result<(), AnyError> {
        let puts: Vec<_> = keys.into_iter().map(|(key, length)| self.put(key, length)).collect();
        let kv = self.server().kv;
        let caller = Caller::anonymous();
        for batch in puts.chunks(SEGMENT_RECORDS as usize) {
            try_join_all(batch.iter().map(|put| kv.put(&caller, put.clone()))).await?;
        }
        Ok(())
    }

    /// Creates a hundred keys under `prefix` in one transaction. A `lease` of 0 means none.
    pub(super) async fn put_hundred(
        &mut self,
        prefix: &str,
        value_bytes: usize,
        lease: i64,
    ) -> Result<(), AnyError> {
        let mut txn = TxnRequest::default();
        for number in 0..100 {
            let key = format!("{prefix}/{number}").into();
            let put = PutRequest { lease, ..self.put(key, value_bytes) };
            txn.success.push(RequestOp { request: Some(Request::RequestPut(put)) });
        }
        self.server().kv.txn(&Caller::anonymous(), txn).await?;
        Ok(())
    }

    /// Compacts all history. The preceding put lets the compaction remove the latest tombstones.
    pub(super) async fn compact(&mut self) -> Result<(), AnyError> {
        self.put_each([("compacted".into(), 0)]).await?;
        let server = self.server();
        let request = CompactionRequest { revision: server.state.revision(), physical: true };
        server.kv.compact(&Caller::anonymous(), request).await?;
        Ok(())
    }

    /// Compacts, and leaves the member idle until its background work is done.
    pub(super) async fn settle(&mut self) -> Result<(), AnyError> {
        self.compact().await?;
        sleep(SETTLE_TIME).await;
        Ok(())
    }

    /// Builds a put with an incompressible value, and counts its bytes.
    fn put(&mut self, key: Bytes, value_bytes: usize) -> PutRequest {
        let mut value = Vec::new();
        while value.len() < value_bytes {
            value.extend_from_slice(&self.rng.next().to_le_bytes());
        }
        value.truncate(value_bytes);

        self.payload_bytes += (key.len() + value_bytes) as u64;
        PutRequest { key, value: value.into(), ..Default::default() }
    }
}
