//! Small tests of the store that need no script.

use crate::mvcc::history::HistoryQuery;
use crate::mvcc::record::{ColdValues, Location};
use crate::mvcc::response::PendingResponse;
use crate::mvcc::revision::Revision;
use crate::mvcc::store::Store;
use crate::mvcc::txn::Transaction;
use bytes::Bytes;
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use detcd_proto::{Error, Result};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

#[test]
fn the_first_write_is_revision_two() {
    let mut store = Store::new();
    assert_eq!(store.revision(), 1);
    let request = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
    let outcome = store.put(&request, &|_| false).unwrap();
    assert_eq!(store.revision(), 2);
    assert_eq!(outcome.changes[0].kv.create_revision, 2);

    let request = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let found = store.range(&request).unwrap();
    assert_eq!((found.count, found.kvs[0].value.clone()), (1, Bytes::from("v")));
}

fn delete(store: &mut Store, key: &'static str) {
    store.write_to_completion(Transaction::deletion_of([key.into()].into()), &|_| false).unwrap();
}

/// Applies a transaction in one step. Returns whether its compares succeeded.
fn apply(store: &mut Store, request: &TxnRequest) -> Result<bool> {
    let (_, response) = store.write_to_completion(Transaction::new(request.clone()), &|_| true)?;
    let Response::ResponseTxn(response) = response else { panic!("unexpected {response:?}") };
    Ok(response.succeeded)
}

#[test]
fn compaction_removes_all_records_of_a_deleted_key() {
    let mut store = Store::new();

    // Revision 2 puts "k", 3 deletes it, and 4 puts "l". `&|_| false` means that no lease exists.
    let request = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
    store.put(&request, &|_| false).unwrap();
    delete(&mut store, "k");
    store.put(&PutRequest { key: "l".into(), ..PutRequest::default() }, &|_| false).unwrap();

    // A compaction at 3 removes the put of "k", but keeps the tombstone for watchers.
    store.compact(3).unwrap();
    while store.compact_step(1) {}

    assert_eq!(store.record_count(), 2);
    assert_eq!(store.history(HistoryQuery::all(3, 10)).revisions[0].1[0].prev, None);
    assert!(store.history(HistoryQuery::all(3, 10)).revisions[0].1[0].deleted);

    // The next compaction removes the tombstone too, which leaves only "l".
    store.compact(4).unwrap();
    while store.compact_step(1) {}
    assert_eq!((store.record_count(), store.key_count()), (1, 1));
}

/// Reads a range one key at a time, and lets the store cache its creation order. Returns the keys,
/// the `more` flag and the number of steps.
fn in_steps(store: &mut Store, request: &RangeRequest) -> (Vec<Bytes>, bool, usize) {
    let mut cursor = store.open_range(request).unwrap();
    let mut keys = Vec::new();
    let mut steps = 0;
    while let Some(chunk) = store.next_chunk(&mut cursor, 1, usize::MAX).unwrap() {
        keys.extend(chunk.into_iter().map(|kv| kv.key));
        steps += 1;
    }
    if let Some(found) = cursor.take_creation_orders() {
        store.cache_queue(found);
    }
    (keys, cursor.more, steps)
}

#[test]
fn queue_ends_are_found_without_a_full_scan() {
    let mut store = Store::new();

    // The keys are not created in key order: 7 and 100 have no common divisor.
    for n in 0..100 {
        let key = Bytes::from(format!("lock/{:02}", n * 7 % 100));
        store.put(&PutRequest { key, ..PutRequest::default() }, &|_| false).unwrap();
    }
    let first = RangeRequest {
        key: "lock/".into(),
        range_end: "lock0".into(),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..RangeRequest::default()
    };
    let order = SortOrder::Descend as i32;
    let before = RangeRequest { sort_order: order, max_create_revision: 50, ..first.clone() };

    // The first query scans the range and builds the queue. Later ones take a single step.
    let (keys, more, steps) = in_steps(&mut store, &first);

    assert_eq!((keys, more), (vec![Bytes::from("lock/00")], true));
    assert!(steps > 100, "nobody had asked before");
    let front = in_steps(&mut store, &first);
    assert_eq!(front, (vec![Bytes::from("lock/00")], true, 1));

    // Key `n` was created at revision `n + 2`, so the newest one up to revision 50 is `n` = 48.
    let neighbour = Bytes::from(format!("lock/{:02}", 48 * 7 % 100));
    assert_eq!(in_steps(&mut store, &before), (vec![neighbour], true, 1));

    // The queue follows deletions.
    delete(&mut store, "lock/00");
    let front = in_steps(&mut store, &first);
    assert_eq!(front, (vec![Bytes::from("lock/07")], true, 1));
}

