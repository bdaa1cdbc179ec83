//! Reads blocks of data files while the caller holds the state lock, without ever waiting for the
//! disk.
//!
//! The state lock blocks all other tasks. So if a block is not in the page cache, the read fails
//! and the block is noted. The reader then releases the lock, fetches the noted blocks, and tries
//! again (`DataFileTable::when_fetched`). The fetched blocks stay while the reader uses them,
//! however small the cache is, so each attempt gets further than the one before.

use super::block_cache::{BlockCache, BlockId};
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_storage::StorageError;
use detcd_storage::data_file::DataFile;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The most blocks fetched at once. Each takes a thread of the blocking pool, which fsyncs need
/// too.
const FETCHES_MAX: Threshold = Threshold::new("block-reader/fetches-max", 64, 1);
/// A block that so many attempts have not used is released. A compare of a range goes on where its
/// last attempt ended, and would otherwise hold all values of the range.
const UNUSED_ATTEMPTS_MAX: u64 = 3;

/// A block that can't be read, or does not verify.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Corrupt;

/// The blocks that one reader needs, over all of its attempts.
#[derive(Default)]
pub struct NeededBlocks {
    /// Blocks that the last attempt could not read.
    missing: BTreeSet<BlockId>,
    /// Blocks that were read or fetched since the first one was missing, each with the last
    /// attempt that used it.
    held: BTreeMap<BlockId, (Result<Bytes, Corrupt>, u64)>,
    attempts: u64,
    holds: bool,
}

impl NeededBlocks {
    /// Whether the last attempt missed a block that can be fetched.
    pub(crate) fn lacks_some(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Releases the kept blocks, but still knows which ones were missing.
    pub fn release(&mut self) {
        self.held.clear();
    }
}

thread_local! {
    /// The needs of the reader whose attempt is running on this thread.
    static NEEDS: RefCell<Option<NeededBlocks>> = const { RefCell::new(None) };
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
    /// Runs one attempt of a reader.
    pub(crate) fn attempt<T>(&self, needs: &mut NeededBlocks, read: impl FnOnce() -> T) -> T {
        needs.missing.clear();
        needs.held.retain(|_, (_, used_in)| needs.attempts - *used_in < UNUSED_ATTEMPTS_MAX);
        needs.attempts += 1;

        NEEDS.set(Some(std::mem::take(needs)));
        let response = read();
        *needs = NEEDS.take().expect("a thread makes one attempt at a time");
        response
    }

    /// The records of a block; `None` if that would mean waiting for the disk.
    pub(crate) fn now(&self, file: &DataFile, number: usize) -> Result<Option<Bytes>, Corrupt> {
        let id = (file.meta().id, number);
        let held = NEEDS.with_borrow_mut(|needs| {
            let needs = needs.as_mut()?;
            let (block, used_in) = needs.held.get_mut(&id)?;
            *used_in = needs.attempts;
            Some(block.clone())
        });
        if let Some(held) = held {
            return held.map(Some);
        }
        let block = match self.cache.get(id) {
            Some(block) => Some(block),
            None => {
                let read = file.block_now(number).map_err(corrupt)?;
                read.inspect(|block| self.cache.keep(id, block.clone()))
            }
        };
        NEEDS.with_borrow_mut(|needs| match (needs, &block) {
            (Some(needs), Some(block)) if needs.holds => {
                needs.held.insert(id, (Ok(block.clone()), needs.attempts));
            }
            (Some(needs), None) => {
                needs.missing.insert(id);
            }
            _ => {}
        });
        Ok(block)
    }

    /// Fetches the blocks that the last attempt missed. `find` returns an open data file by its id.
    pub(crate) async fn fetch(
        &self,
        needs: &mut NeededBlocks,
        find: impl Fn(u64) -> Option<Arc<DataFile>>,
    ) {
        needs.holds = true;
        let missing = std::mem::take(&mut needs.missing);
        // A closed data file was rewritten, and its values are in another data file now.
        let open = missing.into_iter().filter_map(|id| Some((id, find(id.0)?)));
        let fetched = open.map(|(id, file)| async move { (id, self.wait_for(&file, id).await) });
        for (id, block) in futures::future::join_all(fetched).await {
            needs.held.insert(id, (block, needs.attempts));
        }
    }

    async fn wait_for(&self, file: &DataFile, id: BlockId) -> Result<Bytes, Corrupt> {
        let _permit = self.fetches.acquire().await.expect("nobody closes it");
        // Another reader may have fetched the same block meanwhile.
        if let Some(block) = self.cache.get(id) {
            return Ok(block);
        }
        let block = file.block(id.1).await.map_err(corrupt)?;
        self.cache.keep(id, block.clone());
        Ok(block)
    }
}

fn corrupt(error: StorageError) -> Corrupt {
    tracing::debug!(%error, "cannot read a block of a data file");
    Corrupt
}
