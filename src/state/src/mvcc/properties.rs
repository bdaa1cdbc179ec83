//! Compares the store with its simple model (`reference_model`) on random histories.

use crate::mix::mix;
use crate::mvcc::change::{Change, RangeResult};
use crate::mvcc::events::Events;
use crate::mvcc::history::{HistoryQuery, Selection};
use crate::mvcc::record::{ColdValues, Location, Value};
use crate::mvcc::reference_model::{Model, OpResult, op_result};
use crate::mvcc::response::PendingResponse;
use crate::mvcc::restore::{Restore, Restored};
use crate::mvcc::revision::Revision;
use crate::mvcc::store::{RECORD_OVERHEAD_BYTES, Store};
use crate::mvcc::txn::Transaction;
use bytes::Bytes;
use detcd_proto::etcdserverpb::compare::TargetUnion;
use detcd_proto::etcdserverpb::range_request::SortTarget;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use detcd_proto::{Error, Result};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

#[derive(Clone, Debug)]
enum Step {
    Put(PutRequest),
    /// All writes except puts are executed in steps of this many keys.
    Delete(DeleteRangeRequest, usize),
    DeleteKeys(Vec<Bytes>, usize),
    Txn(TxnRequest, usize),
    /// A range request, with the maximum keys and bytes per chunk.
    Range(RangeRequest, usize, usize),
    /// Reads a range in pages, at this distance from the current revision.
    List(RangeRequest, i64),
    /// Compacts at this distance from the current revision (negative: in the future).
    Compact(i64),
    /// Runs one `compact_step` with this record limit.
    Sweep(usize),
    /// Reads the history from this revision, in chunks of about this many records.
    History(i64, usize),
    /// Computes HashKV at this distance from the current revision.
    Hash(i64),
    /// Moves values to disk. The fields are the arguments of `Harness::evict`.
    Evict(i64, u64, usize),
    Restore,
    /// Starts a read-only transaction that is interleaved with the following steps. Range revisions
    /// are relative to the current revision.
    BeginRead(Vec<Compare>, Vec<(RangeRequest, i64)>),
    /// Each unfinished read visits this many keys.
    ReadOutcome(usize),
}

/// A read-only transaction that has begun.
struct UnfinishedRead {
    response: PendingResponse,
    /// The reference model's response at the time the read began.
    expected: Result<OpResult>,
    oldest_revision: i64,
}

/// A disk for values: the offset of a location is an index into the list.
#[derive(Default)]
struct TestDisk {
    values: Mutex<Vec<Bytes>>,
    /// Each read shifts out one bit, and fails if it is set.
    failures: AtomicU64,
}

impl ColdValues for TestDisk {
    fn read(&self, location: Location) -> Result<Bytes> {
        let failures = self.failures.load(Ordering::Relaxed);
        self.failures.store(failures >> 1, Ordering::Relaxed);
        if failures & 1 == 1 {
            return Err(Error::Unreadable);
        }
        Ok(self.values.lock().unwrap()[location.offset as usize].clone())
    }
}

impl TestDisk {
    /// Retries `read` while about half of the first value reads fail, as chosen by `seed`.
    fn unreliably<T>(&self, seed: usize, mut read: impl FnMut() -> Result<T>) -> Result<T> {
        self.failures.store(mix(seed as u64), Ordering::Relaxed);
        loop {
            let outcome = read();
            if !matches!(outcome, Err(Error::Unreadable)) {
                self.failures.store(0, Ordering::Relaxed);
                return outcome;
            }
        }
    }

    fn keep(&self, value: Bytes) -> Location {
        let mut values = self.values.lock().unwrap();
        let len = value.len() as u32;
        let crc = crc32c::crc32c(&value);
        values.push(value);
        Location { file: 1, offset: values.len() as u64 - 1, len, crc }
    }
}

fn key() -> impl Strategy<Value = Bytes> {
    let letter = prop_oneof![Just(b'a'), Just(b'b'), Just(0), Just(0xff)];
    prop_oneof![
        4 => (0_u8..6).prop_map(|n| Bytes::from(vec![b'k', n + b'a'])),
        1 => prop::collection::vec(letter, 1..4).prop_map(Bytes::from),
    ]
}

