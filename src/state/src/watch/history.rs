//! Reads older events, for watchers that start in the past or have fallen behind.

use crate::mvcc::{Change, HistoryQuery, Jump, Store};
use detcd_env::Threshold;
use detcd_proto::Result;
use std::sync::Arc;

/// The maximum value bytes returned by one history read.
pub(super) const READ_BYTES_MAX: Threshold =
    Threshold::new("history/stretch-bytes-max", 4 << 20, 64);

/// The changes of one revision, in the order in which they were made.
#[derive(Clone, Debug)]
pub struct Revision {
    /// The main revision.
    pub main: i64,
    /// Shared by all watchers.
    pub changes: Arc<Vec<Change>>,
}

/// The result of one history read.
#[derive(Clone, Debug)]
pub struct Revisions {
    /// The revisions that have selected changes, in order.
    pub selected: Vec<Revision>,
    /// The last revision that was read, which is at least the first one of the query.
    pub last: i64,
}

/// The history of a store.
pub trait History {
    /// The lowest revision that can still be watched.
    fn compact_revision(&self) -> i64;

    /// The completed revision jumps.
    fn jumps(&self) -> &[Jump] {
        &[]
    }

    /// Reads complete revisions, and returns the changes that `query` selects.
    ///
    /// A small request can delete gigabytes, so a revision with too many previous values on disk is
    /// returned alone and without them. Its changes have `cold_prev` set.
    ///
    /// # Errors
    ///
    /// Returns `Unreadable` if a selected value in the first revision can't currently be read.
    fn history(&self, query: HistoryQuery) -> Result<Revisions>;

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
        // Clients resume at this revision, so it must not be a skipped one.
        Store::jumps(self).skip_forward(Store::compact_revision(self))
    }

    fn jumps(&self) -> &[Jump] {
        &Store::jumps(self).completed
    }

    fn history(&self, query: HistoryQuery) -> Result<Revisions> {
        let chunk = Store::history(self, query, READ_BYTES_MAX.get())?;
        let mut selected = Vec::with_capacity(chunk.revisions.len());
        let mut prev_bytes = 0;
        for (main, mut changes) in chunk.revisions {
            prev_bytes += changes.iter().map(Change::cold_prev_bytes).sum::<usize>();
            // Stop before reading too much from disk. If the first revision alone is too large,
            // return it without its previous values.
            if prev_bytes > READ_BYTES_MAX.get() {
                if !selected.is_empty() {
                    return Ok(Revisions { selected, last: main - 1 });
                }
                selected.push(Revision { main, changes: Arc::new(changes) });
                return Ok(Revisions { selected, last: main });
            }

            match changes.iter_mut().try_for_each(|change| self.fill_prev(change)) {
                Ok(()) => selected.push(Revision { main, changes: Arc::new(changes) }),
                Err(error) if main == query.from => return Err(error),
                Err(_) => return Ok(Revisions { selected, last: main - 1 }),
            }
        }
        Ok(Revisions { selected, last: chunk.next - 1 })
    }

    fn complete(&self, change: &mut Change) -> Result<()> {
        self.fill_prev(change)
    }
}