#[test]
fn limit_without_sort_order_truncates_before_sorting() {
    let mut store = Store::new();
    for key in ["d", "c", "b", "a"] {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        store.put(&put, &|_| false).unwrap();
    }

    let unordered = RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        limit: 1,
        sort_order: SortOrder::None as i32,
        sort_target: SortTarget::Create as i32,
        ..RangeRequest::default()
    };

    // The limit selects the first two keys in key order, a and b. Of these, b is older, although d
    // is older than both.
    let found = store.range(&unordered).unwrap();
    assert_eq!((found.kvs[0].key.as_ref(), found.more, found.count), (&b"b"[..], true, 4));

    // With a filter, or a limit that covers the range, all keys are sorted.
    let filtered = RangeRequest { min_create_revision: 1, ..unordered.clone() };
    assert_eq!(store.range(&filtered).unwrap().kvs[0].key, "d");
    let all = RangeRequest { limit: 4, ..unordered };
    let keys = store.range(&all).unwrap().kvs.into_iter().map(|kv| kv.key);
    assert_eq!(keys.collect::<Vec<_>>(), ["d", "c", "b", "a"]);
}

/// A disk on which some values can be made unreadable.
#[derive(Default)]
struct TestDisk {
    values: Mutex<Vec<Bytes>>,
    corrupt: AtomicBool,
}

impl ColdValues for TestDisk {
    fn read(&self, location: Location) -> Result<Bytes> {
        if self.corrupt.load(Ordering::Relaxed) {
            return Err(Error::Unreadable);
        }
        Ok(self.values.lock().unwrap()[location.offset as usize].clone())
    }
}

/// A store whose value at revision 2, of key "a", is on disk.
fn store_with_a_cold_value() -> (Store, Arc<TestDisk>) {
    let disk = Arc::new(TestDisk::default());
    let mut store = Store::new();
    store.set_cold(disk.clone());
    store.put(&put("a", "old"), &|_| false).unwrap();
    disk.values.lock().unwrap().push(Bytes::from("old"));
    let location = Location { file: 1, offset: 0, len: 3, crc: crc32c::crc32c(b"old") };
    assert!(store.relocate(Revision::new(2, 0), location));
    (store, disk)
}

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// An unreadable value on one member must not change the result of applying a write.
#[test]
fn corrupt_value_blocks_the_response_but_not_the_write() {
    let (mut whole, _) = store_with_a_cold_value();
    let (mut corrupt, disk) = store_with_a_cold_value();
    disk.corrupt.store(true, Ordering::Relaxed);
    let with_prev = PutRequest { prev_kv: true, ..put("a", "new") };
    let range = RangeRequest { key: "a".into(), revision: 2, ..RangeRequest::default() };
    let txn = TxnRequest {
        success: vec![
            op(Request::RequestRange(range.clone())),
            op(Request::RequestPut(put("b", "1"))),
        ],
        ..TxnRequest::default()
    };
    let mut responses = Vec::new();

    // Both stores apply a put and a transaction whose responses need the value on disk. `&|_|
    // false` means that no lease exists, and `&mut 10` is a budget that suffices to finish.
    for store in [&mut whole, &mut corrupt] {
        responses.push(store.put(&with_prev, &|_| false).unwrap().response);
        let mut txn = Transaction::new(txn.clone());
        let written = store.resume_write(&mut txn, &|_| false, &mut 10).unwrap();
        responses.push(written.unwrap().response);
    }

    // The states are equal, although one store can't read the value.
    assert_eq!(whole.revision(), corrupt.revision());
    assert_eq!(whole.state_hash(), corrupt.state_hash());
    assert_eq!(corrupt.range(&range), Err(Error::Unreadable));

    // The last two responses are those of the corrupt store. They can't be completed yet.
    let mut late = responses.split_off(2);
    for response in &mut late {
        assert_eq!(response.resume_read(&corrupt, &mut 10), Err(Error::Unreadable));
    }

    // Once the value is readable, a retry gives the same responses as on the healthy store.
    disk.corrupt.store(false, Ordering::Relaxed);

    for (mut response, mut late) in responses.into_iter().zip(late) {
        assert_eq!(response.resume_read(&whole, &mut 10), Ok(true));
        assert_eq!(late.resume_read(&corrupt, &mut 10), Ok(true));
        assert_eq!(response.finish(), late.finish());
    }
}

