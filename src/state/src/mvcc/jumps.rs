//! Revision jumps, which keep a restored or forced cluster from reusing the revisions of lost
//! writes.
//!
//! ```text
//!   kept history        skipped         new history
//! ... 8   9   10 | 11   12 ... J-1 | J   J+1   J+2 ...
//!           from                    to
//! ```
//!
//! A client that names a skipped revision has seen a lost write, so it gets `Compacted` and
//! reloads. A jump writes no record: the keys at `to` are those at `from`.

use prost::Message;
use std::time::Duration;

/// The Unix time of 2026-01-01, at which `revision_at` begins to count.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// The time per revision in `revision_at`. No cluster sustains 100,000 writes per second, and the
/// result stays below 2^53, which JSON clients can represent, for 2,800 years.
const TICK: Duration = Duration::from_micros(10);
/// The length of a jump if the store is already ahead of the clock.
const FALLBACK_REVISIONS: i64 = 1_000_000_000;
/// The highest revision that a log entry may propose, which leaves headroom for later writes.
pub(crate) const PROPOSED_MAX: i64 = 1 << 62;

/// The revision to propose for a jump at this Unix time. Unlike a fixed increment, it differs each
/// time that one backup is restored. The result is positive.
pub fn revision_at(wall: Duration) -> i64 {
    let ticks = wall.saturating_sub(EPOCH).as_micros() / TICK.as_micros();
    i64::try_from(ticks).unwrap_or(i64::MAX).clamp(1, PROPOSED_MAX)
}

/// One jump. The revisions strictly between its ends were skipped.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Jump {
    /// The last revision of the kept history.
    #[prost(int64, tag = "1")]
    pub from: i64,
    /// The revision at which the store continued.
    #[prost(int64, tag = "2")]
    pub to: i64,
}

/// A store's jumps, as saved in checkpoints. Without any, the encoding is empty.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Jumps {
    /// Whether the store was restored, and still has to jump. Each member is restored separately,
    /// so only the new cluster's leader can choose one revision for all of them.
    #[prost(bool, tag = "1")]
    pub is_pending: bool,
    /// The completed jumps, in ascending order.
    #[prost(message, repeated, tag = "2")]
    pub completed: Vec<Jump>,
}

impl Jumps {
    /// Whether a jump has skipped `revision`.
    pub fn skips(&self, revision: i64) -> bool {
        self.skip_forward(revision) != revision
    }

    /// The first revision from `revision` on that was not skipped.
    pub(crate) fn skip_forward(&self, revision: i64) -> i64 {
        let next = self.completed.partition_point(|jump| jump.to <= revision);
        match self.completed.get(next) {
            Some(jump) if jump.from < revision => jump.to,
            Some(_) | None => revision,
        }
    }

    /// Records a jump to the `proposed` revision, or by a fixed distance if `from` has reached it.
    /// Returns the new revision.
    pub(super) fn push(&mut self, from: i64, proposed: i64) -> i64 {
        let to = if proposed > from { proposed } else { from + FALLBACK_REVISIONS };
        self.completed.push(Jump { from, to });
        self.is_pending = false;
        to
    }

    /// The revision that is `count` writes before `current`.
    pub(super) fn count_back(&self, current: i64, count: i64) -> i64 {
        let mut revision = current.saturating_sub(count);
        for jump in self.completed.iter().rev() {
            if revision < jump.to {
                revision = revision.saturating_sub(jump.to - jump.from);
            }
        }
        revision
    }

    /// Whether the jumps ascend, which a decoder must check.
    pub(crate) fn is_valid(&self) -> bool {
        let ends = self.completed.iter().flat_map(|jump| [jump.from, jump.to]);
        [1].into_iter().chain(ends).is_sorted()
    }
}

/// Derives the jumps in a backup, whose format cannot list them. Each revision since the last
/// compaction has a record unless it was skipped.
pub struct JumpFinder {
    /// The last revision that is known to exist.
    reached: i64,
    completed: Vec<Jump>,
}

