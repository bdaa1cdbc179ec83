//! Tracks the total size and hash of records, and the portion that a compaction at each revision
//! would discard.

use detcd_env::Threshold;
use std::collections::VecDeque;

/// The total size and the combined hash of some records. Records can be added and subtracted in any
/// order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Sum {
    pub(super) bytes: u64,
    pub(super) hash: u64,
}

impl Sum {
    pub(super) fn add(&mut self, other: Sum) {
        self.bytes += other.bytes;
        self.hash = self.hash.wrapping_add(other.hash);
    }

    pub(super) fn sub(&mut self, other: Sum) {
        self.bytes = self.bytes.checked_sub(other.bytes).expect("a sum holds its parts");
        self.hash = self.hash.wrapping_sub(other.hash);
    }
}

/// The cumulative size and hash of all records that became obsolete up to revision `main`.
#[derive(Clone, Copy, Debug)]
pub(super) struct GarbageTotal {
    main: i64,
    pub(super) sum: Sum,
    /// The part of `sum` that a compaction exactly at `main` keeps: that revision's tombstones.
    pub(super) retained: Sum,
}

/// The number of totals in each allocation. (Small in tests, so that there are several.)
const CHUNK_TOTALS: Threshold =
    Threshold::new("sums/piece-totals", if cfg!(test) { 3 } else { 1024 }, 3);

/// Running totals of garbage: one for each revision since the last compaction that replaced or
/// deleted a version. They let a compaction update the size and the state hash without visiting any
/// record. There can be millions, so the list grows in chunks, and is never copied as a whole.
///
/// Invariant: the totals ascend by `main`, and no chunk is empty.
#[derive(Default)]
pub(super) struct GarbageTotals {
    chunks: VecDeque<Vec<GarbageTotal>>,
    /// The sum before the first total.
    before: Sum,
    /// The total for the tombstones that the last compaction retained.
    retained: Sum,
}

impl GarbageTotals {
    pub(super) fn retained(&self) -> Sum {
        self.retained
    }

    /// The memory used by the totals, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.chunks.len() * CHUNK_TOTALS.get() * size_of::<GarbageTotal>()
    }

    /// The total of `main`, which must be the newest revision. If there is none yet, it is created
    /// from the previous total.
    pub(super) fn at(&mut self, main: i64) -> &mut GarbageTotal {
        let last = self.chunks.back().and_then(|chunk| chunk.last());
        if last.is_none_or(|last| last.main != main) {
            assert!(last.is_none_or(|last| last.main < main), "total {main} after {last:?}");
            let sum = last.map_or(self.before, |last| last.sum);
            let total = GarbageTotal { main, sum, retained: Sum::default() };
            match self.chunks.back_mut().filter(|chunk| chunk.len() < CHUNK_TOTALS.get()) {
                Some(chunk) => chunk.push(total),
                None => self.chunks.push_back(vec![total]),
            }
        }
        self.chunks.back_mut().and_then(|chunk| chunk.last_mut()).expect("entry was just added")
    }

    /// Removes the totals up to `revision`. Returns the sum of all records that are dead after a
    /// compaction at that revision.
    pub(super) fn compact(&mut self, revision: i64) -> Sum {
        let mut retained = Sum::default();
        while let Some(chunk) = self.chunks.front_mut() {
            let reached = chunk.partition_point(|total| total.main <= revision);
            // The first remaining total is after `revision`, and so are all later ones.
            let Some(last) = chunk.drain(..reached).next_back() else { break };
            self.before = last.sum;
            if last.main == revision {
                retained = last.retained;
            }
            self.chunks.pop_front_if(|chunk| chunk.is_empty());
        }

        debug_assert!(self.chunks.iter().all(|chunk| !chunk.is_empty()), "a chunk is empty");
        debug_assert!(
            self.chunks.front().is_none_or(|chunk| chunk[0].main > revision),
            "a total up to {revision} remains"
        );

        self.retained = retained;
        let mut garbage = self.before;
        garbage.sub(retained);
        garbage
    }
}
