//! Reads older events, for watchers that start in the past or have fallen behind.

use crate::mvcc::{Change, HistoryQuery, Jump, Store};
use std::sync::Arc;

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

    /// Reads complete revisions, and returns the changes that `query` selects. Values that are on
    /// disk are left empty.
    fn history(&self, query: HistoryQuery) -> Revisions;
}

impl History for Store {
    fn compact_revision(&self) -> i64 {
        // Clients resume at this revision, so it must not be a skipped one.
        Store::jumps(self).skip_forward(Store::compact_revision(self))
    }

    fn jumps(&self) -> &[Jump] {
        &Store::jumps(self).completed
    }

    fn history(&self, query: HistoryQuery) -> Revisions {
        let chunk = Store::history(self, query);
        let selected = chunk.revisions.into_iter().map(|(main, mut changes)| {
            // A queued revision is charged for its changes, and not for spare capacity.
            changes.shrink_to_fit();
            Revision { main, changes: Arc::new(changes) }
        });
        Revisions { selected: selected.collect(), last: chunk.next - 1 }
    }
}
