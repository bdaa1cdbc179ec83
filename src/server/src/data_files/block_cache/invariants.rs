//! Compares the sizes of the block cache's queues with their blocks.

use super::Inner;

/// Caches with more blocks than this are too expensive to check after every insertion.
const CHECKED_MAX: usize = 32;

impl Inner {
    /// If debug assertions are enabled, checks the invariants of `Inner` and `Queue`.
    pub(super) fn debug_assert_invariants(&self) {
        let queues = [&self.window, &self.main, &self.remembered];
        if !cfg!(debug_assertions) || queues.iter().any(|queue| queue.blocks.len() > CHECKED_MAX) {
            return;
        }

        for queue in queues {
            let sizes = queue.blocks.iter().map(|(_, cached)| cached.memory_bytes);
            assert_eq!(queue.bytes, sizes.sum::<usize>());
        }
        for (id, _) in &self.window.blocks {
            assert!(!self.main.blocks.contains(id), "block {id:?} is in both parts");
        }

        let bytes = self.window.bytes + self.main.bytes;
        assert!(bytes <= self.bytes_max, "{bytes} bytes exceed the capacity {}", self.bytes_max);
    }
}