#[test]
fn write_depending_on_a_corrupt_value_waits_without_side_effects() {
    let (mut store, disk) = store_with_a_cold_value();
    disk.corrupt.store(true, Ordering::Relaxed);
    let hash = store.state_hash();

    // A put with `ignore_value` needs the old value, on its own or after another write.
    let keeps = PutRequest { ignore_value: true, lease: 1, ..put("a", "") };
    assert_eq!(store.put(&keeps, &|_| true).unwrap_err(), Error::Unreadable);

    let nested = TxnRequest {
        success: vec![op(Request::RequestPut(put("b", "1"))), op(Request::RequestPut(keeps))],
        ..TxnRequest::default()
    };
    assert_eq!(apply(&mut store, &nested), Err(Error::Unreadable));

    // So does a value compare. None of the three requests may have written anything.
    let compare = Compare {
        key: "a".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value("old".into())),
        ..Compare::default()
    };
    let swap = TxnRequest {
        compare: vec![compare],
        success: vec![op(Request::RequestPut(put("b", "1")))],
        ..TxnRequest::default()
    };
    assert_eq!(apply(&mut store, &swap), Err(Error::Unreadable));
    assert_eq!((store.revision(), store.state_hash()), (2, hash));

    // A value from another member is accepted only if it is the value that was written.
    assert!(!store.repair_value(Revision::new(2, 0), b"odd"));
    assert!(!store.repair_value(Revision::new(3, 0), b"old"), "there is no such record");
    assert!(store.repair_value(Revision::new(2, 0), b"old"));

    let value = crate::mvcc::record::Value::Resident("old".into());
    assert_eq!(store.resident_bytes(), value.resident_bytes());
    assert_eq!(apply(&mut store, &swap), Ok(true));
}

/// A reader can finish its range after a compaction.
#[test]
fn range_cursor_survives_compaction() {
    let mut store = Store::new();

    // Revision 5 deletes "b", so a read at 5 sees the old "a" and "c". Revisions 6 to 8 rewrite
    // all.
    for round in ["old", "new"] {
        for key in ["a", "b", "c"] {
            store.put(&put(key, round), &|_| false).unwrap();
        }
        if round == "old" {
            delete(&mut store, "b");
        }
    }

    let at = |revision| RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        revision,
        ..RangeRequest::default()
    };
    let mut cursor = store.open_range(&at(5)).unwrap();
    let mut unpinned = store.open_range(&at(5)).unwrap();
    unpinned.unpin();
    let mut values = store.next_chunk(&mut cursor, 1, usize::MAX).unwrap().unwrap();
    store.compact(8).unwrap();

    // The first step hashes for HashKV. In the second, the sweep stops at the pinned revision.
    assert!(store.compact_step(usize::MAX) && !store.is_sweep_blocked());
    assert!(store.compact_step(usize::MAX) && store.is_sweep_blocked());

    // Only the pinned cursor can still read the compacted revision.
    assert_eq!(store.next_chunk(&mut unpinned, 1, usize::MAX), Err(Error::Compacted));
    assert_eq!(store.open_range(&at(5)).unwrap_err(), Error::Compacted);

    while let Some(chunk) = store.next_chunk(&mut cursor, 1, usize::MAX).unwrap() {
        values.extend(chunk);
    }
    let values: Vec<_> = values.into_iter().map(|kv| (kv.key, kv.value)).collect();
    assert_eq!(values, [("a".into(), "old".into()), ("c".into(), Bytes::from("old"))]);

    // Dropping the cursor releases the pin, and the sweep finishes.
    drop(cursor);
    assert!(!store.compact_step(usize::MAX));
    assert_eq!(store.record_count(), 3);
}

/// If the store is replaced, a range read continues in the new store without carrying over key IDs
/// from the old one.
#[test]
fn range_cursor_survives_store_replacement() {
    // `behind` replaces `before`. It creates the keys in reverse order, so their IDs differ.
    let mut before = Store::new();
    let mut behind = Store::new();
    for n in 0..100 {
        let key = |n: i32| Bytes::from(format!("lock/{n:02}"));
        before.put(&PutRequest { key: key(n), ..PutRequest::default() }, &|_| false).unwrap();
        behind.put(&PutRequest { key: key(99 - n), ..PutRequest::default() }, &|_| false).unwrap();
    }

    let first = RangeRequest {
        key: "lock/".into(),
        range_end: "lock0".into(),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..RangeRequest::default()
    };

    // Read one cursor halfway and another to the end, both in the old store.
    let mut cursor = before.open_range(&first).unwrap();
    before.next_chunk(&mut cursor, 50, usize::MAX).unwrap();
    let mut whole = before.open_range(&first).unwrap();
    while before.next_chunk(&mut whole, 50, usize::MAX).unwrap().is_some() {}

    // The new store must not get a queue from either of them.
    behind.cache_queue(whole.take_creation_orders().unwrap());
    while behind.next_chunk(&mut cursor, 50, usize::MAX).unwrap().is_some() {}
    assert!(cursor.take_creation_orders().is_none());

    let (keys, ..) = in_steps(&mut behind, &first);
    assert_eq!(keys, ["lock/99"]);

    // A cursor can't move to a store that has compacted its revision, 101.
    behind.compact(101).unwrap();
    let mut late = before.open_range(&first).unwrap();
    behind.put(&put("x", "1"), &|_| false).unwrap();
    behind.compact(102).unwrap();
    assert_eq!(behind.next_chunk(&mut late, 50, usize::MAX), Err(Error::Compacted));
}

