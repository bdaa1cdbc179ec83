//! Checks the lessor's hashes, sizes and timers by recomputing them from the leases.

use super::{Lessor, TTL_SECS_MAX, attachment_bytes, attachment_hash, lease_hash};
use bytes::Bytes;

impl Lessor {
    /// Checks the invariants of [`Lessor`]. This visits every lease and every attached key.
    pub(crate) fn assert_invariants(&self) {
        let mut hash = 0_u64;
        for (&id, lease) in &self.leases {
            assert!(id != 0 && (1..=TTL_SECS_MAX).contains(&lease.ttl), "{id}: {lease:?}");
            assert!((0..=lease.ttl).contains(&lease.remaining_ttl), "{id}: {lease:?}");

            let key_hashes = lease.keys.iter().map(|key| attachment_hash(id, key));
            assert_eq!(key_hashes.fold(0, u64::wrapping_add), lease.keys_hash, "{id}: {lease:?}");
            hash = hash.wrapping_add(lease_hash(id, lease)).wrapping_add(lease.keys_hash);
        }

        assert_eq!(hash, self.hash, "lease hash mismatch");
        self.assert_sizes();

        if let Some(schedule) = &self.schedule {
            schedule.assert_invariants();
            assert!(schedule.timers.keys().all(|id| self.exists(*id)), "a timer has no lease");
            for id in self.leases.keys() {
                let may_wait = schedule.unscheduled_from.is_some_and(|from| from <= *id);
                assert!(may_wait || schedule.timers.contains_key(id), "lease {id} has no timer");
            }
        }
    }

    fn assert_sizes(&self) {
        let mut total_bytes = 0;
        for (id, lease) in &self.leases {
            let sizes = (0..).zip(&lease.keys).map(|(others, key)| attachment_bytes(key, others));
            assert_eq!(sizes.sum::<usize>(), lease.keys_bytes, "{id}: {lease:?}");
            total_bytes += lease.keys_bytes;
        }
        assert_eq!(total_bytes, self.attachment_bytes);

        let mut orphan_bytes = 0;
        for (id, keys) in &self.orphans.by_lease {
            assert!(!keys.is_empty(), "lease {id} has an empty set of orphans");
            orphan_bytes += keys.iter().map(|key| attachment_bytes(key, 0)).sum::<usize>();
        }
        assert_eq!(orphan_bytes, self.orphans.memory_bytes());
    }

    /// The attached keys and the orphans, each with its lease ID.
    pub(crate) fn leased_keys(&self) -> impl Iterator<Item = (&Bytes, i64)> {
        let attached = self.leases.iter().map(|(id, lease)| (id, &lease.keys));
        let sets = attached.chain(&self.orphans.by_lease);
        sets.flat_map(|(id, keys)| keys.iter().map(move |key| (key, *id)))
    }
}
