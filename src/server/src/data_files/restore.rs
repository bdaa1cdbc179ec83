//! Loads a store from a checkpoint's data files.

use super::garbage::{FileUsage, Garbage};
use super::hint_file::{self, HintFiles};
use super::load::{Loaded, parts, to_borrowed};
use super::table::DataFileTable;
use crate::settings::{KeyMemoryExceeded, MemoryLimit};
use detcd_env::Threshold;
use detcd_env::{spawn_blocking, yield_now};
use detcd_state::apply::{BadSection, Position, StateMachine};
use detcd_state::mvcc::{Restore, Restored, Store};
use detcd_storage::StorageError;
use detcd_storage::data_file::{DataFile, DataFileMeta};
use detcd_storage::manifest::Manifest;
use detcd_storage::record::RecordRevision;
use futures::{Stream, StreamExt};
use std::pin::pin;
use std::sync::Arc;

/// How many parts (runs of blocks) of a data file are read and decoded at the same time.
const PARTS_AHEAD: Threshold = Threshold::new("restore/parts-ahead", 4, 1);
/// The fast load path needs up to 12 extra bytes per record. It is used only if the member has this
/// much memory per record, which keeps the overhead below 5%.
const FAST_LOAD_RECORD_BYTES: usize = 256;
/// Indexing this many records takes a few milliseconds, which is short enough to do inline.
const INLINE_INDEX_RECORDS_MAX: Threshold =
    Threshold::new("restore/inline-index-records-max", 10_000, 1);

/// The memory budget for loading a store.
#[derive(Clone, Copy)]
pub(crate) struct LoadBudget {
    /// The bytes of values that may be in memory.
    pub(crate) value_bytes: u64,
    pub(crate) limit: MemoryLimit,
    /// Memory used by the member's existing keys, which are kept until the new ones are loaded.
    pub(crate) old_key_bytes: usize,
}

#[cfg(test)]
impl LoadBudget {
    pub(super) fn for_values(value_bytes: u64) -> LoadBudget {
        LoadBudget { value_bytes, limit: MemoryLimit(usize::MAX), old_key_bytes: 0 }
    }
}

/// Why a store was not loaded.
#[derive(Debug)]
pub(crate) enum LoadError {
    /// A data file is corrupt or can't be read.
    Storage(StorageError),
    Memory(KeyMemoryExceeded),
}

impl From<StorageError> for LoadError {
    fn from(error: StorageError) -> LoadError {
        LoadError::Storage(error)
    }
}

/// Loads a store from open data files. If their total size exceeds the memory budget, values are
/// left on disk, and hint files are read instead of data files where available.
pub(crate) async fn restore(
    table: &Arc<DataFileTable>,
    metas: &[DataFileMeta],
    restored: Restored,
    budget: LoadBudget,
    hint_files: Option<&HintFiles>,
) -> Result<Store, LoadError> {
    let records = metas.iter().map(|meta| meta.records).sum();
    let files: Vec<Arc<DataFile>> =
        metas.iter().map(|meta| table.get(meta.id).expect("data files should be open")).collect();
    let bytes = files.iter().map(|file| file.plain_bytes()).sum();

    let mut loader = Loader::new(table, restored, bytes, records, budget);
    for file in &files {
        loader.add(file, hint_files).await?;
    }

    let store = loader.build_index().await.finish(table);
    table.set_current(metas);
    Ok(store)
}

/// Builds the state machine from a checkpoint's loaded `store` and its manifest. Attaching keys to
/// their leases visits every record, so it runs on the blocking pool unless the state is small.
///
/// # Errors
/// Fails if a section of the manifest is missing or can't be decoded.
pub(crate) async fn build_state(
    store: Store,
    manifest: &Manifest,
    min_ttl_secs: i64,
) -> Result<StateMachine, BadSection> {
    let applied = Position { index: manifest.applied_index, term: manifest.applied_term };
    let sections = manifest.sections.clone();
    let build = move || StateMachine::from_image(store, applied, &sections, min_ttl_secs);

    // A section's size is an upper bound on its number of leases, users or permissions.
    let section_bytes: usize = manifest.sections.iter().map(|(_, bytes)| bytes.len()).sum();
    let records: u64 = manifest.files.iter().map(|file| file.records).sum();
    let is_small = records + section_bytes as u64 <= INLINE_INDEX_RECORDS_MAX.get() as u64;
    if is_small { build() } else { spawn_blocking(build).await }
}

