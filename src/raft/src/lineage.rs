//! Names for entries that stay unique when a cluster's history forks.
//!
//! Raft names an entry by its index and term. If a majority is wiped, rolled back or restored, it
//! uses those names again for other entries. Each leader therefore begins its term with a random
//! entry, whose hash is the term's [`Stamp`], and a [`Lineage`] remembers the stamps through
//! compaction. The `fork` module has the rules that use them.

use std::cmp::Ordering;
use std::collections::VecDeque;

use crate::message::{Anchor, Entry, EntryKind, Index, Term};
use crate::stamp::{Origin, Stamp, stamp_of, stamps_differ};

/// The number of terms that a lineage keeps. Nothing is known about the entries of older ones.
const TERMS_MAX: usize = 10_000;

/// Whether a snapshot continues a member's committed log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Continuity {
    /// It does, or the member has applied nothing that could be lost.
    Continues,
    /// The snapshot's lineage does not reach back far enough to tell.
    Unknown,
    /// The snapshot belongs to another history.
    Forked,
}

/// The first entry of a term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TermStart {
    /// The entry's index.
    pub index: Index,
    /// The term.
    pub term: Term,
    /// The term's stamp.
    pub stamp: Stamp,
}

/// The term and stamp of each entry of a log, including the compacted ones.
///
/// Invariant: the terms are in ascending order of index and number. They may lack the beginning of
/// the log, but have no gaps, and the last one is that of the log's last entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    /// How the history began, if that is known.
    pub origin: Option<Origin>,
    terms: VecDeque<TermStart>,
}

impl Lineage {
    /// Rebuilds a stored lineage. Returns `None` unless `terms` are in ascending order.
    pub fn new(origin: Option<Origin>, terms: Vec<TermStart>) -> Option<Lineage> {
        let is_sorted =
            terms.is_sorted_by(|one, next| one.index < next.index && one.term < next.term);
        is_sorted.then(|| Lineage { origin, terms: terms.into() })
    }

    /// What a run of consecutive entries shows of its log's lineage.
    pub fn of_entries<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Lineage {
        let mut lineage = Lineage::default();
        let mut previous_term = None;
        for entry in entries {
            // The term of the first entry may have begun earlier, unless the log begins with it.
            let assumed = if entry.index == 1 { 0 } else { entry.term };
            lineage.record(previous_term.unwrap_or(assumed), entry);
            previous_term = Some(entry.term);
        }
        lineage
    }

    /// The known terms, oldest first.
    pub fn terms(&self) -> impl Iterator<Item = TermStart> {
        self.terms.iter().copied()
    }

    /// Records the log's next entry, which follows one of `previous_term`.
    pub fn record(&mut self, previous_term: Term, entry: &Entry) {
        if let Some(start) = TermStart::of(previous_term, entry) {
            self.push(start);
        }
    }

    /// Records the start of the log's next term.
    pub fn push(&mut self, start: TermStart) {
        if self.terms.len() >= TERMS_MAX {
            self.terms.pop_front();
        }
        self.terms.push_back(start);
    }

    /// Forgets the entries after `index`, whose term is `term`. If this lineage has another term
    /// there, it does not describe the log, and all of its terms are dropped.
    pub(crate) fn end_at(&mut self, index: Index, term: Term) {
        while self.terms.pop_back_if(|start| start.index > index).is_some() {}
        if self.terms.back().is_some_and(|start| start.term != term) {
            self.terms.clear();
        }
    }

    /// The start of the term of the entry at `index`, which must be within the log.
    pub fn term_at(&self, index: Index) -> Option<TermStart> {
        let started_count = self.terms.partition_point(|start| start.index <= index);
        Some(self.terms[started_count.checked_sub(1)?])
    }

    /// The stamp of the entry at `index`, which must be within the log.
    pub fn stamp_at(&self, index: Index) -> Option<Stamp> {
        self.term_at(index).map(|start| start.stamp)
    }

    /// Names the log's entry that has this `index` and `term`.
    pub fn anchor(&self, index: Index, term: Term) -> Anchor {
        Anchor { origin: self.origin, index, term, stamp: self.stamp_at(index) }
    }

