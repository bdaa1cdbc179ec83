//! The recent state hashes, so that members can compare their states at an index that all of them
//! have applied.

use detcd_env::Threshold;
use detcd_raft::Index;
use std::collections::VecDeque;

/// The number of most recent entries whose hashes are all kept.
const RECENT: Threshold = Threshold::new("hash-history/recent", 1_024, 64);
/// The hashes of older entries are kept only at multiples of this index.
const STRIDE: Threshold = Threshold::new("hash-history/stride", 256, 8);
/// How many hashes at multiples of `STRIDE` are kept. They reach back 65,536 entries.
const SPARSE: Threshold = Threshold::new("hash-history/sparse", 256, 64);

/// The state hashes after recent entries.
#[derive(Debug, Default)]
pub struct HashHistory {
    recent: VecDeque<(Index, u64)>,
    sparse: VecDeque<(Index, u64)>,
}

impl HashHistory {
    /// Records the hash after an entry. The indexes must ascend.
    pub fn record(&mut self, index: Index, hash: u64) {
        debug_assert!(self.recent.back().is_none_or(|(last, _)| *last < index), "{index} is old");

        self.recent.push_back((index, hash));
        if self.recent.len() > RECENT.get() {
            self.recent.pop_front();
        }
        if index.is_multiple_of(STRIDE.get() as Index) {
            self.sparse.push_back((index, hash));
            if self.sparse.len() > SPARSE.get() {
                self.sparse.pop_front();
            }
        }
    }

    /// Forgets all hashes, because the state was replaced.
    pub fn clear(&mut self) {
        self.recent.clear();
        self.sparse.clear();
    }

    /// The hash after the entry at `index`, if it is still known.
    pub fn at(&self, index: Index) -> Option<u64> {
        [&self.recent, &self.sparse].into_iter().find_map(|known| {
            let position = known.binary_search_by_key(&index, |(index, _)| *index).ok()?;
            let (_, hash) = known[position];
            Some(hash)
        })
    }

    /// Chooses the index for the next hash comparison, given that the previous one was at
    /// `compared`. Every member that is not far behind will retain its hash for the chosen index
    /// for several seconds.
    pub(crate) fn comparison_index(&self, compared: Index) -> Option<Index> {
        let (newest, _) = *self.recent.back()?;
        let multiple = newest - newest % STRIDE.get() as Index;

        // A busy member would forget its recent hashes before it is asked for them.
        let is_busy = newest.saturating_sub(compared) > RECENT.get() as Index / 2;
        Some(if is_busy && self.at(multiple).is_some() { multiple } else { newest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_at(index: Index) -> u64 {
        index * 3
    }

    /// The history of a member that has applied the entries from 70 to `last`.
    fn history_up_to(last: Index) -> HashHistory {
        let mut history = HashHistory::default();
        for index in 70..=last {
            history.record(index, hash_at(index));
        }
        history
    }

    #[test]
    fn keeps_all_recent_hashes_and_sparse_older_ones() {
        let history = history_up_to(10_000);

        // The last 1,024 hashes are all kept.
        assert_eq!(history.at(10_000), Some(hash_at(10_000)));
        assert_eq!(history.at(10_000 - 1_023), Some(hash_at(10_000 - 1_023)));
        assert_eq!(history.at(10_000 - 1_024), None);

        // Older hashes are kept only at round indexes, and only for a while.
        assert_eq!(history.at(256), Some(hash_at(256)));
        assert_eq!(history.at(70), None);
        assert_eq!(history_up_to(100_000).at(256), None);
    }

    #[test]
    fn comparison_index_is_rounded_down_if_many_entries_were_applied_since_the_last_one() {
        assert_eq!(history_up_to(70).comparison_index(0), Some(70));
        assert_eq!(history_up_to(10_000).comparison_index(9_900), Some(10_000));
        assert_eq!(history_up_to(10_000).comparison_index(0), Some(9_984));
    }

    #[test]
    fn empty_history_has_nothing_to_compare() {
        assert_eq!(HashHistory::default().comparison_index(0), None);

        let mut history = history_up_to(10_000);
        history.clear();
        assert_eq!(history.at(10_000), None);
        assert_eq!(history.comparison_index(0), None);
    }
}
