//! Counts the memory of all queued events together, which `Hub::limit_memory` bounds.
//!
//! A stream's own limit cannot do that: it has a floor, its last item may exceed it, and it counts
//! a shared revision once for each watcher. So the hub also counts each queued revision exactly
//! once. If they take too much, the streams that were read longest ago lose their queues. Their
//! watchers read those events from the history when their clients return.

use crate::mvcc::Change;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// The sizes of all `QueuedChanges` of a hub.
#[derive(Clone, Debug, Default)]
pub(super) struct QueueMemory(Arc<Mutex<Sizes>>);

#[derive(Debug, Default)]
struct Sizes {
    total_bytes: usize,
    /// How many there are of each size.
    counts: BTreeMap<usize, usize>,
}

/// Changes that items share. They count toward their hub's memory until the last item is gone.
#[derive(Debug)]
pub(crate) struct QueuedChanges {
    pub(crate) changes: Arc<Vec<Change>>,
    /// The memory that the changes keep alive.
    pub(crate) bytes: usize,
    memory: QueueMemory,
}

impl QueueMemory {
    fn lock(&self) -> MutexGuard<'_, Sizes> {
        self.0.lock().expect("lock poisoned")
    }

    pub(super) fn track(&self, changes: Arc<Vec<Change>>, bytes: usize) -> Arc<QueuedChanges> {
        let mut sizes = self.lock();
        sizes.total_bytes += bytes;
        *sizes.counts.entry(bytes).or_default() += 1;
        Arc::new(QueuedChanges { changes, bytes, memory: self.clone() })
    }

    /// The total without the largest revision, which must fit however large it is.
    pub(super) fn limited_bytes(&self) -> usize {
        let sizes = self.lock();
        sizes.total_bytes - sizes.counts.last_key_value().map_or(0, |(bytes, _)| *bytes)
    }
}

impl Drop for QueuedChanges {
    fn drop(&mut self) {
        let mut sizes = self.memory.lock();
        sizes.total_bytes -= self.bytes;
        let count = sizes.counts.get_mut(&self.bytes).expect("changes are counted until dropped");
        *count -= 1;
        if *count == 0 {
            sizes.counts.remove(&self.bytes);
        }
    }
}
