//! Generates client requests, using a separate RNG for each client.
//!
//! Every written value is unique (`c3-17` is client 3's 17th write), so any value that is read
//! identifies its write.

use crate::messages::{
    Compare, Delete, NO_LEASE, Operand, Put, Range, Relation, Reply, ReplyBody, Request, Span, Txn,
};
use rand::distr::weighted::WeightedIndex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeMap;

/// The workload parameters.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The number of keys shared by the clients.
    pub keys: u64,
    /// The request mix.
    pub weights: Weights,
}

/// The relative frequency of each request type.
#[derive(Clone, Debug)]
pub struct Weights {
    /// Puts.
    pub put: u64,
    /// Reads of one key.
    pub get: u64,
    /// Reads of a range.
    pub range: u64,
    /// Deletions.
    pub delete: u64,
    /// Compare-and-swap transactions over one or more keys.
    pub transaction: u64,
}

/// Generates one client's requests.
pub struct Generator {
    rng: StdRng,
    client: u64,
    workload: Workload,
    writes: u64,
    /// The lease IDs that puts use in rotation, where 0 means no lease.
    leases: Vec<i64>,
    /// The newest revision of each key that this client saw; 0 if it saw that the key does not
    /// exist.
    seen: BTreeMap<String, i64>,
    /// The last value of each key that it saw.
    values: BTreeMap<String, String>,
    /// The newest revision that this client saw.
    revision: i64,
}

impl Generator {
    /// Creates the generator for `client`.
    pub fn new(seed: u64, client: u64, workload: &Workload) -> Generator {
        Generator {
            // Small seeds and client IDs occupy different bits, so each stream is distinct.
            rng: StdRng::seed_from_u64(seed.rotate_left(32) ^ client),
            client,
            workload: workload.clone(),
            writes: 0,
            leases: vec![0],
            seen: BTreeMap::new(),
            values: BTreeMap::new(),
            revision: 1,
        }
    }

    /// Attaches most puts to these leases, which must outlive the history.
    #[must_use]
    pub fn with_leases(mut self, leases: &[i64]) -> Generator {
        self.leases.extend(leases);
        self
    }

    /// The next request.
    pub fn request(&mut self) -> Request {
        let w = &self.workload.weights;
        let weights = WeightedIndex::new([w.put, w.get, w.range, w.delete, w.transaction])
            .expect("a workload has a weight above zero");

        match self.rng.sample(weights) {
            0 => self.put(),
            1 => self.get(),
            2 => self.range(),
            3 => self.delete(),
            _ => self.transaction(),
        }
    }

    /// Remembers a response, so that later transactions can compare with it.
    pub fn learn(&mut self, request: &Request, reply: &Reply) {
        self.revision = self.revision.max(reply.revision);
        match (request, &reply.body) {
            (Request::Put(put), _) => {
                self.seen.insert(put.key.clone(), reply.revision);
                self.values.insert(put.key.clone(), put.value.clone());
            }
            (Request::Range(range), ReplyBody::Range { kvs, .. }) if range.revision == 0 => {
                if range.span.end.is_empty() && !range.count_only {
                    self.seen.insert(range.span.key.clone(), 0);
                }
                for kv in kvs {
                    self.seen.insert(kv.key.clone(), kv.mod_revision);
                    if !range.keys_only {
                        self.values.insert(kv.key.clone(), kv.value.clone());
                    }
                }
            }
            (_, _) => {}
        }
    }

    fn key(&mut self) -> String {
        format!("k{:02}", self.rng.random_range(0..self.workload.keys))
    }

    fn value(&mut self) -> String {
        self.writes += 1;
        let tag = format!("c{}-{}", self.client, self.writes);
        // Some values are large enough to span sectors and to fill segments.
        match self.rng.random_range(0..20) {
            0 => format!("{tag}{}", ".".repeat(self.rng.random_range(200..=3_000))),
            _ => tag,
        }
    }

    fn span(&mut self) -> Span {
        let one = self.key();
        let other = self.key();
        match self.rng.random_range(0..6) {
            0 => Span::all(),
            1 => Span { key: one, end: "\0".into() },
            2 => Span::one(one),
            _ => Span { key: one.clone().min(other.clone()), end: format!("{}x", one.max(other)) },
        }
    }

    fn put(&mut self) -> Request {
        let prev_kv = self.rng.random_bool(0.2);
        let lease = self.leases[self.writes as usize % self.leases.len()];
        Request::Put(Put { prev_kv, lease, ..Put::of(self.key(), self.value()) })
    }

    fn get(&mut self) -> Request {
        let span = Span::one(self.key());
        Request::Range(Range { serializable: self.rng.random_bool(0.15), ..Range::of(span) })
    }

    fn range(&mut self) -> Request {
        let mut range = Range::of(self.span());
        range.serializable = self.rng.random_bool(0.2);
        if self.rng.random_bool(0.25) {
            range.revision = self.recent_revision(30);
        }
        if self.rng.random_bool(0.3) {
            range.limit = self.rng.random_range(1..=5);
        }
        range.count_only = self.rng.random_bool(0.1);
        range.keys_only = !range.count_only && self.rng.random_bool(0.1);
        range.descending = self.rng.random_bool(0.15);
        Request::Range(range)
    }

