//! Revisions, points between them, and the key ranges in requests.

use bytes::Bytes;
use std::ops::Bound;

/// The position of a change in the order of all changes: the transaction, and the change within it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Revision {
    /// Counts the transactions that changed something. An empty store is at revision 1.
    pub main: i64,
    /// Counts changes within one transaction, from 0.
    pub sub: i64,
}

impl Revision {
    /// Change `sub` of transaction `main`.
    pub fn new(main: i64, sub: i64) -> Revision {
        Revision { main, sub }
    }

    /// `sub` as the store holds it, clamped to the range of `u32`.
    pub(super) fn clamped_sub(self) -> u32 {
        u32::try_from(self.sub.max(0)).unwrap_or(u32::MAX)
    }
}

/// A point between two changes. A reader there sees every change before it and none after it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Point {
    /// The change after the point: the transaction, and the change within it.
    pub(super) main: i64,
    pub(super) sub: u32,
}

impl Point {
    /// The point after all changes of a revision.
    pub(super) fn after(revision: i64) -> Point {
        Point { main: revision.saturating_add(1), sub: 0 }
    }

    /// The latest revision with at least one change visible at this point.
    pub(super) fn revision(self) -> i64 {
        if self.sub == 0 { self.main - 1 } else { self.main }
    }
}

/// The key under which etcd stores a record: both numbers of its revision in big-endian order,
/// followed by a `t` for a tombstone. Returns a buffer, and the length of the key in it.
pub fn stored_key(main: i64, sub: u64, tombstone: bool) -> ([u8; 18], usize) {
    let mut key = [0; 18];
    key[..8].copy_from_slice(&main.to_be_bytes());
    key[8] = b'_';
    key[9..17].copy_from_slice(&sub.to_be_bytes());
    key[17] = b't';
    (key, if tombstone { 18 } else { 17 })
}

/// The keys that `key` and `range_end` in a request stand for.
///
/// An empty `range_end` selects only `key`, and a single zero byte selects all keys at or after
/// `key`. Any other value selects the half-open interval, which is empty if its end precedes its
/// start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyRange {
    One(Bytes),
    From(Bytes),
    Between(Bytes, Bytes),
}

impl KeyRange {
    pub(crate) fn new(key: &Bytes, range_end: &Bytes) -> KeyRange {
        match range_end.as_ref() {
            [] => KeyRange::One(key.clone()),
            [0] => KeyRange::From(key.clone()),
            _ => KeyRange::Between(key.clone(), range_end.clone()),
        }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::One(one) => one == key,
            KeyRange::From(start) => start.as_ref() <= key,
            KeyRange::Between(start, end) => start.as_ref() <= key && key < end.as_ref(),
        }
    }

    /// The bounds for a visit in key order. A range that ends before it begins has equal bounds.
    pub(crate) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        match self {
            KeyRange::One(one) => (Bound::Included(one), Bound::Included(one)),
            KeyRange::From(start) => (Bound::Included(start), Bound::Unbounded),
            KeyRange::Between(start, end) if end <= start => {
                (Bound::Included(start), Bound::Excluded(start))
            }
            KeyRange::Between(start, end) => (Bound::Included(start), Bound::Excluded(end)),
        }
    }
}
