//! Reads older events, for watchers that start in the past or have fallen behind.

use crate::mvcc::change::Change;
use crate::mvcc::store::Store;
use detcd_env::Threshold;
use detcd_proto::Result;
use std::sync::Arc;

/// Limit for the bytes of values in one read of the history.
pub(super) const STRETCH_BYTES_MAX: Threshold =
    Threshold::new("history/stretch-bytes-max", 4 << 20, 64);

/// All changes of one revision, in the order in which they were made.
#[derive(Clone, Debug)]
pub struct Revision {
    /// The main revision.
    pub main: i64,
    /// Shared by all watchers.
    pub changes: Arc<Vec<Change>>,
}

/// The history of a store.
pub trait History {
    /// The lowest revision that can still be watched.
    fn compact_revision(&self) -> i64;

    /// The complete revisions from `from` to `to`, in order. Returns about `max_changes` changes,
    /// and at least one revision if there is any.
    ///
    /// A short request can delete gigabytes. A revision with too many previous values on disk is
    /// returned alone and without them: its changes have `prev_is_cold`.
    ///
    /// # Errors
    /// `Unreadable` when a value of the first revision can't be read now.
    fn history(&self, from: i64, to: i64, max_changes: usize) -> Result<Vec<Revision>>;

    /// The length of the previous value that a change lacks.
    fn missing_bytes(&self, _change: &Change) -> usize {
        0
    }

    /// Reads the previous value that a change lacks.
    ///
    /// # Errors
    /// `Unreadable` when it can't be read now.
    fn complete(&self, _change: &mut Change) -> Result<()> {
        Ok(())
    }
}

impl History for Store {
    fn compact_revision(&self) -> i64 {
        Store::compact_revision(self)
    }

    fn history(&self, from: i64, to: i64, max_changes: usize) -> Result<Vec<Revision>> {
        let chunk = Store::history(self, from, max_changes, STRETCH_BYTES_MAX.get())?;
        let mut revisions = Vec::with_capacity(chunk.revisions.len());
        let mut prev_bytes = 0;
        for (main, mut changes) in chunk.revisions {
            if main > to {
                break;
            }

            prev_bytes += changes.iter().map(|change| self.cold_prev_bytes(change)).sum::<usize>();
            // Stop before reading too much from disk. If the first revision alone is too large,
            // return it without its previous values.
            if prev_bytes > STRETCH_BYTES_MAX.get() {
                if revisions.is_empty() {
                    revisions.push(Revision { main, changes: Arc::new(changes) });
                }
                break;
            }

            let filled = changes.iter_mut().try_for_each(|change| self.fill_prev(change));
            match filled {
                Ok(()) => revisions.push(Revision { main, changes: Arc::new(changes) }),
                Err(error) if revisions.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        Ok(revisions)
    }

    fn missing_bytes(&self, change: &Change) -> usize {
        self.cold_prev_bytes(change)
    }

    fn complete(&self, change: &mut Change) -> Result<()> {
        self.fill_prev(change)
    }
}
