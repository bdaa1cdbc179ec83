//! An LRU cache of data file blocks. Adjacent keys often share a block, and a range over cold
//! values reads them sequentially.

use bytes::Bytes;
use detcd_env::Threshold;
use detcd_env::locks::{Mutex, MutexGuard};
use lru::LruCache;

/// Identifies a block by the id of its data file and its number in the data file. File ids are
/// never reused, so the cache can't be out of date.
pub(crate) type BlockId = (u64, usize);

/// The cache capacity in bytes.
const BUDGET_BYTES: Threshold =
    Threshold::new("block-cache/budget-bytes", if cfg!(test) { 1000 } else { 4 << 20 }, 1000);

/// Verified blocks, the most recently used first.
pub(crate) struct BlockCache(Mutex<Inner>);

/// Invariant: `bytes` is the sum of the lengths of all blocks.
struct Inner {
    blocks: LruCache<BlockId, Bytes>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for BlockCache {
    fn default() -> BlockCache {
        BlockCache(Mutex::new(Inner {
            blocks: LruCache::unbounded(),
            bytes: 0,
            bytes_max: BUDGET_BYTES.get(),
        }))
    }
}

impl BlockCache {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Makes the cache smaller, for a member with little memory.
    pub(crate) fn limit(&self, bytes: usize) {
        self.lock().bytes_max = bytes.min(BUDGET_BYTES.get());
    }

    /// The block, if it is in the cache.
    pub(crate) fn get(&self, id: BlockId) -> Option<Bytes> {
        self.lock().blocks.get(&id).cloned()
    }

    /// Adds a block, and then evicts the least recently used blocks until the cache fits. A block
    /// larger than the whole cache therefore evicts all others, and finally itself.
    pub(crate) fn insert(&self, id: BlockId, block: Bytes) {
        let mut inner = self.lock();
        inner.bytes += block.len();
        if let Some(replaced) = inner.blocks.put(id, block) {
            inner.bytes -= replaced.len();
        }
        while inner.bytes > inner.bytes_max
            && let Some((_, oldest)) = inner.blocks.pop_lru()
        {
            inner.bytes -= oldest.len();
        }

        debug_assert_eq!(
            inner.bytes,
            inner.blocks.iter().map(|(_, block)| block.len()).sum::<usize>()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let cache = BlockCache::default();
        assert!(!is_hit(&cache, (1, 0), 400));
        assert!(!is_hit(&cache, (1, 1), 400));
        assert!(is_hit(&cache, (1, 0), 400));

        // The cache holds two of these blocks, so a third evicts the least recently used one.
        assert!(!is_hit(&cache, (2, 0), 400));
        assert!(is_hit(&cache, (1, 0), 400));
        assert!(!is_hit(&cache, (1, 1), 400));
    }

    #[test]
    fn oversized_blocks_are_not_cached() {
        let cache = BlockCache::default();
        assert!(!is_hit(&cache, (1, 0), 400));

        // The cache holds 1,000 bytes in tests. A larger block is inserted, but eviction then
        // empties the whole cache, including that block, so the second lookup misses too.
        assert!(!is_hit(&cache, (1, 1), 2000));
        assert!(!is_hit(&cache, (1, 1), 2000));

        // The small block was evicted as well, and is cached again after this miss.
        assert!(!is_hit(&cache, (1, 0), 400), "the oversized block evicted it");
        assert!(is_hit(&cache, (1, 0), 400));
    }
}
