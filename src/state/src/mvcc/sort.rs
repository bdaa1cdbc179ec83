//! Sorts the results of a range request, and keeps only those within the limit.

use bytes::Bytes;
use std::cmp::Ordering;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum SortKey {
    Number(i64),
    Value(Bytes),
}

/// A record that may be part of the response.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    key: SortKey,
    /// The position in key order. Records with equal sort keys are returned in key order.
    position: usize,
    pub(super) revision: (i64, u32),
}

impl Candidate {
    fn bytes(&self) -> usize {
        match &self.key {
            SortKey::Number(_) => size_of::<Candidate>(),
            SortKey::Value(value) => size_of::<Candidate>() + value.len(),
        }
    }

    /// The record's value, if it was read for sorting.
    pub(super) fn into_value(self) -> Option<Bytes> {
        match self.key {
            SortKey::Number(_) => None,
            SortKey::Value(value) => Some(value),
        }
    }

    /// Creates the entry for a response that consists of a single record.
    pub(super) fn single(revision: (i64, u32)) -> Candidate {
        Candidate { key: SortKey::Number(0), position: 0, revision }
    }
}

/// Keeps the first `limit` records of those offered, or all of them if `limit` is 0.
#[derive(Clone, Debug)]
pub(super) struct Sorter {
    limit: usize,
    descending: bool,
    candidate_count: usize,
    candidates: Vec<Candidate>,
    /// The memory used by `candidates`, in bytes.
    bytes: usize,
}

impl Sorter {
    pub(super) fn new(limit: usize, descending: bool) -> Sorter {
        Sorter { limit, descending, candidate_count: 0, candidates: Vec::new(), bytes: 0 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a record, in any order. `position` is its position in key order.
    pub(super) fn offer(&mut self, key: SortKey, position: usize, revision: (i64, u32)) {
        let candidate = Candidate { key, position, revision };
        self.bytes += candidate.bytes();
        self.candidates.push(candidate);
        self.candidate_count += 1;
        // Drop records only at twice the limit, so that the total work is linear in the number
        // offered.
        if self.limit > 0 && self.candidates.len() >= self.limit.saturating_mul(2).max(64) {
            self.truncate_to_limit();
        }
    }

    /// Drops all records but the first `limit` in sort order, without sorting those.
    fn truncate_to_limit(&mut self) {
        if self.limit == 0 || self.candidates.len() <= self.limit {
            return;
        }
        let descending = self.descending;
        self.candidates
            .select_nth_unstable_by(self.limit - 1, |left, right| order(left, right, descending));
        self.candidates.truncate(self.limit);
        self.bytes = self.candidates.iter().map(Candidate::bytes).sum();
    }

    /// Returns the sorted records, and whether the limit truncated them.
    pub(super) fn finish(mut self) -> (Vec<Candidate>, bool) {
        self.truncate_to_limit();
        let descending = self.descending;
        self.candidates.sort_unstable_by(|left, right| order(left, right, descending));
        let more = self.candidate_count > self.candidates.len();
        (self.candidates, more)
    }
}

fn order(left: &Candidate, right: &Candidate, descending: bool) -> Ordering {
    let by_key = if descending { right.key.cmp(&left.key) } else { left.key.cmp(&right.key) };
    by_key.then(left.position.cmp(&right.position))
}