fn range_end() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        3 => Just(Bytes::new()),
        2 => Just(Bytes::from_static(b"\0")),
        4 => key(),
        1 => Just(Bytes::from_static(b"l")),
    ]
}

fn value() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        Just(Bytes::new()),
        (0_u8..4).prop_map(|n| Bytes::from(vec![n + b'0'])),
        (0_usize..300).prop_map(|n| Bytes::from(vec![b'v'; n])),
    ]
}

/// Leases 1 and 2 exist, 3 does not.
fn lease() -> impl Strategy<Value = i64> {
    prop_oneof![6 => Just(0_i64), 2 => Just(1), 2 => Just(2), 1 => Just(3)]
}

fn lease_exists(id: i64) -> bool {
    id < 3
}

fn put() -> impl Strategy<Value = PutRequest> {
    let flag = || prop::bool::weighted(0.2);
    (key(), value(), lease(), flag(), flag(), flag()).prop_map(
        |(key, value, lease, prev_kv, ignore_value, ignore_lease)| PutRequest {
            key,
            value,
            lease,
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    )
}

fn delete() -> impl Strategy<Value = DeleteRangeRequest> {
    (key(), range_end(), any::<bool>()).prop_map(|(key, range_end, prev_kv)| DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    })
}

/// Generates range requests, including some with invalid sort options or unavailable revisions.
fn range() -> impl Strategy<Value = RangeRequest> {
    let bound = || prop_oneof![4 => Just(0_i64), 1 => 1_i64..40];
    let revision = prop_oneof![3 => Just(0_i64), 1 => -3_i64..45];
    let sort = (prop_oneof![3 => Just(0), 3 => 0_i32..4], prop_oneof![3 => Just(0), 3 => 0_i32..6]);
    let bounds = (bound(), bound(), bound(), bound());
    (key(), range_end(), -1_i64..5, revision, sort, prop::bool::weighted(0.2), bounds, any::<u8>())
        .prop_map(|(key, range_end, limit, revision, sort, keys_only, bounds, count)| {
            RangeRequest {
                key,
                range_end,
                limit,
                revision,
                sort_order: sort.0,
                sort_target: sort.1,
                serializable: false,
                keys_only,
                count_only: count < 30,
                min_mod_revision: bounds.0,
                max_mod_revision: bounds.1,
                min_create_revision: bounds.2,
                max_create_revision: bounds.3,
            }
        })
}

/// The first page of a listing. Most are plain, like those of Kubernetes.
fn listing() -> impl Strategy<Value = RangeRequest> {
    let plain = (range_end(), 1_i64..3).prop_map(|(range_end, limit)| RangeRequest {
        key: "a".into(),
        range_end,
        limit,
        ..Default::default()
    });
    prop_oneof![2 => plain, 1 => range()]
}

/// The range requests that locks and elections make.
fn end_of_queue() -> impl Strategy<Value = RangeRequest> {
    let end = prop_oneof![Just(&b"\0"[..]), Just(&b"kd"[..]), Just(&b"l"[..])];
    let start = prop_oneof![Just(&b"\0"[..]), Just(&b"k"[..])];
    let bounds =
        (prop_oneof![2 => Just(0_i64), 1 => 1_i64..40], prop_oneof![Just(0_i64), 1_i64..40]);
    (start, end, 0_i32..3, bounds).prop_map(|(key, end, sort_order, bounds)| RangeRequest {
        key: Bytes::from_static(key),
        range_end: Bytes::from_static(end),
        limit: 1,
        sort_order,
        sort_target: SortTarget::Create as i32,
        min_create_revision: bounds.0,
        max_create_revision: bounds.1,
        ..Default::default()
    })
}

