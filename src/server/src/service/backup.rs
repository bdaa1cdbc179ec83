//! Streams a consistent backup in etcd's database format while writes continue.
//!
//! The state is pinned so that compacted records are not removed. Records up to the pinned revision
//! are read in chunks, yielding to other tasks in between. This takes two passes, because the first
//! pages of the file refer to pages at its end: the first pass needs only the value lengths, which
//! are in the index, and the second reads the values. Only a few chunks and the tree's open pages
//! are held in memory.

use super::backup_checksum::BackupChecksum;
use super::trusted_state::TrustedState;
use crate::context::Context;
use crate::data_files::table::{DataFileTable, to_position};
use crate::lifecycle::Lifecycle;
use crate::pacing::{Pause, Throttle, Throttler};
use crate::settings::millis;
use crate::state::{SweepPin, SweepProgress};
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_env::{Signal, yield_now};
use detcd_proto::{Error, Result};
use detcd_state::apply::buckets;
use detcd_state::apply::buckets::{
    SmallBucket, put_record_head, put_record_tail, record_key, record_value_len, small_buckets,
};
use detcd_state::mvcc::{Export, RecordRef, Revision, Value};
use detcd_storage::bbolt::{Payload, Plan, Writer};
use detcd_storage::data_file::{DataFile, ReadAhead};
use detcd_storage::data_file_writer::RECORD_COST_BYTES;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The maximum number of backups that a member sends or hashes concurrently.
const BACKUPS_MAX: usize = 4;
/// The maximum number of chunks that are queued for the client of a backup.
const CHUNKS_MAX: Threshold = Threshold::new("backup/chunks-max", 16, 1);
/// The size limit of a record batch, in chunks. Limiting the record count is not enough, because a
/// single value can be several megabytes.
const CHUNKS_PER_READ: usize = 8;
/// The first pass copies nothing, so each of its steps covers this many batches of records. The
/// client receives nothing until that pass completes.
const BATCHES_PER_PLAN_STEP: Threshold = Threshold::new("backup/batches-per-plan-step", 4, 1);
/// A client that reads no chunk for this long is disconnected, because it blocks compaction. The
/// minimum lets a healthy simulated client read half an HTTP/2 window in the smallest packets,
/// which takes 128 ms.
const READER_TIMEOUT_MS: Threshold = Threshold::new("backup/reader-timeout-ms", 60_000, 200);
/// How long to wait for the repair of a value in a corrupt data file.
const REPAIR_TIMEOUT_MS: Threshold = Threshold::new("backup/repair-timeout-ms", 10_000, 20);

/// One chunk of a backup.
pub struct BackupChunk {
    /// The bytes remaining after this chunk, excluding the trailing checksum.
    pub remaining: u64,
    /// The next bytes of the backup.
    pub bytes: Bytes,
}

/// The receiving end of a backup stream.
pub type BackupChunks = mpsc::Receiver<Result<BackupChunk>>;

/// Creates backups and hashes their contents.
pub(crate) struct Backups {
    pub(crate) context: Arc<Context>,
    pub(crate) trusted: TrustedState,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) sweep_progress: Arc<SweepProgress>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) throttler: Arc<Throttler>,
    /// The number of backups being created or hashed.
    pub(crate) running: Signal<usize>,
}

impl Backups {
    /// Starts a backup of the current state.
    ///
    /// # Errors
    /// Fails if too many backups are running or the state is not trusted.
    pub(crate) async fn begin(self: &Arc<Self>) -> Result<BackupChunks> {
        self.lifecycle.check_running()?;
        let pinned = PinnedState::pin(self).await?;

        let (chunks, receiver) = mpsc::channel(CHUNKS_MAX.get());
        let sender = ChunkSender { backups: self.clone(), chunks };
        tokio::spawn(async move {
            if let Err(error) = run(pinned, &sender).await {
                // The state is no longer pinned, so wait for as long as the reader is connected.
                // Without the error, the truncated stream would end like a complete one.
                sender.chunks.send(Err(error)).await.ok();
            }
        });
        Ok(receiver)
    }

    /// The hash over all buckets of a backup, and its revision. Members with the same data have the
    /// same hash.
    ///
    /// # Errors
    /// Fails under the same conditions as a backup.
    pub(crate) async fn hash(self: &Arc<Self>) -> Result<(u32, i64)> {
        let pinned = PinnedState::pin(self).await?;

        // Buckets are hashed in name order, so `key` falls between the small buckets.
        let (before, after): (Vec<_>, Vec<_>) =
            pinned.small_buckets.iter().partition(|bucket| bucket.name < buckets::KEY);
        let mut hash = BucketHash::default();
        hash.add_buckets(&before);

        hash.add(buckets::KEY.as_bytes());
        let mut walk = Walk::new(&pinned);
        while walk.step(|key, parts| hash.add_item(key, parts)).await? {
            yield_now().await;
        }

        hash.add_buckets(&after);
        Ok((hash.crc, pinned.revision))
    }
}

