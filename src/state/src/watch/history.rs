//! Reads older events, for watchers that start in the past or have fallen behind.

use crate::mvcc::change::Change;
use crate::mvcc::store::Store;
use detcd_env::Threshold;
use detcd_proto::Result;
use std::sync::Arc;

/// The maximum value bytes returned by one history read.
pub(super) const READ_BYTES_MAX: Threshold =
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
    /// A small request can delete gigabytes, so a revision with too many previous values on disk is
    /// returned alone and without them. Its changes have `prev_is_cold` set.
    ///
    /// # Errors
    ///
    /// Returns `Unreadable` if a value in the first revision can't currently be read.
    fn history(&self, from: i64, to: i64, max_changes: usize) -> Result<Vec<Revision>>;

    /// The length of a change's previous value, if it has not been loaded.
    fn missing_bytes(&self, _change: &Change) -> usize {
        0
    }

    /// Loads a change's missing previous value.
    ///
    /// # Errors
    ///
    /// Returns `Unreadable` if the value can't currently be read.
    fn complete(&self, _change: &mut Change) -> Result<()> {
        Ok(())
    }
}

impl History for Store {
    fn compact_revision(&self) -> i64 {
        Store::compact_revision(self)
    }

    fn history(&self, from: i64, to: i64, max_changes: usize) -> Result<Vec<Revision>> {
        let chunk = Store::history(self, from, max_changes, READ_BYTES_MAX.get())?;
        let mut revisions = Vec::with_capacity(chunk.revisions.len());
        let mut prev_bytes = 0;
        for (main, mut changes) in chunk.revisions {
            if main > to {
                break;
            }

            prev_bytes += changes.iter().map(|change| self.cold_prev_bytes(change)).sum::<usize>();
            // Stop before reading too much from disk. If the first revision alone is too large,
            // return it without its previous values.
            if prev_bytes > READ_BYTES_MAX.get() {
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
