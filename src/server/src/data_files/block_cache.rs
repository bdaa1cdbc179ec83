//! A cache of decompressed data file blocks, which keeps a block only while that pays.
//!
//! The page cache already holds the compressed blocks, so this cache saves only CPU time. That
//! matters when a reader takes a small part of a block, and the block is needed again soon, as for
//! the pages of keys that were not written in order. The policy is 2Q with a time limit:
//!
//! - A new block enters a small *window*, which serves its other values and other readers.
//! - A block that leaves the window with most of it unread is remembered by its ID. If it is read
//!   again within a period, it enters the *main* part.
//! - A block that is not used for a period is dropped.
//!
//! A scan reads whole blocks, and occasional reads come too late, so neither fills the cache.

mod invariants;

use bytes::Bytes;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Clock, Threshold, yield_now};
use lru::LruCache;
use std::time::Duration;

/// Identifies a block by the id of its data file and its number in the data file. File ids are
/// never reused, so the cache can't be out of date.
pub(crate) type BlockId = (u64, usize);

/// The maximum capacity in bytes, however much memory the member has.
const BUDGET_BYTES: Threshold = Threshold::new("block-cache/budget-bytes", 1 << 30, 1000);
/// The maximum size of the window, which also takes at most half of the capacity.
const WINDOW_BYTES: Threshold = Threshold::new("block-cache/window-bytes", 2 << 20, 200);
/// A block or its ID is dropped once it has not been used for a whole period of this length.
const PERIOD_MS: Threshold = Threshold::new("block-cache/period-ms", 500, 100);
/// The maximum number of unused blocks that are dropped in one step.
const STEP_BLOCKS: Threshold = Threshold::new("block-cache/step-blocks", 256, 1);

/// Verified blocks. The capacity is 0 until `set_capacity`.
#[derive(Default)]
pub(crate) struct BlockCache(Mutex<Inner>);

/// Invariant: a block is in at most one of `window` and `main`.
#[derive(Default)]
struct Inner {
    window: Queue,
    main: Queue,
    /// The blocks that have left the window mostly unread, without their contents.
    remembered: Queue,
    bytes_max: usize,
    /// The number of the current period.
    period: u64,
}

/// Blocks, the most recently used first. Invariant: `bytes` is the sum of their `memory_bytes`.
struct Queue {
    blocks: LruCache<BlockId, Cached>,
    bytes: usize,
}

struct Cached {
    block: Bytes,
    /// The memory that the contents take, or took before they were dropped.
    memory_bytes: usize,
    /// The total length of the values that were read from the block.
    read_bytes: usize,
    last_used_period: u64,
}

impl BlockCache {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Sets the memory that the cache may use.
    pub(crate) fn set_capacity(&self, bytes: usize) {
        self.lock().bytes_max = bytes.min(BUDGET_BYTES.get());
    }

    /// The block, if it is in the cache. The caller needs `read_bytes` of it.
    pub(crate) fn get(&self, id: BlockId, read_bytes: usize) -> Option<Bytes> {
        let inner = &mut *self.lock();
        let cached = inner.window.blocks.get_mut(&id).or_else(|| inner.main.blocks.get_mut(&id))?;
        cached.read_bytes = cached.read_bytes.saturating_add(read_bytes);
        cached.last_used_period = inner.period;
        Some(cached.block.clone())
    }

    /// Adds a block of which the caller needs `read_bytes`, and evicts others until the cache fits.
    pub(crate) fn insert(&self, id: BlockId, block: Bytes, read_bytes: usize) {
        let inner = &mut *self.lock();
        if inner.window.blocks.contains(&id) || inner.main.blocks.contains(&id) {
            return;
        }

        // The allocator rounds a length just above 16 KiB up by a quarter.
        let memory_bytes = block.len() + block.len() / 4;
        let cached = Cached { block, memory_bytes, read_bytes, last_used_period: inner.period };
        let is_needed_again = inner.remembered.remove(id);
        if is_needed_again { &mut inner.main } else { &mut inner.window }.push(id, cached);

        let window_bytes = WINDOW_BYTES.get().min(inner.bytes_max / 2);
        while let Some((id, cached)) = inner.window.pop_above(window_bytes) {
            if cached.read_bytes < cached.block.len() / 3 {
                inner.remembered.push(id, Cached { block: Bytes::new(), ..cached });
            }
        }
        while inner.main.pop_above(inner.bytes_max - window_bytes).is_some() {}
        // A block whose reads are farther apart than this would be evicted in between.
        while inner.remembered.pop_above(inner.bytes_max).is_some() {}
        inner.debug_assert_invariants();
    }