    /// Whether no log can contain both `other` and `own`, which is an entry of this lineage.
    pub fn contradicts(&self, own: Anchor, other: Anchor) -> bool {
        if own.origin.zip(other.origin).is_some_and(|(own, other)| own.conflicts_with(other)) {
            return true;
        }
        if own.term == other.term && stamps_differ(own.stamp, other.stamp) {
            return true;
        }

        // Terms never decrease along a log.
        match other.index.cmp(&own.index) {
            Ordering::Greater => other.term < own.term,
            Ordering::Equal => other.term != own.term,
            Ordering::Less => match self.term_at(other.index) {
                Some(start) => {
                    start.term != other.term || stamps_differ(Some(start.stamp), other.stamp)
                }
                None => {
                    let oldest = self.terms.front().filter(|oldest| oldest.index <= own.index);
                    other.term > own.term || oldest.is_some_and(|oldest| other.term >= oldest.term)
                }
            },
        }
    }

    /// The last index up to which two logs are known to be identical, given their last indexes.
    pub fn last_shared(&self, last: Index, other: &Lineage, other_last: Index) -> Option<Index> {
        let shared =
            self.terms.iter().rev().find(|start| other.term_at(start.index) == Some(**start))?;
        let end_of_term = |lineage: &Lineage, last: Index| {
            let next = lineage.terms().find(|start| start.index > shared.index);
            next.map_or(last, |next| next.index - 1)
        };
        Some(end_of_term(self, last).min(end_of_term(other, other_last)))
    }
}

impl TermStart {
    /// The start of a term, if `entry` begins one because it follows an entry of `previous_term`.
    pub fn of(previous_term: Term, entry: &Entry) -> Option<TermStart> {
        if entry.term <= previous_term {
            return None;
        }
        let stamp = match entry.kind {
            EntryKind::Normal => stamp_of(&entry.data),
            // No leader wrote this entry. Members bootstrap separately, so their copies may differ.
            EntryKind::ConfChange => 0,
        };
        Some(TermStart { index: entry.index, term: entry.term, stamp })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn oldest_terms_are_forgotten() {
        let log = extended(Vec::new(), &[1; TERMS_MAX + 1], "a");
        let lineage = Lineage::of_entries(&log);
        assert_eq!(lineage.term_at(1), None);
        assert_eq!(lineage.term_at(2).map(|start| start.term), Some(2));
    }

    /// Appends one entry for each step by which the term rises. `history` makes the data unique.
    fn extended(mut log: Vec<Entry>, steps: &[Term], history: &str) -> Vec<Entry> {
        for (position, step) in steps.iter().enumerate() {
            // A fork begins with an election.
            let step = if position == 0 { (*step).max(1) } else { *step };
            let term = log.last().map_or(0, |last| last.term) + step;
            let index = log.len() as Index + 1;
            let data = Bytes::from(format!("{history}{index}"));
            log.push(Entry { term, index, kind: EntryKind::Normal, data });
        }
        log
    }

    fn anchor(log: &[Entry], lineage: &Lineage) -> Anchor {
        lineage.anchor(log.len() as Index, log.last().unwrap().term)
    }

    proptest! {
        #[test]
        fn longer_log_detects_exactly_the_forks(
            shared in prop::collection::vec(0u64..3, 1..8),
            left in prop::collection::vec(0u64..3, 0..8),
            right in prop::collection::vec(0u64..3, 0..8),
            forgotten in 0usize..8,
        ) {
            let is_forked = !left.is_empty() && !right.is_empty();
            let shared = extended(Vec::new(), &shared, "s");
            let mut logs =
                [extended(shared.clone(), &left, "l"), extended(shared.clone(), &right, "r")];
            logs.sort_by_key(Vec::len);
            let [short_log, long_log] = logs;
            let short = Lineage::of_entries(&short_log);
            let long = Lineage::of_entries(&long_log);
            let short_anchor = anchor(&short_log, &short);
            let long_anchor = anchor(&long_log, &long);

            prop_assert_eq!(long.contradicts(long_anchor, short_anchor), is_forked);
            prop_assert!(is_forked || !short.contradicts(short_anchor, long_anchor));
            let last_shared = long.last_shared(long_anchor.index, &short, short_anchor.index);
            prop_assert_eq!(last_shared, Some(shared.len() as Index));

            // A lineage that lacks its beginning may miss a fork, but never invents one.
            let partial = Lineage::of_entries(long_log.iter().skip(forgotten));
            let partial_anchor = anchor(&long_log, &partial);
            prop_assert!(is_forked || !partial.contradicts(partial_anchor, short_anchor));
            prop_assert!(is_forked || !short.contradicts(short_anchor, partial_anchor));
        }
    }
}
