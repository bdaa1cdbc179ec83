//! Restricts the generator to requests that can be checked from their responses alone.

use super::{FeatureRates, Generator, Options, Weights};
use crate::calls::{Request, Response};
use crate::requests;
use bytes::Bytes;
use detcd_proto::etcdserverpb::compare::CompareResult::{Equal, Less, NotEqual};
use detcd_proto::etcdserverpb::compare::TargetUnion;
use detcd_proto::etcdserverpb::*;
use std::collections::{BTreeMap, BTreeSet};

/// A lease ID that is never granted.
pub const NO_LEASE: i64 = 1 << 40;

/// Generates one client's requests for the `history` crate and Porcupine. Every written value is
/// unique, and there are no compactions, nested transactions or revision filters.
pub struct BasicGenerator {
    generator: Generator,
    /// The leases that puts use, where 0 means no lease.
    leases: Vec<i64>,
    /// The newest mod revision of each key that this client saw, or 0 if the key did not exist.
    revisions: BTreeMap<Bytes, i64>,
    /// The last value of each key that this client saw.
    values: BTreeMap<Bytes, Bytes>,
}

impl BasicGenerator {
    /// Ignores the weights `compact` and `any`.
    pub fn new(seed: u64, client: u64, keys: u64, weights: Weights) -> BasicGenerator {
        let mut generator =
            Generator::new(seed, client, Options { keys, weights, ..Options::default() });
        generator.feature_rates = FeatureRates::MODERATE;
        BasicGenerator {
            generator,
            leases: vec![0],
            revisions: BTreeMap::new(),
            values: BTreeMap::new(),
        }
    }

    /// Attaches most puts to these leases, which must outlive the history.
    #[must_use]
    pub fn with_leases(mut self, leases: &[i64]) -> BasicGenerator {
        self.leases.extend(leases);
        self
    }

    pub fn request(&mut self) -> Request {
        let Weights { put, get, range, delete, transaction, .. } = self.generator.mix;
        let key = self.generator.valid_key();

        match self.generator.rng.weighted(&[put, get, range, delete, transaction]) {
            0 => self.put(key),
            1 => {
                let serializable = self.generator.rng.chance(150);
                Request::Range(RangeRequest { key, serializable, ..Default::default() })
            }
            2 => Request::Range(self.range(key)),
            3 => {
                let delete = self.generator.delete();
                let key = if delete.key.is_empty() { key } else { delete.key };
                Request::DeleteRange(DeleteRangeRequest { key, ..delete })
            }
            _ => self.transaction(),
        }
    }

    /// Remembers a response, so that later transactions can compare with it.
    pub fn learn(&mut self, request: &Request, response: &Response) {
        self.generator.revision = self.generator.revision.max(response.revision());
        match (request, response) {
            (Request::Put(put), _) => {
                self.revisions.insert(put.key.clone(), response.revision());
                self.values.insert(put.key.clone(), put.value.clone());
            }
            (Request::Range(range), Response::Range(found)) if range.revision == 0 => {
                if range.range_end.is_empty() && !range.count_only {
                    self.revisions.insert(range.key.clone(), 0);
                }
                for kv in &found.kvs {
                    self.revisions.insert(kv.key.clone(), kv.mod_revision);
                    if !range.keys_only {
                        self.values.insert(kv.key.clone(), kv.value.clone());
                    }
                }
            }
            (_, _) => {}
        }
    }

    fn put(&mut self, key: Bytes) -> Request {
        Request::Put(PutRequest {
            key,
            value: self.generator.value(),
            lease: *self.generator.rng.pick(&self.leases),
            prev_kv: self.generator.rng.chance(self.generator.feature_rates.prev_kv),
            ..Default::default()
        })
    }

    /// A range in ascending or descending key order. `valid_key` replaces an empty key.
    fn range(&mut self, valid_key: Bytes) -> RangeRequest {
        let range = self.generator.range();
        RangeRequest {
            key: if range.key.is_empty() { valid_key } else { range.key },
            range_end: range.range_end,
            revision: range.revision.max(0),
            limit: range.limit,
            sort_order: range.sort_order,
            serializable: range.serializable,
            keys_only: range.keys_only,
            count_only: range.count_only,
            ..Default::default()
        }
    }

    /// A compare-and-swap on up to three keys, which writes them if they are unchanged since this
    /// client last saw them and reads them otherwise.
    fn transaction(&mut self) -> Request {
        let count = self.generator.rng.between(1, 3);
        let keys: BTreeSet<Bytes> = (0..count).map(|_| self.generator.valid_key()).collect();

        let mut compares = Vec::new();
        let mut success = Vec::new();
        let mut failure = Vec::new();
        for key in keys {
            if let Some(&revision) = self.revisions.get(&key)
                && self.generator.rng.chance(700)
            {
                compares.push(self.unchanged_since(key.clone(), revision));
            }
            success.push(self.operation_on(key.clone()));
            failure.push(requests::get(key));
        }
        if self.generator.rng.chance(150) {
            success.push(requests::get_all());
        }

        self.add_edge_case(&mut success, &mut failure);
        requests::txn(compares, &success, &failure)
    }

    /// A comparison that holds if the key is still at `revision`.
    fn unchanged_since(&mut self, key: Bytes, revision: i64) -> Compare {
        let (result, operand) = match (self.generator.rng.below(8), self.values.get(&key)) {
            _ if revision == 0 => (Equal, TargetUnion::CreateRevision(0)),
            (0..=2, Some(value)) => (Equal, TargetUnion::Value(value.clone())),
            (3, _) => (Less, TargetUnion::ModRevision(revision + 1)),
            (4, _) => (NotEqual, TargetUnion::Version(0)),
            _ => (Equal, TargetUnion::ModRevision(revision)),
        };
        requests::compare(key, result, operand)
    }

    /// An operation for the success branch, usually a put.
    fn operation_on(&mut self, key: Bytes) -> Request {
        match self.generator.rng.below(8) {
            0 => Request::DeleteRange(DeleteRangeRequest {
                key,
                prev_kv: true,
                ..Default::default()
            }),
            1 => requests::get(key),
            _ => self.put(key),
        }
    }

    /// Turns one transaction in three into an edge case.
    fn add_edge_case(&mut self, success: &mut Vec<Request>, failure: &mut Vec<Request>) {
        let key = self.generator.valid_key();
        match self.generator.rng.below(12) {
            // The whole transaction is rejected if this revision does not exist yet.
            0 => {
                let revision = self.generator.some_revision(1000).max(1);
                success.push(Request::Range(RangeRequest { key, revision, ..Default::default() }));
            }
            // The whole transaction is rejected, including the preceding operations.
            1 => success.push(Request::Put(PutRequest {
                key: "odd".into(),
                value: self.generator.value(),
                lease: NO_LEASE,
                ..Default::default()
            })),
            // A compare-only transaction.
            2 => {
                success.clear();
                failure.clear();
            }
            // The whole transaction is rejected because it writes this key twice.
            3 => {
                let put = self.put(key.clone());
                let delete = DeleteRangeRequest { key, range_end: "z".into(), prev_kv: false };
                *success = vec![put, Request::DeleteRange(delete)];
            }
            _ => {}
        }
    }
}