/// A store whose keys `a` to `c` were written at the revisions 2 to 4, and again at 5 to 7.
fn store_with_two_versions() -> Store {
    let mut store = Store::new();
    for value in ["old", "new"] {
        for key in ["a", "b", "c"] {
            store.put(&put(key, value), &|_| false).unwrap();
        }
    }
    store
}

fn all_keys_at(revision: i64) -> RangeRequest {
    RangeRequest { key: "a".into(), range_end: "z".into(), revision, ..RangeRequest::default() }
}

/// Begins a transaction that compares all keys, reads them, and reads them again at `revision`. It
/// is pinned while its compare is unfinished.
fn begin_long_txn(store: &Store, revision: i64) -> PendingResponse {
    let mut exist = Compare { key: "a".into(), range_end: "z".into(), ..Compare::default() };
    exist.set_result(CompareResult::Greater);
    let success = [0, revision]
        .map(|revision| RequestOp { request: Some(Request::RequestRange(all_keys_at(revision))) });
    let request = TxnRequest { compare: vec![exist], success: success.into(), failure: Vec::new() };

    let mut response = PendingResponse::to_txn(store, request);
    assert_eq!(response.resume_read(store, &mut 1), Ok(false));
    assert_eq!(response.reads(), (0, 0));
    response.pin(store);
    response
}

#[test]
fn txn_pins_the_oldest_revision_that_it_reads() {
    let mut store = store_with_two_versions();
    let mut response = begin_long_txn(&store, 4);

    // Run until the compare is done. The pin then moves back to revision 4, for the second range.
    while response.reads() == (0, 0) {
        response.resume_read(&store, &mut 1).unwrap();
    }

    store.compact(7).unwrap();
    while store.compact_step(usize::MAX) && !store.is_sweep_blocked() {}

    // Both ranges still return all three keys.
    assert_eq!(response.resume_read(&store, &mut 10_000), Ok(true));
    assert_eq!(response.size().keys, 6);
}

#[test]
fn txn_cannot_read_revisions_written_after_it_began() {
    let mut store = store_with_two_versions();
    let mut response = begin_long_txn(&store, 8);

    // Revision 8 exists by the time that the ranges are checked, but did not at the start.
    store.put(&put("d", "later"), &|_| false).unwrap();
    assert_eq!(response.resume_read(&store, &mut 10_000), Err(Error::FutureRevision));
}

#[test]
fn unpinned_read_fails_after_compaction() {
    let one_key = RangeRequest { range_end: Bytes::new(), ..all_keys_at(4) };
    let count = RangeRequest { count_only: true, ..all_keys_at(4) };
    for request in [all_keys_at(4), one_key, count] {
        let mut store = store_with_two_versions();
        let mut response = PendingResponse::to_range(&store, request).unwrap();

        store.compact(7).unwrap();
        while store.compact_step(usize::MAX) {}
        assert_eq!(response.resume_read(&store, &mut 10_000), Err(Error::Compacted));
    }
}

#[test]
fn overlapping_compactions_do_not_leak_tombstones() {
    // The second compaction arrives after every possible amount of progress of the first.
    for steps in 0..10 {
        let mut store = Store::new();
        let put = |key: &'static str| PutRequest { key: key.into(), ..PutRequest::default() };
        store.put(&put("deleted"), &|_| false).unwrap();
        delete(&mut store, "deleted");
        store.put(&put("kept"), &|_| false).unwrap();

        // Revision 3 is the tombstone, which the first compaction keeps and the second removes.
        store.compact(3).unwrap();
        for _ in 0..steps {
            store.compact_step(1);
        }
        store.compact(4).unwrap();
        while store.compact_step(1) {}

        assert_eq!(store.record_count(), 1, "after {steps} steps");
    }
}
