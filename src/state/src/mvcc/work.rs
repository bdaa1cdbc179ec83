//! Counts the records and keys that the store visits or changes.
//!
//! Holding the state lock blocks a member's other tasks. The simulator models that delay from this
//! count.

use std::sync::atomic::{AtomicU64, Ordering};

/// Work is measured in visited keys. Reading this many bytes of values counts as one key.
pub(super) const BYTES_PER_KEY: usize = 2 << 10;

/// A cheap, approximate count of records and keys. Concurrent updates may be lost.
#[derive(Debug, Default)]
pub(super) struct Work(AtomicU64);

impl Work {
    #[inline]
    pub(super) fn note(&self, records: usize) {
        let before = self.0.load(Ordering::Relaxed);
        self.0.store(before.wrapping_add(records as u64), Ordering::Relaxed);
    }

    /// The count since the last call.
    #[inline]
    pub(super) fn take(&self) -> u64 {
        let records = self.0.load(Ordering::Relaxed);
        if records > 0 {
            self.0.store(0, Ordering::Relaxed);
        }
        records
    }
}
