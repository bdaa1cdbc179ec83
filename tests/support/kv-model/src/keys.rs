//! The reference model of etcd's KV semantics: ranges, puts, deletes and transactions.
//!
//! The simulator, the history checker, and the store's property tests and fuzz target all compute
//! their expected responses with [`Keys`]. It shares no code with the store, and the Go model in
//! `tests/external/porcupine` cross-checks it. Leases and the compact revision are tracked by the
//! caller, and responses have no headers.

use bytes::Bytes;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ResponseOp, TxnRequest, TxnResponse, request_op, response_op,
};
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::mvccpb::{Event, KeyValue};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The revisions that can be read.
#[derive(Clone, Copy, Debug)]
pub struct Revisions {
    /// The revision of the last compaction.
    pub compacted: i64,
    /// The current revision.
    pub newest: i64,
}

impl Revisions {
    /// The error of a read at `revision`, if that is in the future or compacted.
    pub fn rejection(self, revision: i64) -> Option<Error> {
        if revision > self.newest {
            return Some(Error::FutureRevision);
        }
        if revision > 0 && revision < self.compacted {
            return Some(Error::Compacted);
        }
        None
    }
}

/// Whether a key is in a range. As in etcd, an empty `end` means only `start`, and `[0]` means all
/// keys from `start` on.
pub fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}

/// A keyspace with its full history, which is never compacted. It starts empty, at revision 1.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// The history of each key, oldest first. A record with `version == 0` is a tombstone.
    pub versions: BTreeMap<Bytes, Vec<KeyValue>>,
    /// All changes in order, with their previous values.
    pub events: Vec<Event>,
    /// For each revision jump, the last revision before it and the first one after it.
    pub jumps: Vec<(i64, i64)>,
}

impl Keys {
    /// The revision at which the jump that skipped `revision` ends, if one did.
    pub fn end_of_jump_over(&self, revision: i64) -> Option<i64> {
        self.jumps.iter().find(|(from, to)| *from < revision && revision < *to).map(|(_, to)| *to)
    }

    /// The error of a read at `revision`, if that is in the future, compacted or skipped.
    pub fn read_rejection(&self, revisions: Revisions, revision: i64) -> Option<Error> {
        let skipped = self.end_of_jump_over(revision).map(|_| Error::Compacted);
        revisions.rejection(revision).or(skipped)
    }

    /// The keys of a range at a revision.
    pub fn live(&self, start: &Bytes, end: &[u8], revision: i64) -> Vec<KeyValue> {
        self.versions
            .range(start.clone()..)
            .take_while(|(key, _)| contains(start, end, key))
            .filter_map(|(_, versions)| version_at(versions, revision))
            .cloned()
            .collect()
    }

    /// The keys that are attached to a lease at a revision.
    pub fn of_lease(&self, id: i64, revision: i64) -> Vec<Bytes> {
        if id == 0 {
            return Vec::new();
        }
        let all = self.live(&Bytes::new(), &[0], revision).into_iter();
        all.filter(|kv| kv.lease == id).map(|kv| kv.key).collect()
    }

    /// Reads a range. A request without a revision reads at `newest`.
    pub fn range(&self, request: &RangeRequest, newest: i64) -> RangeResponse {
        let revision = if request.revision > 0 { request.revision } else { newest };
        let mut kvs = self.live(&request.key, &request.range_end, revision);
        let count = kvs.len() as i64;
        if request.count_only {
            return RangeResponse { count, ..RangeResponse::default() };
        }

        let mod_bounds = (request.min_mod_revision, request.max_mod_revision);
        let create_bounds = (request.min_create_revision, request.max_create_revision);
        let has_filter = mod_bounds != (0, 0) || create_bounds != (0, 0);
        kvs.retain(|kv| {
            is_within(kv.mod_revision, mod_bounds) && is_within(kv.create_revision, create_bounds)
        });

        let limit = if request.limit > 0 { request.limit as usize } else { usize::MAX };
        if request.sort_order() == SortOrder::None && !has_filter {
            // In this case etcd fetches only `limit + 1` keys, and sorts only those.
            kvs.truncate(limit.saturating_add(1));
        }
        // An unknown sort order leaves the keys in key order.
        if SortOrder::try_from(request.sort_order).is_ok() {
            kvs.sort_by(|left, right| sort_order(request, left, right));
        }
        let more = kvs.len() > limit;
        kvs.truncate(limit);

        if request.keys_only {
            for kv in &mut kvs {
                kv.value.clear();
            }
        }
        RangeResponse { header: None, kvs, more, count }
    }

