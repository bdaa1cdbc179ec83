//! Stateless request validation (etcd, `server/etcdserver/api/v3rpc/key.go`).

use crate::history::Limits;
use crate::history::calls::Request;
use bytes::Bytes;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use detcd_proto::etcdserverpb::{RequestOp, TxnRequest};
use kv_model::contains;
use std::collections::BTreeSet;

pub use kv_model::calls::as_op;

/// detcd's limit for the nesting of transactions.
const DEPTH_MAX: usize = 32;
/// detcd's limit for all compares and operations of a request, as a multiple of `--max-txn-ops`.
const TOTAL_FACTOR: usize = 4;

/// Returns every reason to reject a request. The server reports one of them.
pub fn rejections(request: &Request, limits: &Limits) -> Vec<Error> {
    let mut validator = Validator::default();
    match request {
        Request::Alarm(alarm) => {
            validator.require((0..3).contains(&alarm.action), Error::UnknownEnum("alarm action"));
            validator.require((0..3).contains(&alarm.alarm), Error::UnknownEnum("alarm type"));
        }
        other => {
            if let Some(op) = as_op(other) {
                validator.check(&op, limits.txn_ops, 0);
            }
        }
    }
    validator.require(validator.total_ops <= TOTAL_FACTOR * limits.txn_ops, Error::TooManyOps);
    validator.errors
}

#[derive(Default)]
struct Validator {
    errors: Vec<Error>,
    /// The number of compares and operations so far, including nested ones.
    total_ops: usize,
}

/// What one branch of a transaction may write, including its nested transactions.
#[derive(Default)]
struct Writes {
    puts: BTreeSet<Bytes>,
    /// Each deleted range, as key and range end.
    deletes: Vec<(Bytes, Bytes)>,
}

impl Validator {
    fn require(&mut self, holds: bool, error: Error) {
        if !holds {
            self.errors.push(error);
        }
    }

    /// Collects the errors of an operation that is nested in `depth` transactions. The numeric
    /// ranges are the valid values of the protobuf enums.
    fn check(&mut self, op: &Op, ops_max: usize, depth: usize) {
        match op {
            Op::RequestRange(range) => {
                self.require(!range.key.is_empty(), Error::EmptyKey);
                let is_known =
                    (0..3).contains(&range.sort_order) && (0..5).contains(&range.sort_target);
                self.require(is_known, Error::InvalidSortOption);
            }
            Op::RequestPut(put) => {
                self.require(!put.key.is_empty(), Error::EmptyKey);
                self.require(!put.ignore_value || put.value.is_empty(), Error::ValueProvided);
                self.require(!put.ignore_lease || put.lease == 0, Error::LeaseProvided);
            }
            Op::RequestDeleteRange(delete) => self.require(!delete.key.is_empty(), Error::EmptyKey),
            Op::RequestTxn(txn) => self.check_txn(txn, ops_max, depth),
        }
    }

    /// Collects the errors of a transaction: too many operations, invalid compares or operations,
    /// and keys that are written twice.
    fn check_txn(&mut self, txn: &TxnRequest, ops_max: usize, depth: usize) {
        let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
        self.require(longest <= ops_max && depth < DEPTH_MAX, Error::TooManyOps);
        self.total_ops += txn.compare.len() + txn.success.len() + txn.failure.len();

        for compare in &txn.compare {
            self.require(!compare.key.is_empty(), Error::EmptyKey);
            self.require((0..4).contains(&compare.result), Error::UnknownEnum("compare result"));
            self.require((0..5).contains(&compare.target), Error::UnknownEnum("compare target"));
        }

        // As in etcd, nested transactions get the remainder of the limit.
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(op) => self.check(op, ops_max.saturating_sub(longest), depth + 1),
                // etcd reports an operation without a request as "key not found".
                None => self.errors.push(Error::KeyNotFound),
            }
        }

        // `check_overlaps` visits the nested transactions itself.
        if depth == 0 {
            self.check_overlaps(&txn.success);
            self.check_overlaps(&txn.failure);
        }
    }

    /// Checks that a branch neither puts a key twice nor both puts and deletes it, and returns its
    /// writes. This follows etcd's `checkIntervals`, including the cases that it misses.
    fn check_overlaps(&mut self, branch: &[RequestOp]) -> Writes {
        let ops = branch.iter().filter_map(|op| op.request.as_ref());
        let mut writes = Writes::default();

        // etcd overlooks a deletion with an unbounded range.
        for op in ops.clone() {
            if let Op::RequestDeleteRange(delete) = op
                && delete.range_end != "\0"
            {
                writes.deletes.push((delete.key.clone(), delete.range_end.clone()));
            }
        }

        // Both branches of a nested transaction may put the same key, since only one runs. Its
        // deletions are not compared with the puts of earlier nested transactions.
        for op in ops.clone() {
            if let Op::RequestTxn(txn) = op {
                let success = self.check_overlaps(&txn.success);
                let failure = self.check_overlaps(&txn.failure);
                for key in success.puts.union(&failure.puts) {
                    self.add_put(&mut writes, key);
                }
                writes.deletes.extend(success.deletes);
                writes.deletes.extend(failure.deletes);
            }
        }

        for op in ops {
            if let Op::RequestPut(put) = op {
                self.add_put(&mut writes, &put.key);
            }
        }
        writes
    }

    /// Adds a put to `writes`, recording an error if `writes` already contains a put or delete of
    /// that key.
    fn add_put(&mut self, writes: &mut Writes, key: &Bytes) {
        let is_deleted = writes.deletes.iter().any(|(start, end)| contains(start, end, key));
        let is_first_put = writes.puts.insert(key.clone());
        self.require(is_first_put && !is_deleted, Error::DuplicateKey);
    }
}
