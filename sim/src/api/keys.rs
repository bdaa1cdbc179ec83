//! The keys of the model with their whole history. Nothing is ever removed.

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
pub(super) struct Revisions {
    pub(super) compacted: i64,
    pub(super) newest: i64,
}

impl Revisions {
    /// The error of a read at this revision.
    pub(super) fn refusal(self, revision: i64) -> Option<Error> {
        if revision > self.newest {
            return Some(Error::FutureRevision);
        }
        (revision > 0 && revision < self.compacted).then_some(Error::Compacted)
    }
}

/// Whether a key is in the range of a request.
pub(super) fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}

#[derive(Default)]
pub(super) struct Keys {
    /// A version of 0 is a deletion.
    pub(super) versions: BTreeMap<Bytes, Vec<KeyValue>>,
    /// All changes in order, with their previous values.
    pub(super) events: Vec<Event>,
}

impl Keys {
    /// The keys of a range at a revision.
    pub(super) fn live(&self, start: &Bytes, end: &[u8], revision: i64) -> Vec<KeyValue> {
        let keys = self.versions.range(start.clone()..);
        let at_revision = |(_, versions): (_, &Vec<KeyValue>)| {
            let count = versions.partition_point(|kv| kv.mod_revision <= revision);
            versions[..count].last().filter(|kv| kv.version > 0).cloned()
        };
        keys.take_while(|(key, _)| contains(start, end, key)).filter_map(at_revision).collect()
    }

    /// The keys that are attached to a lease at a revision.
    pub(super) fn of_lease(&self, id: i64, revision: i64) -> Vec<Bytes> {
        if id == 0 {
            return Vec::new();
        }
        let all = self.live(&Bytes::new(), &[0], revision).into_iter();
        all.filter(|kv| kv.lease == id).map(|kv| kv.key).collect()
    }