/// Loads data files into a store one at a time.
pub(crate) struct Loader {
    restore: Restore,
    /// The data files loaded so far, and the compacted records that `restore` has dropped from
    /// them.
    garbage: Garbage,
    /// The remaining memory budget for resident values, in bytes of data files.
    space_bytes: u64,
    budget: LoadBudget,
    /// The number of records in all data files.
    records: u64,
    /// The number of records read so far, including dropped ones.
    read_records: usize,
}

impl Loader {
    /// `least_bytes` is a lower bound for the uncompressed size of all data files. If it exceeds
    /// the budget, no value is loaded into memory.
    pub(crate) fn new(
        table: &Arc<DataFileTable>,
        restored: Restored,
        least_bytes: u64,
        records: u64,
        budget: LoadBudget,
    ) -> Loader {
        let space_bytes = if least_bytes > budget.value_bytes { 0 } else { budget.value_bytes };

        // The number of keys is not known yet, so use the record count as an upper bound.
        let free_bytes = budget.limit.loadable_bytes().saturating_sub(budget.old_key_bytes);
        let keys_max = usize::try_from(records).unwrap_or(usize::MAX);
        let capacity = if keys_max <= free_bytes / FAST_LOAD_RECORD_BYTES { keys_max } else { 0 };

        let restore = Restore::with_capacity(Some(table.clone()), restored, capacity);
        let garbage = Garbage { files: Vec::new(), swept: restored.compact_revision };
        Loader { restore, garbage, space_bytes, budget, records, read_records: 0 }
    }

    /// Loads the records of the next data file.
    ///
    /// # Errors
    /// Fails if the file is corrupt or unreadable, or the keys do not fit in memory. The loader
    /// must then be discarded.
    pub(crate) async fn add(
        &mut self,
        file: &Arc<DataFile>,
        hint_files: Option<&HintFiles>,
    ) -> Result<(), LoadError> {
        self.garbage.files.push(FileUsage::new(file));
        let is_cold = file.plain_bytes() > self.space_bytes;
        self.space_bytes = self.space_bytes.saturating_sub(file.plain_bytes());

        // If the values stay on disk, the hint file has all that is needed.
        let mut last = None;
        if is_cold
            && let Some(hint_files) = hint_files
            && let Some(hints) = hint_files.open(file).await
        {
            let file = file.clone();
            let records =
                parts(&hints, RecordRevision::default(), PARTS_AHEAD.get(), move |stored| {
                    hint_file::load(&file, stored)
                });
            match self.add_records(records, &mut last, is_cold).await {
                Err(LoadError::Storage(error)) => {
                    let text = "hint file is unusable; reading the full data file instead, which \
                                only slows startup";
                    tracing::warn!(%error, "{text}");
                }
                entered => entered?,
            }
        }

        // Read the data file for all records that did not come from a hint file.
        if last != Some(file.meta().last) {
            let records = parts(file, last.unwrap_or_default(), PARTS_AHEAD.get(), |stored| {
                Ok(Loaded::new(stored))
            });
            self.add_records(records, &mut last, is_cold).await?;
        }
        Ok(())
    }

    /// Sorts the keys to build the index. Call this after adding all data files; otherwise,
    /// `finish` builds the index and blocks all other tasks while doing so.
    pub(crate) async fn build_index(mut self) -> Loader {
        if self.restore.records() <= INLINE_INDEX_RECORDS_MAX.get() {
            self.restore.build_index();
            return self;
        }
        spawn_blocking(move || {
            self.restore.build_index();
            self
        })
        .await
    }

    /// Returns the store, and prepares `table` for `DataFileTable::set_current`.
    pub(crate) fn finish(self, table: &DataFileTable) -> Store {
        table.set_loaded(self.garbage);
        self.restore.finish()
    }

    /// Adds the records after `last` to the store, and advances `last`. With `is_cold`, their
    /// values stay on disk.
    async fn add_records(
        &mut self,
        parts: impl Stream<Item = Result<Vec<Loaded>, StorageError>>,
        last: &mut Option<RecordRevision>,
        is_cold: bool,
    ) -> Result<(), LoadError> {
        let mut parts = pin!(parts);
        while let Some(part) = parts.next().await {
            for Loaded { record, location, digest } in part? {
                if Some(record.revision()) > *last {
                    *last = Some(record.revision());
                    let cold_location = if is_cold { location } else { None };
                    self.restore.take(to_borrowed(&record), digest, cold_location);
                    self.read_records += 1;
                }
            }

            for swept in self.restore.take_swept() {
                assert!(self.garbage.charge_to_file(&swept), "{swept:?} is in no data file");
            }
            self.check_memory()?;
            yield_now().await;
        }
        Ok(())
    }

