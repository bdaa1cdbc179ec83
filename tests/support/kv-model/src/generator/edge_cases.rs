//! Generates boundary values for the KV and Lease services: binary keys, extreme numbers, missing
//! fields, and requests near the size limits.

use super::{FeatureRates, Generator, KindWeights, Options};
use crate::calls::Request;
use bytes::Bytes;
use detcd_proto::etcdserverpb::compare::TargetUnion;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use detcd_proto::etcdserverpb::*;
use detcd_proto::prefix_end;

/// There are only twelve keys, because etcd's sort is stable only up to that length. With more
/// keys, the order of ties would be undefined.
const KEYS: [&[u8]; 12] =
    [b"\0", b"a", b"aa", b"a\0", b"ab", b"a/", b"a/1", b"b", b"ba", b"c", b"\xff", b"\xff\xff"];
/// The lease IDs of `Generator::with_edge_cases`. For a grant, 0 lets the server choose an ID.
pub const EDGE_CASE_LEASES: [i64; 8] = [0, 1, 2, 3, -1, -5, i64::MAX, i64::MIN];

/// The default limit for the operations or comparisons of a transaction.
const OPS_MAX: u64 = 128;
/// Value sizes near the default limits of 1.5 MiB per request and 2 MiB per gRPC message.
const HUGE_SIZES_BYTES: [usize; 6] =
    [1_400_000, 1_572_864 - 512, 1_572_864, 2_000_000, 2_096_128, 2_621_440];
/// No lease with this TTL expires during a test.
const LONG_TTL_S: i64 = 1_000_000;
/// One above etcd's maximum TTL.
pub(super) const EXCESSIVE_TTL_S: i64 = 9_000_000_001;

const WEIGHTS: KindWeights = KindWeights {
    put: 220,
    range: 300,
    txn: 350,
    delete: 80,
    compact: 3,
    lease: 50,
    range_stream: 0,
    alarm: 0,
    admin: 0,
    auth: 0,
};

impl Generator {
    /// A generator for a single client, whose `any_request` covers the KV and Lease services and
    /// often uses boundary values. No response depends on timing, except for a remaining TTL.
    /// Values are not unique.
    pub fn with_edge_cases(seed: u64) -> Generator {
        Generator {
            has_edge_cases: true,
            weights: WEIGHTS,
            feature_rates: FeatureRates::MODERATE,
            ..Generator::new(seed, 0, Options::default())
        }
    }

    /// Copies a request, and makes one of its enum fields invalid. `None` if it has no such field.
    pub fn with_unknown_enum(&mut self, request: &Request) -> Option<Request> {
        let mut request = request.clone();
        let fields = match &mut request {
            Request::Range(range) => [&mut range.sort_order, &mut range.sort_target],
            Request::Txn(txn) => {
                let index = self.rng.index(txn.compare.len());
                let compare = txn.compare.get_mut(index)?;
                [&mut compare.result, &mut compare.target]
            }
            _ => return None,
        };
        *fields[self.rng.index(2)] = *self.rng.pick(&[5, 9, -1, i32::MAX, i32::MIN]);
        Some(request)
    }

    /// Like `SimRng::chance`, but false without edge cases, which leaves the stream unchanged.
    pub(super) fn is_edge_case(&mut self, per_mille: u64) -> bool {
        self.has_edge_cases && self.rng.chance(per_mille)
    }

    pub(super) fn binary_key(&mut self) -> Bytes {
        Bytes::from_static(KEYS[self.rng.index(KEYS.len())])
    }

    /// A range end that is derived from `key`: an empty range, the key alone, or its prefix.
    pub(super) fn adjacent_end(&mut self, key: &Bytes) -> Bytes {
        match self.rng.below(4) {
            0 => key.clone(),
            1 => [key, &b"\0"[..]].concat().into(),
            _ => prefix_end(key),
        }
    }

    /// One of a few values, so that comparisons hold and sorting finds ties.
    pub(super) fn repeated_value(&mut self) -> Bytes {
        match self.rng.below(20) {
            0 => Bytes::new(),
            1 => vec![b'x'; 1000].into(),
            _ => format!("v{}", self.rng.below(6)).into(),
        }
    }

    pub(super) fn extreme_number(&mut self) -> i64 {
        *self.rng.pick(&[-3, -1, i64::MAX, i64::MIN])
    }

    /// A revision that is often compacted, negative or in the future.
    pub(super) fn distant_revision(&mut self) -> i64 {
        match self.rng.below(6) {
            0 => self.extreme_number(),
            1 => self.revision + self.rng.below(8) as i64,
            2 => self.rng.below(self.revision as u64) as i64,
            _ => (self.revision - self.rng.below(100) as i64).max(1),
        }
    }

    /// Replaces a value or lease with one that keys may have, and occasionally omits the operand.
    pub(super) fn edge_case_operand(&mut self, operand: TargetUnion) -> Option<TargetUnion> {
        match operand {
            _ if self.rng.chance(20) => None,
            TargetUnion::Value(_) => Some(TargetUnion::Value(self.value())),
            TargetUnion::Lease(_) => Some(TargetUnion::Lease(self.lease())),
            other => Some(other),
        }
    }

    /// A grant whose TTL either outlasts the test or is invalid.
    pub(super) fn lasting_grant(&mut self, id: i64) -> Request {
        let ttl = if self.rng.chance(900) { LONG_TTL_S } else { EXCESSIVE_TTL_S };
        Request::LeaseGrant(LeaseGrantRequest { id, ttl })
    }

    /// A put or a transaction that is just below or above a size limit.
    pub(super) fn request_near_a_limit(&mut self) -> Request {
        if self.rng.chance(700) {
            return Request::Txn(self.long_txn());
        }
        let value = vec![b'h'; *self.rng.pick(&HUGE_SIZES_BYTES)].into();
        Request::Put(PutRequest { value, key: self.key(), ..Default::default() })
    }

    /// A transaction in which one of the three lists is near the operation limit.
    fn long_txn(&mut self) -> TxnRequest {
        let count = self.rng.between(OPS_MAX - 1, OPS_MAX + 1) as usize;
        let read = RequestOp { request: Some(Op::RequestRange(self.range())) };

        let mut txn = TxnRequest::default();
        match self.rng.below(4) {
            0 => txn.compare = (0..count).map(|_| self.compare()).collect(),
            1 => txn.success = vec![read; count],
            2 => txn.failure = vec![read; count],
            _ => {
                let nested = TxnRequest { success: vec![read.clone(); 2], ..Default::default() };
                txn.success = vec![read; count - 2];
                txn.success.push(RequestOp { request: Some(Op::RequestTxn(nested)) });
            }
        }
        txn
    }
}
