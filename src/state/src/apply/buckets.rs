//! Converts the state machine to and from etcd's database, for backups and for migration from etcd.
//!
//! The layout is that of etcd 3.5, which later releases accept and migrate. It has ten buckets:
//! `key` has a record for every revision, and the others are small. The details are from etcd's
//! `server/storage/schema`.

use super::machine::StateMachine;
use crate::alarm::Alarms;
use crate::auth::stored::{StoredAuth, StoredItem};
use crate::auth::users::AuthStore;
use crate::counter::{COUNTER_MAX, is_counter, is_sub_revision};
use crate::lease::{Grant, Lessor};
use crate::membership::Members;
use crate::mvcc::record::{Record, RecordRef, Value, is_bump};
use crate::mvcc::revision::{Revision, stored_key};
use bytes::Bytes;
use detcd_proto::LeaseId;
use detcd_proto::authpb::{Role, permission};
use detcd_proto::etcdserverpb::{AlarmMember, AlarmType};
use detcd_proto::leasepb::Lease;
use detcd_proto::mvccpb::KeyValue;
use prost::encoding::WireType;
use prost::{DecodeError, Message};
use serde::Serialize;
use std::time::Duration;

/// The bucket that holds the key-value records.
pub const KEY: &str = "key";
/// The bucket that holds the log position and the compact revision.
pub const META: &str = "meta";
/// The cluster version written to backups. A restored cluster renegotiates its version, with this
/// as the minimum.
const CLUSTER_VERSION: &str = "3.5.0";
/// Keys of `meta` that differ between members with equal data. etcd's own hash ignores them too.
const NOT_HASHED: [&[u8]; 4] = [b"consistent_index", b"term", b"confState", b"storageVersion"];

/// An invalid item in etcd's database.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum BucketError {
    /// A key in the `key` bucket is not an encoded revision.
    #[error("key {0:x?} is not a revision")]
    RecordKey(Vec<u8>),
    /// The revision of a record is out of range.
    #[error("invalid revision {main}.{sub}")]
    RecordRevision {
        /// The revision that the record is stored under.
        main: i64,
        /// The position of the record within that revision.
        sub: i64,
    },
    /// A record is not an encoded `KeyValue`.
    #[error("revision {main}.{sub}: {error}")]
    RecordEncoding {
        /// The revision that the record is stored under.
        main: i64,
        /// The position of the record within that revision.
        sub: i64,
        /// The protobuf decoding error.
        error: DecodeError,
    },
    /// The fields of a record contradict the revision that it is stored under.
    #[error(
        "revision {main}.{sub}: inconsistent metadata: create {create_revision}, mod \
         {mod_revision}, version {version}"
    )]
    RecordFields {
        /// The revision that the record is stored under.
        main: i64,
        /// The position of the record within that revision.
        sub: i64,
        /// The revision that created the key, according to the record.
        create_revision: i64,
        /// The revision of the change, which must equal `main`.
        mod_revision: i64,
        /// The number of puts since the key was created.
        version: i64,
    },
    /// An alarm can't be decoded.
    #[error("alarm: {0}")]
    AlarmEncoding(DecodeError),
    /// An alarm has an unknown type.
    #[error("unknown alarm {0}")]
    UnknownAlarm(i32),
    /// The value of this key in the `meta` bucket is truncated.
    #[error("meta: {0:?} is truncated")]
    TruncatedMeta(Bytes),
    /// The compact revision or the log index is out of range.
    #[error("meta: {0} is too high for a revision or an index")]
    Counter(u64),
    /// The users and roles can't be decoded.
    #[error("users and roles: {0}")]
    Auth(String),
    /// A value that should be a number is not eight bytes long.
    #[error("{0:x?} is not a number")]
    NotANumber(Vec<u8>),
    /// A lease can't be decoded.
    #[error("lease {key:x?}: {error}")]
    LeaseEncoding {
        /// The key in the `lease` bucket.
        key: Vec<u8>,
        /// The protobuf decoding error.
        error: DecodeError,
    },
    /// A lease is stored under a key other than its ID.
    #[error("lease {:x} is stored under the wrong key {key:x?}", LeaseId(*.id))]
    LeaseKey {
        /// The ID in the lease's value.
        id: i64,
        /// The key in the `lease` bucket.
        key: Vec<u8>,
    },
    /// The lessor rejected a lease grant.
    #[error("cannot restore lease {:x}: {error}", LeaseId(*.id))]
    LeaseRejected {
        /// The ID in the lease's value.
        id: i64,
        /// The error returned by the lessor.
        error: detcd_proto::Error,
    },
}

