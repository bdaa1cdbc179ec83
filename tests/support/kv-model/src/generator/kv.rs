//! Generates keys, values and requests of the KV service.

use super::Generator;
use crate::calls::Request;
use crate::requests;
use bytes::Bytes;
use detcd_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use detcd_proto::etcdserverpb::*;
use std::collections::BTreeSet;

/// The prefix of generated values. No two requests put the same value with this prefix.
pub const UNIQUE: &str = "unique-";

impl Generator {
    /// A put, range, transaction or deletion with random values in its fields. It may be invalid.
    pub fn kv_request(&mut self) -> Request {
        match self.rng.weighted(&[5, 1, 3, 2]) {
            0 => Request::Put(self.put()),
            1 => Request::Range(self.range()),
            2 => Request::Txn(self.txn(0)),
            _ => Request::DeleteRange(self.delete()),
        }
    }

    /// Writes a key unless it has changed lately, and reads it otherwise, as Kubernetes does.
    pub(super) fn compare_and_swap(&mut self) -> Request {
        let key = self.valid_key();
        let operand = TargetUnion::ModRevision(self.revision - 1);
        let compare = requests::compare(key.clone(), CompareResult::Less, operand);
        let put = requests::put(key.clone(), self.value());
        requests::txn(vec![compare], &[put], &[requests::get(key)])
    }

    /// A transaction that puts up to 128 distinct keys.
    pub(super) fn many_puts(&mut self) -> Request {
        let keys: BTreeSet<Bytes> =
            (0..self.rng.between(50, 128)).map(|_| self.valid_key()).collect();
        let puts = Vec::from_iter(keys.into_iter().map(|key| requests::put(key, self.value())));
        requests::txn(Vec::new(), &puts, &[])
    }

    /// A value that no other request has. One in twenty is padded, to span disk sectors and fill
    /// WAL segments.
    pub fn value(&mut self) -> Bytes {
        if self.has_edge_cases {
            return self.repeated_value();
        }

        self.values += 1;
        if self.is_chosen(self.large_values_per_mille) {
            return self.large_value();
        }

        let padding = if self.rng.chance(50) { self.rng.log_between(200, 5_000) } else { 0 };
        format!("{UNIQUE}{}-{}{}", self.client, self.values, ".".repeat(padding as usize)).into()
    }

    /// A unique value of 4 to 48 KiB. Its random contents reveal a misplaced block, and compress
    /// only to about half.
    fn large_value(&mut self) -> Bytes {
        let length = self.rng.log_between(4 << 10, 48 << 10) as usize;
        let mut value = format!("{UNIQUE}{}-{}.", self.client, self.values).into_bytes();
        while value.len() < length {
            value.extend(self.rng.next().to_le_bytes().map(|byte| b'a' + byte % 16));
        }
        value.into()
    }

    /// A random key such as `a/3`. The prefix `a/` is the most frequent, and `c/` the least.
    pub fn valid_key(&mut self) -> Bytes {
        if self.has_edge_cases {
            return self.binary_key();
        }

        let prefix = ["a", "b", "c"][self.rng.weighted(&[5, 3, 2])];
        format!("{prefix}/{}", self.rng.below(self.keys)).into()
    }

    /// A range without sorting and without revision filters.
    pub(super) fn range_stream(&mut self) -> RangeRequest {
        let RangeRequest { key, range_end, revision, limit, keys_only, .. } = self.range();
        RangeRequest {
            key,
            range_end,
            revision,
            limit,
            keys_only,
            serializable: self.rng.chance(200),
            count_only: self.rng.chance(100),
            ..Default::default()
        }
    }

    /// A value of a protobuf enum with this many variants.
    fn enum_value(&mut self, variants: u64) -> i32 {
        self.rng.below(variants) as i32
    }

    /// A revision near the newest with a chance of `per_mille`, and otherwise 0.
    pub(super) fn some_revision(&mut self, per_mille: u64) -> i64 {
        if self.is_edge_case(per_mille / 3) {
            return self.distant_revision();
        }

        let near = (self.revision + 2 - self.rng.log_between(1, 40) as i64).max(-1);
        if self.rng.chance(per_mille) { near } else { 0 }
    }

    /// A key that is occasionally empty, which is invalid.
    pub(super) fn key(&mut self) -> Bytes {
        if self.rng.chance(10) { Bytes::new() } else { self.valid_key() }
    }

    /// A random key and range end in etcd's encoding: all keys from one on, a prefix, all keys, the
    /// keys between two, or most often a single key.
    pub(super) fn key_range(&mut self) -> (Bytes, Bytes) {
        let key = self.key();
        if self.is_edge_case(300) {
            let end = self.adjacent_end(&key);
            return (key, end);
        }

        let other = self.key();
        // The first two kinds are the wide ranges.
        let kinds = if self.rng.chance(self.feature_rates.wide_ranges) { 2 } else { 8 };
        match self.rng.below(kinds) {
            0 => (key, "\0".into()),
            1 => ("a/".into(), "a0".into()),
            2 if self.rng.chance(300) => ("\0".into(), "\0".into()),
            // With users, avoid empty ranges: etcd does not define which permission they need.
            3 | 4 if key < other || !self.has_users => (key, other),
            _ => (key, Bytes::new()),
        }
    }