    /// Periodically drops the blocks that are no longer used, which include those of closed files.
    /// Never completes.
    pub(crate) async fn expire(&self, clock: &dyn Clock) {
        loop {
            clock.sleep(Duration::from_millis(PERIOD_MS.get() as u64)).await;
            self.end_period().await;
        }
    }

    async fn end_period(&self) {
        while self.drop_unused() {
            yield_now().await;
        }
        self.lock().period += 1;
    }

    /// Drops some blocks that were not used in the current period. Returns whether more may remain.
    fn drop_unused(&self) -> bool {
        let Inner { window, main, remembered, period, .. } = &mut *self.lock();
        let mut drop_one =
            || [&mut *window, main, remembered].iter_mut().any(|it| it.expire(*period));
        (0..STEP_BLOCKS.get()).all(|_| drop_one())
    }
}

impl Default for Queue {
    fn default() -> Queue {
        Queue { blocks: LruCache::unbounded(), bytes: 0 }
    }
}

impl Queue {
    /// Adds a block that is not in the queue.
    fn push(&mut self, id: BlockId, cached: Cached) {
        self.bytes += cached.memory_bytes;
        let replaced = self.blocks.put(id, cached);
        assert!(replaced.is_none(), "block {id:?} is cached twice");
    }

    /// Returns whether the block was in the queue.
    fn remove(&mut self, id: BlockId) -> bool {
        let Some(removed) = self.blocks.pop(&id) else { return false };
        self.bytes -= removed.memory_bytes;
        true
    }

    /// Removes the least recently used block, if all together take more than `bytes_max`.
    fn pop_above(&mut self, bytes_max: usize) -> Option<(BlockId, Cached)> {
        if self.bytes <= bytes_max {
            return None;
        }
        let (id, oldest) = self.blocks.pop_lru()?;
        self.bytes -= oldest.memory_bytes;
        Some((id, oldest))
    }

    /// Tries to remove a block that was last used before `period`.
    fn expire(&mut self, period: u64) -> bool {
        match self.blocks.peek_lru() {
            Some((&id, oldest)) if oldest.last_used_period < period => self.remove(id),
            Some(_) | None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK_BYTES: usize = 16 << 10;
    /// With the allocator's padding, these take 20 MiB.
    const BLOCKS: usize = 1024;

    fn cache_of(bytes: usize) -> BlockCache {
        let cache = BlockCache::default();
        cache.set_capacity(bytes);
        cache
    }

    /// Reads `read_bytes` of each block, and returns the number of misses.
    fn read_all(cache: &BlockCache, read_bytes: usize) -> usize {
        let block = Bytes::from(vec![7; BLOCK_BYTES]);
        let missed = (0..BLOCKS).filter(|number| cache.get((1, *number), read_bytes).is_none());
        missed.map(|number| cache.insert((1, number), block.clone(), read_bytes)).count()
    }

    fn memory_bytes(cache: &BlockCache) -> usize {
        let inner = cache.lock();
        inner.window.bytes + inner.main.bytes
    }

    #[test]
    fn frequent_small_reads_are_cached() {
        let cache = cache_of(32 << 20);
        assert_eq!(read_all(&cache, 100), BLOCKS);
        read_all(&cache, 100);
        assert_eq!(read_all(&cache, 100), 0);
    }

    #[test]
    fn scans_do_not_fill_the_cache() {
        let cache = cache_of(32 << 20);
        for _ in 0..3 {
            read_all(&cache, BLOCK_BYTES);
            assert!(memory_bytes(&cache) <= WINDOW_BYTES.get());
        }
    }

    #[tokio::test]
    async fn occasional_reads_do_not_fill_the_cache() {
        let cache = cache_of(32 << 20);
        for _ in 0..3 {
            read_all(&cache, 100);
            assert!(memory_bytes(&cache) <= WINDOW_BYTES.get());
            cache.end_period().await;
            cache.end_period().await;
        }
    }

    #[test]
    fn cache_stays_within_its_capacity() {
        for capacity in [0, BLOCK_BYTES, 19 << 20] {
            let cache = cache_of(capacity);
            for _ in 0..3 {
                read_all(&cache, 100);
                assert!(memory_bytes(&cache) <= capacity);
            }
        }
    }

    #[tokio::test]
    async fn blocks_are_dropped_after_a_period_without_use() {
        let cache = cache_of(32 << 20);
        read_all(&cache, 100);
        read_all(&cache, 100);
        cache.end_period().await;
        assert!(cache.get((1, 0), 100).is_some());

        cache.end_period().await;
        assert_eq!(memory_bytes(&cache), 20 << 10);
        assert!(cache.get((1, 0), 100).is_some());
    }
}