/// One of the small buckets, with its items in ascending order.
pub struct SmallBucket {
    /// The bucket name in etcd's database.
    pub name: &'static str,
    /// Key-value pairs.
    pub items: Vec<(Bytes, Bytes)>,
}

impl SmallBucket {
    /// Whether an item is included in the whole-database hash.
    pub fn is_hashed(&self, key: &[u8]) -> bool {
        self.name != META || !NOT_HASHED.contains(&key)
    }
}

/// A member as etcd's database stores it, in JSON.
#[derive(Serialize)]
struct MemberJson<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

/// Raft's configuration as etcd's database stores it, in JSON.
#[derive(Serialize)]
struct ConfStateJson {
    voters: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    auto_leave: bool,
}

/// Returns all buckets except `key`, sorted by name.
pub fn small_buckets(state: &StateMachine) -> Vec<SmallBucket> {
    let alarms = state.alarms.list(AlarmType::None).into_iter();
    let alarms = alarms.map(|alarm| (Bytes::from(alarm.encode_to_vec()), Bytes::new()));
    let version = (text("clusterVersion"), text(CLUSTER_VERSION));

    let StoredAuth { auth, users, roles } = state.auth.to_stored();
    let mut auth = auth_items(auth);
    // An auth store that was never changed stores nothing, and is at revision 1.
    if auth.is_empty() {
        auth.push((text("authRevision"), encode_u64(1)));
    }

    let mut buckets = vec![
        SmallBucket { name: "alarm", items: alarms.collect() },
        SmallBucket { name: "auth", items: auth },
        SmallBucket { name: "authRoles", items: auth_items(roles) },
        SmallBucket { name: "authUsers", items: auth_items(users) },
        SmallBucket { name: "cluster", items: vec![version] },
        SmallBucket { name: "lease", items: leases(&state.lessor) },
        SmallBucket { name: "members", items: members(&state.members) },
        SmallBucket { name: "members_removed", items: removed(&state.members) },
        SmallBucket { name: META, items: meta(state) },
    ];
    for bucket in &mut buckets {
        bucket.items.sort();
    }
    buckets
}