/// A CRC-32C over the names, keys and values of buckets.
#[derive(Default)]
struct BucketHash {
    crc: u32,
}

impl BucketHash {
    fn add(&mut self, bytes: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
    }

    fn add_item(&mut self, key: &[u8], value_parts: &[&[u8]]) {
        self.add(key);
        for part in value_parts {
            self.add(part);
        }
    }

    fn add_buckets(&mut self, buckets: &[&SmallBucket]) {
        for bucket in buckets {
            self.add(bucket.name.as_bytes());
            for (key, value) in bucket.items.iter().filter(|(key, _)| bucket.is_hashed(key)) {
                self.add_item(key, &[value]);
            }
        }
    }
}

/// A consistent view of the state, pinned until dropped.
struct PinnedState {
    backups: Arc<Backups>,
    /// All buckets except the one with the records.
    small_buckets: Vec<SmallBucket>,
    revision: i64,
    compacted: i64,
    /// The number of snapshots that had replaced the state when it was pinned.
    install_count: u64,
    _pin: SweepPin,
    _running: RunningBackup,
}

/// Counts one running backup.
struct RunningBackup(Arc<Backups>);

impl RunningBackup {
    fn register(backups: &Arc<Backups>) -> Result<RunningBackup> {
        // Check and increment atomically, so that two threads can't both take the last slot.
        let mut is_admitted = false;
        backups.running.update(|running| {
            if *running < BACKUPS_MAX {
                *running += 1;
                is_admitted = true;
            }
        });

        if !is_admitted {
            return Err(Error::TooManyRequests);
        }
        Ok(RunningBackup(backups.clone()))
    }
}

impl Drop for RunningBackup {
    fn drop(&mut self) {
        self.0.running.update(|running| *running -= 1);
    }
}

impl PinnedState {
    /// Captures the state between two entries, and keeps compaction from removing its records.
    async fn pin(backups: &Arc<Backups>) -> Result<PinnedState> {
        let running = RunningBackup::register(backups)?;
        let state = backups.trusted.read_between_entries().await?;
        Ok(PinnedState {
            small_buckets: small_buckets(&state),
            revision: state.store.revision(),
            compacted: state.store.compact_revision(),
            install_count: backups.trusted.install_count(),
            _pin: backups.sweep_progress.pin(),
            _running: running,
            backups: backups.clone(),
        })
    }

    /// Passes up to `count` records to `visit`, starting at `from`. Returns the revision at which
    /// to continue.
    fn for_each(
        &self,
        from: Revision,
        count: usize,
        visit: impl FnMut(RecordRef),
    ) -> Result<Option<Revision>> {
        let state = self.backups.trusted.read()?;
        // An installed snapshot has replaced the pinned state.
        if self.backups.trusted.install_count() != self.install_count {
            return Err(Error::BackupInterrupted);
        }

        let mut export = Export::new(from, self.revision, self.compacted);
        export.visit_chunk(&state.store, count, visit);
        Ok(export.position())
    }

    /// The next records, starting at `from`, with the data files that hold their values.
    fn batch(&self, from: Revision) -> Result<RecordBatch> {
        let mut heads = Vec::new();
        let mut items = Vec::new();
        let mut files = BTreeMap::new();
        let mut value_bytes = 0;
        // The first record that does not fit. The next batch begins there.
        let mut left_out = None;

        let limits = &self.backups.context.settings.limits;
        let bytes_max = CHUNKS_PER_READ * limits.backup_chunk_bytes;
        let next = self.for_each(from, limits.backup_chunk_records, |record| {
            if heads.len() + value_bytes >= bytes_max {
                left_out.get_or_insert(record.revision);
                return;
            }

            value_bytes += record.value.len();
            put_record_head(&record, &mut heads);
            if let Value::Cold(location) = record.value
                && !files.contains_key(&location.file)
            {
                let file = self.backups.files.get(location.file);
                files.insert(location.file, file.expect("a cold value is in an open file"));
            }
            items.push(Item {
                revision: record.revision,
                tombstone: record.tombstone,
                head_end: heads.len(),
                value: record.value.clone(),
                lease: record.lease,
            });
        })?;
        Ok(RecordBatch {
            backups: self.backups.clone(),
            heads,
            items,
            files,
            next: left_out.or(next),
        })
    }
}

