//! Lease revocations that the leader has appended to its log but not yet applied.
//!
//! A follower with a faster disk may already have applied such a revocation and told its client, so
//! the leader must not renew the lease even though it still exists in the leader's state.

use detcd_env::locks::Mutex;
use detcd_raft::{Entry, EntryKind, Index};
use detcd_state::apply::request;
use std::collections::BTreeMap;
use std::ops::DerefMut;

/// The index of the last pending revocation of each lease ID.
#[derive(Default)]
pub(crate) struct PendingRevocations(Mutex<BTreeMap<i64, Index>>);

impl PendingRevocations {
    /// Records the revocations among entries that this member has appended as a leader.
    pub(crate) fn record_appended(&self, entries: &[Entry]) {
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Normal) {
            if let Some(id) = request::revoked_lease(&entry.data) {
                self.lock().insert(id, entry.index);
            }
        }
    }

    /// Forgets the revocations up to this index.
    pub(crate) fn forget(&self, up_to: Index) {
        self.lock().retain(|_, index| *index > up_to);
    }

    /// Call this before looking up the lease in the state, or while holding the state lock.
    /// Otherwise both checks may miss the revocation.
    pub(crate) fn contains(&self, id: i64) -> bool {
        self.lock().contains_key(&id)
    }

    fn lock(&self) -> impl DerefMut<Target = BTreeMap<i64, Index>> {
        self.0.lock()
    }
}
