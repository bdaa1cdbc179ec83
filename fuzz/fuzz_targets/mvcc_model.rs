//! Applies puts, deletes and compactions to the store and to a reference model. Reads must agree at
//! every uncompacted revision.
#![no_main]

use bytes::Bytes;
use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use detcd_proto::mvccpb::KeyValue;
use detcd_state::mvcc::{Store, Transaction};
use libfuzzer_sys::fuzz_target;
use std::collections::BTreeMap;
use std::ops::Range;

/// More steps would only waste memory, since the model keeps a full snapshot per revision.
const STEPS_MAX: usize = 200;

/// What a read returns for one key.
#[derive(Clone, Debug, PartialEq)]
struct Version {
    value: Bytes,
    create_revision: i64,
    version: i64,
}

/// All keys at one revision.
type Snapshot = BTreeMap<Bytes, Version>;

/// The reference model: a snapshot for every revision.
struct Model {
    snapshots: BTreeMap<i64, Snapshot>,
    revision: i64,
    /// The revision of the last compaction, or -1.
    compacted: i64,
}

impl Model {
    fn new() -> Model {
        Model { snapshots: BTreeMap::from([(1, Snapshot::new())]), revision: 1, compacted: -1 }
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        let mut snapshot = self.snapshots[&self.revision].clone();
        let version = match snapshot.get(&key) {
            Some(old) => Version { value, version: old.version + 1, ..*old },
            None => Version { value, create_revision: self.revision + 1, version: 1 },
        };
        snapshot.insert(key, version);
        self.commit(snapshot);
    }

    /// Returns the number of deleted keys. Deleting nothing does not advance the revision.
    fn delete(&mut self, range: Range<Bytes>) -> usize {
        let mut snapshot = self.snapshots[&self.revision].clone();
        let count_before = snapshot.len();
        snapshot.retain(|key, _| !range.contains(key));

        let deleted_count = count_before - snapshot.len();
        if deleted_count > 0 {
            self.commit(snapshot);
        }
        deleted_count
    }

    fn commit(&mut self, snapshot: Snapshot) {
        self.revision += 1;
        self.snapshots.insert(self.revision, snapshot);
    }
}

/// Picks one of only eight keys, so that operations often overlap.
fn key(byte: u8) -> Bytes {
    vec![b'a' + byte % 8].into()
}

fn put(store: &mut Store, model: &mut Model, key: Bytes, value: Bytes) {
    let request = PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
    store.put(&request, &|_| false).unwrap();
    model.put(key, value);
}

fn delete(store: &mut Store, model: &mut Model, range: Range<Bytes>) {
    let request = DeleteRangeRequest {
        key: range.start.clone(),
        range_end: range.end.clone(),
        ..Default::default()
    };
    let deletion = Transaction::deletion(request);
    let (changes, _) = store.write_whole(deletion, &|_| false).unwrap();

    assert_eq!(changes.len(), model.delete(range), "deleted keys");
}

fn compact(store: &mut Store, model: &mut Model, revision: i64) {
    let is_possible = revision > model.compacted && revision <= model.revision;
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

    let mut found = Snapshot::new();
    for KeyValue { key, value, create_revision, version, .. } in response.kvs {
        found.insert(key, Version { value, create_revision, version });
    }
    assert_eq!(found, model.snapshots[&revision], "the keys at {revision}");
}

fuzz_target!(|bytes: &[u8]| {
    let mut store = Store::new();
    let mut model = Model::new();

    // Each step has three bytes: its kind, and two arguments.
    let (steps, _rest) = bytes.as_chunks();
    for &[kind, a, b] in steps.iter().take(STEPS_MAX) {
        let recent_revision = model.revision - i64::from(a % 16);
        match kind % 8 {
            0..4 => put(&mut store, &mut model, key(a), vec![b].into()),
            4 | 5 => delete(&mut store, &mut model, key(a)..key(b)),
            6 => compact(&mut store, &mut model, recent_revision),
            _ => read_all(&store, &model, recent_revision.max(1)),
        }
        assert_eq!(store.revision(), model.revision, "the revision");
    }
});
