//! Non-blocking reads of values in data file blocks, under the state lock.
//!
//! The state lock blocks all other tasks, so a page cache miss fails the read and records the
//! value. The reader then releases the lock, fetches all missing values together and retries
//! (`DataFileTable::read_with_fetch`). Fetched values are held while in use, regardless of cache
//! size, so every attempt makes progress. Their blocks are not, because a reader is charged only
//! for its values, and a block can be 100,000 times larger.

use super::block_cache::{BlockCache, BlockId};
use bytes::Bytes;
use detcd_env::{Threshold, yield_now};
use detcd_storage::StorageError;
use detcd_storage::data_file::DataFile;
use detcd_storage::record::ValuePosition;
use futures::{StreamExt, stream};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The permits for all disk reads in flight. Each read occupies a thread in the blocking pool,
/// which fsyncs share.
const FETCHES_MAX: Threshold = Threshold::new("block-reader/fetches-max", 64, 1);
/// A disk read takes one permit for this many bytes, which bounds the memory of all reads.
const PERMIT_BYTES: Threshold = Threshold::new("block-reader/permit-bytes", 64 << 10, 64);
/// The disk reads in flight for one reader, so that others need not queue behind all of its reads.
const READER_FETCHES_MAX: Threshold = Threshold::new("block-reader/reader-fetches-max", 16, 1);
/// A fetch lets other tasks run after it has decompressed this many bytes.
const STEP_BYTES: Threshold = Threshold::new("block-reader/step-bytes", 1 << 20, 64);
/// A held value is released after this many attempts that did not use it. For example, a
/// transaction that compares a long range resumes where its last attempt ended, and would otherwise
/// hold all values of the range.
const UNUSED_ATTEMPTS_MAX: u64 = 3;

/// A block that is unreadable or fails verification.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Corrupt;

type Outcome = Result<Bytes, Corrupt>;

/// The values that one reader needs, over all of its attempts.
#[derive(Default)]
pub struct NeededValues {
    /// Values that the last attempt could not read, by block.
    missing: BTreeMap<BlockId, Vec<ValuePosition>>,
    /// Values that stay in memory for the next attempt, by data file and offset.
    held: BTreeMap<(u64, u64), HeldValue>,
    attempts: u64,
    /// Values are held only after the first fetch, because most readers need only one attempt.
    has_fetched: bool,
}

struct HeldValue {
    value: Outcome,
    /// The number of the last attempt that used the value.
    last_used_attempt: u64,
}

impl NeededValues {
    fn hold(&mut self, position: ValuePosition, value: Outcome) {
        let held = HeldValue { value, last_used_attempt: self.attempts };
        self.held.insert((position.file, position.offset), held);
    }

    /// Returns a held value, and marks it as used by the current attempt.
    fn use_held(&mut self, position: ValuePosition) -> Option<Outcome> {
        let held = self.held.get_mut(&(position.file, position.offset))?;
        held.last_used_attempt = self.attempts;
        Some(held.value.clone())
    }

    /// Whether the last attempt missed a value that can be fetched.
    pub(crate) fn has_missing(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Frees the held values, but keeps the list of the missing ones.
    pub fn release(&mut self) {
        self.held.clear();
    }
}

thread_local! {
    /// The missing and held values of the read that is running on this thread.
    static NEEDED: RefCell<Option<NeededValues>> = const { RefCell::new(None) };
}

/// Adjacent blocks of one data file, which are fetched with one disk read.
struct Extent {
    file: Arc<DataFile>,
    first: usize,
    /// The missing values of each block.
    values: Vec<Vec<ValuePosition>>,
}

impl Extent {
    fn end(&self) -> usize {
        self.first + self.values.len()
    }
}

/// Reads values from the cache and from the data files.
pub(crate) struct BlockReader {
    pub(super) cache: BlockCache,
    fetches: Semaphore,
}

impl Default for BlockReader {
    fn default() -> BlockReader {
        BlockReader { cache: BlockCache::default(), fetches: Semaphore::new(FETCHES_MAX.get()) }
    }
}

impl BlockReader {
    /// Runs `read` once. It can use the values held in `needed`, and the values that it misses are
    /// recorded there.
    pub(crate) fn attempt<T>(&self, needed: &mut NeededValues, read: impl FnOnce() -> T) -> T {
        needed.missing.clear();
        needed
            .held
            .retain(|_, held| needed.attempts - held.last_used_attempt < UNUSED_ATTEMPTS_MAX);
        needed.attempts += 1;

        // Pass `needed` in a thread-local, because `read` reaches `try_read` through the store,
        // which is unaware of it.
        NEEDED.set(Some(std::mem::take(needed)));
        let response = read();
        *needed = NEEDED.take().expect("a thread makes one attempt at a time");
        response
    }

