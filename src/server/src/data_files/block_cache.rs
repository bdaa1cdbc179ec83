//! An LRU cache of decompressed data file blocks.
//!
//! A page of keys that were not written in order needs a different block for each key, so
//! paginated and streamed ranges are cheap only while their blocks stay cached. The cache may
//! therefore grow to its share of the memory limit, and shrinks again when the reads stop.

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
/// A block is dropped once it has not been used for a whole period of this length.
const PERIOD_MS: Threshold = Threshold::new("block-cache/period-ms", 60_000, 1000);
/// The maximum number of unused blocks that are dropped in one step.
const STEP_BLOCKS: Threshold = Threshold::new("block-cache/step-blocks", 256, 1);

/// Verified blocks, the most recently used first. The capacity is 0 until `set_capacity`.
pub(crate) struct BlockCache(Mutex<Inner>);

/// Invariant: `bytes` is the sum of `memory_bytes` over all blocks.
struct Inner {
    blocks: LruCache<BlockId, Cached>,
    bytes: usize,
    bytes_max: usize,
    /// The number of the current period.
    period: u64,
}

struct Cached {
    block: Bytes,
    last_used_period: u64,
}

impl Cached {
    /// The allocator rounds a length just above 16 KiB up by a quarter.
    fn memory_bytes(&self) -> usize {
        self.block.len() + self.block.len() / 4
    }
}

impl Default for BlockCache {
    fn default() -> BlockCache {
        let blocks = LruCache::unbounded();
        BlockCache(Mutex::new(Inner { blocks, bytes: 0, bytes_max: 0, period: 0 }))
    }
}

impl BlockCache {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Sets the memory that the cache may use.
    pub(crate) fn set_capacity(&self, bytes: usize) {
        self.lock().bytes_max = bytes.min(BUDGET_BYTES.get());
    }

    /// The block, if it is in the cache.
    pub(crate) fn get(&self, id: BlockId) -> Option<Bytes> {
        let inner = &mut *self.lock();
        let cached = inner.blocks.get_mut(&id)?;
        cached.last_used_period = inner.period;
        Some(cached.block.clone())
    }

    /// Adds a block, and then evicts the least recently used blocks until the cache fits. A block
    /// larger than the whole cache therefore evicts all others, and finally itself.
    pub(crate) fn insert(&self, id: BlockId, block: Bytes) {
        let mut inner = self.lock();
        let cached = Cached { block, last_used_period: inner.period };
        inner.bytes += cached.memory_bytes();
        if let Some(replaced) = inner.blocks.put(id, cached) {
            inner.bytes -= replaced.memory_bytes();
        }
        while inner.bytes > inner.bytes_max {
            inner.evict_oldest();
        }
    }

    /// Drops the blocks of a closed data file, which has `blocks` of them.
    pub(crate) fn remove_file(&self, file: u64, blocks: usize) {
        let mut inner = self.lock();
        for number in 0..blocks {
            if let Some(removed) = inner.blocks.pop(&(file, number)) {
                inner.bytes -= removed.memory_bytes();
            }
        }
    }

    /// Periodically drops the blocks that are no longer used. Never completes.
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
        let mut inner = self.lock();
        for _ in 0..STEP_BLOCKS.get() {
            match inner.blocks.peek_lru() {
                Some((_, oldest)) if oldest.last_used_period < inner.period => inner.evict_oldest(),
                Some(_) | None => return false,
            }
        }
        true
    }
}

impl Inner {
    fn evict_oldest(&mut self) {
        let (_, oldest) = self.blocks.pop_lru().expect("the cache is not empty");
        self.bytes -= oldest.memory_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache_of(bytes: usize) -> BlockCache {
        let cache = BlockCache::default();
        cache.set_capacity(bytes);
        cache
    }

    /// Returns whether the block was cached, and inserts it on a miss.
    fn is_hit(cache: &BlockCache, id: BlockId, length: usize) -> bool {
        let block = Bytes::from(vec![7; length]);
        match cache.get(id) {
            Some(kept) => {
                assert_eq!(kept, block);
                true
            }
            None => {
                cache.insert(id, block);
                false
            }
        }
    }

    #[test]
    fn cache_retains_most_recently_used_blocks() {
        let cache = cache_of(1000);
        assert!(!is_hit(&cache, (1, 0), 400));
        assert!(!is_hit(&cache, (1, 1), 400));
        assert!(is_hit(&cache, (1, 0), 400));

        // The cache holds two of these blocks, so a third evicts the least recently used one.
        assert!(!is_hit(&cache, (2, 0), 400));
        assert!(is_hit(&cache, (1, 0), 400));
        assert!(!is_hit(&cache, (1, 1), 400));
    }

    #[test]
    fn capacity_follows_the_memory_limit_and_includes_allocator_padding() {
        // 32 MiB is the share of a member with 1 GiB. Each block occupies 20 KiB.
        let cache = cache_of(32 << 20);
        let block = Bytes::from(vec![7; 16 << 10]);
        (0..2000).for_each(|number| cache.insert((1, number), block.clone()));

        let cached = (0..2000).filter(|number| cache.get((1, *number)).is_some());
        assert_eq!(cached.count(), (32 << 20) / (20 << 10));
    }

    #[tokio::test]
    async fn blocks_are_dropped_after_a_period_without_use() {
        let cache = cache_of(1 << 20);
        (0..1000).for_each(|number| cache.insert((1, number), Bytes::from(vec![7; 400])));
        cache.end_period().await;
        assert!(is_hit(&cache, (1, 0), 400));

        cache.end_period().await;
        assert_eq!(cache.lock().bytes, 500);
        assert!(is_hit(&cache, (1, 0), 400));
    }

    #[test]
    fn blocks_of_a_closed_file_are_dropped() {
        let cache = cache_of(1 << 20);
        for id in [(1, 0), (1, 2), (2, 0)] {
            assert!(!is_hit(&cache, id, 400));
        }

        cache.remove_file(1, 3);
        assert_eq!(cache.lock().bytes, 500);
        assert!(is_hit(&cache, (2, 0), 400));
    }

    #[test]
    fn oversized_blocks_are_not_cached() {
        let cache = cache_of(1000);
        assert!(!is_hit(&cache, (1, 0), 400));

        // A block larger than the cache is inserted, but eviction then empties the whole cache,
        // including that block, so the second lookup misses too.
        assert!(!is_hit(&cache, (1, 1), 2000));
        assert!(!is_hit(&cache, (1, 1), 2000));

        // The small block was evicted as well, and is cached again after this miss.
        assert!(!is_hit(&cache, (1, 0), 400), "the oversized block evicted it");
        assert!(is_hit(&cache, (1, 0), 400));
    }
}
