//! `History`: which of a cluster's histories a data directory holds.

use detcd_raft::{Anchor, Index, Lineage, Stamp, Term, TermStart};
use detcd_state::apply::lineage::lineage_after;
use detcd_state::apply::recorded_lineage;
use detcd_storage::Salvage;
use serde::{Deserialize, Serialize};

/// The lineage of a directory's committed entries, in a form that a saved report can hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct History {
    pub(super) origin: Option<String>,
    /// The first index, number and stamp of each known term.
    pub(super) terms: Vec<(Index, Term, Stamp)>,
    /// The last committed entry.
    pub(super) index: Index,
    pub(super) term: Term,
}

impl History {
    /// The history up to the last intact entry that is known to be committed.
    pub(super) fn of(found: &Salvage) -> History {
        let checkpoint = found.checkpoint.as_ref();
        let stored = checkpoint.and_then(|manifest| recorded_lineage(&manifest.sections));
        let base = checkpoint.map_or((0, 0), |it| (it.applied_index, it.applied_term));
        let (_, base_term) = base;

        let committed = found.entries.iter().take_while(|entry| entry.index <= found.commit());
        let (index, term) = committed.clone().last().map_or(base, |last| (last.index, last.term));
        let lineage = lineage_after(stored.unwrap_or_default(), base_term, committed);
        History {
            origin: lineage.origin.map(|origin| origin.to_string()),
            terms: lineage.terms().map(|start| (start.index, start.term, start.stamp)).collect(),
            index,
            term,
        }
    }

    /// Whether no log can have committed both histories.
    pub(super) fn contradicts(&self, other: &History) -> bool {
        let own = self.anchor();
        let theirs = other.anchor();
        self.lineage().contradicts(own, theirs) || other.lineage().contradicts(theirs, own)
    }

    /// Whether stamps prove that one history is a prefix of the other.
    pub(super) fn is_same_as(&self, other: &History) -> bool {
        let index = self.index.min(other.index);
        let start = self.lineage().term_at(index);
        start.is_some_and(|start| start.stamp != 0) && start == other.lineage().term_at(index)
    }

    /// The last entry that both histories are known to have.
    pub(super) fn last_shared(&self, other: &History) -> Option<Index> {
        // Terms without stamps can look the same and differ, which the origins may show.
        let shared = self.lineage().last_shared(self.index, &other.lineage(), other.index);
        shared.filter(|shared| *shared < self.index.min(other.index))
    }

    fn anchor(&self) -> Anchor {
        self.lineage().anchor(self.index, self.term)
    }

    /// A malformed lineage counts as unknown.
    fn lineage(&self) -> Lineage {
        let origin = self.origin.as_ref().and_then(|origin| origin.parse().ok());
        let terms = self.terms.iter().map(|&(index, term, stamp)| TermStart { index, term, stamp });
        Lineage::new(origin, terms.collect()).unwrap_or_default()
    }
}