    /// The value at `position`; `None` if reading it would mean waiting for the disk.
    pub(crate) fn try_read(
        &self,
        file: &DataFile,
        position: ValuePosition,
    ) -> Result<Option<Bytes>, Corrupt> {
        // An empty value is in no block.
        let Some(number) = file.block_of(position) else { return Ok(Some(Bytes::new())) };

        NEEDED.with_borrow_mut(|needed| {
            let Some(needed) = needed else { return self.read_cached(file, number, position) };
            if let Some(held) = needed.use_held(position) {
                return held.map(Some);
            }

            // Asking the page cache for a missing block starts a disk read. After the first miss,
            // that is left to `fetch`, which merges the reads and limits their number.
            let id = (position.file, number);
            let value = if needed.has_missing() {
                let block = self.cache.get(id, position.length as usize);
                block.map(|block| extract(file, number, &block, position))
            } else {
                self.read_cached(file, number, position)?
            };

            // Remember the result for the reader's next attempt.
            match &value {
                Some(value) if needed.has_fetched => needed.hold(position, Ok(value.clone())),
                Some(_) => {}
                None => needed.missing.entry(id).or_default().push(position),
            }
            Ok(value)
        })
    }

    /// Reads a value of block `number` from the block cache, or else from the kernel's page cache.
    fn read_cached(
        &self,
        file: &DataFile,
        number: usize,
        position: ValuePosition,
    ) -> Result<Option<Bytes>, Corrupt> {
        let id = (position.file, number);
        let mut block = self.cache.get(id, position.length as usize);
        if block.is_none() {
            block = file.try_cached_block(number).map_err(corrupt)?;
            if let Some(block) = &block {
                self.cache.insert(id, block.clone(), position.length as usize);
            }
        }
        Ok(block.map(|block| extract(file, number, &block, position)))
    }

    /// Fetches the values that the last attempt missed, in file order. `find` returns an open data
    /// file by its id. See `DataFile::read_blocks_of` for `reads_around`.
    pub(crate) async fn fetch(
        &self,
        needed: &mut NeededValues,
        find: impl Fn(u64) -> Option<Arc<DataFile>>,
        reads_around: bool,
    ) {
        needed.has_fetched = true;
        let mut extents: Vec<Extent> = Vec::new();
        for ((id, number), values) in std::mem::take(&mut needed.missing) {
            if let Some(last) = extents.last_mut()
                && (last.file.meta().id, last.end()) == (id, number)
                && number < last.file.end_of_read(last.first)
            {
                last.values.push(values);
            } else if let Some(file) = find(id) {
                extents.push(Extent { file, first: number, values: vec![values] });
            }
            // A closed data file was rewritten, and its values are in another data file now.
        }

        let fetches = stream::iter(extents).map(|extent| self.fetch_extent(extent, reads_around));
        let mut fetches = fetches.buffer_unordered(READER_FETCHES_MAX.get());
        let mut step_bytes = 0;
        while let Some((values, block_bytes)) = fetches.next().await {
            for (position, value) in values {
                needed.hold(position, value);
            }

            step_bytes += block_bytes;
            if step_bytes >= STEP_BYTES.get() {
                step_bytes = 0;
                yield_now().await;
            }
        }
    }

    /// Reads the missing values of an extent. Also returns the size of the decompressed blocks.
    async fn fetch_extent(
        &self,
        extent: Extent,
        reads_around: bool,
    ) -> (Vec<(ValuePosition, Outcome)>, usize) {
        let blocks = extent.first..extent.end();
        let Extent { file, values: missing, .. } = extent;
        let (_, length) = file.extent(blocks.clone());
        let permits = length.div_ceil(PERMIT_BYTES.get()).min(FETCHES_MAX.get());
        let _permit =
            self.fetches.acquire_many(permits as u32).await.expect("semaphore is never closed");
        let part = file.clone().read_blocks_of(blocks.clone(), reads_around).await.map_err(corrupt);

        let mut values = Vec::new();
        let mut block_bytes = 0;
        for (number, positions) in blocks.zip(missing) {
            // Another reader may have fetched the same block meanwhile.
            let id = (file.meta().id, number);
            let read_bytes = positions.iter().map(|position| position.length as usize).sum();
            let block = self.cache.get(id, read_bytes).map(Ok).unwrap_or_else(|| {
                let block = part.as_ref().map_err(|_| Corrupt)?.block(number).map_err(corrupt)?;
                block_bytes += block.len();
                self.cache.insert(id, block.clone(), read_bytes);
                Ok(block)
            });

            for position in positions {
                let value = block.clone().map(|block| extract(&file, number, &block, position));
                values.push((position, value));
            }
        }
        (values, block_bytes)
    }
}

/// Takes a value out of its block. A short value is copied, because a slice would keep the whole
/// block in memory.
fn extract(file: &DataFile, number: usize, block: &Bytes, position: ValuePosition) -> Bytes {
    let value = file.value_in(position, number, block);
    let is_short = value.len() < block.len() / 8 * 7;
    if is_short { Bytes::copy_from_slice(&value) } else { value }
}

fn corrupt(error: StorageError) -> Corrupt {
    tracing::debug!(%error, "failed to read data file block");
    Corrupt
}