fn text(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn encode_u64(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn auth_items(items: Vec<StoredItem>) -> Vec<(Bytes, Bytes)> {
    items.into_iter().map(|item| (item.key, item.value)).collect()
}

/// Builds the `lease` bucket.
fn leases(lessor: &Lessor) -> Vec<(Bytes, Bytes)> {
    let mut items = Vec::new();
    for (id, ttl) in lessor.grants() {
        let key = Bytes::copy_from_slice(&id.to_be_bytes());
        // etcd would renew the lease only to a nonzero `remaining_ttl`, but report the full TTL.
        let lease = Lease { id, ttl, remaining_ttl: 0 };
        items.push((key, Bytes::from(lease.encode_to_vec())));
    }
    items
}

/// Builds the `members` bucket.
fn members(members: &Members) -> Vec<(Bytes, Bytes)> {
    let mut items = Vec::new();
    for member in members.iter() {
        let json = MemberJson {
            id: member.id,
            peer_urls: &member.peer_urls,
            is_learner: member.is_learner,
            name: &member.name,
            client_urls: &member.client_urls,
        };
        items.push((Bytes::from(format!("{:x}", member.id)), to_json(&json)));
    }
    items
}

/// Builds the `members_removed` bucket.
fn removed(members: &Members) -> Vec<(Bytes, Bytes)> {
    members.removed().map(|id| (Bytes::from(format!("{id:x}")), text("removed"))).collect()
}

/// Builds the `meta` bucket, which holds the Raft log position and the compact revision.
fn meta(state: &StateMachine) -> Vec<(Bytes, Bytes)> {
    let conf_state = ConfStateJson {
        voters: state.members.voters(),
        learners: state.members.learners(),
        auto_leave: false,
    };
    let applied = state.applied();
    let mut items = vec![
        (text("consistent_index"), encode_u64(applied.index)),
        (text("term"), encode_u64(applied.term)),
        (text("confState"), to_json(&conf_state)),
    ];

    let compacted = state.store.compact_revision();
    if compacted >= 0 {
        let (key, len) = stored_key(compacted, 0, false);
        for name in ["scheduledCompactRev", "finishedCompactRev"] {
            items.push((text(name), Bytes::copy_from_slice(&key[..len])));
        }
    }
    items
}

fn to_json(value: &impl Serialize) -> Bytes {
    Bytes::from(serde_json::to_vec(value).expect("the value is serializable"))
}

/// Returns a record's key in the `key` bucket, as a buffer and its used length.
pub fn record_key(revision: Revision, tombstone: bool) -> ([u8; 18], usize) {
    let sub = u64::try_from(revision.sub).expect("sub-revisions are non-negative");
    stored_key(revision.main, sub, tombstone)
}

/// The key of the empty item that stores a `revision` beyond both the `last` record and the
/// compaction, as after a jump. etcd's tools store a bumped revision in the same way.
pub fn revision_marker(revision: i64, last: i64, compacted: i64) -> Option<Bytes> {
    if last.max(compacted).max(1) >= revision {
        return None;
    }
    let (key, len) = stored_key(revision, 0, false);
    Some(Bytes::copy_from_slice(&key[..len]))
}

/// Writes the part of a record's encoded `KeyValue` that comes before the value's bytes. The
/// placeholder record of a restore with `--bump-revision` has no fields.
pub fn put_record_head(record: &RecordRef, out: &mut Vec<u8>) {
    if is_bump(record.key, record.value, record.tombstone) {
        return;
    }

    // The tags are the field numbers of `KeyValue`. Protobuf omits fields that are empty or 0.
    if !record.key.is_empty() {
        prost::encoding::encode_key(1, WireType::LengthDelimited, out);
        prost::encoding::encode_varint(record.key.len() as u64, out);
        out.extend_from_slice(record.key);
    }
    for (tag, number) in
        [(2, record.create_revision), (3, mod_revision(record)), (4, record.version)]
    {
        if number != 0 {
            prost::encoding::int64::encode(tag, &number, out);
        }
    }
    if !record.value.is_empty() {
        prost::encoding::encode_key(5, WireType::LengthDelimited, out);
        prost::encoding::encode_varint(record.value.len() as u64, out);
    }
}

/// Writes the part of the encoded `KeyValue` that comes after the value's bytes.
pub fn put_record_tail(lease: i64, out: &mut Vec<u8>) {
    if lease != 0 {
        prost::encoding::int64::encode(6, &lease, out);
    }
}

/// The length of the whole encoded `KeyValue`; 0 for the placeholder record of a restore with
/// `--bump-revision`. The literals are the field numbers of `KeyValue`.
pub fn record_value_len(record: &RecordRef) -> usize {
    if is_bump(record.key, record.value, record.tombstone) {
        return 0;
    }

    bytes_field_len(record.key.len())
        + int64_field_len(2, record.create_revision)
        + int64_field_len(3, mod_revision(record))
        + int64_field_len(4, record.version)
        + bytes_field_len(record.value.len())
        + int64_field_len(6, record.lease)
}

/// The encoded length of a protobuf integer field, which is omitted if it is 0.
fn int64_field_len(tag: u32, number: i64) -> usize {
    if number == 0 { 0 } else { prost::encoding::int64::encoded_len(tag, &number) }
}

/// The encoded length of a protobuf field of `len` bytes with a one-byte tag.
fn bytes_field_len(len: usize) -> usize {
    if len == 0 { 0 } else { 1 + prost::length_delimiter_len(len) + len }
}

fn mod_revision(record: &RecordRef) -> i64 {
    if record.tombstone { 0 } else { record.revision.main }
}

/// Decodes an item from the `key` bucket.
///
/// # Errors
///
/// Fails if the key is not a revision, or the value is not a `KeyValue` at that revision.
pub fn decode_record(key: &[u8], value: &Bytes) -> Result<Record, BucketError> {
    // The key is 8 bytes of main revision, '_', 8 bytes of sub revision, and 't' if deleted.
    let tombstone = key.len() == 18 && key[17] == b't';
    if !(key.len() == 17 || tombstone) || key[8] != b'_' {
        return Err(BucketError::RecordKey(key.to_vec()));
    }
    let main = i64::from_be_bytes(key[..8].try_into().expect("eight bytes"));
    let sub = i64::from_be_bytes(key[9..17].try_into().expect("eight bytes"));
    if !(1..=COUNTER_MAX).contains(&main) || !is_sub_revision(sub) {
        return Err(BucketError::RecordRevision { main, sub });
    }

    let kv = KeyValue::decode(value.clone()).map_err(|error| BucketError::RecordEncoding {
        main,
        sub,
        error,
    })?;
    let key_only = Record {
        revision: Revision::new(main, sub),
        tombstone,
        key: kv.key,
        create_revision: 0,
        version: 0,
        lease: 0,
        value: Value::Resident(Bytes::new()),
    };
    if tombstone {
        return Ok(key_only);
    }
    if value.is_empty() {
        // etcd writes an empty record for a restore with `--bump-revision`, and includes it in all
        // later hashes. It is kept as a put of the empty key.
        return Ok(Record { create_revision: main, version: 1, ..key_only });
    }

    let KeyValue { create_revision, mod_revision, version, lease, .. } = kv;
    let has_version = (1..=COUNTER_MAX).contains(&version);
    if mod_revision != main || !has_version || !(1..=main).contains(&create_revision) {
        return Err(BucketError::RecordFields {
            main,
            sub,
            create_revision,
            mod_revision,
            version,
        });
    }
    Ok(Record { create_revision, version, lease, value: Value::Resident(kv.value), ..key_only })
}

/// The state that a restore reads from a database's small buckets. Membership is not restored.
#[derive(Default)]
pub struct Decoded {
    /// The compact revision, or -1. For an unfinished compaction, this is the scheduled revision.
    pub compact_revision: i64,
    /// The raised alarms.
    pub alarms: Alarms,
    /// Users and roles.
    pub auth: StoredAuth,
    /// The ID, granted TTL and remaining TTL of each lease.
    pub leases: Vec<Lease>,
    /// The last log entry that the database contains.
    pub consistent_index: u64,
}

impl Decoded {
    /// The contents of an empty database.
    pub fn new() -> Decoded {
        Decoded { compact_revision: -1, ..Decoded::default() }
    }

    /// Adds an item of any bucket except `key`.
    ///
    /// # Errors
    ///
    /// Fails if a lease, an alarm or a `meta` item can't be decoded.
    pub fn take(&mut self, bucket: &[u8], key: Bytes, value: Bytes) -> Result<(), BucketError> {
        match bucket {
            b"lease" => self.leases.push(decode_lease(&key, value)?),
            b"alarm" => {
                let alarm = AlarmMember::decode(key).map_err(BucketError::AlarmEncoding)?;
                let kind = AlarmType::try_from(alarm.alarm)
                    .map_err(|_| BucketError::UnknownAlarm(alarm.alarm))?;
                self.alarms.activate(alarm.member_id, kind);
            }
            b"auth" => self.auth.auth.push(StoredItem { key, value }),
            b"authUsers" => self.auth.users.push(StoredItem { key, value }),
            b"authRoles" => {
                let value = without_unknown_permissions(value);
                self.auth.roles.push(StoredItem { key, value });
            }
            b"meta" if key == "consistent_index" => self.consistent_index = decode_counter(&value)?,
            b"meta" if key == "scheduledCompactRev" || key == "finishedCompactRev" => {
                let main = decode_counter(value.get(..8).ok_or(BucketError::TruncatedMeta(key))?)?;
                self.compact_revision = self.compact_revision.max(main.cast_signed());
            }
            // The old cluster's membership and version are not restored.
            _ => {}
        }
        Ok(())
    }

    /// The auth revision.
    ///
    /// # Errors
    ///
    /// Returns `BucketError::Auth` if a member would be unable to load these users and roles.
    pub fn auth_revision(&self) -> Result<u64, BucketError> {
        let auth = AuthStore::from_stored(&self.auth);
        Ok(auth.map_err(|error| BucketError::Auth(error.to_string()))?.revision())
    }

    /// Builds a lessor that holds the leases, with no keys attached.
    ///
    /// # Errors
    ///
    /// Returns `BucketError::LeaseRejected` if a lease can't be granted.
    pub fn lessor(&self) -> Result<Lessor, BucketError> {
        // The lowest possible minimum TTL: one second.
        let mut lessor = Lessor::new(1);
        for lease in &self.leases {
            // The index is 0 because no entry of the new log granted these leases.
            let grant = Grant { id: lease.id, index: 0 };
            lessor
                .grant(grant, lease.ttl, Duration::ZERO)
                .map_err(|error| BucketError::LeaseRejected { id: lease.id, error })?;
            lessor.checkpoint(grant, lease.remaining_ttl);
        }
        Ok(lessor)
    }
}

fn decode_lease(key: &[u8], value: Bytes) -> Result<Lease, BucketError> {
    let lease = Lease::decode(value)
        .map_err(|error| BucketError::LeaseEncoding { key: key.to_vec(), error })?;
    if key != lease.id.to_be_bytes() {
        return Err(BucketError::LeaseKey { id: lease.id, key: key.to_vec() });
    }
    Ok(lease)
}

/// Removes the permissions of unknown types from an encoded role. etcd stores them but grants
/// nothing for them, whereas `AuthStore` would treat them as read-write.
fn without_unknown_permissions(encoded: Bytes) -> Bytes {
    // `Decoded::auth_revision` reports an invalid role.
    let Ok(mut role) = Role::decode(encoded.clone()) else { return encoded };

    let count = role.key_permission.len();
    role.key_permission.retain(|it| permission::Type::try_from(it.perm_type).is_ok());
    if role.key_permission.len() == count { encoded } else { role.encode_to_vec().into() }
}

fn decode_counter(value: &[u8]) -> Result<u64, BucketError> {
    let bytes = value.try_into().map_err(|_| BucketError::NotANumber(value.to_vec()))?;
    let number = u64::from_be_bytes(bytes);
    if is_counter(number) { Ok(number) } else { Err(BucketError::Counter(number)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::authpb::Permission;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn record_round_trips_with_predicted_length(
            main in 1..=COUNTER_MAX, sub in 0..u32::MAX, tombstone: bool,
            key in prop::collection::vec(any::<u8>(), 1..9),
            numbers in (1..=COUNTER_MAX, 1..=COUNTER_MAX, any::<i64>()),
            value in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            let or_zero = |number: i64| if tombstone { 0 } else { number };
            let value = Bytes::from(if tombstone { Vec::new() } else { value });
            let record = Record {
                revision: Revision::new(main, i64::from(sub)),
                tombstone,
                key: Bytes::from(key),
                create_revision: or_zero(numbers.0.min(main)),
                version: or_zero(numbers.1),
                lease: or_zero(numbers.2),
                value: Value::Resident(value.clone()),
            };
            let shown = RecordRef {
                revision: record.revision,
                tombstone,
                key: &record.key,
                create_revision: record.create_revision,
                version: record.version,
                lease: record.lease,
                value: &record.value,
            };
            let mut stored = Vec::new();
            put_record_head(&shown, &mut stored);
            stored.extend_from_slice(&value);
            put_record_tail(record.lease, &mut stored);
            prop_assert_eq!(stored.len(), record_value_len(&shown));

            let (key, len) = record_key(record.revision, tombstone);
            prop_assert_eq!(decode_record(&key[..len], &stored.into()), Ok(record));
        }

        #[test]
        fn mutated_item_does_not_cause_a_panic(
            (bucket, key, value) in prop::sample::select(valid_items()),
            edits in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..3),
            cut: prop::sample::Index,
        ) {
            prop_assert_eq!(decode_item(bucket, &key, &value), Ok(()));

            let mut item = [&key[..], &value].concat();
            for (index, byte) in edits {
                *index.get_mut(&mut item) = byte;
            }
            let (key, value) = item.split_at(key.len());

            // The results do not matter, as long as decoding does not panic.
            drop(decode_item(bucket, key, value));
            drop(decode_item(bucket, &key[..cut.index(key.len())], value));
            drop(decode_item(bucket, key, &value[..cut.index(value.len() + 1)]));
        }
    }

    /// The bucket, key and value of several kinds of item.
    fn valid_items() -> Vec<(&'static str, Vec<u8>, Vec<u8>)> {
        let (revision, len) = stored_key(5, 0, false);
        let kv = KeyValue {
            key: text("k"),
            create_revision: 2,
            mod_revision: 5,
            version: 2,
            ..KeyValue::default()
        };
        let lease = Lease { id: 7, ttl: 60, ..Lease::default() };
        let alarm = AlarmMember { member_id: 1, alarm: AlarmType::Nospace.into() };
        vec![
            ("key", revision[..len].to_vec(), kv.encode_to_vec()),
            ("lease", encode_u64(7).to_vec(), lease.encode_to_vec()),
            ("alarm", alarm.encode_to_vec(), Vec::new()),
            ("auth", b"authRevision".to_vec(), encode_u64(3).to_vec()),
            ("meta", b"consistent_index".to_vec(), encode_u64(9).to_vec()),
            ("meta", b"finishedCompactRev".to_vec(), revision[..len].to_vec()),
        ]
    }

    /// Decodes an item as a restore does.
    fn decode_item(bucket: &str, key: &[u8], value: &[u8]) -> Result<(), BucketError> {
        let value = Bytes::copy_from_slice(value);
        if bucket == KEY {
            return decode_record(key, &value).map(drop);
        }

        let mut decoded = Decoded::new();
        decoded.take(bucket.as_bytes(), Bytes::copy_from_slice(key), value)?;
        decoded.lessor()?;
        decoded.auth_revision().map(drop)
    }

    #[test]
    fn backup_gives_a_checkpointed_lease_its_full_ttl() {
        let grant = Grant { id: 7, index: 1 };
        let mut lessor = Lessor::new(1);
        lessor.grant(grant, 600, Duration::ZERO).unwrap();
        lessor.checkpoint(grant, 20);

        let (key, value) = leases(&lessor).remove(0);

        assert_eq!(decode_lease(&key, value), Ok(Lease { id: 7, ttl: 600, remaining_ttl: 0 }));
    }

    #[test]
    fn restore_drops_permissions_of_unknown_types() {
        let on_key = |perm_type| Permission { perm_type, key: text("k"), ..Permission::default() };
        let role_with = |key_permission| Role { name: text("app"), key_permission }.encode_to_vec();
        let read = on_key(permission::Type::Read.into());
        let from_etcd = role_with(vec![on_key(3), read.clone(), on_key(-1)]);

        let mut decoded = Decoded::new();
        decoded.take(b"authRoles", text("app"), from_etcd.into()).unwrap();

        assert_eq!(decoded.auth.roles[0].value, role_with(vec![read]));
    }

    #[test]
    fn invalid_record_error_includes_revision() {
        let kv = |mod_revision, version| KeyValue {
            key: Bytes::from_static(b"k"),
            create_revision: 2,
            mod_revision,
            version,
            ..KeyValue::default()
        };
        let (key, len) = stored_key(5, 0, false);
        let decode = |kv: KeyValue| decode_record(&key[..len], &Bytes::from(kv.encode_to_vec()));
        assert!(decode(kv(5, 1)).is_ok());

        for wrong in
            [kv(6, 1), kv(5, 0), kv(5, i64::MAX), KeyValue { create_revision: 6, ..kv(5, 1) }]
        {
            let error = decode(wrong).unwrap_err();
            assert!(error.to_string().starts_with("revision 5.0"), "{error}");
        }
    }

    #[test]
    fn rejects_counters_that_would_overflow() {
        let (key, len) = stored_key(i64::MAX, 0, true);
        let record = decode_record(&key[..len], &Bytes::new());
        assert_eq!(record, Err(BucketError::RecordRevision { main: i64::MAX, sub: 0 }));

        let sub = i64::from(u32::MAX);
        let (key, len) = stored_key(5, u32::MAX.into(), true);
        let record = decode_record(&key[..len], &Bytes::new());
        assert_eq!(record, Err(BucketError::RecordRevision { main: 5, sub }));

        let mut decoded = Decoded::new();
        decoded.take(b"auth", text("authRevision"), encode_u64(u64::MAX)).unwrap();
        assert!(matches!(decoded.auth_revision(), Err(BucketError::Auth(_))));

        let highest = i64::MAX.unsigned_abs();
        for name in ["consistent_index", "scheduledCompactRev", "finishedCompactRev"] {
            let taken = Decoded::new().take(b"meta", text(name), encode_u64(highest));
            assert_eq!(taken, Err(BucketError::Counter(highest)), "{name}");
        }
    }
}