fn compare() -> impl Strategy<Value = Compare> {
    let union = prop_oneof![
        Just(None),
        (0_i64..4).prop_map(|n| Some(TargetUnion::Version(n))),
        (0_i64..30).prop_map(|n| Some(TargetUnion::CreateRevision(n))),
        (0_i64..30).prop_map(|n| Some(TargetUnion::ModRevision(n))),
        (0_i64..3).prop_map(|n| Some(TargetUnion::Lease(n))),
        value().prop_map(|value| Some(TargetUnion::Value(value))),
    ];
    let end = prop_oneof![3 => Just(Bytes::new()), 1 => range_end()];
    (0_i32..4, 0_i32..5, key(), end, union).prop_map(|(result, target, key, range_end, union)| {
        Compare { result, target, key, range_end, target_union: union }
    })
}

fn ops(request: BoxedStrategy<Request>) -> impl Strategy<Value = Vec<RequestOp>> {
    prop::collection::vec(request.prop_map(|r| RequestOp { request: Some(r) }), 0..4)
}

fn txn() -> impl Strategy<Value = TxnRequest> {
    let leaf = prop_oneof![
        put().prop_map(Request::RequestPut),
        delete().prop_map(Request::RequestDeleteRange),
        range().prop_map(Request::RequestRange),
        end_of_queue().prop_map(Request::RequestRange),
    ];
    let request = leaf.prop_recursive(2, 12, 3, |inner| {
        let sides = (ops(inner.clone()), ops(inner));
        (prop::collection::vec(compare(), 0..2), sides).prop_map(|(compare, sides)| {
            let (success, failure) = sides;
            Request::RequestTxn(TxnRequest { compare, success, failure })
        })
    });
    let sides = (ops(request.clone().boxed()), ops(request.boxed()));
    (prop::collection::vec(compare(), 0..3), sides)
        .prop_map(|(compare, (success, failure))| TxnRequest { compare, success, failure })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => put().prop_map(Step::Put),
        3 => (delete(), 1_usize..5).prop_map(|(r, b)| Step::Delete(r, b)),
        1 => (prop::collection::vec(key(), 0..4), 1_usize..5)
            .prop_map(|(keys, b)| Step::DeleteKeys(keys, b)),
        4 => (txn(), 1_usize..9).prop_map(|(r, b)| Step::Txn(r, b)),
        4 => (end_of_queue(), 1_usize..5, 1_usize..200).prop_map(|(r, k, b)| Step::Range(r, k, b)),
        6 => (range(), 1_usize..5, 1_usize..200).prop_map(|(r, k, b)| Step::Range(r, k, b)),
        3 => (listing(), 0_i64..8).prop_map(|(r, distance)| Step::List(r, distance)),
        2 => (-1_i64..12).prop_map(Step::Compact),
        2 => (1_usize..6).prop_map(Step::Sweep),
        2 => (-2_i64..20, 1_usize..6).prop_map(|(from, max)| Step::History(from, max)),
        1 => (-1_i64..12).prop_map(Step::Hash),
        3 => (0_i64..20, 0_u64..300, 1_usize..9).prop_map(|(r, b, m)| Step::Evict(r, b, m)),
        1 => Just(Step::Restore),
    ]
}

/// Generates steps in which long reads are frequently interleaved with writes and compactions.
fn step_beside_reads() -> impl Strategy<Value = Step> {
    // A random compare usually fails on its first key, so use one that visits every key and
    // succeeds.
    // The default compare target is the version, so this means "version > 0".
    let mut all_exist = Compare { key: "a".into(), range_end: "z".into(), ..Compare::default() };
    all_exist.set_result(detcd_proto::etcdserverpb::compare::CompareResult::Greater);
    let compares = prop::collection::vec(prop_oneof![Just(all_exist), compare()], 0..3);
    let ranges = prop::collection::vec((range(), -1_i64..6), 1..5);
    let valid_put =
        (key(), value()).prop_map(|(key, value)| PutRequest { key, value, ..Default::default() });

    prop_oneof![
        5 => valid_put.prop_map(Step::Put),
        3 => (compares, ranges).prop_map(|(compares, ranges)| Step::BeginRead(compares, ranges)),
        2 => (1_usize..12).prop_map(Step::ReadOutcome),
        2 => (0_i64..3).prop_map(Step::Compact),
        8 => (1_usize..200).prop_map(Step::Sweep),
        1 => step(),
    ]
}

