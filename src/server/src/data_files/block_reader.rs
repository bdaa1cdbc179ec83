//! Non-blocking reads of data file blocks under the state lock.
//!
//! The state lock blocks all other tasks, so a page cache miss fails the read and records the
//! block. The reader then releases the lock, fetches the missing blocks and retries
//! (`DataFileTable::read_with_fetch`). Fetched blocks are held while in use, regardless of cache
//! size, so every attempt makes progress.

use super::block_cache::{BlockCache, BlockId};
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_storage::StorageError;
use detcd_storage::data_file::DataFile;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The maximum concurrent fetches. Each occupies a thread in the blocking pool, which fsyncs share.
const FETCHES_MAX: Threshold = Threshold::new("block-reader/fetches-max", 64, 1);
/// A held block is released after this many attempts that did not use it. For example, a
/// transaction that compares a long range resumes where its last attempt ended, and would otherwise
/// hold all blocks of the range.
const UNUSED_ATTEMPTS_MAX: u64 = 3;

/// A block that is unreadable or fails verification.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Corrupt;

/// The blocks that one reader needs, over all of its attempts.
#[derive(Default)]
pub struct NeededBlocks {
    /// Blocks that the last attempt could not read.
    missing: BTreeSet<BlockId>,
    /// Blocks that stay in memory for the next attempt, even if the cache drops them.
    held: BTreeMap<BlockId, HeldBlock>,
    attempts: u64,
    /// Blocks are held only after the first fetch, because most readers need only one attempt.
    has_fetched: bool,
}

struct HeldBlock {
    block: Result<Bytes, Corrupt>,
    /// The number of the last attempt that used the block.
    last_used_attempt: u64,
}

impl NeededBlocks {
    fn hold(&mut self, id: BlockId, block: Result<Bytes, Corrupt>) {
        self.held.insert(id, HeldBlock { block, last_used_attempt: self.attempts });
    }

    /// Returns a held block, and marks it as used by the current attempt.
    fn use_held(&mut self, id: BlockId) -> Option<Result<Bytes, Corrupt>> {
        let held = self.held.get_mut(&id)?;
        held.last_used_attempt = self.attempts;
        Some(held.block.clone())
    }

    /// Whether the last attempt missed a block that can be fetched.
    pub(crate) fn has_missing_blocks(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Frees the held blocks, but keeps the list of the missing ones.
    pub fn release(&mut self) {
        self.held.clear();
    }
}

thread_local! {
    /// The missing and held blocks of the read that is running on this thread.
    static NEEDED_BLOCKS: RefCell<Option<NeededBlocks>> = const { RefCell::new(None) };
}

/// Reads blocks from the cache and from the data files.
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
    /// Runs `read` once. It can use the blocks held in `needed_blocks`, and the blocks that it
    /// misses are recorded there.
    pub(crate) fn attempt<T>(
        &self,
        needed_blocks: &mut NeededBlocks,
        read: impl FnOnce() -> T,
    ) -> T {
        needed_blocks.missing.clear();
        needed_blocks.held.retain(|_, held| {
            needed_blocks.attempts - held.last_used_attempt < UNUSED_ATTEMPTS_MAX
        });
        needed_blocks.attempts += 1;

        // Pass `needed_blocks` in a thread-local, because `read` reaches `try_read` through the
        // store, which is unaware of it.
        NEEDED_BLOCKS.set(Some(std::mem::take(needed_blocks)));
        let response = read();
        *needed_blocks = NEEDED_BLOCKS.take().expect("a thread makes one attempt at a time");
        response
    }

    /// The records of a block; `None` if that would mean waiting for the disk.
    pub(crate) fn try_read(
        &self,
        file: &DataFile,
        number: usize,
    ) -> Result<Option<Bytes>, Corrupt> {
        let id = (file.meta().id, number);
        if let Some(held) =
            NEEDED_BLOCKS.with_borrow_mut(|needed_blocks| needed_blocks.as_mut()?.use_held(id))
        {
            return held.map(Some);
        }

        // Try the block cache, and then the kernel's page cache.
        let mut block = self.cache.get(id);
        if block.is_none() {
            block = file.try_cached_block(number).map_err(corrupt)?;
            if let Some(block) = &block {
                self.cache.insert(id, block.clone());
            }
        }

        // Remember the result for the reader's next attempt.
        NEEDED_BLOCKS.with_borrow_mut(|needed_blocks| {
            let Some(needed_blocks) = needed_blocks else { return };
            match &block {
                Some(block) if needed_blocks.has_fetched => {
                    needed_blocks.hold(id, Ok(block.clone()))
                }
                Some(_) => {}
                None => {
                    needed_blocks.missing.insert(id);
                }
            }
        });
        Ok(block)
    }

    /// Fetches the blocks that the last attempt missed. `find` returns an open data file by its id.
    pub(crate) async fn fetch(
        &self,
        needed_blocks: &mut NeededBlocks,
        find: impl Fn(u64) -> Option<Arc<DataFile>>,
    ) {
        needed_blocks.has_fetched = true;
        let missing = std::mem::take(&mut needed_blocks.missing);

        // A closed data file was rewritten, and its values are in another data file now.
        let open = missing.into_iter().filter_map(|id| Some((id, find(id.0)?)));
        let fetched = open.map(|(id, file)| async move { (id, self.fetch_block(&file, id).await) });
        for (id, block) in futures::future::join_all(fetched).await {
            needed_blocks.hold(id, block);
        }
    }

    /// Reads a block from disk into the cache. Concurrency is limited to `FETCHES_MAX`.
    async fn fetch_block(&self, file: &DataFile, id: BlockId) -> Result<Bytes, Corrupt> {
        let _permit = self.fetches.acquire().await.expect("semaphore is never closed");
        // Another reader may have fetched the same block meanwhile.
        if let Some(block) = self.cache.get(id) {
            return Ok(block);
        }
        let block = file.block(id.1).await.map_err(corrupt)?;
        self.cache.insert(id, block.clone());
        Ok(block)
    }
}

fn corrupt(error: StorageError) -> Corrupt {
    tracing::debug!(%error, "failed to read data file block");
    Corrupt
}
