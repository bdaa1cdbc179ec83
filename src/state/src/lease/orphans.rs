//! `Orphans`: the keys that have a lease ID but are not attached to a lease.

use super::attachment_bytes;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

/// The live keys whose record has a lease ID but which are not attached, grouped by that ID.
///
/// A put never creates an orphan, but like etcd, a restore keeps the keys of a lease that is
/// missing from the backup. The orphans follow from the records and the attachments, so they are
/// the same on every member, and are neither saved nor hashed.
#[derive(Debug, Default)]
pub(super) struct Orphans {
    /// Invariant: no set is empty.
    pub(super) by_lease: BTreeMap<i64, BTreeSet<Bytes>>,
    memory_bytes: usize,
}

impl Orphans {
    pub(super) fn insert(&mut self, key: Bytes, id: i64) {
        self.memory_bytes += attachment_bytes(&key, 0);
        self.by_lease.entry(id).or_default().insert(key);
    }

    /// Removes a key, if it is an orphan with this lease ID.
    pub(super) fn remove(&mut self, key: &Bytes, id: i64) {
        let Some(keys) = self.by_lease.get_mut(&id) else { return };
        if keys.remove(key) {
            self.memory_bytes -= attachment_bytes(key, 0);
        }
        if keys.is_empty() {
            self.by_lease.remove(&id);
        }
    }

    /// Removes and returns all orphans with this lease ID.
    pub(super) fn take(&mut self, id: i64) -> BTreeSet<Bytes> {
        let keys = self.by_lease.remove(&id).unwrap_or_default();
        self.memory_bytes -= keys.iter().map(|key| attachment_bytes(key, 0)).sum::<usize>();
        keys
    }

    /// The lease IDs that have orphans.
    pub(super) fn lease_ids(&self) -> Vec<i64> {
        self.by_lease.keys().copied().collect()
    }

    /// The first orphan with this lease ID at or after `from`.
    pub(super) fn first_from(&self, id: i64, from: &[u8]) -> Option<&Bytes> {
        self.by_lease.get(&id)?.range::<[u8], _>((Included(from), Unbounded)).next()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}
