//! Derives the ID of a cluster restored from a backup.
//!
//! The ID depends on the members and on the backup's logical contents, so members that were
//! restored from different data (or from none) reject each other. Clients that remember a cluster's
//! highest term, such as Patroni, see a new cluster.
//!
//! The ID does not depend on the file layout, the old membership, or compacted history that has not
//! been removed yet, because etcd's tools change these during a restore.

use detcd_proto::etcdserverpb::AlarmType;
use detcd_state::apply::buckets::Decoded;
use detcd_state::membership::{Members, cluster_id};
use detcd_state::mvcc::{Jumps, Record, Restored};
use prost::Message;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Computes the ID from the records of a backup.
///
/// The result for a restored state must never change, because the members of one cluster may be
/// restored by different versions. A test pins the ID of a known backup.
pub(crate) struct RestoredId {
    /// The compact revision of the restored store.
    compact_revision: i64,
    /// For each key that exists at that revision, the digests of the key and of its record.
    compacted: BTreeMap<u128, u128>,
    /// A running hash of the records after the compact revision, in order.
    history: Sha256,
}

impl RestoredId {
    /// `compact_revision` is the restored store's compact revision, or -1. If all records are
    /// compacted, any higher value is equivalent.
    pub(crate) fn new(compact_revision: i64) -> RestoredId {
        RestoredId { compact_revision, compacted: BTreeMap::new(), history: Sha256::new() }
    }

    /// Adds the next record, with the bytes of its value.
    pub(crate) fn push(&mut self, record: &Record, value: &[u8]) {
        let mut hash = Sha256::new();
        let Record { revision, create_revision, version, lease, .. } = *record;
        add_numbers(&mut hash, &[revision.main, revision.sub, create_revision, version, lease]);
        add_bytes(&mut hash, &record.key);
        add_bytes(&mut hash, value);

        if revision.main > self.compact_revision {
            self.history.update(hash.finalize());
            return;
        }

        // Up to the compact revision, only the last record of each existing key counts.
        let key = first_half(Sha256::new_with_prefix(&record.key));
        if record.tombstone {
            self.compacted.remove(&key);
        } else {
            self.compacted.insert(key, first_half(hash));
        }
    }

    /// Computes the cluster ID from the members, the pushed records and the rest of the backup.
    pub(crate) fn finish(
        self,
        members: &Members,
        restored: Restored,
        jumps: &Jumps,
        decoded: &Decoded,
    ) -> u64 {
        let mut hash = Sha256::new();
        hash.update(cluster_id(members.iter().map(|member| member.id)).to_be_bytes());
        add_numbers(&mut hash, &[restored.revision, restored.compact_revision]);
        hash.update(self.history.finalize());
        add_count(&mut hash, self.compacted.len());
        for digest in self.compacted.values() {
            hash.update(digest.to_be_bytes());
        }

        add_count(&mut hash, decoded.leases.len());
        for lease in &decoded.leases {
            add_numbers(&mut hash, &[lease.id, lease.ttl, lease.remaining_ttl]);
        }
        for bucket in [&decoded.auth.auth, &decoded.auth.users, &decoded.auth.roles] {
            add_count(&mut hash, bucket.len());
            for item in bucket {
                add_bytes(&mut hash, &item.key);
                add_bytes(&mut hash, &item.value);
            }
        }
        for alarm in decoded.alarms.list(AlarmType::None) {
            hash.update(alarm.member_id.to_be_bytes());
            hash.update(alarm.alarm.to_be_bytes());
        }

        // Members that disagree about a pending jump would diverge. Without jumps, this is empty.
        hash.update(jumps.encode_to_vec());
        (first_half(hash) >> 64) as u64
    }
}

fn add_numbers(hash: &mut Sha256, numbers: &[i64]) {
    for number in numbers {
        hash.update(number.to_be_bytes());
    }
}

fn add_count(hash: &mut Sha256, count: usize) {
    hash.update((count as u64).to_be_bytes());
}

fn add_bytes(hash: &mut Sha256, bytes: &[u8]) {
    add_count(hash, bytes.len());
    hash.update(bytes);
}

fn first_half(hash: Sha256) -> u128 {
    u128::from_be_bytes(hash.finalize()[..16].try_into().expect("a SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use detcd_proto::leasepb::Lease;
    use detcd_state::auth::StoredItem;
    use detcd_state::mvcc::{Revision, Value};
    use std::collections::BTreeSet;

    /// A revision, a key, and a value. The empty value stands for a delete.
    type Write = (i64, &'static str, &'static str);

    const WRITES: [Write; 5] =
        [(2, "a", "1"), (3, "b", "1"), (4, "a", "2"), (5, "b", ""), (6, "a", "3")];

    fn id(writes: &[Write], compact_revision: i64, token: &str, decoded: &Decoded) -> u64 {
        let mut id = RestoredId::new(compact_revision);
        for (main, key, value) in writes {
            let record = Record {
                revision: Revision::new(*main, 0),
                tombstone: value.is_empty(),
                key: Bytes::from_static(key.as_bytes()),
                create_revision: 0,
                version: i64::from(!value.is_empty()),
                lease: 0,
                value: Value::Resident(Bytes::new()),
            };
            id.push(&record, value.as_bytes());
        }
        let members = Members::bootstrap(&[("m".into(), vec!["http://m:2380".into()])], token);
        id.finish(&members, Restored { revision: 6, compact_revision }, &Jumps::default(), decoded)
    }

    #[test]
    fn id_is_independent_of_compaction_progress() {
        // A compaction at 5 has removed the first few records, but always keeps revision 4.
        let ids = [0, 1, 2, 4].map(|removed| {
            let is_left = |(at, write): &(usize, Write)| *at >= removed || write.0 == 4;
            let left = WRITES.into_iter().enumerate().filter(is_left).map(|(_, write)| write);
            id(&left.collect::<Vec<_>>(), 5, "t", &Decoded::new())
        });
        // The ID must also remain stable across versions.
        assert_eq!(ids, [0xc2e0_5ac5_0a0b_0246; 4], "{ids:x?}");
    }

    #[test]
    fn id_depends_on_all_client_visible_state() {
        let changed = |at: usize, write: Write| {
            let mut writes = WRITES;
            writes[at] = write;
            id(&writes, 5, "t", &Decoded::new())
        };
        let with = |change: fn(&mut Decoded)| {
            let mut decoded = Decoded::new();
            change(&mut decoded);
            id(&WRITES, 5, "t", &decoded)
        };
        let ids = [
            with(|_| {}),
            with(|all| all.leases.push(Lease { id: 1, ttl: 5, remaining_ttl: 0 })),
            with(|all| all.auth.users.push(StoredItem::default())),
            with(|all| all.auth.roles.push(StoredItem::default())),
            with(|all| _ = all.alarms.activate(1, AlarmType::Nospace)),
            changed(2, (4, "a", "other")),
            changed(3, (5, "b", "kept")),
            changed(4, (6, "a", "other")),
            id(&WRITES, 4, "t", &Decoded::new()),
            id(&WRITES, 5, "another token", &Decoded::new()),
        ];
        assert_eq!(BTreeSet::from(ids).len(), ids.len(), "{ids:x?}");
    }
}
