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
pub(super) struct Picked {
    key: SortKey,
    /// The position in key order. Records with equal sort keys are returned in key order.
    position: u64,
    pub(super) revision: (i64, u32),
}

impl Picked {
    fn bytes(&self) -> usize {
        match &self.key {
            SortKey::Number(_) => size_of::<Picked>(),
            SortKey::Value(value) => size_of::<Picked>() + value.len(),
        }
    }

    /// Creates the entry for a response that consists of a single record.
    pub(super) fn alone(revision: (i64, u32)) -> Picked {
        Picked { key: SortKey::Number(0), position: 0, revision }
    }
}

/// Keeps the first `limit` records of those offered, or all of them if `limit` is 0.
#[derive(Clone, Debug)]
pub(super) struct Sorter {
    limit: usize,
    descending: bool,
    offered: u64,
    kept: Vec<Picked>,
    /// The memory used by `kept`, in bytes.
    bytes: usize,
}

impl Sorter {
    pub(super) fn new(limit: usize, descending: bool) -> Sorter {
        Sorter { limit, descending, offered: 0, kept: Vec::new(), bytes: 0 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of records offered.
    pub(super) fn offered(&self) -> u64 {
        self.offered
    }

    pub(super) fn offer(&mut self, key: SortKey, revision: (i64, u32)) {
        let picked = Picked { key, position: self.offered, revision };
        self.bytes += picked.bytes();
        self.kept.push(picked);
        self.offered += 1;
        // Drop records only at twice the limit, so that the total work is linear in the number
        // offered.
        if self.limit > 0 && self.kept.len() >= self.limit.saturating_mul(2).max(64) {
            self.drop_rest();
        }
    }

    /// Drops all records but the first `limit` in sort order, without sorting those.
    fn drop_rest(&mut self) {
        if self.limit == 0 || self.kept.len() <= self.limit {
            return;
        }
        let descending = self.descending;
        self.kept
            .select_nth_unstable_by(self.limit - 1, |left, right| order(left, right, descending));
        self.kept.truncate(self.limit);
        self.bytes = self.kept.iter().map(Picked::bytes).sum();
    }

    /// Returns the sorted records, and whether the limit truncated them.
    pub(super) fn finish(mut self) -> (Vec<Picked>, bool) {
        self.drop_rest();
        let descending = self.descending;
        self.kept.sort_unstable_by(|left, right| order(left, right, descending));
        let more = self.offered > self.kept.len() as u64;
        (self.kept, more)
    }
}

fn order(left: &Picked, right: &Picked, descending: bool) -> Ordering {
    let by_key = if descending { right.key.cmp(&left.key) } else { left.key.cmp(&right.key) };
    by_key.then(left.position.cmp(&right.position))
}
