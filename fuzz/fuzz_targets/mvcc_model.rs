//! Applies puts, deletes and compactions to the store and to a reference model. Reads must agree at
//! every uncompacted revision.
#![no_main]

use bytes::Bytes;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use detcd_state::mvcc::{Store, Transaction};
use kv_model::Keys;
use libfuzzer_sys::fuzz_target;
use std::ops::Range;

/// Keeps each run short.
const STEPS_MAX: usize = 200;

/// The expected state of the store.
struct Model {
    keys: Keys,
    /// The revision of the last compaction, or -1.
    compacted: i64,
}

/// Picks one of only eight keys, so that operations often overlap.
fn key(byte: u8) -> Bytes {
    vec![b'a' + byte % 8].into()
}

fn put(store: &mut Store, model: &mut Model, key: Bytes, value: Bytes) {
    let request = PutRequest { key, value, ..Default::default() };
    store.put(&request, &|_| false).unwrap();
    model.keys.execute(&Request::RequestPut(request), model.keys.revision());
}

fn delete(store: &mut Store, model: &mut Model, range: Range<Bytes>) {
    let request =
        DeleteRangeRequest { key: range.start, range_end: range.end, ..Default::default() };
    let expected = model.keys.delete(&request, model.keys.revision() + 1);
    let deletion = Transaction::deletion(request);
    let (changes, _) = store.write_to_completion(deletion, &|_| false).unwrap();

    assert_eq!(changes.len() as i64, expected.deleted, "deleted keys");
}

fn compact(store: &mut Store, model: &mut Model, revision: i64) {
    let is_possible = revision > model.compacted && revision <= model.keys.revision();
    let is_done = store.compact(revision).is_ok();
    assert_eq!(is_done, is_possible, "compact {revision} after {}", model.compacted);

    if is_done {
        model.compacted = revision;
    }
}

fn read_all(store: &Store, model: &Model, revision: i64) {
    let request = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        revision,
        ..Default::default()
    };
    let response = store.range(&request);
    assert_eq!(response.is_err(), revision < model.compacted, "a read at {revision}");
    let Ok(response) = response else { return };

    assert_eq!(response.kvs, model.keys.range(&request, revision).kvs, "the keys at {revision}");
}

fuzz_target!(|bytes: &[u8]| {
    let mut store = Store::new();
    let mut model = Model { keys: Keys::default(), compacted: -1 };

    // Each step has three bytes: its kind, and two arguments.
    let (steps, _rest) = bytes.as_chunks();
    for &[kind, a, b] in steps.iter().take(STEPS_MAX) {
        let recent_revision = model.keys.revision() - i64::from(a % 16);
        match kind % 8 {
            0..4 => put(&mut store, &mut model, key(a), vec![b].into()),
            4 | 5 => delete(&mut store, &mut model, key(a)..key(b)),
            6 => compact(&mut store, &mut model, recent_revision),
            _ => read_all(&store, &model, recent_revision.max(1)),
        }
        assert_eq!(store.revision(), model.keys.revision(), "the revision");
    }
});