    /// Whether a compare of a transaction is true for all keys of its range.
    fn holds(&self, compare: &Compare, revision: i64) -> bool {
        let mut kvs = self.live(&compare.key, &compare.range_end, revision);
        if kvs.is_empty() {
            // A missing key has no value to compare. Its other fields count as 0.
            if compare.target() == CompareTarget::Value {
                return false;
            }
            kvs.push(KeyValue::default());
        }

        kvs.iter().all(|kv| match compare.result() {
            CompareResult::Equal => order(kv, compare).is_eq(),
            CompareResult::Greater => order(kv, compare).is_gt(),
            CompareResult::Less => order(kv, compare).is_lt(),
            CompareResult::NotEqual => order(kv, compare).is_ne(),
        })
    }

    /// Evaluates the compares of a transaction at revision `before`. Returns whether they hold, and
    /// the operations of the chosen branch. Nested compares also see the state before the outermost
    /// transaction.
    pub fn branch<'a>(
        &self,
        txn: &'a TxnRequest,
        before: i64,
    ) -> (bool, Vec<&'a request_op::Request>) {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare, before));
        let ops = if succeeded { &txn.success } else { &txn.failure };
        (succeeded, ops.iter().filter_map(|op| op.request.as_ref()).collect())
    }

    /// Returns every reason to reject an operation. etcd reports one of them. For a put,
    /// `KeyNotFound` is listed before `LeaseNotFound`.
    pub fn rejections(
        &self,
        op: &request_op::Request,
        revisions: Revisions,
        has_lease: &dyn Fn(i64) -> bool,
    ) -> Vec<Error> {
        self.rejections_after(&mut Vec::new(), op, revisions, has_lease)
    }

    /// Like `rejections`, in the middle of a transaction. `deletes` holds its earlier deletions,
    /// and those of `op` are appended.
    fn rejections_after(
        &self,
        deletes: &mut Vec<DeleteRangeRequest>,
        op: &request_op::Request,
        revisions: Revisions,
        has_lease: &dyn Fn(i64) -> bool,
    ) -> Vec<Error> {
        match op {
            request_op::Request::RequestRange(range) => {
                // A plain Range reads a negative revision as the newest. In a transaction, it is
                // compared with the compact revision like any other.
                if range.revision < 0 && range.revision < revisions.compacted {
                    return vec![Error::Compacted];
                }
                self.read_rejection(revisions, range.revision).into_iter().collect()
            }
            request_op::Request::RequestPut(put) => {
                let needs_key = put.ignore_value || put.ignore_lease;
                let is_deleted =
                    deletes.iter().any(|delete| contains(&delete.key, &delete.range_end, &put.key));

                let mut errors = Vec::new();
                if needs_key
                    && (is_deleted || self.live(&put.key, &[], revisions.newest).is_empty())
                {
                    errors.push(Error::KeyNotFound);
                }
                if put.lease != 0 && !has_lease(put.lease) {
                    errors.push(Error::LeaseNotFound);
                }
                errors
            }
            request_op::Request::RequestDeleteRange(delete) => {
                deletes.push(delete.clone());
                Vec::new()
            }
            request_op::Request::RequestTxn(txn) => {
                let (_, ops) = self.branch(txn, revisions.newest);
                ops.into_iter()
                    .flat_map(|op| self.rejections_after(deletes, op, revisions, has_lease))
                    .collect()
            }
        }
    }

    /// Executes an accepted operation at the revision after `before`.
    pub fn execute(&mut self, op: &request_op::Request, before: i64) -> response_op::Response {
        use response_op::Response::{ResponseDeleteRange, ResponsePut, ResponseRange, ResponseTxn};
        match op {
            request_op::Request::RequestRange(range) => {
                ResponseRange(self.range(range, before + 1))
            }
            request_op::Request::RequestPut(put) => ResponsePut(self.put(put, before + 1)),
            request_op::Request::RequestDeleteRange(delete) => {
                ResponseDeleteRange(self.delete(delete, before + 1))
            }
            request_op::Request::RequestTxn(txn) => {
                let (succeeded, ops) = self.branch(txn, before);
                let mut responses = Vec::new();
                for op in ops {
                    responses.push(ResponseOp { response: Some(self.execute(op, before)) });
                }
                ResponseTxn(TxnResponse { header: None, succeeded, responses })
            }
        }
    }

    /// Stores a new version of a key at `revision`, and records its watch event.
    fn put(&mut self, put: &PutRequest, revision: i64) -> PutResponse {
        let previous = self.live(&put.key, &[], revision).pop();
        let old = previous
            .clone()
            .unwrap_or(KeyValue { create_revision: revision, ..Default::default() });
        let kv = KeyValue {
            key: put.key.clone(),
            create_revision: old.create_revision,
            mod_revision: revision,
            version: old.version + 1,
            value: if put.ignore_value { old.value } else { put.value.clone() },
            lease: if put.ignore_lease { old.lease } else { put.lease },
        };
        self.record_change(EventType::Put, kv, previous.clone());

        let prev_kv = if put.prev_kv { previous } else { None };
        PutResponse { header: None, prev_kv }
    }

    /// Writes a tombstone at `revision` for each key in the range, and records the watch events.
    pub fn delete(&mut self, delete: &DeleteRangeRequest, revision: i64) -> DeleteRangeResponse {
        let kvs = self.live(&delete.key, &delete.range_end, revision);
        for kv in &kvs {
            let tombstone =
                KeyValue { key: kv.key.clone(), mod_revision: revision, ..Default::default() };
            self.record_change(EventType::Delete, tombstone, Some(kv.clone()));
        }

        let deleted = kvs.len() as i64;
        let prev_kvs = if delete.prev_kv { kvs } else { Vec::new() };
        DeleteRangeResponse { header: None, deleted, prev_kvs }
    }

    fn record_change(&mut self, kind: EventType, kv: KeyValue, prev_kv: Option<KeyValue>) {
        self.versions.entry(kv.key.clone()).or_default().push(kv.clone());
        self.events.push(Event { r#type: kind.into(), kv: Some(kv), prev_kv });
    }

    /// The changes made at `revision`, in write order.
    pub fn events_at(&self, revision: i64) -> &[Event] {
        let start = self.events.partition_point(|event| revision_of(event) < revision);
        let end = self.events.partition_point(|event| revision_of(event) <= revision);
        &self.events[start..end]
    }

    /// Rolls back all changes after `revision`.
    pub fn undo_to(&mut self, revision: i64) {
        while let Some(event) = self.events.pop_if(|event| revision_of(event) > revision) {
            let key = event.kv.expect("every event has a key").key;
            self.versions.get_mut(&key).expect("every event has a version").pop();
        }
    }

    /// An upper bound of the size of a store at a revision, even if it was never compacted.
    pub fn bytes_max(&self, revision: i64) -> usize {
        const RECORD_BYTES: usize = 256;
        let records = self.events.iter().filter_map(|event| event.kv.as_ref());
        let written = records.take_while(|kv| kv.mod_revision <= revision);
        written.map(|kv| kv.key.len() + kv.value.len() + RECORD_BYTES).sum()
    }

    /// The revision of the newest change or jump.
    pub fn revision(&self) -> i64 {
        let jumped_to = self.jumps.last().map_or(1, |(_, to)| *to);
        self.events.last().map_or(1, revision_of).max(jumped_to)
    }
}

/// The revision at which an event occurred.
pub fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// The version of a key that is current at a revision; `None` if the key does not exist then.
fn version_at(versions: &[KeyValue], revision: i64) -> Option<&KeyValue> {
    let count = versions.partition_point(|kv| kv.mod_revision <= revision);
    versions[..count].last().filter(|kv| kv.version > 0)
}

/// Whether a revision is within inclusive bounds. A bound of 0 means unbounded.
fn is_within(revision: i64, (min, max): (i64, i64)) -> bool {
    (min == 0 || revision >= min) && (max == 0 || revision <= max)
}

/// The order of two keys in the response to a range request.
fn sort_order(request: &RangeRequest, left: &KeyValue, right: &KeyValue) -> Ordering {
    let ascending = match request.sort_target() {
        SortTarget::Key => left.key.cmp(&right.key),
        SortTarget::Version => left.version.cmp(&right.version),
        SortTarget::Create => left.create_revision.cmp(&right.create_revision),
        SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
        SortTarget::Value => left.value.cmp(&right.value),
    };
    if request.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending }
}

/// How a key compares with the operand. An operand of another kind counts as 0, or as empty.
fn order(kv: &KeyValue, compare: &Compare) -> Ordering {
    match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(operand))) => kv.version.cmp(operand),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(operand))) => {
            kv.create_revision.cmp(operand)
        }
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(operand))) => {
            kv.mod_revision.cmp(operand)
        }
        (CompareTarget::Lease, Some(TargetUnion::Lease(operand))) => kv.lease.cmp(operand),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => kv.value.cmp(value),
        (CompareTarget::Version, _) => kv.version.cmp(&0),
        (CompareTarget::Create, _) => kv.create_revision.cmp(&0),
        (CompareTarget::Mod, _) => kv.mod_revision.cmp(&0),
        (CompareTarget::Lease, _) => kv.lease.cmp(&0),
        (CompareTarget::Value, _) => kv.value.len().cmp(&0),
    }
}
