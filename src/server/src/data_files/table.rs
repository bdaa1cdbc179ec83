//! Tracks the open data files and how much of each is still live.

use super::block_reader::{BlockReader, Corrupt, NeededValues};
use super::corruption::Corruption;
use super::garbage::{Droppable, FileUsage, Garbage, RECORD_OVERHEAD_BYTES};
use crate::settings::MemoryLimit;
use bytes::Bytes;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Clock, MonotonicTime, yield_now};
use detcd_proto::{Error, Result};
use detcd_state::mvcc::{ColdValues, Location, Revision, Swept};
use detcd_storage::data_file::{DataFile, DataFileMeta};
use detcd_storage::record::{RecordRevision, ValuePosition};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The open data files of one state. Values that are not in memory are read through this table.
///
/// Invariants:
/// - `current` ascends: all revisions of a data file are before those of the next data file.
/// - Every value that the store holds as cold is in a data file of `open`, unless the state was
///   discarded.
pub struct DataFileTable {
    inner: Mutex<Inner>,
    /// The corruption found in the data files.
    pub corruption: Corruption,
    blocks: BlockReader,
    /// The number of values read from data files so far.
    reads: AtomicU64,
}

#[derive(Default)]
struct Inner {
    open: BTreeMap<u64, Arc<DataFile>>,
    /// The data files that make up the state, oldest first.
    current: Garbage,
    /// The data files of the store that was loaded last, until `set_current` adopts them.
    loaded: Garbage,
    /// Data files that are not part of the state, but stay open because the store still reads some
    /// values from them.
    held: BTreeSet<u64>,
    /// Tombstones that compaction has removed from memory and that are newer than the last data
    /// file.
    dropped_tombstones: Vec<Swept>,
    /// Bytes of the dead records that are newer than the last checkpoint. Only the log has them.
    dead_in_log: u64,
    /// Bytes of the dead records in the log between the two kept checkpoints.
    dead_in_older_log: u64,
    /// See `MemoryLimit::page_cache_bytes`.
    page_cache_bytes: u64,
}