/// The store, a second one that never sweeps or moves values to disk, and the model.
struct Harness {
    store: Store,
    lazy: Store,
    model: Model,
    disk: Arc<TestDisk>,
    /// HashKV and the compact revision before the compaction at each revision.
    hashes: BTreeMap<i64, (u32, i64)>,
    reads: Vec<UnfinishedRead>,
}

impl Harness {
    fn new() -> Harness {
        let disk = Arc::new(TestDisk::default());
        let mut store = Store::new();
        store.set_cold(disk.clone());
        Harness {
            store,
            lazy: Store::new(),
            model: Model::new(),
            disk,
            hashes: BTreeMap::new(),
            reads: Vec::new(),
        }
    }

    /// Writes in steps of at most `budget` keys, checking that interleaved readers see the old
    /// state. Then reads the response in steps, interleaved with compactions.
    fn write(
        &mut self,
        transaction: Transaction,
        budget: usize,
    ) -> Result<(Vec<Change>, OpResult)> {
        let mut transaction = transaction;
        let all = RangeRequest { range_end: Bytes::from_static(b"\0"), ..RangeRequest::default() };
        let all = RangeRequest { key: Bytes::from_static(b"\0"), ..all };
        let written = loop {
            let step =
                self.store.resume_write(&mut transaction, &lease_exists, &mut budget.clone())?;
            if let Some(written) = step {
                break written;
            }
            assert_eq!(self.store.range(&all), self.lazy.range(&all), "between two steps");
            assert_eq!(self.store.state_hash(), self.lazy.state_hash(), "between two steps");
            assert_eq!(self.store.live_bytes(), self.lazy.live_bytes(), "between two steps");
            assert_eq!(self.store.hash_kv(0), self.lazy.hash_kv(0), "between two steps");
            let since = self.store.revision() + 1;
            let history = self.store.history(HistoryQuery::all(since, 1));
            assert_eq!((history.revisions.len(), history.done), (0, true), "between two steps");
        };
        let mut response = written.response;
        for step in budget.. {
            let resume = || response.resume_read(&self.store, &mut budget.clone());
            if self.disk.unreliably(step, resume).unwrap() {
                break;
            }
            response.pin(&self.store);
            self.store.compact_step(1);
        }
        response.take_creation_orders().into_iter().for_each(|found| self.store.cache_queue(found));
        Ok((self.filled(written.changes.to_vec()), op_result(&response.finish())))
    }

    /// Loads the values that are on disk, so that the changes can be compared with the model's.
    fn filled(&self, changes: Vec<Change>) -> Vec<Change> {
        let mut events = Events::with_capacity(changes.len());
        changes.iter().for_each(|change| events.push(change, true));
        for step in 0.. {
            let resume = || events.read_values(&self.store, &mut 10);
            if self.disk.unreliably(step, resume).unwrap() {
                break;
            }
        }

        let filled = changes.into_iter().zip(events.finish()).map(|(change, event)| Change {
            kv: event.kv.unwrap(),
            cold_value: None,
            prev: event.prev_kv,
            cold_prev: None,
            ..change
        });
        filled.collect()
    }

    /// Checks a range request against the model, both in one call and in chunks.
    fn range(&mut self, request: &RangeRequest, max_keys: usize, max_bytes: usize) {
        let expected = self.model.range(request);
        assert_eq!(self.store.range(request), expected, "{request:?}");
        assert_eq!(self.lazy.range(request), expected, "{request:?}");
        let mut cursor = match self.store.open_range(request) {
            Ok(cursor) => cursor,
            Err(error) => return assert_eq!(expected, Err(error)),
        };
        let mut kvs = Vec::new();
        let mut next_chunk = || self.store.next_chunk(&mut cursor, max_keys, max_bytes);
        while let Some(chunk) =
            self.disk.unreliably(max_bytes + kvs.len(), &mut next_chunk).unwrap()
        {
            assert!(chunk.len() <= max_keys);
            kvs.extend(chunk);
        }
        let result = RangeResult { kvs, more: cursor.more, count: cursor.count };
        assert_eq!(Ok(result), expected, "in chunks: {request:?}");
        if let Some(found) = cursor.take_creation_orders() {
            self.store.cache_queue(found);
        }
    }