    /// A put with random options. All probabilities are per mille.
    pub(super) fn put(&mut self) -> PutRequest {
        let value = self.value();
        let ignore_value = self.rng.chance(60);
        let ignore_lease = self.rng.chance(80);

        // A put that both sets and ignores a field is invalid, so that is kept rare.
        let has_lease =
            self.weights.lease > 0 && self.rng.chance(if ignore_lease { 50 } else { 200 });
        let has_value = self.rng.chance(if ignore_value { 100 } else { 980 });
        PutRequest {
            key: self.key(),
            value: if has_value { value } else { Bytes::new() },
            lease: if has_lease { self.lease() } else { 0 },
            prev_kv: self.rng.chance(self.feature_rates.prev_kv),
            ignore_value,
            ignore_lease,
        }
    }

    /// A range request with random options. All probabilities are per mille. `SortOrder` has 3
    /// variants, and `SortTarget` has 5.
    pub(super) fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.key_range();
        let sorts = self.rng.chance(400);
        RangeRequest {
            key,
            range_end,
            limit: self.limit(),
            revision: self.some_revision(self.feature_rates.old_revisions),
            sort_order: if sorts { self.enum_value(3) } else { 0 },
            sort_target: if sorts { self.enum_value(5) } else { 0 },
            serializable: self.rng.chance(200),
            keys_only: self.rng.chance(150),
            count_only: self.rng.chance(100),
            min_mod_revision: self.some_revision(70),
            max_mod_revision: self.some_revision(70),
            min_create_revision: self.some_revision(70),
            max_create_revision: self.some_revision(70),
        }
    }

    fn limit(&mut self) -> i64 {
        if self.is_edge_case(80) {
            return self.extreme_number();
        }
        if self.rng.chance(400) { self.rng.log_between(1, 20) as i64 } else { 0 }
    }

    /// A compaction, usually at a recent revision.
    pub(super) fn compaction(&mut self) -> CompactionRequest {
        let revision = if self.is_edge_case(300) {
            self.distant_revision()
        } else {
            self.revision - self.rng.below(30) as i64 + 1
        };
        CompactionRequest { revision, physical: self.rng.chance(300) }
    }

    /// A deletion of a random key range in 30% of cases, and otherwise of one key.
    pub(super) fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) =
            if self.rng.chance(300) { self.key_range() } else { (self.key(), Bytes::new()) };
        DeleteRangeRequest { key, range_end, prev_kv: self.rng.chance(self.feature_rates.prev_kv) }
    }

    /// A random condition of a transaction. `CompareTarget` has 5 variants, and `CompareResult` has
    /// 4.
    pub(super) fn compare(&mut self) -> Compare {
        let (key, range_end) = self.key_range();
        let target = self.enum_value(5);

        // Occasionally mismatch the operand and target kinds.
        let operand_kind = if self.rng.chance(30) { self.enum_value(5) } else { target };
        let operand = match operand_kind {
            0 => TargetUnion::Version(self.rng.below(4) as i64),
            1 => TargetUnion::CreateRevision(self.some_revision(600)),
            2 => TargetUnion::ModRevision(self.some_revision(800)),
            3 => TargetUnion::Value(format!("{UNIQUE}{}-{}", self.client, self.values).into()),
            // Subtracting 1 also yields 0, which matches keys without a lease.
            _ => TargetUnion::Lease(self.lease().saturating_sub(1)),
        };
        let target_union =
            if self.has_edge_cases { self.edge_case_operand(operand) } else { Some(operand) };
        Compare { result: self.enum_value(4), target, key, range_end, target_union }
    }

    /// A random transaction that is nested in `depth` others. At least one in five is read-only.
    pub(super) fn txn(&mut self, depth: u64) -> TxnRequest {
        let only_reads = self.rng.chance(self.feature_rates.read_only_txns);
        let compare = (0..self.rng.below(3)).map(|_| self.compare()).collect();
        let success = self.txn_branch(depth, only_reads);
        let failure = self.txn_branch(depth, only_reads);
        TxnRequest { compare, success, failure }
    }

    /// Up to three operations for a transaction that is nested in `depth` others.
    fn txn_branch(&mut self, depth: u64, only_reads: bool) -> Vec<RequestOp> {
        let nested_weight = if depth < 3 { 1 } else { 0 };

        let mut ops = Vec::new();
        for _ in 0..self.rng.below(4) {
            let kind = if only_reads { 0 } else { self.rng.weighted(&[3, 4, 1, nested_weight]) };
            let request = match kind {
                0 => request_op::Request::RequestRange(self.range()),
                1 => request_op::Request::RequestPut(self.put()),
                2 => request_op::Request::RequestDeleteRange(self.delete()),
                _ => request_op::Request::RequestTxn(self.txn(depth + 1)),
            };
            // An empty operation is invalid.
            let request = if self.is_edge_case(20) { None } else { Some(request) };
            ops.push(RequestOp { request });
        }
        ops
    }
}