/// A record in a batch.
struct Item {
    revision: Revision,
    tombstone: bool,
    /// Where the head of this record ends in `RecordBatch::heads`.
    head_end: usize,
    value: Value,
    lease: i64,
}

/// An ordered batch of records. Their data files stay readable even if they are replaced.
struct RecordBatch {
    backups: Arc<Backups>,
    /// The encoded bytes that precede each value, concatenated.
    heads: Vec<u8>,
    items: Vec<Item>,
    files: BTreeMap<u64, Arc<DataFile>>,
    /// The revision at which the next batch begins.
    next: Option<Revision>,
}

impl RecordBatch {
    async fn values(&self, read_ahead: &mut ReadAhead) -> Result<Vec<Bytes>> {
        let mut values = Vec::with_capacity(self.items.len());
        for item in &self.items {
            values.push(self.value(item, read_ahead).await?);
        }
        Ok(values)
    }

    /// Reads a value from memory or from its data file. A file that fails is reported for repair.
    async fn value(&self, item: &Item, read_ahead: &mut ReadAhead) -> Result<Bytes> {
        let location = match &item.value {
            Value::Resident(value) => return Ok(value.clone()),
            Value::Cold(location) => *location,
        };
        let value =
            self.files[&location.file].value_in_sequence(to_position(location), read_ahead).await;
        value.map_err(|error| {
            tracing::debug!(%error, "cannot read a value for a backup");
            self.backups.files.corruption.report(location.file);
            Error::Unreadable
        })
    }

    /// Passes each item of the `key` bucket to `take`, as a key and the parts of its value.
    fn for_each(&self, values: &[Bytes], mut take: impl FnMut(&[u8], &[&[u8]])) {
        let mut begin = 0;
        let mut tail = Vec::new();
        for (item, value) in self.items.iter().zip(values) {
            let (key, len) = record_key(item.revision, item.tombstone);
            tail.clear();
            put_record_tail(item.lease, &mut tail);
            take(&key[..len], &[&self.heads[begin..item.head_end], value, &tail]);
            begin = item.head_end;
        }
    }
}

/// Reads all records of a pinned state in order.
struct Walk<'a> {
    pinned: &'a PinnedState,
    from: Revision,
    last_main: i64,
    read_ahead: ReadAhead,
}