    /// Checks some pages of a listing, each of which starts just after the previous one.
    fn list(&mut self, request: &RangeRequest, distance: i64) {
        let revision = self.model.revision - distance;
        let mut request = RangeRequest { revision, ..request.clone() };
        for _ in 0..4 {
            self.range(&request, 2, 200);
            let page = self.model.range(&request).unwrap_or_default();
            let Some(last) = page.kvs.last() else { return };
            request.key = [&last.key[..], &[0]].concat().into();
        }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Put(request) => {
                let expected = self.model.put(request, &lease_exists);
                let changes = self.model.commit();
                let outcome = self.store.put(request, &lease_exists);
                let _ = self.lazy.put(request, &lease_exists);
                match outcome {
                    Ok(mut outcome) => {
                        assert_eq!(outcome.response.resume_read(&self.store, &mut 1), Ok(true));
                        assert_eq!(Ok(op_result(&outcome.response.finish())), expected);
                        assert_eq!(self.filled(outcome.changes.to_vec()), changes);
                    }
                    Err(error) => assert_eq!(Err(error), expected),
                }
            }
            Step::Delete(request, budget) => {
                let expected = self.model.delete(request);
                let changes = self.model.commit();
                let found = self.write(Transaction::deletion(request.clone()), *budget);
                assert_eq!(found, Ok((changes, expected)));
                let whole = Transaction::deletion(request.clone());
                self.lazy.write_to_completion(whole, &lease_exists).unwrap();
            }
            Step::DeleteKeys(keys, budget) => {
                let mut sorted = keys.clone();
                sorted.sort();
                for key in sorted {
                    let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                    self.model.delete(&request);
                }
                let changes = self.model.commit();
                let found =
                    self.write(Transaction::deletion_of(keys.iter().cloned().collect()), *budget);
                assert_eq!(found.unwrap().0, changes);
                let whole = Transaction::deletion_of(keys.iter().cloned().collect());
                self.lazy.write_to_completion(whole, &lease_exists).unwrap();
            }
            Step::Txn(request, budget) => {
                let expected = self.model.txn(request, &lease_exists);
                let found = self.write(Transaction::new(request.clone()), *budget);
                assert_eq!(found.map(|(changes, response)| (response, changes)), expected);
                let _ =
                    self.lazy.write_to_completion(Transaction::new(request.clone()), &lease_exists);
            }
            Step::Range(request, max_keys, max_bytes) => {
                self.range(request, *max_keys, *max_bytes);
            }
            Step::List(request, distance) => self.list(request, *distance),
            Step::Compact(distance) => {
                let revision = self.model.revision - distance;
                let hash = (self.model.hash(revision), self.model.compacted);
                let expected = self.model.compact(revision);
                if expected.is_ok() {
                    self.hashes.insert(revision, hash);
                }
                assert_eq!(self.store.compact(revision), expected);
                assert_eq!(self.lazy.compact(revision), expected);
            }
            Step::Sweep(max) => {
                self.store.compact_step(*max);
            }
            Step::History(from, max) => self.history(*from, *max),
            Step::Hash(distance) => self.hash(self.model.revision - distance),
            Step::Evict(distance, budget, max) => self.evict(*distance, *budget, *max),
            Step::Restore => self.restore(),
            Step::BeginRead(compares, ranges) => self.begin_read(compares, ranges),
            Step::ReadOutcome(budget) => {
                for read in std::mem::take(&mut self.reads) {
                    let unfinished = self.resume_read(read, *budget);
                    self.reads.extend(unfinished);
                }
            }
        }
    }

    /// Reads one key of a transaction and then pins it, as the server does with its first chunk.
    fn begin_read(&mut self, compares: &[Compare], ranges: &[(RangeRequest, i64)]) {
        let mut oldest_revision = self.model.revision;
        let mut ops = Vec::new();
        for (range, distance) in ranges {
            let revision = (self.model.revision - distance).max(1);
            oldest_revision = oldest_revision.min(revision);
            let range = RangeRequest { revision, ..range.clone() };
            ops.push(RequestOp { request: Some(Request::RequestRange(range)) });
        }
        let request = TxnRequest { compare: compares.to_vec(), success: ops.clone(), failure: ops };

        let expected = self.model.txn(&request, &lease_exists).map(|(response, _)| response);
        let response = PendingResponse::to_txn(&self.store, request);
        if let Some(mut read) =
            self.resume_read(UnfinishedRead { response, expected, oldest_revision }, 1)
        {
            read.response.pin(&self.store);
            self.reads.push(read);
        }
    }

    /// Resumes a read, and returns it if it is still unfinished. A finished read must either match
    /// the model's response or report that one of its revisions has since been compacted.
    fn resume_read(&self, mut read: UnfinishedRead, mut budget: usize) -> Option<UnfinishedRead> {
        match read.response.resume_read(&self.store, &mut budget) {
            Ok(false) => return Some(read),
            Ok(true) => assert_eq!(Ok(op_result(&read.response.finish())), read.expected),
            Err(Error::Compacted) if read.oldest_revision < self.model.compacted => {}
            Err(error) => assert_eq!(Err(error), read.expected),
        }
        None
    }

    /// Checks that both stores return the model's history from `from`, in chunks of about
    /// `max_changes` records. Odd chunk sizes select only some changes and previous versions.
    fn history(&self, from: i64, max_changes: usize) {
        let select = |key: &[u8], is_delete: bool| {
            let number = key[key.len() - 1] as usize + usize::from(is_delete);
            let choices = [Selection::ChangeAndPrev, Selection::Change, Selection::Nothing];
            choices[number * (max_changes % 2) % 3]
        };

        let mut expected = self.model.history(from);
        for (_, changes) in &mut expected {
            changes.retain_mut(|change| {
                let selection = select(&change.kv.key, change.deleted);
                change.prev.take_if(|_| selection == Selection::Change);
                selection != Selection::Nothing
            });
        }
        expected.retain(|(_, changes)| !changes.is_empty());

        for store in [&self.store, &self.lazy] {
            let mut revisions = Vec::new();
            let mut query = HistoryQuery { from, to: i64::MAX, max_changes, select: &select };
            loop {
                let chunk = store.history(query);
                revisions.extend(chunk.revisions);
                query.from = chunk.next;
                if chunk.done {
                    break;
                }
            }
            for (_, changes) in &mut revisions {
                *changes = self.filled(std::mem::take(changes));
            }
            assert_eq!(revisions, expected);
            assert_eq!(query.from, from.max(self.model.compacted).max(self.model.revision + 1));
        }
    }

    fn hash(&self, revision: i64) {
        let found = self.store.hash_kv(revision);
        assert_eq!(self.lazy.hash_kv(revision), found);
        if let Ok((hash, compacted, revision)) = found {
            assert_eq!(hash, self.model.hash(revision), "HashKV at {revision}");
            assert_eq!(compacted, self.model.compacted);
        }
    }

    /// Checks that the HashKV result at a revision is retained after compacting at it.
    fn check_compaction_hashes(&mut self) {
        for (revision, (hash, compact_revision)) in &self.hashes {
            if let Some(kept) = self.store.hash_before_compaction(*revision) {
                assert_eq!((kept.hash, kept.compact_revision), (*hash, *compact_revision));
            }
        }
        // The sweep is complete, so the next compaction computes a hash.
        self.step(&Step::Put(PutRequest { key: "last".into(), ..PutRequest::default() }));
        self.step(&Step::Compact(0));
        while self.store.compact_step(1) {}
        let last = self.model.revision;
        let kept = self.store.hash_before_compaction(last).unwrap();
        assert_eq!((kept.hash, kept.compact_revision), self.hashes[&last]);
    }

    /// Moves up to `max` of the oldest values to disk, while more than `budget` bytes are resident.
    /// The newest `distance` revisions stay in memory.
    fn evict(&mut self, distance: i64, budget: u64, max: usize) {
        let up_to = self.model.revision - distance;
        let records = self.store.records(Revision::default());
        let early = records.take_while(|record| record.revision.main <= up_to);
        let resident = early.filter(|record| record.value.resident_bytes() > 0);
        let oldest: Vec<Revision> = resident.take(max).map(|record| record.revision).collect();
        for revision in oldest {
            if self.store.resident_bytes() > budget {
                let value = self.lazy.value_of(revision).expect("the lazy store keeps all");
                self.store.relocate(revision, self.disk.keep(value.unwrap()));
            }
        }
    }

    /// Rebuilds both stores from the records of `store`, which gets the values of even revisions on
    /// disk. The state hash must not change.
    fn restore(&mut self) {
        let options = Restored {
            revision: self.store.revision(),
            compact_revision: self.store.compact_revision(),
        };
        let mut restore =
            Restore::with_capacity(Some(self.disk.clone()), options, self.store.record_count());
        let mut restored_lazy = Restore::new(None, options);
        for record in self.store.records(Revision::default()) {
            let value = self.store.value_of(record.revision).unwrap().unwrap();
            let cold = (record.revision.main % 2 == 0).then(|| self.disk.keep(value.clone()));
            restore.push(record.clone(), cold);
            let value = Value::Resident(value);
            restored_lazy.push(crate::mvcc::record::Record { value, ..record }, None);
        }
        let store = restore.finish();
        assert_eq!(store.record_count(), self.model.entries.len());
        self.lazy = restored_lazy.finish();
        assert_eq!(store.state_hash(), self.store.state_hash());
        self.store = store;
    }

    /// Checks the revisions, sizes and records of the stores against the model.
    fn check(&self) {
        for store in [&self.store, &self.lazy] {
            assert_eq!(store.revision(), self.model.revision);
            assert_eq!(store.compact_revision(), self.model.compacted);
            assert_eq!(store.live_bytes(), self.model.live_bytes(RECORD_OVERHEAD_BYTES));
            let live = self.model.live(b"", b"\0", i64::MAX).len() as u64;
            assert_eq!(store.key_count(), live);
            assert!(store.record_count() >= self.model.entries.len());
        }
        assert_eq!(self.store.state_hash(), self.lazy.state_hash());
        let listed: Vec<_> =
            self.store.records(Revision::default()).map(|record| record.revision).collect();
        let expected: Vec<_> = self
            .model
            .entries
            .iter()
            .map(|entry| Revision::new(entry.kv.mod_revision, entry.sub))
            .collect();
        assert_eq!(listed, expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 256, failure_persistence: None, ..ProptestConfig::default()
    })]
    #[test]
    fn chunked_reads_match_model_despite_writes_and_compactions(
        steps in prop::collection::vec(step_beside_reads(), 100..200),
    ) {
        let mut harness = Harness::new();
        for step in &steps {
            harness.step(step);
        }
        harness.step(&Step::ReadOutcome(1 << 20));
        prop_assert!(harness.reads.is_empty());
    }

    #[test]
    fn the_store_agrees_with_its_model(steps in prop::collection::vec(step(), 1..60)) {
        let mut file = Harness::new();
        for step in &steps {
            file.step(step);
            file.check();
        }

        while file.store.compact_step(1) {}
        file.check_compaction_hashes();
        prop_assert_eq!(file.store.record_count(), file.model.entries.len());

        let resident = file.store.resident_bytes();
        let values = file.model.entries.iter().map(|entry| Value::Resident(entry.kv.value.clone()));
        prop_assert!(resident <= values.map(|value| value.resident_bytes()).sum());
    }
}