    /// Reads a range. `newest` counts for a request without a revision.
    pub(super) fn range(&self, request: &RangeRequest, newest: i64) -> RangeResponse {
        let revision = if request.revision > 0 { request.revision } else { newest };
        let mut kvs = self.live(&request.key, &request.range_end, revision);
        let count = kvs.len() as i64;
        if request.count_only {
            return RangeResponse { count, ..RangeResponse::default() };
        }
        let of_mod = (request.min_mod_revision, request.max_mod_revision);
        let of_create = (request.min_create_revision, request.max_create_revision);
        let within = |n, (min, max)| (min == 0 || n >= min) && (max == 0 || n <= max);
        kvs.retain(|kv| within(kv.mod_revision, of_mod) && within(kv.create_revision, of_create));
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let limit = limit.unwrap_or(usize::MAX);
        if request.sort_order() == SortOrder::None && (of_mod, of_create) == ((0, 0), (0, 0)) {
            // etcd sorts only what it has taken from its index.
            kvs.truncate(limit.saturating_add(1));
        }
        kvs.sort_by(|a, b| {
            let ascending = match request.sort_target() {
                SortTarget::Key => a.key.cmp(&b.key),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
                SortTarget::Value => a.value.cmp(&b.value),
            };
            if request.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending }
        });
        let more = kvs.len() > limit;
        kvs.truncate(limit);
        kvs.iter_mut().filter(|_| request.keys_only).for_each(|kv| kv.value.clear());
        RangeResponse { header: None, kvs, more, count }
    }

    fn holds(&self, compare: &Compare, revision: i64) -> bool {
        let mut kvs = self.live(&compare.key, &compare.range_end, revision);
        if kvs.is_empty() && compare.target() == CompareTarget::Value {
            return false;
        }
        kvs.extend(kvs.is_empty().then(KeyValue::default));
        kvs.iter().all(|kv| match compare.result() {
            CompareResult::Equal => order(kv, compare).is_eq(),
            CompareResult::Greater => order(kv, compare).is_gt(),
            CompareResult::Less => order(kv, compare).is_lt(),
            CompareResult::NotEqual => order(kv, compare).is_ne(),
        })
    }

    /// Whether the compares hold, and the operations that follow from that. Also those of a nested
    /// transaction look at the state before the outermost one.
    pub(super) fn branch<'a>(
        &self,
        txn: &'a TxnRequest,
        before: i64,
    ) -> (bool, Vec<&'a request_op::Request>) {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare, before));
        let ops = if succeeded { &txn.success } else { &txn.failure };
        (succeeded, ops.iter().filter_map(|op| op.request.as_ref()).collect())
    }

    /// All reasons for which an operation is refused. etcd names one of them.
    pub(super) fn refusals(
        &self,
        op: &request_op::Request,
        revisions: Revisions,
        has_lease: &dyn Fn(i64) -> bool,
    ) -> Vec<Error> {
        self.refusals_after(&mut Vec::new(), op, revisions, has_lease)
    }

    /// Like `refusals`, after the earlier `deletes` of the same transaction. Adds those of `op`.
    fn refusals_after(
        &self,
        deletes: &mut Vec<DeleteRangeRequest>,
        op: &request_op::Request,
        revisions: Revisions,
        has_lease: &dyn Fn(i64) -> bool,
    ) -> Vec<Error> {
        match op {
            request_op::Request::RequestRange(range) => {
                // A negative revision is the newest for Range, and a compacted one in a
                // transaction.
                let is_compacted = range.revision < revisions.compacted.min(0);
                revisions
                    .refusal(range.revision)
                    .or(is_compacted.then_some(Error::Compacted))
                    .into_iter()
                    .collect()
            }
            request_op::Request::RequestPut(put) => {
                let is_new = || self.live(&put.key, &[], revisions.newest).is_empty();
                let is_deleted =
                    deletes.iter().any(|delete| contains(&delete.key, &delete.range_end, &put.key));
                let lacks_key = (put.ignore_value || put.ignore_lease) && (is_deleted || is_new());
                let lacks_lease = put.lease != 0 && !has_lease(put.lease);
                let reasons =
                    [(lacks_key, Error::KeyNotFound), (lacks_lease, Error::LeaseNotFound)];
                reasons.into_iter().filter(|reason| reason.0).map(|reason| reason.1).collect()
            }
            request_op::Request::RequestDeleteRange(delete) => {
                deletes.push(delete.clone());
                Vec::new()
            }
            request_op::Request::RequestTxn(txn) => {
                let (_, ops) = self.branch(txn, revisions.newest);
                ops.into_iter()
                    .flat_map(|op| self.refusals_after(deletes, op, revisions, has_lease))
                    .collect()
            }
        }
    }

    /// Carries out an operation that is not refused. Its changes get the revision after `before`.
    pub(super) fn execute(
        &mut self,
        op: &request_op::Request,
        before: i64,
    ) -> response_op::Response {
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
                let execute = |op| ResponseOp { response: Some(self.execute(op, before)) };
                let responses = ops.into_iter().map(execute).collect();
                ResponseTxn(TxnResponse { header: None, succeeded, responses })
            }
        }
    }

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
        self.change(EventType::Put, kv, previous.clone());
        PutResponse { header: None, prev_kv: previous.filter(|_| put.prev_kv) }
    }

    pub(super) fn delete(
        &mut self,
        delete: &DeleteRangeRequest,
        revision: i64,
    ) -> DeleteRangeResponse {
        let mut kvs = self.live(&delete.key, &delete.range_end, revision);
        for kv in &kvs {
            let gone =
                KeyValue { key: kv.key.clone(), mod_revision: revision, ..Default::default() };
            self.change(EventType::Delete, gone, Some(kv.clone()));
        }
        let deleted = kvs.len() as i64;
        kvs.retain(|_| delete.prev_kv);
        DeleteRangeResponse { header: None, deleted, prev_kvs: kvs }
    }

    fn change(&mut self, kind: EventType, kv: KeyValue, prev_kv: Option<KeyValue>) {
        self.versions.entry(kv.key.clone()).or_default().push(kv.clone());
        self.events.push(Event { r#type: kind.into(), kv: Some(kv), prev_kv });
    }

    /// No store is larger than this at a revision, even if it has never compacted.
    pub(super) fn bytes_max(&self, revision: i64) -> usize {
        const RECORD_BYTES: usize = 256;
        let records = self.events.iter().filter_map(|event| event.kv.as_ref());
        let written = records.take_while(|kv| kv.mod_revision <= revision);
        written.map(|kv| kv.key.len() + kv.value.len() + RECORD_BYTES).sum()
    }

    /// The revision of the newest change.
    pub(super) fn revision(&self) -> i64 {
        self.events.last().map_or(1, revision_of)
    }
}

pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// How a key compares with the operand. An operand of another kind counts as 0, or as empty.
fn order(kv: &KeyValue, compare: &Compare) -> Ordering {
    match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(n))) => kv.version.cmp(n),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(n))) => kv.create_revision.cmp(n),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(n))) => kv.mod_revision.cmp(n),
        (CompareTarget::Lease, Some(TargetUnion::Lease(n))) => kv.lease.cmp(n),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => kv.value.cmp(value),
        (CompareTarget::Version, _) => kv.version.cmp(&0),
        (CompareTarget::Create, _) => kv.create_revision.cmp(&0),
        (CompareTarget::Mod, _) => kv.mod_revision.cmp(&0),
        (CompareTarget::Lease, _) => kv.lease.cmp(&0),
        (CompareTarget::Value, _) => kv.value.len().cmp(&0),
    }
}