    /// Fails if the keys exceed the memory limit, rather than being OOM-killed without explanation.
    fn check_memory(&self) -> Result<(), LoadError> {
        let LoadBudget { limit, old_key_bytes, .. } = self.budget;
        let loaded_bytes = self.restore.key_memory_bytes();
        if old_key_bytes + loaded_bytes <= limit.loadable_bytes() {
            return Ok(());
        }

        // Estimate the total for the error message, from the average of the records so far.
        let record_bytes = loaded_bytes.div_ceil(self.read_records.max(1));
        let key_bytes = record_bytes.saturating_mul(self.records as usize).max(old_key_bytes);
        Err(LoadError::Memory(KeyMemoryExceeded { limit, key_bytes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::{Disk, ManualClock, MemDisk, Pacer};
    use detcd_storage::data_file::{Format, file_name};
    use detcd_storage::data_file_writer::{DataFileWriter, write_file};
    use detcd_storage::record::Record;
    use std::collections::BTreeSet;
    use std::path::{Path, PathBuf};

    const LAST: i64 = 2000;

    /// Some puts with values and without, and some tombstones.
    fn records() -> impl Iterator<Item = Record> {
        (2..=LAST).map(|main| {
            let tombstone = main % 7 == 0;
            let or_zero = |number| if tombstone { 0 } else { number };
            let length = if tombstone || main % 5 == 0 { 0 } else { 500 + main as usize };
            Record {
                main,
                sub: 0,
                tombstone,
                key: format!("key {}", if tombstone { main - 1 } else { main }).into(),
                create_revision: or_zero(main),
                version: or_zero(1),
                lease: or_zero(main % 2),
                value: vec![main as u8; length].into(),
            }
        })
    }

    struct Member {
        disk: MemDisk,
        dir: PathBuf,
        file: Arc<DataFile>,
    }

    impl Member {
        async fn new(id: u64) -> Member {
            let memory = MemDisk::new();
            let dir = PathBuf::from("/runs");
            let disk: Arc<dyn Disk> = Arc::new(memory.clone());
            disk.create_dir_all(&dir).await.unwrap();
            let written =
                write_file(&disk, &dir, (id, Format::Compressed), records(), |_, _| {}).await;
            written.unwrap().expect("there are records");
            let file = Arc::new(DataFile::open(&*disk, &dir, id).await.unwrap());
            assert_eq!(hint_file::list(&*disk, &dir).await.unwrap(), BTreeSet::new());
            let mut pacer = Pacer::new(Arc::new(ManualClock::new()));
            hint_file::write(&disk, &dir, &file, &mut pacer).await.unwrap();
            assert_eq!(hint_file::list(&*disk, &dir).await.unwrap(), [id].into());
            Member { disk: memory, dir, file }
        }

        /// Changes a byte in the middle of a file.
        fn corrupt_file(&self, path: &Path) {
            let path = self.dir.join(path).join(file_name(self.file.meta().id));
            let mut bytes = self.disk.contents(&path).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            self.disk.set_contents(&path, bytes);
        }

        /// Rewrites the data file using its hint file, and checks that the records selected by
        /// `keep` remain.
        async fn rewrite(&self, keep: fn(&Record) -> bool) -> Result<(), StorageError> {
            let hints = hint_file::open(&self.disk, &self.dir, &self.file).await.unwrap();
            let writer =
                DataFileWriter::new(Arc::new(self.disk.clone()), &self.dir, 9, Format::Compressed)
                    .await?;
            let mut pacer = Pacer::new(Arc::new(ManualClock::new()));
            hint_file::rewrite(writer, &self.file, &hints, keep, &mut pacer).await?;
            let file = DataFile::open(&self.disk, &self.dir, 9).await?;
            let mut scan = file.scan();
            for wanted in records().filter(keep).map(Some).chain([None]) {
                assert_eq!(scan.next().await?.map(|stored| stored.record), wanted);
            }
            Ok(())
        }

        /// Simulates a startup that may use the hint files of `files`, and returns the resulting
        /// state hash.
        async fn start(&self, files: &[u64]) -> Result<u64, LoadError> {
            let disk = Arc::new(self.disk.clone());
            let checkpoint_dir = self.dir.clone();
            let hint_files =
                HintFiles { disk, checkpoint_dir, files: files.iter().copied().collect() };
            let file = DataFile::open(&self.disk, &self.dir, self.file.meta().id).await?;
            let table = Arc::new(DataFileTable::new(vec![file]));
            let restored = Restored { revision: LAST, compact_revision: -1 };
            let store = restore(
                &table,
                &table.metas(),
                restored,
                LoadBudget::for_values(0),
                Some(&hint_files),
            )
            .await?;
            assert_eq!(store.resident_bytes(), 0);
            for record in records().filter(|record| !record.tombstone) {
                let found = store.value_at(&record.key, record.main).unwrap();
                assert_eq!((found.value, found.lease), (record.value, record.lease));
            }
            Ok(store.state_hash())
        }
    }

    #[tokio::test]
    async fn a_hint_file_gives_the_same_state_as_its_data_file() {
        let member = Member::new(1).await;
        let from_file = member.start(&[]).await.unwrap();
        assert_eq!(member.start(&[1]).await.unwrap(), from_file);

        // A corrupt hint file is used up to the corruption. A hint file for a different data file
        // is ignored.
        member.corrupt_file(Path::new("outlines"));
        assert_eq!(member.start(&[1]).await.unwrap(), from_file);

        let other = Member::new(2).await;
        let path = |id| Path::new("/runs/outlines").join(file_name(id));
        member.disk.set_contents(&path(1), other.disk.contents(&path(2)).unwrap());
        assert_eq!(member.start(&[1]).await.unwrap(), from_file);
    }

    #[tokio::test]
    async fn underestimated_data_file_stays_within_the_budget() {
        let member = Member::new(1).await;
        let table = Arc::new(DataFileTable::new(Vec::new()));
        table.open(member.file.clone());
        let bytes = member.file.plain_bytes();

        for (budget, is_in_memory) in [(bytes, true), (bytes - 1, false)] {
            let restored = Restored { revision: LAST, compact_revision: -1 };
            // The size estimate is 0, so only the file's actual size can keep its values on disk.
            let mut loader = Loader::new(&table, restored, 0, 0, LoadBudget::for_values(budget));
            loader.add(&member.file, None).await.unwrap();
            let store = loader.finish(&table);
            assert_eq!(store.resident_bytes() > 0, is_in_memory);
        }
    }

    #[tokio::test]
    async fn rewrite_reads_only_retained_values() {
        let member = Member::new(1).await;
        member.corrupt_file(Path::new(""));
        // The corrupt block is in the middle of the data file, after the values that this keeps.
        member.rewrite(|record| record.tombstone || record.main < 20).await.unwrap();
        assert!(matches!(member.rewrite(|_| true).await, Err(StorageError::Corrupt { .. })));
    }

    #[tokio::test]
    async fn rewrite_falls_back_to_the_data_file_on_hint_corruption() {
        let member = Member::new(1).await;
        member.corrupt_file(Path::new("outlines"));
        member.rewrite(|record| record.main % 3 != 0).await.unwrap();
    }

    #[tokio::test]
    async fn startup_reads_hint_file_instead_of_data_file() {
        let member = Member::new(1).await;
        let file = member.file.clone();
        let disk = Arc::new(member.disk.clone());
        let checkpoint_dir = member.dir.clone();
        let hint_files = HintFiles { disk, checkpoint_dir, files: [1].into() };
        let table = Arc::new(DataFileTable::new(vec![
            DataFile::open(&member.disk, &member.dir, 1).await.unwrap(),
        ]));
        member.corrupt_file(Path::new(""));
        let restored = Restored { revision: LAST, compact_revision: -1 };
        let metas = table.metas();
        let start =
            |hint_files| restore(&table, &metas, restored, LoadBudget::for_values(0), hint_files);
        // The data file is corrupt, so loading succeeds only if the hint file is read instead.
        assert!(matches!(start(None).await, Err(LoadError::Storage(StorageError::Corrupt { .. }))));

        let store = start(Some(&hint_files)).await.expect("no value is read");
        assert_eq!(store.revision(), file.meta().last.main);
    }
}
