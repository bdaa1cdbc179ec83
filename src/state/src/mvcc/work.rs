//! Counts how much the store has worked: the records and keys that it looked at or changed.
//!
//! While a task holds the state, other tasks on that member have to wait. The simulator uses this
//! count to let the matching time pass.

use std::sync::atomic::{AtomicU64, Ordering};

/// Work is measured in visited keys. Reading this many bytes of values counts as one key.
pub(super) const BYTES_PER_KEY: usize = 2 << 10;

/// A count of records and keys. If two readers update it at once, some of it is lost: it is a cheap
/// estimate.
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