impl DataFileTable {
    /// Creates a table of these data files, which must be in the order of their revisions.
    pub fn new(files: Vec<DataFile>) -> DataFileTable {
        let mut inner = Inner::default();
        for file in files {
            inner.current.files.push(FileUsage::new(&file));
            inner.open.insert(file.meta().id, Arc::new(file));
        }
        DataFileTable {
            inner: Mutex::new(inner),
            corruption: Corruption::default(),
            blocks: BlockReader::default(),
            reads: AtomicU64::new(0),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Sizes the block cache, and decides whether the page cache can hold the data files.
    pub(crate) fn set_memory_limit(&self, limit: MemoryLimit) {
        self.blocks.cache.set_capacity(limit.cache_bytes());
        self.lock().page_cache_bytes = limit.page_cache_bytes() as u64;
    }

    /// Drops cached blocks that are no longer used. Runs until the server stops.
    pub(crate) async fn expire_blocks(self: Arc<Self>, clock: Arc<dyn Clock>) {
        self.blocks.cache.expire(&*clock).await;
    }

    /// The data files in order, each with the number of bytes that a rewrite would keep.
    pub fn metas(&self) -> Vec<DataFileMeta> {
        self.lock().current.metas()
    }

    /// The positions of the adjacent data files that should be rewritten next, if any.
    pub(crate) fn next_rewrite(&self) -> Option<Range<usize>> {
        self.lock().current.next_rewrite()
    }

    /// Like `next_rewrite`, but considers only merges of small files.
    pub(crate) fn next_merge(&self) -> Option<Range<usize>> {
        self.lock().current.next_merge()
    }

    /// The ids of the data files of the state.
    pub(crate) fn ids(&self) -> BTreeSet<u64> {
        self.lock().current.files.iter().map(|file| file.meta.id).collect()
    }

    /// The dead records that a rewrite of these data files drops if it begins now.
    pub(crate) fn droppable(&self, range: Range<usize>) -> Droppable {
        self.lock().current.droppable(range)
    }

    /// See [`Garbage::tombstone_blockers`].
    pub(crate) fn tombstone_blockers(&self, divisor: u64) -> (u64, Vec<u64>) {
        self.lock().current.tombstone_blockers(divisor)
    }

    /// The total size of the dead records that exist only in the WAL.
    pub(crate) fn dead_in_log(&self) -> u64 {
        let inner = self.lock();
        inner.dead_in_log + inner.dead_in_older_log
    }

    /// Records that all live records so far have been checkpointed.
    pub(crate) fn checkpointed(&self) {
        let mut inner = self.lock();
        inner.dead_in_older_log = std::mem::take(&mut inner.dead_in_log);
    }

    /// The number of open data files. Each uses a file descriptor.
    pub fn open_count(&self) -> usize {
        self.lock().open.len()
    }

    /// The open data file with this id.
    pub fn get(&self, id: u64) -> Option<Arc<DataFile>> {
        self.lock().open.get(&id).cloned()
    }

    /// Makes a data file readable before it becomes part of the state.
    pub fn open(&self, file: impl Into<Arc<DataFile>>) {
        let file = file.into();
        self.lock().open.insert(file.meta().id, file);
    }

    /// Keeps a data file open until another state is installed. This is for the output of a rewrite
    /// that turns out to be corrupt: it never joins the state, but the store already points to it
    /// for some values.
    pub fn hold(&self, id: u64) {
        self.lock().held.insert(id);
    }

    /// Adds an open data file after all others.
    pub fn append(&self, id: u64) {
        let mut inner = self.lock();
        let mut file = FileUsage::new(&inner.open[&id]);
        if let Some(last) = inner.current.files.last() {
            assert!(file.meta.first > last.meta.last, "file {id} overlaps file {}", last.meta.id);
        }

        // The new file includes tombstones that compaction had already removed from memory, so
        // count them as dead immediately.
        let last = to_revision(file.meta.last);
        for tombstone in inner.dropped_tombstones.extract_if(.., |swept| swept.revision <= last) {
            file.dead.add(&tombstone);
        }
        inner.dropped_tombstones.shrink_to_fit();
        inner.current.files.push(file);
    }

    /// Records the data files of a store that was just loaded, with the dead records found in them.
    pub(super) fn set_loaded(&self, loaded: Garbage) {
        self.lock().loaded = loaded;
    }

    /// Switches to the data files of the store that was loaded last. They must be open already.
    pub(crate) fn set_current(&self, files: &[DataFileMeta]) {
        let mut inner = self.lock();
        inner.current = std::mem::take(&mut inner.loaded);

        let ids = inner.current.files.iter().map(|file| file.meta.id);
        assert!(ids.eq(files.iter().map(|meta| meta.id)), "{files:?} were not loaded last");
        assert!(files.iter().all(|meta| inner.open.contains_key(&meta.id)), "a file is not open");

        inner.dropped_tombstones = Vec::new();
        inner.held.clear();
    }

    /// Replaces some data files by the open data file `id`, or by nothing. The old ones stay
    /// readable until `close_unneeded`.
    ///
    /// `dropped` is the result of `droppable` at the start of the rewrite. Records that died later
    /// may have been copied, so they count as dead in the new file.
    pub(crate) fn replace(&self, range: Range<usize>, id: Option<u64>, dropped: Droppable) {
        let mut inner = self.lock();
        let new = id.map(|id| FileUsage::new(&inner.open[&id]));
        inner.current.replace(range, new, dropped);
    }

    /// Closes all data files that the state does not need.
    pub(crate) fn close_unneeded(&self) {
        let mut inner = self.lock();
        let mut needed: BTreeSet<u64> =
            inner.current.files.iter().map(|file| file.meta.id).collect();
        needed.extend(&inner.held);
        inner.open.retain(|id, _| needed.contains(id));
        self.corruption.retain(|id| needed.contains(&id));
    }

    /// The number of values read from data files so far.
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    /// Runs one attempt to read values while the caller holds the state lock. Afterwards
    /// `needed_values` says which values were missing.
    pub fn attempt<T>(&self, needed_values: &mut NeededValues, read: impl FnOnce() -> T) -> T {
        self.blocks.attempt(needed_values, read)
    }

    /// Fetches the values that the last attempt missed. The caller must not hold the state lock.
    pub async fn fetch(&self, needed_values: &mut NeededValues) {
        let reads_around = self.fits_in_page_cache();
        self.blocks.fetch(needed_values, |id| self.get(id), reads_around).await;
    }

    /// Whether data that is read along with a missing block stays cached until it is needed. If
    /// so, scattered reads after a reboot cost little more than reading the files once. If not,
    /// they would only waste the disk's bandwidth.
    fn fits_in_page_cache(&self) -> bool {
        let inner = self.lock();
        inner.open.values().map(|file| file.meta().bytes).sum::<u64>() <= inner.page_cache_bytes
    }

    /// Runs `read`, fetching any missing blocks from disk and retrying as needed. The read can
    /// still fail because of corruption. A successful read is never repeated, because it may have
    /// advanced a cursor.
    pub(crate) async fn read_with_fetch<T>(
        &self,
        mut read: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        let mut needed_values = NeededValues::default();
        loop {
            let response = self.attempt(&mut needed_values, &mut read);
            if response.is_ok() || !needed_values.has_missing() {
                return response;
            }
            self.fetch(&mut needed_values).await;
            // A fetch need not wait, and every attempt may do a whole step's work.
            yield_now().await;
        }
    }

    /// Waits for a repair round later than `round` to finish, or for the deadline `until`.
    pub(crate) async fn repaired_since(&self, round: u64, clock: &dyn Clock, until: MonotonicTime) {
        tokio::select! {
            biased;
            () = self.corruption.repaired_since(round) => {}
            () = clock.sleep_until(until) => {}
        }
    }

    /// Counts records that compaction has removed from memory as dead bytes of the data file or the
    /// log that holds them. `complete` is the revision of the last finished compaction.
    pub(crate) fn count_swept(&self, swept: Vec<Swept>, complete: i64) {
        let inner = &mut *self.lock();
        inner.current.swept = complete;
        for record in swept {
            let is_in_data_file = inner.current.charge_to_file(&record);
            if is_in_data_file {
                continue;
            }

            if record.tombstone.is_some() && !inner.current.files.is_empty() {
                // The next data file needs this tombstone, because an older one may hold its key.
                inner.dropped_tombstones.push(record);
            } else {
                // A record that is in no data file yet will never be written to one.
                inner.dead_in_log += u64::from(record.bytes) + RECORD_OVERHEAD_BYTES;
            }
        }
    }

    /// The tombstones up to revision `up_to` that were compacted before a checkpoint wrote them, in
    /// order. The next data file must include them, because older ones may still hold the deleted
    /// keys.
    pub(crate) fn dropped_tombstones(&self, up_to: i64) -> Vec<(Revision, Bytes)> {
        let inner = self.lock();
        let due = inner.dropped_tombstones.iter().filter(|swept| swept.revision.main <= up_to);
        let mut dropped_tombstones: Vec<_> =
            due.filter_map(|swept| Some((swept.revision, swept.tombstone.clone()?))).collect();
        drop(inner);

        dropped_tombstones.sort_unstable();
        dropped_tombstones
    }
}

impl ColdValues for DataFileTable {
    /// Reads a value without waiting for the disk. Fails with `Unreadable` if its block must be
    /// fetched first, or is corrupt.
    fn read(&self, location: Location) -> Result<Bytes> {
        let id = location.file;
        let position = to_position(location);
        let Some(file) = self.get(id) else {
            panic!("a value is in the closed file {id}");
        };
        self.reads.fetch_add(1, Ordering::Relaxed);

        match self.blocks.try_read(&file, position) {
            Ok(Some(value)) => Ok(value),
            Ok(None) => Err(Error::Unreadable),
            Err(Corrupt) => {
                self.corruption.report(id);
                Err(Error::Unreadable)
            }
        }
    }
}

pub(crate) fn to_position(location: Location) -> ValuePosition {
    ValuePosition { file: location.file, offset: location.offset, length: location.len }
}

pub(crate) fn to_revision(revision: RecordRevision) -> Revision {
    Revision::new(revision.main, revision.sub)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_files::restore::{LoadBudget, restore};
    use detcd_env::{Disk, MemDisk};
    use detcd_state::mvcc::{Restored, Store};
    use detcd_storage::data_file::{Format, file_name};
    use detcd_storage::data_file_writer::write_file;
    use detcd_storage::record as stored;
    use futures::executor::block_on;
    use std::path::Path;
    use std::time::Duration;

    /// A table with one data file of these records.
    async fn table_of(disk: &MemDisk, records: Vec<stored::Record>) -> Arc<DataFileTable> {
        let dir = Path::new("/runs");
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        disk.create_dir_all(dir).await.unwrap();
        let written =
            write_file(&disk, dir, (1, Format::Compressed), records.into_iter(), |_, _| {}).await;
        written.unwrap().expect("there are records");
        let file = DataFile::open(&*disk, dir, 1).await.unwrap();
        Arc::new(DataFileTable::new(vec![file]))
    }

    fn record(main: i64, value: impl Into<Bytes>) -> stored::Record {
        stored::Record {
            main,
            sub: 0,
            tombstone: false,
            key: Bytes::from(format!("key {main}")),
            create_revision: main,
            version: 1,
            lease: 0,
            value: value.into(),
        }
    }

    /// A table with `key 2`, whose value is empty, and `key 3`.
    async fn table_of_one() -> Arc<DataFileTable> {
        table_of(&MemDisk::new(), vec![record(2, ""), record(3, "some")]).await
    }

    /// Reads all values of a store in one attempt, and repeats it until it succeeds. Also returns
    /// the number of attempts.
    async fn read_all(
        table: &DataFileTable,
        store: &Store,
        last: i64,
    ) -> (Result<Vec<Bytes>>, usize) {
        let mut needed_values = NeededValues::default();
        let mut attempts = 0;
        loop {
            let value = |main| store.value_of(Revision::new(main, 0)).unwrap();
            let values = table.attempt(&mut needed_values, || (2..=last).map(value).collect());
            attempts += 1;
            assert!(attempts < 100, "the read should complete");
            if !needed_values.has_missing() {
                return (values, attempts);
            }
            table.fetch(&mut needed_values).await;
        }
    }

    #[tokio::test]
    async fn fetched_values_are_held_until_the_read_completes() {
        // Each value fills a block, and a block is larger than the cache.
        const LAST: i64 = 21;
        let disk = MemDisk::new();
        let length = Format::Compressed.block_bytes();
        let values: Vec<Bytes> = (2..=LAST).map(|main| vec![main as u8; length].into()).collect();
        let records = (2..).zip(&values).map(|(main, value)| record(main, value.clone()));
        let table = table_of(&disk, records.collect()).await;
        let restored = Restored { revision: LAST, compact_revision: -1 };
        let store = restore(&table, &table.metas(), restored, LoadBudget::for_values(0), None)
            .await
            .expect("an intact file");
        disk.delay_reads(Duration::from_millis(1));
        let (read, attempts) = read_all(&table, &store, LAST).await;

        assert_eq!(read.as_ref(), Ok(&values));
        assert!(attempts > 1, "the first attempt should not wait for the disk");

        // A corrupt block must not be fetched repeatedly.
        let path = Path::new("/runs").join(file_name(1));
        let mut bytes = disk.contents(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        disk.set_contents(&path, bytes);
        let (read, _) = read_all(&table, &store, LAST).await;
        assert_eq!(read, Err(Error::Unreadable));
        assert!(table.corruption.is_corrupt(1));
    }

    #[tokio::test]
    async fn read_yields_between_attempts_even_if_a_fetch_does_not_wait() {
        let disk = MemDisk::new();
        let table = table_of(&disk, vec![record(2, "some")]).await;
        let restored = Restored { revision: 2, compact_revision: -1 };
        let store = restore(&table, &table.metas(), restored, LoadBudget::for_values(0), None)
            .await
            .expect("an intact file");
        disk.delay_reads(Duration::from_millis(1));

        let mut read = std::pin::pin!(table.read_with_fetch(|| {
            let value = store.value_of(Revision::new(2, 0)).unwrap();
            // The block has reached the page cache by the time that it is fetched.
            disk.delay_reads(Duration::ZERO);
            value
        }));

        assert!(futures::poll!(&mut read).is_pending());
        assert_eq!(read.await, Ok(Bytes::from("some")));
    }

    #[tokio::test]
    async fn an_empty_value_needs_no_data_file() {
        let table = table_of_one().await;
        let restored = Restored { revision: 3, compact_revision: -1 };
        let store = restore(&table, &table.metas(), restored, LoadBudget::for_values(0), None)
            .await
            .expect("an intact file");
        let value = |key: &str| store.value_at(key.as_bytes(), 3).unwrap().value;

        assert_eq!(store.resident_bytes(), 0);
        assert_eq!((value("key 2"), value("key 3")), (Bytes::new(), Bytes::from("some")));

        // Simulate a rewrite, which replaces the data file and relocates only on-disk values. Empty
        // values are never among them.
        table.set_current(&[]);
        table.close_unneeded();
        assert_eq!(value("key 2"), Bytes::new());
    }

    /// Opens a data file with one record of a thousand bytes.
    async fn open_file(table: &DataFileTable, id: u64, main: i64) {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let dir = Path::new("/runs");
        disk.create_dir_all(dir).await.unwrap();
        let records = [record(main, vec![0; 1000])].into_iter();
        write_file(&disk, dir, (id, Format::Compressed), records, |_, _| {}).await.unwrap();
        table.open(DataFile::open(&*disk, dir, id).await.unwrap());
    }

    #[tokio::test]
    async fn dead_records_copied_by_a_rewrite_count_as_garbage() {
        let table = table_of_one().await;
        let swept = |main, is_tombstone: bool| {
            let tombstone = is_tombstone.then(|| Bytes::from(vec![0; 900]));
            vec![Swept {
                revision: Revision::new(main, 0),
                superseded_at: 5,
                tombstone,
                bytes: 900,
            }]
        };
        let is_dead = |n: usize| table.metas()[n].live_bytes < table.metas()[n].bytes / 2;

        // A checkpoint writes a tombstone that is swept already, and a rewrite copies it.
        table.count_swept(swept(3, false), 4);
        table.count_swept(swept(5, true), 4);
        open_file(&table, 2, 5).await;
        table.append(2);
        assert_eq!(table.tombstone_blockers(2), (0, vec![]), "its sweep is not complete");

        // The compaction finishes, but the dead put in file 1 now blocks the tombstone.
        table.count_swept(Vec::new(), 6);
        open_file(&table, 3, 5).await;
        table.replace(1..2, Some(3), table.droppable(1..2));
        assert!(!is_dead(1), "an older data file may have its key");
        assert_eq!(table.tombstone_blockers(2), (912, vec![1]));

        // Once file 1 is gone, nothing blocks the tombstone.
        table.replace(0..1, None, table.droppable(0..1));
        assert!(is_dead(0));

        // A record is swept while it is being copied.
        let dropped = table.droppable(0..1);
        open_file(&table, 4, 5).await;
        table.count_swept(swept(5, false), 7);
        table.replace(0..1, Some(4), dropped);
        assert!(is_dead(0));
    }

    #[test]
    fn held_data_file_outlives_a_rewrite_but_not_a_newly_loaded_store() {
        let table = block_on(table_of_one());
        let is_open = || table.get(1).is_some();
        table.hold(1);

        // A rewrite drops the only file from the current store.
        table.replace(0..1, None, Droppable::default());
        table.close_unneeded();
        assert!(is_open());

        // Switching to another store, here one without files, releases all holds.
        table.set_current(&[]);
        table.close_unneeded();
        assert!(!is_open());
    }
}