    fn delete(&mut self) -> Request {
        let span = if self.rng.random_bool(0.25) { self.span() } else { Span::one(self.key()) };
        Request::Delete(Delete { span, prev_kv: self.rng.random_bool(0.3) })
    }

    /// A revision up to `age_max` before the newest that this client saw, or the one after it.
    fn recent_revision(&mut self, age_max: u64) -> i64 {
        let newest = self.revision as u64;
        self.rng.random_range(newest.saturating_sub(age_max).max(1)..=newest + 1) as i64
    }

    /// Generates a compare-and-swap on up to three keys, which writes them if they are unchanged
    /// since this client last saw them and reads them otherwise.
    fn transaction(&mut self) -> Request {
        let mut keys: Vec<String> = (0..self.rng.random_range(1..=3)).map(|_| self.key()).collect();
        keys.sort();
        keys.dedup();

        let mut txn = Txn { compares: Vec::new(), success: Vec::new(), failure: Vec::new() };
        for key in keys {
            if let Some(&seen) = self.seen.get(&key)
                && self.rng.random_bool(0.7)
            {
                txn.compares.push(self.compare(key.clone(), seen));
            }
            txn.success.push(self.operation_on(&key));
            txn.failure.push(Request::Range(Range::of(Span::one(key))));
        }
        if self.rng.random_bool(0.15) {
            txn.success.push(Request::Range(Range::of(Span::all())));
        }

        self.add_edge_case(&mut txn);
        Request::Txn(txn)
    }

    /// Generates a success-branch operation on `key`, usually a put.
    fn operation_on(&mut self, key: &str) -> Request {
        match self.rng.random_range(0..8) {
            0 => Request::Delete(Delete { span: Span::one(key), prev_kv: true }),
            1 => Request::Range(Range::of(Span::one(key))),
            _ => {
                let prev_kv = self.rng.random_bool(0.3);
                Request::Put(Put { prev_kv, ..Put::of(key, self.value()) })
            }
        }
    }

    /// Turns one transaction in three into an edge case.
    fn add_edge_case(&mut self, txn: &mut Txn) {
        match self.rng.random_range(0..12) {
            // The whole transaction is rejected if this revision does not exist yet.
            0 => {
                let span = Span::one(self.key());
                let revision = self.recent_revision(40);
                txn.success.push(Request::Range(Range { revision, ..Range::of(span) }));
            }
            // The whole transaction is rejected, including the preceding operations.
            1 => {
                let put = Put::of("odd", format!("o{}-{}", self.client, self.writes));
                txn.success.push(Request::Put(Put { lease: NO_LEASE, ..put }));
            }
            // A compare-only transaction.
            2 => {
                txn.success.clear();
                txn.failure.clear();
            }
            // The whole transaction is rejected because it writes this key twice.
            3 => {
                let key = self.key();
                let put = Put::of(key.clone(), format!("o{}-{}", self.client, self.writes));
                let span = Span { key, end: "z".into() };
                let delete = Delete { span, prev_kv: false };
                txn.success = vec![Request::Put(put), Request::Delete(delete)];
            }
            _ => {}
        }
    }

    /// A comparison that holds if the key is still at revision `seen`. Its kind varies with `seen`.
    fn compare(&self, key: String, seen: i64) -> Compare {
        let (relation, operand) = match seen {
            0 => (Relation::Equal, Operand::Create(0)),
            seen if seen % 3 == 0 && self.values.contains_key(&key) => {
                (Relation::Equal, Operand::Value(self.values[&key].clone()))
            }
            seen if seen % 5 == 0 => (Relation::Less, Operand::Mod(seen + 1)),
            seen if seen % 7 == 0 => (Relation::NotEqual, Operand::Version(0)),
            seen => (Relation::Equal, Operand::Mod(seen)),
        };
        Compare { key, relation, operand }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Model;
    use std::collections::BTreeSet;

    #[test]
    fn written_values_are_unique_and_compare_and_swap_has_both_outcomes() {
        let weights = Weights { put: 4, get: 4, range: 1, delete: 1, transaction: 4 };
        let workload = Workload { keys: 5, weights };
        let mut model = Model::default();
        let mut clients: Vec<_> = (0..3).map(|c| Generator::new(3, c, &workload)).collect();

        let mut values = BTreeSet::new();
        let mut succeeded = 0;
        let mut failed = 0;
        let mut written = 0;
        for round in 0..3000 {
            let client = &mut clients[round % 3];
            let request = client.request();
            let reply = model.apply(&request);
            client.learn(&request, &reply);

            match (&request, &reply.body) {
                (Request::Put(put), _) => {
                    written += 1;
                    values.insert(put.value.clone());
                }
                (_, ReplyBody::Txn { succeeded: true, .. }) => succeeded += 1,
                (_, ReplyBody::Txn { succeeded: false, .. }) => failed += 1,
                (_, _) => {}
            }
        }

        assert_eq!(values.len(), written);
        assert!(succeeded > 50 && failed > 20, "{succeeded} succeeded, {failed} failed");
    }
}