impl JumpFinder {
    /// Begins at a backup's compact revision, which is -1 if it was never compacted.
    pub fn new(compact_revision: i64) -> JumpFinder {
        JumpFinder { reached: compact_revision.max(1), completed: Vec::new() }
    }

    /// Adds the main revision of the next record.
    pub fn push(&mut self, revision: i64) {
        self.jump_to(revision - 1);
        self.reached = self.reached.max(revision);
    }

    /// Returns the backup's revision and its jumps. `marker` is the revision of a final jump.
    pub fn finish(mut self, marker: Option<i64>) -> (i64, Jumps) {
        self.jump_to(marker.unwrap_or(0));
        (self.reached, Jumps { is_pending: false, completed: self.completed })
    }

    fn jump_to(&mut self, to: i64) {
        if to > self.reached {
            self.completed.push(Jump { from: self.reached, to });
            self.reached = to;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::store::Store;
    use detcd_proto::Error;
    use detcd_proto::etcdserverpb::{PutRequest, RangeRequest};

    fn put(store: &mut Store, count: usize) {
        for _ in 0..count {
            store.put(&PutRequest { key: "k".into(), ..Default::default() }, &|_| true).unwrap();
        }
    }

    /// A store with writes at revisions 2 to 4, 101 and 102.
    fn jumped() -> Store {
        let mut store = Store::new();
        put(&mut store, 3);
        store.jump(100);
        put(&mut store, 2);
        store
    }

    #[test]
    fn only_skipped_revisions_count_as_compacted() {
        let store = jumped();
        for revision in 1..=102 {
            let request = RangeRequest { key: "k".into(), revision, ..Default::default() };
            let expected = (5..100).contains(&revision).then_some(Error::Compacted);

            assert_eq!(store.open_range(&request).err(), expected, "{revision}");
            assert_eq!(store.check_range_of_txn(&request).err(), expected, "{revision}");
            assert_eq!(store.hash_kv(revision).err(), expected, "{revision}");
        }
        assert_eq!(store.hash_kv(100).unwrap().0, store.hash_kv(4).unwrap().0);
    }

    #[test]
    fn compaction_at_a_skipped_revision_keeps_the_later_history() {
        let mut store = jumped();
        for revision in [50, 51] {
            store.compact(revision).unwrap();
            while store.compact_step(1) {}
        }

        assert_eq!(store.value_at(b"k", 100).unwrap().mod_revision, 4);
        assert_eq!(store.record_count(), 3);
        assert_eq!(store.hash_kv(51), Err(Error::Compacted));
    }

    #[test]
    fn only_holes_after_the_compact_revision_are_jumps() {
        let mut finder = JumpFinder::new(7);
        for revision in [2, 5, 8, 8, 9, 101, 102] {
            finder.push(revision);
        }

        let (revision, jumps) = finder.finish(Some(200));
        assert_eq!(revision, 200);
        assert_eq!(jumps.completed, [Jump { from: 9, to: 100 }, Jump { from: 102, to: 200 }]);
        assert_eq!(JumpFinder::new(-1).finish(None), (1, Jumps::default()));
    }

    #[test]
    fn retention_counts_only_writes() {
        let mut store = jumped();
        store.jump(200);
        store.jump(300);
        put(&mut store, 1);

        let revisions = [0, 1, 2, 3, 4, 6].map(|count| store.revision_before(count));
        assert_eq!(revisions, [301, 300, 101, 100, 3, 1]);
        assert!(store.revision_before(i64::MAX) < 0);
    }

    #[test]
    fn store_that_is_ahead_of_the_clock_still_jumps() {
        let mut store = jumped();
        store.jump(revision_at(Duration::ZERO));
        assert_eq!(store.revision(), 1_000_000_102);

        assert_eq!(revision_at(EPOCH + Duration::from_millis(1_500)), 150_000);
        assert_eq!(revision_at(Duration::MAX), PROPOSED_MAX);
    }
}