impl<'a> Walk<'a> {
    fn new(pinned: &'a PinnedState) -> Walk<'a> {
        Walk { pinned, from: Revision::default(), last_main: 0, read_ahead: ReadAhead::default() }
    }

    /// Passes the next batch of items in the `key` bucket to `take`. Returns false at the end.
    async fn step(&mut self, mut take: impl FnMut(&[u8], &[&[u8]])) -> Result<bool> {
        let (batch, values) = self.read().await?;
        batch.for_each(&values, &mut take);
        let last = batch.items.last().map(|item| item.revision);
        Ok(self.advance(last, batch.next, |key| take(&key, &[])))
    }

    /// The next batch with its values. If a value is in a corrupt data file, this waits for its
    /// repair.
    async fn read(&mut self) -> Result<(RecordBatch, Vec<Bytes>)> {
        let backups = &self.pinned.backups;
        let until = backups.context.clock.now() + millis(REPAIR_TIMEOUT_MS);
        loop {
            let round = backups.files.corruption.round();
            let batch = self.pinned.batch(self.from)?;
            match batch.values(&mut self.read_ahead).await {
                Ok(values) => return Ok((batch, values)),
                Err(Error::Unreadable) if backups.context.clock.now() < until => {
                    backups.files.repaired_since(round, &*backups.context.clock, until).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Like `step`, but passes only the lengths of the values, for up to `count` records.
    fn plan_step(&mut self, count: usize, mut take: impl FnMut(&[u8], usize)) -> Result<bool> {
        let mut last = None;
        let next = self.pinned.for_each(self.from, count, |record| {
            let (key, len) = record_key(record.revision, record.tombstone);
            take(&key[..len], record_value_len(&record));
            last = Some(record.revision);
        })?;
        Ok(self.advance(last, next, |key| take(&key, 0)))
    }

    /// Advances the cursor from record `last` to `next`. If no records remain, calls `end` with the
    /// revision marker's key, if there is one, and returns `false`.
    fn advance(
        &mut self,
        last: Option<Revision>,
        next: Option<Revision>,
        end: impl FnOnce(Bytes),
    ) -> bool {
        self.last_main = last.map_or(self.last_main, |last| last.main);
        if let Some(next) = next {
            self.from = next;
            return true;
        }
        let PinnedState { revision, compacted, .. } = *self.pinned;
        if let Some(key) = buckets::revision_marker(revision, self.last_main, compacted) {
            end(key);
        }
        false
    }
}

/// Sends the chunks to the reader.
struct ChunkSender {
    backups: Arc<Backups>,
    chunks: mpsc::Sender<Result<BackupChunk>>,
}

impl ChunkSender {
    /// Sends a chunk.
    ///
    /// # Errors
    /// Fails if the reader has disconnected or reads nothing for `READER_TIMEOUT_MS`.
    async fn send(&self, chunk: Result<BackupChunk>) -> Result<()> {
        let timeout = millis(READER_TIMEOUT_MS);
        tokio::select! {
            biased;
            given = self.chunks.send(chunk) => given.map_err(|_| Error::Canceled),
            () = self.backups.context.clock.sleep(timeout) => Err(Error::Canceled),
        }
    }
}

/// Makes both passes over the records, and sends the file.
async fn run(pinned: PinnedState, sender: &ChunkSender) -> Result<()> {
    let plan = plan(&pinned).await?;
    let throttle = Throttle::new(&sender.backups.throttler, Pause::UntilApplied);
    let checksum = BackupChecksum::new();
    let mut stream = Stream { sender, throttle, remaining_bytes: plan.bytes(), checksum };
    let mut writer = Writer::writing(plan);
    let chunk_bytes = sender.backups.context.settings.limits.backup_chunk_bytes;

    for bucket in &pinned.small_buckets {
        writer.begin(bucket.name);
        for (at, (key, value)) in bucket.items.iter().enumerate() {
            writer.push(key, Payload::Parts(&[value]));
            if at % sender.backups.context.settings.limits.backup_chunk_records == 0 {
                stream.send(writer.take(chunk_bytes)).await?;
            }
        }
        writer.end();
    }

    let mut walk = Walk::new(&pinned);
    writer.begin(buckets::KEY);
    while walk.step(|key, parts| writer.push(key, Payload::Parts(parts))).await? {
        stream.send(writer.take(chunk_bytes)).await?;
        yield_now().await;
    }
    writer.end();

    writer.finish();
    // Send the rest, even if it is less than a chunk.
    stream.send(writer.take(1)).await?;

    // Compaction need not wait until a slow reader has taken the last chunks.
    drop(pinned);
    stream.finish().await
}

/// The first pass: lays out the pages of the file from the lengths of keys and values.
async fn plan(pinned: &PinnedState) -> Result<Plan> {
    let mut writer = Writer::planning();
    for bucket in &pinned.small_buckets {
        writer.begin(bucket.name);
        for (key, value) in &bucket.items {
            writer.push(key, Payload::Length(value.len()));
        }
        writer.end();
    }

    let backups = &pinned.backups;
    let step_records =
        BATCHES_PER_PLAN_STEP.get() * backups.context.settings.limits.backup_chunk_records;
    let mut walk = Walk::new(pinned);
    let mut throttle = Throttle::new(&backups.throttler, Pause::UntilApplied);
    writer.begin(buckets::KEY);
    while walk.plan_step(step_records, |key, length| writer.push(key, Payload::Length(length)))? {
        throttle.pace(step_records * RECORD_COST_BYTES, &backups.throttler).await;
        yield_now().await;
    }
    writer.end();
    Ok(writer.finish())
}

/// Sends the file in chunks, with its checksum as the last one.
struct Stream<'a> {
    sender: &'a ChunkSender,
    throttle: Throttle,
    remaining_bytes: u64,
    checksum: BackupChecksum,
}

impl Stream<'_> {
    async fn send(&mut self, mut bytes: Bytes) -> Result<()> {
        let bytes_max = self.sender.backups.context.settings.limits.backup_chunk_bytes;
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes_max.min(bytes.len()));
            self.throttle.pace(chunk.len(), &self.sender.backups.throttler).await;
            self.checksum.add(chunk.clone()).await;
            self.remaining_bytes -= chunk.len() as u64;
            self.sender
                .send(Ok(BackupChunk { remaining: self.remaining_bytes, bytes: chunk }))
                .await?;
        }
        Ok(())
    }

    async fn finish(self) -> Result<()> {
        assert_eq!(self.remaining_bytes, 0, "backup length differs from the plan");
        let hash = self.checksum.finish().await;
        self.sender.send(Ok(BackupChunk { remaining: 0, bytes: hash })).await
    }
}
