//! What is wrong with a request, whatever the state (etcd, `server/etcdserver/api/v3rpc/key.go`).

use super::calls::Request;
use super::keys::contains;
use crate::api::history::Limits;
use bytes::Bytes;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use detcd_proto::etcdserverpb::{RequestOp, TxnRequest};
use std::collections::BTreeSet;

/// detcd's own limits: the depth of transactions, and their size as a multiple of `--max-txn-ops`.
const DEPTH_MAX: usize = 32;
const TOTAL_FACTOR: usize = 4;

/// All reasons to refuse a request. The server names one of them.
pub(super) fn refusals(request: &Request, limits: &Limits) -> Vec<Error> {
    let mut found = Found::default();
    match request {
        Request::Alarm(alarm) => {
            found.unless((0..3).contains(&alarm.action), Error::UnknownEnum("alarm action"));
            found.unless((0..3).contains(&alarm.alarm), Error::UnknownEnum("alarm type"));
        }
        other => as_op(other).iter().for_each(|op| found.check(op, limits.txn_ops, 0)),
    }
    found.unless(found.total <= TOTAL_FACTOR * limits.txn_ops, Error::TooManyOps);
    found.errors
}

/// A request of the KV service as an operation of a transaction.
pub(crate) fn as_op(request: &Request) -> Option<Op> {
    match request {
        Request::Range(range) | Request::RangeStream(range) => {
            Some(Op::RequestRange(range.clone()))
        }
        Request::Put(put) => Some(Op::RequestPut(put.clone())),
        Request::DeleteRange(delete) => Some(Op::RequestDeleteRange(delete.clone())),
        Request::Txn(txn) => Some(Op::RequestTxn(txn.clone())),
        _ => None,
    }
}

#[derive(Default)]
struct Found {
    errors: Vec<Error>,
    /// The compares and operations at all levels.
    total: usize,
}

/// The keys that may be put, and the ranges that may be deleted.
type Writes = (BTreeSet<Bytes>, Vec<(Bytes, Bytes)>);

impl Found {
    fn unless(&mut self, holds: bool, error: Error) {
        self.errors.extend((!holds).then_some(error));
    }

    fn check(&mut self, op: &Op, ops_max: usize, depth: usize) {
        match op {
            Op::RequestRange(range) => {
                self.unless(!range.key.is_empty(), Error::EmptyKey);
                let is_known =
                    (0..3).contains(&range.sort_order) && (0..5).contains(&range.sort_target);
                self.unless(is_known, Error::InvalidSortOption);
            }
            Op::RequestPut(put) => {
                self.unless(!put.key.is_empty(), Error::EmptyKey);
                self.unless(!put.ignore_value || put.value.is_empty(), Error::ValueProvided);
                self.unless(!put.ignore_lease || put.lease == 0, Error::LeaseProvided);
            }
            Op::RequestDeleteRange(delete) => self.unless(!delete.key.is_empty(), Error::EmptyKey),
            Op::RequestTxn(txn) => self.check_txn(txn, ops_max, depth),
        }
    }

    fn check_txn(&mut self, txn: &TxnRequest, ops_max: usize, depth: usize) {
        let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
        self.unless(longest <= ops_max && depth < DEPTH_MAX, Error::TooManyOps);
        self.total += txn.compare.len() + txn.success.len() + txn.failure.len();
        for compare in &txn.compare {
            self.unless(!compare.key.is_empty(), Error::EmptyKey);
            self.unless((0..4).contains(&compare.result), Error::UnknownEnum("compare result"));
            self.unless((0..5).contains(&compare.target), Error::UnknownEnum("compare target"));
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(op) => self.check(op, ops_max.saturating_sub(longest), depth + 1),
                None => self.errors.push(Error::KeyNotFound),
            }
        }
        if depth == 0 {
            self.writes(&txn.success);
            self.writes(&txn.failure);
        }
    }

    /// No key may be put twice, or be put and deleted (`checkIntervals`). As in etcd, a deletion in
    /// a nested transaction does not count for the nested ones before it, and one up to the last
    /// key does not count at all.
    fn writes(&mut self, ops: &[RequestOp]) -> Writes {
        let ops = || ops.iter().filter_map(|op| op.request.as_ref());
        let mut all = Writes::default();
        for op in ops() {
            if let Op::RequestDeleteRange(delete) = op
                && delete.range_end != "\0"
            {
                all.1.push((delete.key.clone(), delete.range_end.clone()));
            }
        }
        for op in ops() {
            if let Op::RequestTxn(txn) = op {
                let (success, failure) = (self.writes(&txn.success), self.writes(&txn.failure));
                success.0.union(&failure.0).for_each(|key| self.put(&mut all, key));
                all.1.extend(success.1.into_iter().chain(failure.1));
            }
        }
        for op in ops() {
            if let Op::RequestPut(put) = op {
                self.put(&mut all, &put.key);
            }
        }
        all
    }

    fn put(&mut self, (puts, deletes): &mut Writes, key: &Bytes) {
        let is_deleted = deletes.iter().any(|(start, end)| contains(start, end, key));
        self.unless(puts.insert(key.clone()) && !is_deleted, Error::DuplicateKey);
    }
}
