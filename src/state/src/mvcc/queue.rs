//! Queues cache the creation order of key ranges. Locks and elections query the oldest or newest
//! key in a range once per waiting client.
//!
//! Queues are built on demand. The first such query scans the whole range. If the range is large,
//! the store caches its order and maintains it as keys are created and deleted, until the queue
//! becomes short.
//!
//! Queues are not part of the replicated state: responses do not depend on them.

use crate::mvcc::key_index::{KeyId, Keys};
use crate::mvcc::revision::KeyRange;
use detcd_env::Threshold;
use std::collections::BTreeSet;

/// Smaller ranges are cheap to scan and get no queue. The value is low in tests to cover both
/// paths.
pub(super) const QUEUE_KEYS_MIN: Threshold =
    Threshold::new("queue/queue-keys-min", if cfg!(test) { 3 } else { 64 }, 3);

/// The maximum number of queues. It is limited because every key creation or deletion is checked
/// against each queue.
const QUEUES_MAX: Threshold =
    Threshold::new("queue/queues-max", if cfg!(test) { 3 } else { 64 }, 3);

/// The maximum total number of keys in all queues. Each takes about 20 bytes.
const KEYS_MAX: Threshold = Threshold::new("queue/keys-max", 1 << 20, 4);

/// The live keys of a range, ordered by creation revision.
#[derive(Debug)]
pub(super) struct Queue {
    pub(super) range: KeyRange,
    pub(super) keys: BTreeSet<(i64, KeyId)>,
}

/// A query for the first or the last created key of a range.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    pub(super) last: bool,
    /// Bounds of the creation revision; 0 means no bound.
    pub(super) min_create: i64,
    pub(super) max_create: i64,
}

/// All queues.
///
/// Invariant: each queue holds exactly the live keys of its range.
#[derive(Debug, Default)]
pub(super) struct Queues {
    queues: Vec<Queue>,
    keys: usize,
}

impl Queues {
    pub(super) fn find(&self, range: &KeyRange) -> Option<&Queue> {
        self.queues.iter().find(|queue| queue.range == *range)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Queue> {
        self.queues.iter()
    }

    /// Adds a queue, which must reflect the current state. Evicts the oldest queues if a limit is
    /// exceeded.
    pub(super) fn insert(&mut self, queue: Queue) {
        if queue.keys.len() > KEYS_MAX.get() || self.find(&queue.range).is_some() {
            return;
        }
        debug_assert_eq!(self.keys, self.iter().map(|queue| queue.keys.len()).sum::<usize>());
        self.keys += queue.keys.len();
        self.queues.push(queue);
        while self.queues.len() > QUEUES_MAX.get() || self.keys > KEYS_MAX.get() {
            self.keys -= self.queues.remove(0).keys.len();
        }
    }

    /// Adds a key that was created at revision `created` to the queues whose range contains it.
    pub(super) fn created(&mut self, key: &[u8], created: i64, id: KeyId) {
        for queue in &mut self.queues {
            if queue.range.contains(key) {
                queue.keys.insert((created, id));
                self.keys += 1;
            }
        }
    }

    /// Removes a deleted key from its queues, and drops the queues that have become short.
    pub(super) fn deleted(&mut self, key: &[u8], created: i64, id: KeyId) {
        let mut drained = false;
        for queue in &mut self.queues {
            if queue.range.contains(key) {
                let removed = queue.keys.remove(&(created, id));
                assert!(removed, "a key created at {created} was not in its queue");
                self.keys -= 1;
                // The threshold is half of that for creating a queue, so that a range near the
                // limit does not have its queue rebuilt over and over.
                drained |= queue.keys.len() < QUEUE_KEYS_MIN.get() / 2;
            }
        }
        if drained {
            self.queues.retain(|queue| queue.keys.len() >= QUEUE_KEYS_MIN.get() / 2);
            self.keys = self.queues.iter().map(|queue| queue.keys.len()).sum();
        }
    }
}

impl Queue {
    /// Returns the oldest or newest key in the queue, and whether more keys are within the bounds.
    /// In both cases, ties between keys created in the same transaction go to the lowest key.
    pub(super) fn end(&self, keys: &Keys, end: End) -> (Option<KeyId>, bool) {
        let low = (end.min_create, KeyId::MIN);
        let high = (if end.max_create == 0 { i64::MAX } else { end.max_create }, KeyId::MAX);
        if low > high {
            return (None, false);
        }

        let mut within = self.keys.range(low..=high);
        let found = if end.last { within.next_back() } else { within.next() };
        let Some(&(created, _)) = found else { return (None, false) };
        let more = within.next().is_some();

        let created_together = self.keys.range((created, KeyId::MIN)..=(created, KeyId::MAX));
        (created_together.map(|&(_, id)| id).min_by_key(|id| keys.key(*id)), more)
    }
}
